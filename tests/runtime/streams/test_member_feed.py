"""Tests that subscriptions and hooks get their events in order, isolated from each other."""

import asyncio

import pytest

from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberState
from kvgossip.replica.interface.effects import Event, MemberEvent
from kvgossip.runtime.streams import member_feed
from kvgossip.runtime.streams.member_feed import EndReason, MemberEventKind, MemberFeed
from tests.waiting import DEADLINE_S

ALL = frozenset(MemberEventKind)


def event(name: str, replica: int = 1) -> MemberEvent:
    member = Member(
        ReplicaId(replica), Generation(1), 1, f"n{replica}", Address(f"h:{replica}"), "h:9", software="1"
    )
    return MemberEvent(name, {}, member, MemberClaim(Generation(1), 0, MemberState.ALIVE))


def feed(logged: list[Event] | None = None) -> MemberFeed:
    lines: list[Event] = [] if logged is None else logged
    return MemberFeed(lines.append)


def test_subscription_receives_only_its_kinds_in_order() -> None:
    async def main() -> list[str]:
        members = feed()
        subscription = members.subscribe(frozenset({MemberEventKind.DOWN, MemberEventKind.CHANGE}))
        for name in ("member-down", "member-alive", "member-restarted", "member-changed", "member-left"):
            members.publish(event(name))
        return [
            received.name for _ in range(3) if (received := await subscription.next(DEADLINE_S)) is not None
        ]

    assert asyncio.run(main()) == ["member-down", "member-restarted", "member-changed"]


def test_next_times_out_without_events_and_wakes_on_publish() -> None:
    async def main() -> None:
        members = feed()
        subscription = members.subscribe(ALL)
        assert await subscription.next(0.01) is None
        waiting = asyncio.create_task(subscription.next(DEADLINE_S))
        await asyncio.sleep(0)
        members.publish(event("member-joined"))
        received = await waiting
        assert received is not None
        assert received.name == "member-joined"

    asyncio.run(main())


def test_only_the_slow_subscription_is_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(member_feed, "QUEUED_EVENTS_MAX", 3)

    async def main() -> None:
        members = feed()
        slow, fast = members.subscribe(ALL), members.subscribe(ALL)
        for index in range(1, 6):
            members.publish(event("member-alive", index))
            assert await fast.next(DEADLINE_S) is not None
        assert slow.end_reason is EndReason.SLOW
        assert fast.end_reason is None
        taken = [
            received.member.name for _ in range(3) if (received := await slow.next(DEADLINE_S)) is not None
        ]
        assert taken == ["n1", "n2", "n3"], "what was queued before is still told"
        assert slow.is_finished

    asyncio.run(main())


def test_close_ends_current_and_future_subscriptions() -> None:
    async def main() -> None:
        members = feed()
        early = members.subscribe(ALL)
        waiting = asyncio.create_task(early.next(DEADLINE_S))
        await asyncio.sleep(0)
        members.close()
        assert await waiting is None
        assert (early.end_reason, members.subscribe(ALL).end_reason) == (
            EndReason.STOPPING,
            EndReason.STOPPING,
        )

    asyncio.run(main())


def test_failing_hook_is_logged_and_does_not_affect_others() -> None:
    logged: list[Event] = []
    seen: list[str] = []

    def fail(published: MemberEvent) -> None:
        raise ZeroDivisionError("told by a test")

    async def main() -> None:
        members = feed(logged)
        members.add_hook(MemberEventKind.DOWN, fail)
        members.add_hook(MemberEventKind.DOWN, lambda published: seen.append(published.member.name))
        subscription = members.subscribe(ALL)
        members.publish(event("member-down", 4))
        members.publish(event("member-down", 5))
        members.publish(event("member-alive", 6))
        assert seen == ["n4", "n5"]
        assert [
            received.name for _ in range(3) if (received := await subscription.next(DEADLINE_S)) is not None
        ]

    asyncio.run(main())
    assert [published.name for published in logged] == ["member-hook-failed"] * 2
    assert "ZeroDivisionError" in str(logged[0].fields["trace"])
