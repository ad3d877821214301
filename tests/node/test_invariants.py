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


def only_watch(m: Components) -> Watch:
    return next(iter(m.watches._watches))


def only_peer(m: Components) -> ReplicaId:
    return next(iter(m.peers.membership.table.peers))


VIOLATIONS: dict[str, Callable[[Components], object]] = {
    # -- write path
    "goes by a wrong count": lambda m: set_fields(m.group_commit._open_batch, bytes_count=1),
    "digests of another seed": lambda m: set_fields(m.group_commit, seed=5),
    "under the kept id exactly if": lambda m: set_fields(m.group_commit.writer, is_proven=False),
    "somebody else writes under the kept id": lambda m: set_fields(
        m.group_commit.writer, is_proven=False, kept_id=R9, kept_counter=1
    ),
    "whose outcome is unknown": lambda m: (
        m.admission.close("why"),
        set_fields(m.group_commit, _in_flight=m.group_commit._open_batch),
    ),
    "would take itself for another one": lambda m: m.store._meta.pop("replica"),  # type: ignore[attr-defined]
    # -- garbage collection
    "not seen all of": lambda m: set_fields(m.horizon_state, effective=GcHorizon(3, UNSEEN)),
    "behind an earlier frontier": lambda m: set_fields(
        m.horizon_state, effective=GcHorizon(3), heard=GcHorizon(2)
    ),
    "only a node that is behind": lambda m: set_fields(m.horizon_state, _was_judged=True),
    "that a restart does not know": lambda m: set_fields(
        m.horizon_state, effective=GcHorizon(3), heard=GcHorizon(3)
    ),
    "has left its part of the dues": lambda m: m.tombstone_collector._scans.append(_IndexScan(2, 1)),
    "looks for values and tombstones": lambda m: m.tombstone_collector._scans.append(
        _IndexScan(1, TOMBSTONE_BIT)
    ),
    "wait for a node that removes nothing": lambda m: set_fields(m.tombstone_collector, _is_resting=True),
    "would not be forgotten in time": lambda m: m.store._gc_deadlines.clear(),  # type: ignore[attr-defined]
    "would be taken for news": lambda m: set_fields(m.group_commit, committed_clock=NodeClock()),
    "what a round has found": lambda m: m.gc_coordinator._peers_ahead.append(UNKNOWN_PEER),
    "the frontier has gone back": lambda m: set_fields(m.gc_coordinator, _number=99),
    "takes part in a later one": lambda m: set_fields(m.gc_coordinator.agreement, _latest=(8, UNKNOWN_PEER)),
    "that nobody was asked for": lambda m: set_fields(
        m.gc_coordinator.agreement._round, missing={UNKNOWN_PEER}
    ),
    "the round does not end": lambda m: set_fields(m.gc_coordinator.agreement._round, missing=set()),
    "beyond what this node has promised": lambda m: set_fields(
        m.gc_coordinator.agreement._round, until=STAMP_MAX
    ),
    "leaves out what this node has seen": lambda m: set_fields(
        m.gc_coordinator.agreement._round, seen=UNSEEN
    ),
    "nobody waits for the answer": lambda m: set_fields(m.gc_coordinator.agreement, _draft=UNSEEN),
    "for an answer that could be sent": lambda m: set_fields(
        m.gc_coordinator.agreement, _round=None, _latest=(8, UNKNOWN_PEER), _draft=NodeClock()
    ),
    # -- replication
    "with whom this node doubts": lambda m: m.merger._peers_to_sync.append(UNKNOWN_PEER),
    "a job waits for nothing": lambda m: set_fields(m.merger, _fetching=fetching_jobs()),
    "that is not being fetched": lambda m: set_fields(m.merger, _fetching=fetching_jobs((kv("c"), 1))),
    "chunks of another version": lambda m: set_fields(m.chunk_server, _name=(kv("a"), 1)),
    "is wanted, and does not begin": lambda m: set_fields(
        m.exchanges.scheduler, current=None, _wanted={UNKNOWN_PEER: False}
    ),
    "the next one does not begin": lambda m: set_fields(m.scrubber, _next_hash=None, _next_key=None),
    "goes on from the last one": lambda m: set_fields(m.scrubber, _next_key=None, _counting=EntryCounts(1)),
    # -- members
    "another start than its own": lambda m: set_fields(
        m.local_member, identity=replace(m.local_member.identity, replica=R9)
    ),
    "would never be forgotten": lambda m: m.peers.membership.table.declare(only_peer(m), MemberState.DOWN),
    "for a word that has come": lambda m: set_fields(m.peers, _held={OTHER: []}),
    "a stranger was taken in": lambda m: set_fields(
        m.peers.cluster_check.foreign_nodes, _found={OTHER: None}
    ),
    "and that one has data": lambda m: set_fields(m.peers.cluster_check, _next_has_data=True),
    "looks for another one": lambda m: (
        set_fields(m.peers.cluster_check, has_joined_data=True),
        set_fields(m.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.NEW),
    ),
    "has found its cluster looks for it": lambda m: set_fields(
        m.peers.cluster_check.seed_discovery, _record=DiscoveryRecord.SETTLED, _met={UNKNOWN_PEER}
    ),
    "whether this node is whole": lambda m: set_fields(m.bootstrap, stage=BootstrapPhase.COPYING),
    "a complete copy is in reach": lambda m: (
        set_fields(m.bootstrap, stage=BootstrapPhase.COPYING, _is_given_up=True, _has_source=True),
        m.bootstrap.announce(),
    ),
    "by others, not by itself": lambda m: set_fields(
        m.writer_id_check, _answers={m.local_member.identity.replica: 1}
    ),
    "nobody has agreed on a time": lambda m: set_fields(m.clock.offsets, correction_ms=5),
    # -- clients
    "when its time is up": lambda m: set_fields(m.write_acks, _wake_ms=None),
    "to hear of a write that is here": lambda m: m.write_acks._waiting.update(
        {(UNKNOWN_PEER, 1): (WriteAsk(1, m.group_commit.committed_clock.dots(99)[0], 1), 1 << 40)}
    ),
    "waits for copies that are there": lambda m: set_fields(
        next(iter(m.write_acks._queries.values())), needed=0
    ),
    "waits for no answer": lambda m: set_fields(
        next(iter(m.write_acks._queries.values())), needed=None, asked={}
    ),
    "last backup cannot be written": lambda m: set_fields(m.last_backup, taken_ms=-1),
    "tells others that it stays": lambda m: set_fields(
        m.graceful_leave, _leave=_LeaveState(Ticket(1), NodeClock(), 0, 1, 1, set())
    ),
    "waits for a check that is over": lambda m: set_fields(m.convergence_checks, tickets={1: Ticket(1)}),
    "the changes are not in order": lambda m: set_fields(m.watches._recent, _count=0),
    "the marks are not in order": lambda m: m.watches._recent._checkpoints.extend(
        [(0, UNSEEN), (1, NodeClock())]
    ),
    "that there is something to show": lambda m: set_fields(only_watch(m), _is_idle=True),
    "keys that it does not follow": lambda m: set_fields(
        only_watch(m), _waiting={kv("b"): ChangeReason.CHANGED}
    ),
    "a watch is not told of changes": lambda m: m.watches._by_key.clear(),
    "by prefixes of other lengths": lambda m: m.watches._prefix_lengths.update([5]),
    "nobody wakes a watch": lambda m: set_fields(only_watch(m), _resumes=object()),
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
