"""Each invariant check detects a deliberately corrupted state, and fails with its own message."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.replica.bootstrap.copy_progress import _WaitStage
from kvgossip.replica.bootstrap.phases import BootstrapPhase
from kvgossip.replica.components import Components
from kvgossip.replica.gc.scanner import _IndexScan
from kvgossip.replica.graceful_leave import _LeaveState
from kvgossip.replica.interface.results import Ticket
from kvgossip.replica.interface.status import EntryCounts
from kvgossip.replica.membership.seed_discovery import DiscoveryRecord
from kvgossip.replica.quorums.ack_responder import WaitingRequest
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.repair.freshness import _ClockProbe
from kvgossip.replica.watches.changes import ChangeReason
from kvgossip.replica.watches.cursor import Resetting, Watch
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.pending_batch import MergeJob, RumorOrigin
from kvgossip.wire.messages import WriteAsk
from tests.replica.manual_replica import ManualReplica, kv, run
from tests.suites import cases

UNKNOWN_PEER, OTHER = Address("away:1"), Address("n2:1")
R9 = ReplicaId(9)
UNSEEN = NodeClock().with_dots([Dot(R9, 9)])


def busy_node() -> ManualReplica:
    """Return one of two nodes, with rows, a watch, a GC round and a pending acknowledgment query."""
    nodes = node, other = ManualReplica("n1"), ManualReplica("n2", seeds=("n1",), start=2)
    run(list(nodes), 1_200)
    node.write(kv("a"), b"1")
    node.write(kv("b"), None)
    run(list(nodes), 300)
    node.replica.watch(WatchTarget((kv("a"),), is_key=True), lambda: None, token=None, now=node.now)
    dot = node.write(kv("a"), b"2").dot
    node.replica.find_copies(dot, node.now, goal=AckGoal(2), wait_ms=1_000)
    node.replica.gc_coordinator.agreement.begin(7, [other.address], node.ms)
    node.replica.handle_timer(node.now)
    return node


def set_fields(owner: object, **fields: object) -> None:
    """Overwrite existing attributes of a component."""
    for name, value in fields.items():
        assert hasattr(owner, name), name
        setattr(owner, name, value)


def fetching_jobs(*transfer_ids: tuple[object, int]) -> list[MergeJob]:
    """Return a list with one merge job that is waiting for the given large entries."""
    return [MergeJob(UNKNOWN_PEER, RumorOrigin(1), bytearray(1), fetching=dict.fromkeys(transfer_ids, 0))]  # type: ignore[arg-type]


def only_watch(c: Components) -> Watch:
    return next(iter(c.watches._watches))


def only_peer(c: Components) -> ReplicaId:
    return next(iter(c.peers.membership.table.peers))


VIOLATIONS: dict[str, Callable[[Components], object]] = {
    # -- write path
    "count of staged bytes is wrong": lambda c: set_fields(c.group_commit._open_batch, bytes_count=1),
    "digests of another seed": lambda c: set_fields(c.group_commit, digest_seed=5),
    "persistent ID must be in use exactly if it is verified": lambda c: set_fields(
        c.group_commit.writer, is_verified=False
    ),
    "conflict on the persistent writer ID was missed": lambda c: set_fields(
        c.group_commit.writer, is_verified=False, persistent_id=R9, persistent_counter=1
    ),
    "whose outcome is unknown": lambda c: (
        c.admission.close("why"),
        set_fields(c.group_commit, _in_flight=c.group_commit._open_batch),
    ),
    "node's identity is not persisted": lambda c: c.store._meta.pop("replica"),  # type: ignore[attr-defined]
    # -- garbage collection
    "node clock does not cover the effective GC horizon": lambda c: set_fields(
        c.horizon_state, effective=GcHorizon(3, UNSEEN)
    ),
    "latest GC horizon is older than the effective one": lambda c: set_fields(
        c.horizon_state, effective=GcHorizon(3), latest=GcHorizon(2)
    ),
    "stale rows are dropped by a node that is not behind": lambda c: set_fields(
        c.horizon_state, _has_dropped_stale_rows=True
    ),
    "effective GC horizon is not persisted": lambda c: set_fields(
        c.horizon_state, effective=GcHorizon(3), latest=GcHorizon(3)
    ),
    "GC index scan has passed the end of its range": lambda c: (
        c.tombstone_collector._scanner._index_scans.append(_IndexScan(2, 1))
    ),
    "GC index scan covers both values and tombstones": lambda c: (
        c.tombstone_collector._scanner._index_scans.append(_IndexScan(1, TOMBSTONE_BIT))
    ),
    "anti-entropy is paused without a running GC scan": lambda c: set_fields(
        c.tombstone_collector, _is_pausing_exchanges=True
    ),
    "clock probe has outlasted a pause": lambda c: set_fields(
        c.freshness, _probes={UNKNOWN_PEER: _ClockProbe(c.clock_polls.open(-9))}
    ),
    "has the wrong GC deadline": lambda c: c.store._gc_deadlines.clear(),  # type: ignore[attr-defined]
    "is not covered by the node clock": lambda c: set_fields(c.group_commit, committed_clock=NodeClock()),
    "result of a GC round was not handled": lambda c: c.gc_coordinator._peers_ahead.append(UNKNOWN_PEER),
    "GC horizon has moved backward": lambda c: set_fields(c.gc_coordinator, _horizon_number=99),
    "takes part in a later one": lambda c: set_fields(
        c.gc_coordinator.agreement._joined, number=8, leader=UNKNOWN_PEER
    ),
    "awaiting a non-participant": lambda c: set_fields(
        c.gc_coordinator.agreement.leader.round, awaited={UNKNOWN_PEER}
    ),
    "the round does not end": lambda c: set_fields(c.gc_coordinator.agreement.leader.round, awaited=set()),
    "exceeds the local timestamp": lambda c: set_fields(
        c.gc_coordinator.agreement.leader.round, until=TIMESTAMP_MAX
    ),
    "does not cover the local clock": lambda c: set_fields(
        c.gc_coordinator.agreement.leader.round, seen=UNSEEN
    ),
    "a draft has no leader": lambda c: set_fields(c.gc_coordinator.agreement._joined, proposal=UNSEEN),
    "a covered draft was not confirmed": lambda c: (
        set_fields(c.gc_coordinator.agreement.leader, round=None),
        set_fields(c.gc_coordinator.agreement._joined, number=8, leader=UNKNOWN_PEER, proposal=NodeClock()),
    ),
    # -- replication
    "anti-entropy with a stale sender was not requested": lambda c: c.stale_filter._peers_to_sync.append(
        UNKNOWN_PEER
    ),
    "waiting job has no pending transfer": lambda c: set_fields(c.merger, _fetching=fetching_jobs()),
    "that is not being fetched": lambda c: set_fields(c.merger, _fetching=fetching_jobs((kv("c"), 1))),
    "chunks of another version": lambda c: c.chunk_server._keep(None, (kv("a"), 1), b"data"),
    "is wanted, and does not begin": lambda c: (
        set_fields(c.exchanges.scheduler, current=None),
        set_fields(c.exchanges.scheduler._queue, requested={UNKNOWN_PEER: False}),
    ),
    "next scrub was not started": lambda c: (
        set_fields(c.scrubber.tree_check, _next_hash=1 << 64),
        set_fields(c.scrubber.census, is_done=True),
    ),
    "partial counts were not reset": lambda c: set_fields(
        c.scrubber.census, is_done=True, _partial_counts=EntryCounts(1)
    ),
    # -- members
    "member record has an outdated identity": lambda c: set_fields(
        c.local_member, identity=replace(c.local_member.identity, replica=R9)
    ),
    "absent member has no departure time": lambda c: c.peers.membership.table.declare(
        only_peer(c), MemberState.DOWN
    ),
    "messages are still buffered after the handshake": lambda c: set_fields(
        c.peers.handshake, _buffered={OTHER: []}
    ),
    "foreign node was admitted": lambda c: set_fields(
        c.peers.cluster_check.foreign_nodes, _nodes={OTHER: None}
    ),
    "node has joined a cluster with data but is not settled": lambda c: (
        set_fields(c.peers.local_cluster, is_newcomer=True),
        set_fields(c.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.NEW),
    ),
    "settled node still tracks seed responses": lambda c: set_fields(
        c.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.SETTLED, _responded={UNKNOWN_PEER}
    ),
    "bootstrap phase is not announced": lambda c: set_fields(c.bootstrap, phase=BootstrapPhase.COPYING),
    "partial data is served although a source is reachable": lambda c: (
        set_fields(c.bootstrap, phase=BootstrapPhase.COPYING),
        set_fields(c.bootstrap._copy, _stage=_WaitStage.TIMED_OUT),
        set_fields(c.bootstrap._peers, has_source=True),
        c.bootstrap.announce(),
    ),
    "node has confirmed its own writer ID": lambda c: set_fields(
        c.writer_id_check, _confirmations={c.local_member.identity.replica: 1}
    ),
    "without an agreed time": lambda c: set_fields(c.clock.offsets, correction_ms=5),
    # -- clients
    "no timer is set for a query deadline": lambda c: set_fields(c.write_acks, _wake_ms=None),
    "durable write was not acknowledged": lambda c: c.write_acks.responder.waiting.update(
        {
            (UNKNOWN_PEER, 1): WaitingRequest(
                WriteAsk(1, c.group_commit.committed_clock.dots(99)[0], 1), 1 << 40, ()
            )
        }
    ),
    "query has reached its goal but is not finished": lambda c: set_fields(
        next(iter(c.write_acks._queries.values())), required=0
    ),
    "query has all responses but is not finished": lambda c: set_fields(
        next(iter(c.write_acks._queries.values())), required=None, pending={}
    ),
    "time of the last backup is negative": lambda c: set_fields(c.last_backup, taken_ms=-1),
    "leaving node reports that it is staying": lambda c: set_fields(
        c.graceful_leave, _leave=_LeaveState(Ticket(1), c.clock_polls.open(0), NodeClock(), 0, 1, 1, set())
    ),
    "tickets do not match the running checks": lambda c: set_fields(
        c.convergence_checks, _in_round={1: Ticket(1)}
    ),
    "the changes are not in order": lambda c: set_fields(c.watches._recent, _count=0),
    "checkpoints are not in order": lambda c: c.watches._recent._checkpoints.extend(
        [(0, UNSEEN), (1, NodeClock())]
    ),
    "watch with pending changes was not woken": lambda c: set_fields(only_watch(c), _is_idle=True),
    "watch has queued keys outside its target": lambda c: only_watch(c).queue.add_private(
        {kv("b"): ChangeReason.CHANGED}
    ),
    "memory of the queues is miscounted": lambda c: set_fields(c.watches.queue_budget, log_bytes=1),
    "watch is missing from the index": lambda c: c.watches._index._by_key.clear(),
    "prefix lengths do not match the watches": lambda c: c.watches._index._prefix_lengths.update([5]),
    "waiting watch is not tracked": lambda c: set_fields(only_watch(c), _state=Resetting("a reason")),
}


@cases("message", VIOLATIONS, quick=3)
def test_invariant_violation_is_detected(message: str) -> None:
    node = busy_node()
    node.replica.check_invariants()
    VIOLATIONS[message](node.replica._components)
    with pytest.raises(AssertionError, match=message):
        node.replica.check_invariants()


def test_unsent_outbox_message_is_detected() -> None:
    node = busy_node()
    node.replica._outbox.send(UNKNOWN_PEER, object())  # type: ignore[arg-type]
    with pytest.raises(AssertionError, match="outbox"):
        node.replica.check_invariants()
