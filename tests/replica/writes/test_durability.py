"""Nothing leaves a node before it is durable there, and a failed commit leaves nothing behind."""

import pytest

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreFullError
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address
from kvgossip.replica.commit_handler import RESTAGE_MS
from kvgossip.replica.interface.results import LeaveResult, Rejected, RejectReason, Written
from kvgossip.replica.interface.status import ConvergenceReport
from kvgossip.wire import messages
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, run, with_tuning


def test_nothing_is_sent_before_the_generation_is_durable() -> None:
    node = ManualReplica(seeds=["n2"], commit_startup=False)
    assert node.replica.next_deadline_ms() is None
    node.replica.handle_timer(node.now)
    node.perform_effects()
    assert node.sends == []
    node.commit()
    node.advance(1)
    assert [type(message) for message in node.take_messages()] == [messages.Hello, messages.MemberSyn]


def test_write_is_acknowledged_and_readable_only_after_its_commit() -> None:
    node = ManualReplica()
    ticket = node.put(kv("a"), b"1")
    assert node.results == {}
    assert node.bodies(kv("a")) == []
    assert node.replica.status().clock == NodeClock()
    node.commit()
    assert isinstance(node.results[ticket], Written)
    assert node.bodies(kv("a")) == [b"1"]


def test_writes_are_batched_while_a_commit_is_in_flight() -> None:
    node = ManualReplica()
    tickets = [node.put(kv("a"), b"0")]
    tickets += [node.put(kv(f"k{i}"), b"x") for i in range(10)]
    assert len(node.commits) == 1
    assert len(node.commits[0].changes) == 1
    batch = node.commits.pop()
    node.store.write(batch)
    node.replica.handle_committed(batch, node.now)
    node.perform_effects()
    assert list(node.results) == tickets[:1]
    assert [len(b.changes) for b in node.commits] == [10]
    node.commit()
    assert list(node.results) == tickets


def test_a_write_sees_the_writes_staged_before_it() -> None:
    node = ManualReplica()
    first, second = node.put(kv("a"), b"1"), node.put(kv("a"), b"2")
    node.commit()
    first_result, second_result = node.results[first], node.results[second]
    assert isinstance(first_result, Written)
    assert isinstance(second_result, Written)
    assert (first_result.created, second_result.created) == (True, False)
    assert second_result.timestamp > first_result.timestamp
    assert second_result.dot.counter == first_result.dot.counter + 1
    assert node.bodies(kv("a")) == [b"2"]


def test_local_write_is_not_gossiped_before_its_commit() -> None:
    node, peer = ManualReplica(), ManualReplica("n2", seeds=["n1"])
    run([node, peer], 50)
    node.put(kv("a"), b"1")
    node.advance(500)
    assert not any(isinstance(message, messages.RumorPush) for message in node.take_messages())
    node.commit()
    node.advance(500)
    assert any(isinstance(message, messages.RumorPush) for message in node.take_messages())


def test_rumor_ack_waits_for_the_commit() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    peer.write(kv("a"), b"1")
    node.meet(peer)
    item = peer.replica._components.chunk_server.load(kv("a"), 100)
    assert isinstance(item, messages.InlineEntry)
    push = messages.RumorPush(7, (item,), ())
    node.receive(peer, push)
    assert node.take_messages() == []
    node.receive(peer, push)  # a duplicate of a staged row, so its ack must wait too
    assert node.take_messages() == []
    node.commit()
    assert node.take_messages() == [messages.RumorAnswer(7, b"\x01"), messages.RumorAnswer(7, b"\x00")]


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (StoreFullError("no space"), RejectReason.DISK_FULL),
        (CommitRefusedError("I/O"), RejectReason.DISK_FAILED),
    ],
)
def test_rejected_commit_stores_nothing_and_its_dots_are_reused(
    error: CommitRefusedError, reason: RejectReason
) -> None:
    node = ManualReplica()
    before = node.write(kv("a"), b"1")
    in_flight, queued = node.put(kv("a"), b"2"), node.put(kv("b"), b"3")
    node.fail_commit(error)
    for ticket in (in_flight, queued):
        result = node.results[ticket]
        assert isinstance(result, Rejected)
        assert result.reason is reason
    node.commit()
    assert node.bodies(kv("a")) == [b"1"]
    assert node.bodies(kv("b")) == []
    after = node.write(kv("b"), b"4")
    assert after.dot.counter == before.dot.counter + 1
    node.replica.check_invariants()


def test_backup_time_survives_a_rejected_commit() -> None:
    node = ManualReplica()
    node.replica.record_backup(5_000, node.now)
    node.perform_effects()
    node.replica.handle_commit_failed(node.commits.pop(), CommitRefusedError("I/O"), node.now)
    node.advance(RESTAGE_MS)
    node.commit()
    assert node.crash_and_restart(start=2).replica.last_backup.taken_ms == 5_000


