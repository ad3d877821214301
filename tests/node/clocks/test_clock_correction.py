"""A node whose wall clock is wrong goes by most others', says so, and still does when one of them goes."""

from collections.abc import Callable

import pytest

from kvgossip.errors import CommitRefusedError
from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key
from kvgossip.node.clocks.wall_clock import META_CORRECTION
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Written
from kvgossip.node.write_path.operations import Condition, Write
from kvgossip.store.interface import Batch
from tests.node.manual_replica import WALL_MS, Hand, kv, run

TEN_YEARS_MS = 10 * 365 * 86_400_000
FIVE_MINUTES_MS = 300_000


def clock_events(hand: Hand) -> list[str]:
    return [event.name for event in hand.events if event.name.startswith("clock-")]


def test_one_of_four_ten_years_ahead_is_corrected_and_named() -> None:
    wrong = Hand("n0", wall_ms=WALL_MS + TEN_YEARS_MS)
    before = wrong.write(kv("a"), b"from the future")
    others = [Hand(f"n{i}", seeds=["n0"]) for i in (1, 2, 3)]
    run([wrong, *others], 10_000)
    assert abs(wrong.replica.status().clock_correction_ms + TEN_YEARS_MS) < 1_000
    assert any(event.name == "clock-wrong" for event in wrong.events)
    assert all(other.replica.status().clock_correction_ms == 0 for other in others)
    after = wrong.write(kv("b"), b"now")
    assert stamp_ms(after.stamp) < WALL_MS + 60_000, "the mark from the future was given up"
    assert wrong.replica.status().counters["stamps_given_up"] == 1
    # What it wrote before is superseded by whoever has seen it.
    assert others[0].bodies(kv("a")) == [b"from the future"]
    superseding = others[0].write(kv("a"), b"of today")
    assert superseding.stamp > before.stamp
    run([wrong, *others], 500)
    assert wrong.bodies(kv("a")) == [b"of today"]
    assert stamp_ms(others[1].write(kv("c"), b"1").stamp) < WALL_MS + 60_000, "nobody was pulled along"


def test_of_two_nodes_neither_adopts_the_others_clock() -> None:
    wrong, right = Hand("n0", wall_ms=WALL_MS + TEN_YEARS_MS), Hand("n1", seeds=["n0"])
    run([wrong, right], 10_000)
    assert wrong.replica.status().clock_correction_ms == 0
    assert right.replica.status().clock_correction_ms == 0


def test_a_correction_ends_with_the_fault() -> None:
    wrong = Hand("n0", wall_ms=WALL_MS - 3_600_000)
    others = [Hand(f"n{i}", seeds=["n0"]) for i in (1, 2)]
    run([wrong, *others], 5_000)
    assert wrong.replica.status().clock_correction_ms != 0
    wrong.wall_ms = WALL_MS  # somebody set it right
    run([wrong, *others], 5_000)
    assert wrong.replica.status().clock_correction_ms == 0
    assert clock_events(wrong) == ["clock-wrong", "clock-right"]


@pytest.mark.parametrize("wrong_ms", [-FIVE_MINUTES_MS, FIVE_MINUTES_MS], ids=["back", "ahead"])
def test_a_clock_that_jumps_is_corrected_from_the_first_moment(wrong_ms: int) -> None:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(hands, 5_000)
    wrong = hands[0]
    wrong.write(kv("old"), None)
    wrong.begin(Write(kv("old"), Value(b"session", expires_ms=wrong.now.wall_ms + 60_000)))
    wrong.begin(Write(kv("short"), Value(b"session", expires_ms=wrong.now.wall_ms + 10)))
    wrong.commit()
    run(hands, 100)
    wrong.wall_ms += wrong_ms
    for _ in range(100):
        assert reads(wrong, kv("old")) == b"session"
        assert reads(wrong, kv("short")) is None
        assert abs(error_ms(wrong, hands[1])) < 100
        run(hands, 50)
    assert clock_events(wrong) == ["clock-wrong"]
    wrong.wall_ms -= wrong_ms
    assert abs(error_ms(wrong, hands[1])) < 100
    run(hands, 5_000)
    assert clock_events(wrong) == ["clock-wrong", "clock-right"]


