"""Tests that an expected connection failure is logged as INFO, and any other as a warning."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from typing import cast

import pytest

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.runtime.peering import network
from kvgossip.runtime.peering.join_status import JoinTracker
from kvgossip.runtime.peering.network import UnreachableLog
from tests.replica.membership.swim.tables import member
from tests.runtime.nodes import LoopbackNode, alive_count, start_node
from tests.waiting import until_async

ADDRESS = Address("10.0.0.2:7701")
FAILED = Event("peer-unreachable", {"peer": ADDRESS, "reason": "is a firewall in the way?"})
WARNING, INFO = "peer-unreachable", "peer-absent"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "GRACE_S", 0.01)
    monkeypatch.setattr(network, "DNS_CACHE_S", 0.02)


def member_in_state(state: str) -> MemberStatus:
    return MemberStatus(member(2, at=ADDRESS), state, 0, None, 0.0, None, is_self=False)


@dataclass
class FakeJoinTracker:
    """A node's knowledge about ``ADDRESS``."""

    members: list[MemberStatus] = field(default_factory=list)
    seed: str | None = None
    is_reached: bool = False
    has_links: bool = True
    is_reached_elsewhere: bool = False

    def seed_at(self, address: Address) -> str | None:
        return self.seed

    def was_reached(self, address: Address) -> bool:
        return self.is_reached

    def is_redundant(self, address: Address) -> bool:
        return self.is_reached_elsewhere


def logged(tracker: FakeJoinTracker, *, later: FakeJoinTracker | Event | None = None) -> list[str]:
    """Return the events logged for a failure. ``later`` is a state or event that follows it."""

    async def main() -> list[str]:
        events: list[Event] = []
        log = UnreachableLog(events.append, cast(JoinTracker, tracker), lambda: tracker.members)
        log.handle_event(FAILED)
        if isinstance(later, Event):
            log.handle_event(later)
        elif later is not None:
            vars(tracker).update(vars(later))
        await until_async(lambda: not log._timers)
        return [event.name for event in events]

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("tracker", "events"),
    [
        (FakeJoinTracker([member_in_state("left")]), [INFO]),
        (FakeJoinTracker([member_in_state("left")], seed=ADDRESS), [INFO]),
        (FakeJoinTracker([replace(member_in_state("down"), replaced_by=ReplicaId(3))]), [INFO]),
        (FakeJoinTracker(), [INFO]),
        (FakeJoinTracker(seed="peers:7701", is_reached=True), [INFO]),
        (FakeJoinTracker(seed="peers:7701", is_reached_elsewhere=True), [INFO]),
        (FakeJoinTracker(seed="peers:7701"), [INFO, WARNING]),
        (FakeJoinTracker(seed="peers:7701", has_links=False), [WARNING]),
        (FakeJoinTracker(seed=ADDRESS), [WARNING]),
        (FakeJoinTracker([member_in_state("alive")]), [WARNING]),
        (FakeJoinTracker([member_in_state("down")], seed=ADDRESS, is_reached=True), [WARNING]),
        (FakeJoinTracker([member_in_state("left"), member_in_state("down")]), [WARNING]),
    ],
)
def test_log_level_depends_on_whether_a_node_is_expected_at_the_address(
    tracker: FakeJoinTracker, events: list[str]
) -> None:
    assert logged(tracker) == events


def test_update_just_after_the_failure_suppresses_the_warning() -> None:
    assert logged(
        FakeJoinTracker([member_in_state("alive")]), later=FakeJoinTracker([member_in_state("left")])
    ) == [INFO]
    assert logged(FakeJoinTracker(seed="peers:7701"), later=FakeJoinTracker()) == [INFO]
    assert logged(
        FakeJoinTracker([member_in_state("alive")]), later=Event("peer-reached", {"peer": ADDRESS})
    ) == ["peer-reached"]


@pytest.mark.parametrize(("state", "check_count"), [("alive", 3), ("down", 2)])
def test_the_warning_about_a_live_member_with_a_host_name_waits_for_the_dns_cache(
    state: str, check_count: int
) -> None:
    named = replace(member_in_state(state), member=member(2, at="pod-1.peers:7701"))
    events: list[Event] = []
    checks: list[int] = []

    def members() -> list[MemberStatus]:
        checks.append(len(events))
        return [named]

    async def main() -> None:
        log = UnreachableLog(events.append, cast(JoinTracker, FakeJoinTracker()), members)
        log.handle_event(Event(WARNING, {"peer": named.member.peer, "reason": "no answer"}))
        await until_async(lambda: bool(events))

    asyncio.run(main())
    assert checks == [0] * check_count
    assert [event.name for event in events] == [WARNING]


@pytest.mark.usefixtures("quick_redial")
def test_a_node_that_left_causes_no_warning() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            first = await start_node(stack, "n1")
            second = LoopbackNode("n2", seeds=(first.peer,))
            await second.start()
            await until_async(lambda: alive_count(first) == alive_count(second) == 2)
            address = second.peer
            await second.stop()
            await until_async(lambda: bool(first.links()[address].last_error))
        assert INFO in first.logged()
        assert WARNING not in first.logged()

    asyncio.run(main())