def test_node_is_read_only_after_an_unknown_commit_outcome() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    node.write(kv("a"), b"1")
    in_flight, queued = node.put(kv("a"), b"2"), node.put(kv("b"), b"3")
    node.fail_commit(OutcomeUnknownError("EIO"))
    assert [node.results[t].reason for t in (in_flight, queued)] == [  # type: ignore[union-attr]
        RejectReason.OUTCOME_UNKNOWN,
        RejectReason.READ_ONLY,
    ]
    later = node.put(kv("c"), b"4")
    assert node.results[later].reason is RejectReason.READ_ONLY  # type: ignore[union-attr]
    assert node.bodies(kv("a")) == [b"1"]
    assert node.commits == []
    node.meet(peer)
    peer.write(kv("z"), b"9")
    item = peer.replica._components.chunk_server.load(kv("z"), 100)
    assert isinstance(item, messages.InlineEntry)
    node.receive(peer, messages.RumorPush(1, (item,), ()))
    assert node.commits == []
    assert node.take_messages() == []


def test_restart_increments_the_generation_and_keeps_the_writer_id() -> None:
    node = ManualReplica()
    first = node.write(kv("a"), b"1")
    restarted = node.crash_and_restart(start=2)
    assert restarted.replica.status().generation == node.replica.status().generation + 1
    assert restarted.replica.status().replica == node.replica.status().replica
    second = restarted.write(kv("a"), b"2")
    assert second.dot.writer == first.dot.writer
    assert second.dot.counter > first.dot.counter
    assert restarted.bodies(kv("a")) == [b"2"]


def test_batch_lost_in_a_crash_leaves_no_gap_in_the_node_clock() -> None:
    node = ManualReplica()
    node.write(kv("a"), b"1")
    node.put(kv("b"), b"2")  # in flight, never written
    restarted = node.crash_and_restart(start=2)
    restarted.write(kv("c"), b"3")
    assert restarted.replica.status().clock.gap_count() == 0


def test_timestamps_are_not_reused_after_a_restart_with_the_clock_set_back() -> None:
    node = ManualReplica()
    first = node.write(kv("a"), b"1")
    restarted = node.crash_and_restart(start=2, wall_ms=WALL_MS - 4_000)  # within the drift limit
    assert restarted.write(kv("other"), b"2").timestamp > first.timestamp


def test_hlc_beyond_the_drift_limit_is_reset_and_counted() -> None:
    node = ManualReplica()
    first = node.write(kv("a"), b"1")
    restarted = node.crash_and_restart(start=2, wall_ms=WALL_MS - 3_600_000)
    other = restarted.write(kv("other"), b"2")
    assert timestamp_ms(other.timestamp) == WALL_MS - 3_600_000
    assert restarted.replica.status().counters["stamps_given_up"] == 1
    assert restarted.write(kv("a"), b"3").timestamp > first.timestamp, (
        "a write supersedes what its node had seen"
    )
    assert restarted.bodies(kv("a")) == [b"3"]


def test_writes_are_rejected_above_the_staged_bytes_limit() -> None:
    node = ManualReplica(tuning=with_tuning(staged_bytes_max=1_000))
    node.put(kv("a"), b"x" * 2_000)
    rejected = node.put(kv("b"), b"y")
    assert node.results[rejected].reason is RejectReason.OVERLOADED  # type: ignore[union-attr]
    node.commit()
    assert isinstance(node.write(kv("b"), b"y"), Written)


def test_node_whose_first_commit_fails_serves_reads_and_sends_nothing() -> None:
    before = ManualReplica()
    before.write(kv("a"), b"1")
    node = ManualReplica(store=before.store, seeds=["n2"], start=2, commit_startup=False)
    node.fail_commit(StoreFullError("full"))
    assert node.bodies(kv("a")) == [b"1"]
    ticket = node.put(kv("a"), b"2")
    rejected = node.results[ticket]
    assert isinstance(rejected, Rejected)
    assert rejected.reason is RejectReason.DISK_FULL
    assert "full" in str(node.replica.admission.read_only_reason)
    check_ticket, leave_ticket = node.replica.check_convergence(node.now), node.replica.leave(node.now)
    node.replica.handle_connected(Address("n2"), node.now)
    node.perform_effects()
    assert node.results[check_ticket] == ConvergenceReport(())
    assert node.results[leave_ticket] == LeaveResult(0, 0)
    assert node.sends == []
    node.advance(1_000)
    assert len(node.commits) == 1
    node.commit()
    assert node.replica.admission.read_only_reason is None
    node.write(kv("a"), b"3")
    assert node.bodies(kv("a")) == [b"3"]
    node.advance(1)
    assert [type(message) for message in node.take_messages()] == [messages.Hello, messages.MemberSyn]