def test_after_the_machine_slept_its_clock_is_believed_at_once() -> None:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(hands, 5_000)
    before, slept_ms = hands[0].now, 3_600_000
    after = Now(before.monotonic_ms, before.wall_ms + slept_ms, asleep_ms=slept_ms)
    assert hands[0].replica.wall_ms(after) == after.wall_ms


# -- who goes away takes no vote along


def leaves(leaver: Hand, others: list[Hand]) -> None:
    """Stopped in order, as for an upgrade."""
    leaver.replica.leave(leaver.now)
    run([leaver, *others], 1_500)
    assert leaver.address in gone_from(others[0], "left")


def goes_down(leaver: Hand, others: list[Hand]) -> None:
    """Its machine fails."""
    run(others, 30_000)
    assert leaver.address in gone_from(others[0], "down")


def gone_from(hand: Hand, state: str) -> list[Address]:
    return [status.member.peer for status in hand.replica.members(hand.now) if status.state == state]


def reads(hand: Hand, key: Key) -> bytes | None:
    """What a GET shows."""
    entry = hand.replica.get(key)
    assert isinstance(entry, LwwRegister)
    value = entry.live(hand.replica.wall_ms(hand.now))
    return None if value is None else value.body


def created(hand: Hand, key: Key) -> bool:
    """True if a PUT with ``If-None-Match: *`` replaced what was there."""
    ticket = hand.put(key, b"created anew", condition=Condition(if_none_match=("*",)))
    hand.commit()
    return isinstance(hand.results[ticket], Written)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("wrong_ms", [-FIVE_MINUTES_MS, FIVE_MINUTES_MS], ids=["behind", "ahead"])
@pytest.mark.parametrize("goes", [leaves, goes_down])
def test_what_has_expired_stays_so_and_what_is_live_stays_so_when_one_of_three_goes(
    goes: Callable[[Hand, list[Hand]], None], wrong_ms: int
) -> None:
    wrong = Hand("n0", wall_ms=WALL_MS + wrong_ms)
    stays, leaver = [Hand(f"n{i}", seeds=["n0"]) for i in (1, 2)]
    run([wrong, stays, leaver], 5_000)
    for key, ttl_ms in ((kv("short"), 1_000), (kv("long"), 120_000)):
        expires_ms = stays.replica.wall_ms(stays.now) + ttl_ms
        stays.begin(Write(key, Value(b"session", expires_ms=expires_ms)))
    run([wrong, stays, leaver], 2_000)
    goes(leaver, [wrong, stays])
    for hand in (wrong, stays):
        assert reads(hand, kv("short")) is None
        assert reads(hand, kv("long")) == b"session"
        assert not created(hand, kv("long"))
    assert abs(wrong.replica.status().clock_correction_ms + wrong_ms) < 1_000
    assert clock_events(wrong) == ["clock-wrong"]


# -- a restart


def corrected(count: int = 3) -> list[Hand]:
    """A cluster that has voted; the clock of the first node is five minutes ahead."""
    hands = [Hand(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + FIVE_MINUTES_MS * (i == 0)) for i in range(count)]
    run(hands, 5_000)
    assert clock_events(hands[0]) == ["clock-wrong"]
    return hands


def error_ms(hand: Hand, right: Hand) -> int:
    """How far the time that ``hand`` goes by is ahead of the right one."""
    return hand.replica.wall_ms(hand.now) - right.now.wall_ms


