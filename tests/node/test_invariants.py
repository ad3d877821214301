"""Each invariant of a machine catches something: a state that is broken by hand is found, and named."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.deadline import TOMBSTONE
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.node.components import Components
from kvgossip.node.gc.tombstone_collector import _Walk
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import Census
from kvgossip.node.lifecycle.bootstrap import Stage
from kvgossip.node.lifecycle.graceful_leave import _Leave
from kvgossip.node.membership.seed_discovery import SearchRecord
from kvgossip.node.replication.write_acks import Goal
from kvgossip.node.watches.cursor import News, Target, Watch
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.wire.messages import WriteAsk
from tests.node.manual_replica import Hand, kv, run

AWAY, OTHER = Address("away:1"), Address("n2:1")
R9 = ReplicaId(9)
UNSEEN = NodeClock().with_dots([Dot(R9, 9)])


def busy() -> Hand:
    """One of two members, with rows, a watch, a round, and a client that waits for copies."""
    hands = hand, other = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run(list(hands), 1_200)
    hand.write(kv("a"), b"1")
    hand.write(kv("b"), None)
    run(list(hands), 300)
    hand.replica.watch(Target((kv("a"),), is_key=True), lambda: None, seen=None, now=hand.now)
    dot = hand.write(kv("a"), b"2").dot
    hand.replica.find_copies(dot, hand.now, goal=Goal(2), wait_ms=1_000)
    hand.replica._machines.retirement.rounds.begin(7, [other.address], hand.ms)
    hand.replica.handle_timer(hand.now)
    return hand


def put(owner: object, **fields: object) -> None:
    """Set fields of a machine."""
    for name, value in fields.items():
        assert hasattr(owner, name), name
        setattr(owner, name, value)


def job(*names: tuple[object, int]) -> list[MergeJob]:
    """One that waits for large entries."""
    return [MergeJob(AWAY, RumorOrigin(1), bytearray(1), fetching=dict.fromkeys(names, 0))]  # type: ignore[arg-type]


def the_watch(m: Components) -> Watch:
    return next(iter(m.watching._watches))


def the_member(m: Components) -> ReplicaId:
    return next(iter(m.peers.membership.table.peers))


BROKEN: dict[str, Callable[[Components], object]] = {
    # -- what is written
    "goes by a wrong count": lambda m: put(m.staging._gathering, bytes_count=1),
    "digests of another seed": lambda m: put(m.staging, seed=5),
    "under the kept id exactly if": lambda m: put(m.staging.writer, is_proven=False),
    "somebody else writes under the kept id": lambda m: put(
        m.staging.writer, is_proven=False, kept_id=R9, kept_counter=1
    ),
    "whose outcome is unknown": lambda m: (
        m.admission.close("why"),
        put(m.staging, _in_flight=m.staging._gathering),
    ),
    "would take itself for another one": lambda m: m.store._meta.pop("replica"),  # type: ignore[attr-defined]
    # -- what is forgotten
    "not seen all of": lambda m: put(m.frontiers, effective=GcHorizon(3, UNSEEN)),
    "behind an earlier frontier": lambda m: put(m.frontiers, effective=GcHorizon(3), heard=GcHorizon(2)),
    "only a node that is behind": lambda m: put(m.frontiers, _was_judged=True),
    "that a restart does not know": lambda m: put(m.frontiers, effective=GcHorizon(3), heard=GcHorizon(3)),
    "has left its part of the dues": lambda m: m.forgetting._walks.append(_Walk(2, 1)),
    "looks for values and tombstones": lambda m: m.forgetting._walks.append(_Walk(1, TOMBSTONE)),
    "wait for a node that removes nothing": lambda m: put(m.forgetting, _is_resting=True),
    "would not be forgotten in time": lambda m: m.store._due_of.clear(),  # type: ignore[attr-defined]
    "would be taken for news": lambda m: put(m.staging, committed_clock=NodeClock()),
    "what a round has found": lambda m: m.retirement._ahead.append(AWAY),
    "the frontier has gone back": lambda m: put(m.retirement, _number=99),
    "takes part in a later one": lambda m: put(m.retirement.rounds, _latest=(8, AWAY)),
    "that nobody was asked for": lambda m: put(m.retirement.rounds._round, missing={AWAY}),
    "the round does not end": lambda m: put(m.retirement.rounds._round, missing=set()),
    "beyond what this node has promised": lambda m: put(m.retirement.rounds._round, until=STAMP_MAX),
    "leaves out what this node has seen": lambda m: put(m.retirement.rounds._round, seen=UNSEEN),
    "nobody waits for the answer": lambda m: put(m.retirement.rounds, _draft=UNSEEN),
    "for an answer that could be sent": lambda m: put(
        m.retirement.rounds, _round=None, _latest=(8, AWAY), _draft=NodeClock()
    ),
    # -- what comes from peers
    "with whom this node doubts": lambda m: m.merging._doubted.append(AWAY),
    "a job waits for nothing": lambda m: put(m.merging, _fetching=job()),
    "that is not being fetched": lambda m: put(m.merging, _fetching=job((kv("c"), 1))),
    "chunks of another version": lambda m: put(m.chunks, _name=(kv("a"), 1)),
    "is wanted, and does not begin": lambda m: put(m.exchanges.schedule, current=None, _wanted={AWAY: False}),
    "the next one does not begin": lambda m: put(m.recount, _next_hash=None, _next_key=None),
    "goes on from the last one": lambda m: put(m.recount, _next_key=None, _counting=Census(1)),
    # -- members
    "another start than its own": lambda m: put(m.me, identity=replace(m.me.identity, replica=R9)),
    "would never be forgotten": lambda m: m.peers.membership.table.declare(the_member(m), MemberState.DOWN),
    "for a word that has come": lambda m: put(m.peers, _held={OTHER: []}),
    "a stranger was taken in": lambda m: put(m.peers.kinship.strangers, _found={OTHER: None}),
    "and that one has data": lambda m: put(m.peers.kinship, _next_has_data=True),
    "looks for another one": lambda m: (
        put(m.peers.kinship, has_joined_data=True),
        put(m.peers.kinship.search, _record=SearchRecord.NEW),
    ),
    "has found its cluster looks for it": lambda m: put(
        m.peers.kinship.search, _record=SearchRecord.SETTLED, _met={AWAY}
    ),
    "whether this node is whole": lambda m: put(m.catching_up, stage=Stage.COPYING),
    "a complete copy is in reach": lambda m: (
        put(m.catching_up, stage=Stage.COPYING, _is_given_up=True, _has_source=True),
        m.catching_up.announce(),
    ),
    "by others, not by itself": lambda m: put(m.proof, _answers={m.me.identity.replica: 1}),
    "nobody has agreed on a time": lambda m: put(m.clock.offsets, correction_ms=5),
    # -- clients
    "when its time is up": lambda m: put(m.copies, _wake_ms=None),
    "to hear of a write that is here": lambda m: m.copies._waiting.update(
        {(AWAY, 1): (WriteAsk(1, m.staging.committed_clock.dots(99)[0], 1), 1 << 40)}
    ),
    "waits for copies that are there": lambda m: put(next(iter(m.copies._questions.values())), needed=0),
    "waits for no answer": lambda m: put(next(iter(m.copies._questions.values())), needed=None, asked={}),
    "last backup cannot be written": lambda m: put(m.last_backup, taken_ms=-1),
    "tells others that it stays": lambda m: put(
        m.leaving, _leave=_Leave(Ticket(1), NodeClock(), 0, 1, 1, set())
    ),
    "waits for a check that is over": lambda m: put(m.checks, tickets={1: Ticket(1)}),
    "the changes are not in order": lambda m: put(m.watching._recent, _count=0),
    "the marks are not in order": lambda m: m.watching._recent._marks.extend([(0, UNSEEN), (1, NodeClock())]),
    "that there is something to show": lambda m: put(the_watch(m), _is_idle=True),
    "keys that it does not follow": lambda m: put(the_watch(m), _waiting={kv("b"): News.CHANGED}),
    "a watch is not told of changes": lambda m: m.watching._by_key.clear(),
    "by prefixes of other lengths": lambda m: m.watching._lengths.update([5]),
    "nobody wakes a watch": lambda m: put(the_watch(m), _resumes=object()),
}


@pytest.mark.sampled(7)
@pytest.mark.parametrize("named", BROKEN)
def test_a_broken_state_is_found(named: str) -> None:
    hand = busy()
    hand.replica.check_invariants()
    BROKEN[named](hand.replica._machines)
    with pytest.raises(AssertionError, match=named):
        hand.replica.check_invariants()


def test_a_message_that_nobody_sends_is_found() -> None:
    hand = busy()
    hand.replica._outbox.send(AWAY, object())  # type: ignore[arg-type]
    with pytest.raises(AssertionError, match="waits for the next input"):
        hand.replica.check_invariants()
