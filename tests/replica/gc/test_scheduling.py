"""When a node leads a GC round or runs a pass, and what it reports while GC cannot proceed."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at, timestamp_ms
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.gc import coordinator
from kvgossip.replica.gc.tombstone_collector import LATE_ROW_DELAY_MS, STRICT_PAUSE_MS
from kvgossip.wire.messages import ClockAsk
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, run, start_cluster, with_tuning

INTERVAL_MS = 1_200
TUNING = with_tuning(frontier_interval_ms=INTERVAL_MS)


def two_nodes() -> list[ManualReplica]:
    """Return a cluster, with the node that leads GC rounds first."""
    nodes = start_cluster(2, 2_000, seeds=["n1"], tuning=TUNING)
    return sorted(nodes, key=lambda node: node.replica.status().replica)


def adopt_horizon(node: ManualReplica) -> None:
    """Commit a horizon that covers all writes so far, without running the collector."""
    horizon = GcHorizon(2, node.replica.group_commit.committed_clock, timestamp_at(node.now.wall_ms + 1))
    node.replica.horizon_state.observe(horizon)
    node.write(kv("commit"), b"1")


# -- rounds


@pytest.mark.parametrize(("large_cluster", "is_collected"), [(2, True), (1, False)])
def test_large_cluster_waits_longer_between_rounds(
    monkeypatch: pytest.MonkeyPatch, large_cluster: int, is_collected: bool
) -> None:
    monkeypatch.setattr(coordinator, "LARGE_CLUSTER", large_cluster)
    leader, _ = nodes = two_nodes()
    for name in ("first", "second"):
        leader.write(kv(name), None)
        run(nodes, 2 * INTERVAL_MS)
    assert (leader.replica.rows.get(kv("second")) is None) == is_collected


@pytest.mark.parametrize("is_later", [True, False])
def test_leader_postpones_its_next_round_only_for_a_round_that_replaces_its_own(is_later: bool) -> None:
    leader, other = two_nodes()
    leader.write(kv("a"), None)
    run([leader], INTERVAL_MS)
    gc = leader.replica.gc_coordinator
    number, planned_ms = gc.agreement.leader.round.number, gc._next_round_ms
    leader.receive(other, ClockAsk(number + 1 if is_later else number - 1, 0))
    assert (gc._next_round_ms > planned_ms) == is_later


def test_member_that_is_down_is_reported_as_blocking_without_a_round() -> None:
    node, other = two_nodes()
    assert not node.replica.gc_coordinator.status().blocked_by
    run([node], 15_000)
    node.write(kv("a"), None)
    run([node], INTERVAL_MS)
    status = node.replica.gc_coordinator.status()
    assert [peer.address for peer in status.blocked_by] == [other.address]
    assert status.blockage is not None


def test_idle_node_replaces_a_committed_timestamp_from_a_fast_clock() -> None:
    node = ManualReplica(tuning=TUNING, wall_ms=WALL_MS + 86_400_000)
    node.write(kv("a"), b"1")
    node.wall_ms = WALL_MS
    run([node], INTERVAL_MS)
    assert WALL_MS <= timestamp_ms(node.replica.group_commit.hlc.committed) <= node.now.wall_ms


# -- the horizon


def test_node_that_is_behind_is_dropping_stale_rows_only_once_a_peer_names_one() -> None:
    node = ManualReplica()
    state = node.replica.horizon_state
    state.observe(GcHorizon(2, node.replica.group_commit.committed_clock.with_dots([Dot(ReplicaId(7), 1)])))
    assert state.is_behind
    assert not state.is_dropping_stale_rows
    state.start_dropping_stale_rows()
    assert state.is_dropping_stale_rows


# -- passes


@pytest.mark.parametrize("is_closed", [False, True])
def test_read_only_node_starts_no_pass(is_closed: bool) -> None:
    node = ManualReplica()
    adopt_horizon(node)
    if is_closed:
        node.replica.admission.close("the outcome of a commit is unknown")
    collector = node.replica._components.tombstone_collector
    collector.handle_timer(node.now)
    assert collector.is_pass_due == is_closed


def test_timer_is_set_for_the_removal_of_a_late_row(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ManualReplica()
    collector = node.replica._components.tombstone_collector
    monkeypatch.setattr(collector.sweeper, "next_deadline_ms", lambda: 60_000)
    assert collector.next_deadline_ms() == 60_000
    collector.has_late_rows = True
    collector.react(node.now)
    assert collector.next_deadline_ms() == node.ms + LATE_ROW_DELAY_MS


def test_pass_holds_back_repairs_for_a_time_that_counts_from_its_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = ManualReplica()
    run([node], 2 * STRICT_PAUSE_MS)
    collector = node.replica._components.tombstone_collector
    monkeypatch.setattr(collector._scanner, "step", lambda cutoff_ms, now: None)  # a long pass
    adopt_horizon(node)
    collector.handle_timer(node.now)
    assert collector.is_collecting
    assert not collector.allows_repair(node.ms + STRICT_PAUSE_MS - 1)
    assert collector.allows_repair(node.ms + STRICT_PAUSE_MS)
