"""An address that is expected not to answer is logged as INFO, and every other one as a warning."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from typing import cast

import pytest

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.status import MemberStatus
from kvgossip.runtime import unreachable_log as unreachable
from kvgossip.runtime.join_status import Joining
from kvgossip.runtime.unreachable_log import UnreachableLog
from tests.protocol.swim.tables import member
from tests.runtime.nodes import Loopback, alive, started
from tests.runtime.peers import until

ADDRESS = Address("10.0.0.2:7701")
FAILED = Event("peer-unreachable", {"peer": ADDRESS, "reason": "is a firewall in the way?"})
WARNING, INFO = "peer-unreachable", "peer-absent"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unreachable, "NEWS_S", 0.01)
    monkeypatch.setattr(unreachable, "DNS_CACHE_S", 0.02)


def there(state: str) -> MemberStatus:
    return MemberStatus(member(2, at=ADDRESS), state, 0, None, 0.0, None, is_self=False)


@dataclass
class Known:
    """What a node knows about ``ADDRESS``."""

    members: list[MemberStatus] = field(default_factory=list)
    seed: str | None = None
    was_reached: bool = False
    has_links: bool = True

    def seed_at(self, address: Address) -> str | None:
        return self.seed

    def has_answered(self, address: Address) -> bool:
        return self.was_reached


def logged(known: Known, *, later: Known | Event | None = None) -> list[str]:
    """The events after a failure. ``later``: what the node learns, or what happens, just after it."""

    async def main() -> list[str]:
        events: list[Event] = []
        log = UnreachableLog(events.append, cast(Joining, known), lambda: known.members)
        log.handle_event(FAILED)
        if isinstance(later, Event):
            log.handle_event(later)
        elif later is not None:
            vars(known).update(vars(later))
        await until(lambda: not log._waiting)
        return [event.name for event in events]

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("known", "events"),
    [
        (Known([there("left")]), [INFO]),
        (Known([there("left")], seed=ADDRESS), [INFO]),
        (Known([replace(there("down"), replaced_by=ReplicaId(3))]), [INFO]),
        (Known(), [INFO]),
        (Known(seed="peers:7701", was_reached=True), [INFO]),
        (Known(seed="peers:7701"), [INFO, WARNING]),
        (Known(seed="peers:7701", has_links=False), [WARNING]),
        (Known(seed=ADDRESS), [WARNING]),
        (Known([there("alive")]), [WARNING]),
        (Known([there("down")], seed=ADDRESS, was_reached=True), [WARNING]),
        (Known([there("left"), there("down")]), [WARNING]),
    ],
)
def test_the_level_depends_on_who_is_expected_at_the_address(known: Known, events: list[str]) -> None:
    assert logged(known) == events


def test_news_that_comes_just_after_the_failure_prevents_the_warning() -> None:
    assert logged(Known([there("alive")]), later=Known([there("left")])) == [INFO]
    assert logged(Known(seed="peers:7701"), later=Known()) == [INFO]
    assert logged(Known([there("alive")]), later=Event("peer-reached", {"peer": ADDRESS})) == ["peer-reached"]


@pytest.mark.parametrize(("state", "judged_count"), [("alive", 3), ("down", 2)])
def test_the_warning_about_a_live_member_with_a_host_name_waits_for_the_dns_cache(
    state: str, judged_count: int
) -> None:
    named = replace(there(state), member=member(2, at="pod-1.peers:7701"))
    events: list[Event] = []
    asked: list[int] = []

    def members() -> list[MemberStatus]:
        asked.append(len(events))
        return [named]

    async def main() -> None:
        log = UnreachableLog(events.append, cast(Joining, Known()), members)
        log.handle_event(Event(WARNING, {"peer": named.member.peer, "reason": "no answer"}))
        await until(lambda: bool(events))

    asyncio.run(main())
    assert asked == [0] * judged_count
    assert [event.name for event in events] == [WARNING]


def test_a_node_that_left_causes_no_warning() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1")
            await started(stack, one)
            two = Loopback("n2", seeds=(one.peer,))
            await two.start()
            await until(lambda: alive(one) == alive(two) == 2)
            address = two.peer
            await two.stop()
            await until(lambda: bool(one.links()[address].trouble))
        assert INFO in one.logged()
        assert WARNING not in one.logged()

    asyncio.run(main())
