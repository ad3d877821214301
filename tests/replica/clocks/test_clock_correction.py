"""A node with a wrong wall clock follows the majority, logs it, and copes when a peer departs."""

from collections import deque
from collections.abc import Callable

import pytest

from kvgossip.errors import CommitRefusedError
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key
from kvgossip.replica.clocks.wall_clock import META_CORRECTION
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Written
from kvgossip.replica.writes.operations import Condition, Write
from kvgossip.store.interface import CommitBatch
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, run
from tests.suites import cases

TEN_YEARS_MS = 10 * 365 * 86_400_000
FIVE_MINUTES_MS = 300_000


def test_clock_ten_years_ahead_of_three_peers_is_corrected_and_logged() -> None:
    skewed = ManualReplica("n0", wall_ms=WALL_MS + TEN_YEARS_MS)
    before = skewed.write(kv("a"), b"from the future")
    others = [ManualReplica(f"n{i}", seeds=["n0"]) for i in (1, 2, 3)]
    run([skewed, *others], 10_000)
    assert abs(skewed.replica.status().clock_correction_ms + TEN_YEARS_MS) < 1_000
    assert "clock-wrong" in skewed.event_names()
    assert all(other.replica.status().clock_correction_ms == 0 for other in others)
    after = skewed.write(kv("b"), b"now")
    assert timestamp_ms(after.timestamp) < WALL_MS + 60_000, "the HLC from the future was reset"
    assert skewed.replica.status().counters["stamps_given_up"] == 1
    # A node that has seen the write from the future can still supersede it.
    assert others[0].bodies(kv("a")) == [b"from the future"]
    superseding = others[0].write(kv("a"), b"of today")
    assert superseding.timestamp > before.timestamp
    run([skewed, *others], 500)
    assert skewed.bodies(kv("a")) == [b"of today"]
    assert timestamp_ms(others[1].write(kv("c"), b"1").timestamp) < WALL_MS + 60_000, (
        "no peer's HLC moved ahead"
    )


def test_two_nodes_do_not_correct_each_other() -> None:
    skewed, accurate = ManualReplica("n0", wall_ms=WALL_MS + TEN_YEARS_MS), ManualReplica("n1", seeds=["n0"])
    run([skewed, accurate], 10_000)
    assert skewed.replica.status().clock_correction_ms == 0
    assert accurate.replica.status().clock_correction_ms == 0


def test_correction_ends_when_the_clock_is_fixed() -> None:
    skewed = ManualReplica("n0", wall_ms=WALL_MS - 3_600_000)
    others = [ManualReplica(f"n{i}", seeds=["n0"]) for i in (1, 2)]
    run([skewed, *others], 5_000)
    assert skewed.replica.status().clock_correction_ms != 0
    skewed.wall_ms = WALL_MS  # an operator fixes the clock
    run([skewed, *others], 5_000)
    assert skewed.replica.status().clock_correction_ms == 0
    assert skewed.event_names("clock-") == ["clock-wrong", "clock-right"]


@pytest.mark.parametrize("skew_ms", [-FIVE_MINUTES_MS, FIVE_MINUTES_MS], ids=["back", "ahead"])
def test_clock_jump_is_corrected_immediately(skew_ms: int) -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(nodes, 5_000)
    skewed = nodes[0]
    skewed.write(kv("old"), None)
    skewed.begin(Write(kv("old"), Value(b"session", expires_ms=skewed.now.wall_ms + 60_000)))
    skewed.apply(Write(kv("short"), Value(b"session", expires_ms=skewed.now.wall_ms + 10)))
    run(nodes, 100)
    skewed.wall_ms += skew_ms
    for _ in range(100):
        assert read_value(skewed, kv("old")) == b"session"
        assert read_value(skewed, kv("short")) is None
        assert abs(error_ms(skewed, nodes[1])) < 100
        run(nodes, 50)
    assert skewed.event_names("clock-") == ["clock-wrong"]
    skewed.wall_ms -= skew_ms
    assert abs(error_ms(skewed, nodes[1])) < 100
    run(nodes, 5_000)
    assert skewed.event_names("clock-") == ["clock-wrong", "clock-right"]


def test_clock_is_trusted_immediately_after_host_suspend() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(nodes, 5_000)
    before, slept_ms = nodes[0].now, 3_600_000
    after = Now(before.monotonic_ms, before.wall_ms + slept_ms, suspended_ms=slept_ms)
    assert nodes[0].replica.wall_clock.wall_ms(after) == after.wall_ms


# -- the correction survives the departure of a peer


def leaves(leaver: ManualReplica, others: list[ManualReplica]) -> None:
    """Stop the node gracefully, as for an upgrade."""
    leaver.replica.leave(leaver.now)
    run([leaver, *others], 1_500)
    assert leaver.address in members_in_state(others[0], "left")


