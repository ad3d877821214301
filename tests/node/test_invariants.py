"""Each invariant check detects a deliberately corrupted state, and fails with its own message."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.node.components import Components
from kvgossip.node.gc.tombstone_collector import _IndexScan
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import EntryCounts
from kvgossip.node.lifecycle.bootstrap import BootstrapPhase
from kvgossip.node.lifecycle.graceful_leave import _LeaveState
from kvgossip.node.membership.seed_discovery import DiscoveryRecord
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.node.watches.cursor import ChangeReason, Watch, WatchTarget
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.wire.messages import WriteAsk
from tests.node.manual_replica import ManualReplica, kv, run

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
    node.replica._components.gc_coordinator.agreement.begin(7, [other.address], node.ms)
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
    "goes by a wrong count": lambda c: set_fields(c.group_commit._open_batch, bytes_count=1),
    "digests of another seed": lambda c: set_fields(c.group_commit, digest_seed=5),
    "under the kept id exactly if": lambda c: set_fields(c.group_commit.writer, is_verified=False),
    "somebody else writes under the kept id": lambda c: set_fields(
        c.group_commit.writer, is_verified=False, persistent_id=R9, persistent_counter=1
    ),
    "whose outcome is unknown": lambda c: (
        c.admission.close("why"),
        set_fields(c.group_commit, _in_flight=c.group_commit._open_batch),
    ),
    "would take itself for another one": lambda c: c.store._meta.pop("replica"),  # type: ignore[attr-defined]
    # -- garbage collection
    "not seen all of": lambda c: set_fields(c.horizon_state, effective=GcHorizon(3, UNSEEN)),
    "behind an earlier frontier": lambda c: set_fields(
        c.horizon_state, effective=GcHorizon(3), latest=GcHorizon(2)
    ),
    "only a node that is behind": lambda c: set_fields(c.horizon_state, _has_dropped_stale_rows=True),
    "that a restart does not know": lambda c: set_fields(
        c.horizon_state, effective=GcHorizon(3), latest=GcHorizon(3)
    ),
    "has left its part of the dues": lambda c: c.tombstone_collector._scans.append(_IndexScan(2, 1)),
    "looks for values and tombstones": lambda c: c.tombstone_collector._scans.append(
        _IndexScan(1, TOMBSTONE_BIT)
    ),
    "wait for a node that removes nothing": lambda c: set_fields(
        c.tombstone_collector, _pauses_exchanges=True
    ),
    "would not be forgotten in time": lambda c: c.store._gc_deadlines.clear(),  # type: ignore[attr-defined]
    "would be taken for news": lambda c: set_fields(c.group_commit, committed_clock=NodeClock()),
    "what a round has found": lambda c: c.gc_coordinator._peers_ahead.append(UNKNOWN_PEER),
    "the frontier has gone back": lambda c: set_fields(c.gc_coordinator, _horizon_number=99),
    "takes part in a later one": lambda c: set_fields(
        c.gc_coordinator.agreement, _latest_round=(8, UNKNOWN_PEER)
    ),
    "that nobody was asked for": lambda c: set_fields(
        c.gc_coordinator.agreement._round, awaited={UNKNOWN_PEER}
    ),
    "the round does not end": lambda c: set_fields(c.gc_coordinator.agreement._round, awaited=set()),
    "beyond what this node has promised": lambda c: set_fields(
        c.gc_coordinator.agreement._round, until=STAMP_MAX
    ),
    "leaves out what this node has seen": lambda c: set_fields(
        c.gc_coordinator.agreement._round, seen=UNSEEN
    ),
    "nobody waits for the answer": lambda c: set_fields(c.gc_coordinator.agreement, _draft=UNSEEN),
    "for an answer that could be sent": lambda c: set_fields(
        c.gc_coordinator.agreement, _round=None, _latest_round=(8, UNKNOWN_PEER), _draft=NodeClock()
    ),
    # -- replication
    "with whom this node doubts": lambda c: c.stale_filter._peers_to_sync.append(UNKNOWN_PEER),
    "a job waits for nothing": lambda c: set_fields(c.merger, _fetching=fetching_jobs()),
    "that is not being fetched": lambda c: set_fields(c.merger, _fetching=fetching_jobs((kv("c"), 1))),
    "chunks of another version": lambda c: set_fields(c.chunk_server, _cached_version=(kv("a"), 1)),
    "is wanted, and does not begin": lambda c: set_fields(
        c.exchanges.scheduler, current=None, _requested={UNKNOWN_PEER: False}
    ),
    "the next one does not begin": lambda c: set_fields(c.scrubber, _next_hash=None, _next_key=None),
    "goes on from the last one": lambda c: set_fields(
        c.scrubber, _next_key=None, _partial_counts=EntryCounts(1)
    ),
    # -- members
    "another start than its own": lambda c: set_fields(
        c.local_member, identity=replace(c.local_member.identity, replica=R9)
    ),
    "would never be forgotten": lambda c: c.peers.membership.table.declare(only_peer(c), MemberState.DOWN),
    "for a word that has come": lambda c: set_fields(c.peers, _buffered={OTHER: []}),
    "a stranger was taken in": lambda c: set_fields(
        c.peers.cluster_check.foreign_nodes, _nodes={OTHER: None}
    ),
    "and that one has data": lambda c: set_fields(c.peers.cluster_check, _pending_has_data=True),
    "looks for another one": lambda c: (
        set_fields(c.peers.cluster_check, has_joined_cluster_with_data=True),
        set_fields(c.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.NEW),
    ),
    "has found its cluster looks for it": lambda c: set_fields(
        c.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.SETTLED, _responded={UNKNOWN_PEER}
    ),
    "whether this node is whole": lambda c: set_fields(c.bootstrap, phase=BootstrapPhase.COPYING),
    "a complete copy is in reach": lambda c: (
        set_fields(c.bootstrap, phase=BootstrapPhase.COPYING, _has_timed_out=True, _has_source=True),
        c.bootstrap.announce(),
    ),
    "by others, not by itself": lambda c: set_fields(
        c.writer_id_check, _confirmations={c.local_member.identity.replica: 1}
    ),
    "nobody has agreed on a time": lambda c: set_fields(c.clock.offsets, correction_ms=5),
    # -- clients
    "when its time is up": lambda c: set_fields(c.write_acks, _wake_ms=None),
    "to hear of a write that is here": lambda c: c.write_acks._waiting.update(
        {(UNKNOWN_PEER, 1): (WriteAsk(1, c.group_commit.committed_clock.dots(99)[0], 1), 1 << 40)}
    ),
    "waits for copies that are there": lambda c: set_fields(
        next(iter(c.write_acks._queries.values())), required=0
    ),
    "waits for no answer": lambda c: set_fields(
        next(iter(c.write_acks._queries.values())), required=None, pending={}
    ),
    "last backup cannot be written": lambda c: set_fields(c.last_backup, taken_ms=-1),
    "tells others that it stays": lambda c: set_fields(
        c.graceful_leave, _leave=_LeaveState(Ticket(1), NodeClock(), 0, 1, 1, set())
    ),
    "waits for a check that is over": lambda c: set_fields(c.convergence_checks, tickets={1: Ticket(1)}),
    "the changes are not in order": lambda c: set_fields(c.watches._recent, _count=0),
    "the marks are not in order": lambda c: c.watches._recent._checkpoints.extend(
        [(0, UNSEEN), (1, NodeClock())]
    ),
    "that there is something to show": lambda c: set_fields(only_watch(c), _is_idle=True),
    "keys that it does not follow": lambda c: set_fields(
        only_watch(c), _pending={kv("b"): ChangeReason.CHANGED}
    ),
    "a watch is not told of changes": lambda c: c.watches._by_key.clear(),
    "by prefixes of other lengths": lambda c: c.watches._prefix_lengths.update([5]),
    "nobody wakes a watch": lambda c: set_fields(only_watch(c), _resume_token=object()),
}


@pytest.mark.sampled(7)
@pytest.mark.parametrize("message", VIOLATIONS)
def test_invariant_violation_is_detected(message: str) -> None:
    node = busy_node()
    node.replica.check_invariants()
    VIOLATIONS[message](node.replica._components)
    with pytest.raises(AssertionError, match=message):
        node.replica.check_invariants()


def test_unsent_outbox_message_is_detected() -> None:
    node = busy_node()
    node.replica._outbox.send(UNKNOWN_PEER, object())  # type: ignore[arg-type]
    with pytest.raises(AssertionError, match="waits for the next input"):
        node.replica.check_invariants()