def test_after_a_restart_one_peer_that_agrees_brings_the_correction_back() -> None:
    wrong, stays, _leaver = corrected()
    wrong = wrong.crashed(start=2)
    assert error_ms(wrong, stays) == FIVE_MINUTES_MS, "a hint is not applied by itself"
    run([wrong, stays], 2_500)
    assert abs(error_ms(wrong, stays)) < 100
    run([wrong, stays], 30_000)
    assert abs(error_ms(wrong, stays)) < 100
    assert clock_events(wrong) == ["clock-wrong"]


def test_a_clock_that_was_repaired_while_its_node_was_down_is_gone_by() -> None:
    wrong, stays, _leaver = corrected()
    repaired = wrong.crashed(start=2, wall_ms=stays.now.wall_ms)
    run([repaired, stays], 5_000)
    assert error_ms(repaired, stays) == 0
    assert clock_events(repaired) == []
    assert repaired.store.get_meta(META_CORRECTION) is None


def test_a_node_that_restarts_alone_goes_by_its_own_clock_and_keeps_the_hint() -> None:
    wrong, stays, _leaver = corrected()
    for start in (2, 3):
        wrong = wrong.crashed(start=start)
        run([wrong, stays], 15_000, drops=lambda send: True)
        assert error_ms(wrong, stays) == FIVE_MINUTES_MS
    run([wrong, stays], 15_000)
    assert abs(error_ms(wrong, stays)) < 100


# -- the record on the disk


def test_the_correction_is_written_when_it_changes_and_not_with_every_vote() -> None:
    hands = corrected()
    wrong = hands[0]
    records: list[int] = []
    write = wrong.store.write

    def watched(batch: Batch) -> None:
        if META_CORRECTION in batch.meta:
            data = batch.meta[META_CORRECTION]
            records.append(0 if data is None else int.from_bytes(data, "big", signed=True))
        write(batch)

    wrong.store.write = watched  # type: ignore[method-assign]
    run(hands, 10_000)
    assert records == []
    for wrong_ms in (FIVE_MINUTES_MS + 1_000, 2 * FIVE_MINUTES_MS, 0):
        wrong.wall_ms = WALL_MS + wrong_ms
        run(hands, 5_000)
    assert [round(record, -3) for record in records] == [-2 * FIVE_MINUTES_MS, 0]
    assert clock_events(wrong) == ["clock-wrong", "clock-wrong", "clock-right"]


def test_a_correction_whose_commit_failed_is_written_again() -> None:
    hands = [Hand(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + FIVE_MINUTES_MS * (i == 0)) for i in range(3)]
    wrong = hands[0]
    commit = wrong.commit
    failed: list[Batch] = []

    def failing() -> None:
        if not failed and wrong.commits and META_CORRECTION in wrong.commits[0].meta:
            failed.append(wrong.commits.pop(0))
            wrong.replica.handle_commit_failed(failed[0], CommitRefusedError("simulated"), wrong.now)
            wrong.pump()
        commit()

    wrong.commit = failing  # type: ignore[method-assign]
    run(hands, 5_000)
    assert failed
    assert wrong.store.get_meta(META_CORRECTION) is not None


@pytest.mark.long
def test_a_clock_that_one_peer_has_corrected_does_not_expire_values_with_that_peer() -> None:
    hands = [Hand("n0"), Hand("n1", seeds=["n0"]), Hand("n2", seeds=["n0"], wall_ms=WALL_MS - TEN_YEARS_MS)]
    _, ahead, behind = hands
    run(hands, 5_000)
    ahead.begin(Write(kv("a"), Value(b"session", expires_ms=ahead.now.wall_ms + 86_400_000)))
    run(hands, 500)
    ahead.wall_ms += TEN_YEARS_MS
    misled = behind.crashed(start=2, wall_ms=WALL_MS + behind.ms)  # its clock is right, its hint is not
    run([ahead, misled], 200_000)
    assert misled.replica.status().clock_correction_ms > TEN_YEARS_MS // 2
    assert [hand.replica.get(kv("a")).is_tombstone for hand in (ahead, misled)] == [False, False]