def goes_down(leaver: ManualReplica, others: list[ManualReplica]) -> None:
    """Let the node's host fail."""
    run(others, 30_000)
    assert leaver.address in members_in_state(others[0], "down")


def members_in_state(node: ManualReplica, state: str) -> list[Address]:
    return [status.member.peer for status in node.replica.members(node.now) if status.state == state]


def read_value(node: ManualReplica, key: Key) -> bytes | None:
    """Return what a GET would return."""
    entry = node.replica.rows.get(key)
    assert isinstance(entry, LwwRegister)
    value = entry.live(node.replica.wall_clock.wall_ms(node.now))
    return None if value is None else value.body


def try_create(node: ManualReplica, key: Key) -> bool:
    """Return True if a PUT with ``If-None-Match: *`` succeeds."""
    ticket = node.put(key, b"recreated", condition=Condition(if_none_match=("*",)))
    node.commit()
    return isinstance(node.results[ticket], Written)


@cases("skew_ms", [-FIVE_MINUTES_MS, FIVE_MINUTES_MS], ids=["behind", "ahead"], ci=1)
@cases("departs", [leaves, goes_down], quick=1)
def test_expiry_is_unaffected_when_one_of_three_nodes_departs(
    departs: Callable[[ManualReplica, list[ManualReplica]], None], skew_ms: int
) -> None:
    skewed = ManualReplica("n0", wall_ms=WALL_MS + skew_ms)
    survivor, leaver = [ManualReplica(f"n{i}", seeds=["n0"]) for i in (1, 2)]
    run([skewed, survivor, leaver], 5_000)
    for key, ttl_ms in ((kv("short"), 1_000), (kv("long"), 120_000)):
        expires_ms = survivor.replica.wall_clock.wall_ms(survivor.now) + ttl_ms
        survivor.begin(Write(key, Value(b"session", expires_ms=expires_ms)))
    run([skewed, survivor, leaver], 2_000)
    departs(leaver, [skewed, survivor])
    for node in (skewed, survivor):
        assert read_value(node, kv("short")) is None
        assert read_value(node, kv("long")) == b"session"
        assert not try_create(node, kv("long"))
    assert abs(skewed.replica.status().clock_correction_ms + skew_ms) < 1_000
    assert skewed.event_names("clock-") == ["clock-wrong"]


# -- a restart


def cluster_with_fast_clock(count: int = 3) -> list[ManualReplica]:
    """Return a cluster whose first node is five minutes ahead and has corrected that."""
    nodes = [
        ManualReplica(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + FIVE_MINUTES_MS * (i == 0))
        for i in range(count)
    ]
    run(nodes, 5_000)
    assert nodes[0].event_names("clock-") == ["clock-wrong"]
    return nodes


def error_ms(node: ManualReplica, accurate: ManualReplica) -> int:
    """Return how far the corrected time of ``node`` is ahead of the true time."""
    return node.replica.wall_clock.wall_ms(node.now) - accurate.now.wall_ms


def test_one_agreeing_peer_restores_the_correction_after_a_restart() -> None:
    skewed, survivor, _leaver = cluster_with_fast_clock()
    skewed = skewed.crash_and_restart(start=2)
    assert error_ms(skewed, survivor) == FIVE_MINUTES_MS, "a hint is not applied by itself"
    run([skewed, survivor], 2_500)
    assert abs(error_ms(skewed, survivor)) < 100
    run([skewed, survivor], 30_000)
    assert abs(error_ms(skewed, survivor)) < 100
    assert skewed.event_names("clock-") == ["clock-wrong"]


def test_clock_fixed_during_downtime_is_not_corrected() -> None:
    skewed, survivor, _leaver = cluster_with_fast_clock()
    repaired = skewed.crash_and_restart(start=2, wall_ms=survivor.now.wall_ms)
    run([repaired, survivor], 5_000)
    assert error_ms(repaired, survivor) == 0
    assert repaired.event_names("clock-") == []
    assert repaired.store.get_meta(META_CORRECTION) is None


@pytest.mark.slow
def test_isolated_restart_uses_the_local_clock_and_keeps_the_hint() -> None:
    skewed, survivor, _leaver = cluster_with_fast_clock()
    for start in (2, 3):
        skewed = skewed.crash_and_restart(start=start)
        run([skewed, survivor], 15_000, drops=lambda send: True)
        assert error_ms(skewed, survivor) == FIVE_MINUTES_MS
    run([skewed, survivor], 15_000)
    assert abs(error_ms(skewed, survivor)) < 100


# -- persistence


def test_correction_is_persisted_only_when_it_changes() -> None:
    nodes = cluster_with_fast_clock()
    skewed = nodes[0]
    records: list[int] = []
    write = skewed.store.write

    def recording_write(batch: CommitBatch) -> None:
        if META_CORRECTION in batch.meta:
            data = batch.meta[META_CORRECTION]
            records.append(0 if data is None else int.from_bytes(data, "big", signed=True))
        write(batch)

    skewed.store.write = recording_write  # type: ignore[method-assign]
    run(nodes, 10_000)
    assert records == []
    for skew_ms in (FIVE_MINUTES_MS + 1_000, 2 * FIVE_MINUTES_MS, 0):
        skewed.wall_ms = WALL_MS + skew_ms
        run(nodes, 5_000)
    assert [round(record, -3) for record in records] == [-2 * FIVE_MINUTES_MS, 0]
    assert skewed.event_names("clock-") == ["clock-wrong", "clock-wrong", "clock-right"]


def test_correction_is_restaged_after_a_failed_commit() -> None:
    nodes = [
        ManualReplica(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + FIVE_MINUTES_MS * (i == 0)) for i in range(3)
    ]
    skewed = nodes[0]
    commit = skewed.commit
    failed: list[CommitBatch] = []

    def fail_once() -> None:
        if not failed and skewed.commits and META_CORRECTION in skewed.commits[0].meta:
            failed.append(skewed.commits.pop(0))
            skewed.replica.handle_commit_failed(failed[0], CommitRefusedError("simulated"), skewed.now)
            skewed.perform_effects()
        commit()

    skewed.commit = fail_once  # type: ignore[method-assign]
    run(nodes, 5_000)
    assert failed
    assert skewed.store.get_meta(META_CORRECTION) is not None


@pytest.mark.slow
def test_clock_corrected_by_one_fast_peer_does_not_sweep_live_values() -> None:
    nodes = [
        ManualReplica("n0"),
        ManualReplica("n1", seeds=["n0"]),
        ManualReplica("n2", seeds=["n0"], wall_ms=WALL_MS - TEN_YEARS_MS),
    ]
    _, ahead, behind = nodes
    run(nodes, 5_000)
    ahead.begin(Write(kv("a"), Value(b"session", expires_ms=ahead.now.wall_ms + 86_400_000)))
    run(nodes, 500)
    ahead.wall_ms += TEN_YEARS_MS
    misled = behind.crash_and_restart(
        start=2, wall_ms=WALL_MS + behind.ms
    )  # its clock is right, its hint is not
    run([ahead, misled], 200_000)
    assert misled.replica.status().clock_correction_ms > TEN_YEARS_MS // 2
    assert [node.replica.rows.get(kv("a")).is_tombstone for node in (ahead, misled)] == [False, False]


# -- late messages


def run_with_delay(nodes: list[ManualReplica], ms: int, delay_ms: Callable[[int], int]) -> None:
    """Run the nodes, and deliver each frame to the first one ``delay_ms(elapsed_ms)`` late."""
    receiver, step_ms = nodes[0], 100
    senders = {node.address: node for node in nodes}
    in_transit: deque[tuple[int, ManualReplica, bytes]] = deque()
    for elapsed_ms in range(0, ms, step_ms):
        for node in nodes:
            node.advance(step_ms)
            node.commit()
            sends, node.sends = node.sends, []
            for send in sends:
                if send.to == receiver.address:
                    in_transit.append((elapsed_ms + delay_ms(elapsed_ms), node, send.data))
                else:
                    senders[send.to].receive_bytes(node, send.data)
        while in_transit and in_transit[0][0] <= elapsed_ms:
            receiver.receive_bytes(*in_transit.popleft()[1:])


@cases("skew_ms", [0, -FIVE_MINUTES_MS, FIVE_MINUTES_MS], ids=["right", "behind", "ahead"], ci=1)
@pytest.mark.parametrize("delay_ms", [lambda _: 6_000, lambda ms: ms], ids=["constant", "growing"])
def test_late_messages_do_not_set_the_time_back(delay_ms: Callable[[int], int], skew_ms: int) -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + skew_ms * (i == 0)) for i in range(3)]
    run(nodes, 5_000)
    events = nodes[0].event_names("clock-")
    run_with_delay(nodes, 20_000, delay_ms)
    assert abs(error_ms(nodes[0], nodes[1])) < 500
    assert nodes[0].event_names("clock-") == events


def test_a_fast_clock_is_corrected_although_responses_take_several_probe_intervals() -> None:
    nodes = [
        ManualReplica(f"n{i}", seeds=["n0"], wall_ms=WALL_MS + FIVE_MINUTES_MS * (i == 0)) for i in range(3)
    ]
    run_with_delay(nodes, 30_000, lambda _: 3_000)
    assert abs(error_ms(nodes[0], nodes[1])) < 1_000
