"""Write acknowledgments: lets a client wait until enough replicas have its write on disk.

The node sends the write's dot to the members (``WriteAsk``, or ``RangeAsk`` for consecutive writes of one
writer). Each member's ``AckResponder`` sends ``WriteTold`` once it has the write, or after ``wait_ms``.

A query's *goal* is the number of replicas to wait for. A query without a goal only reports the current state,
so members respond to it immediately.

A goal of a few replicas does not need a response from every member of a large cluster. A query with a goal
therefore goes to at most ``SPARE_COUNT`` more members than it needs at first, and to the others after
``RETRY_MS``.

Gossip itself often makes the request unnecessary: a peer that acknowledges a push and reports the write
as new has it on disk. If this node has just pushed the write to enough members, they are therefore asked
only after ``PUSH_WAIT_MS`` and two round trips, or once one of them reports it as not new.

The writes of one commit have consecutive dots and normally travel together, so those with the same goal
*share* one query for all its dots. The number of requests then follows the number of commits, which falls
under load. A peer may get some dots late or only by anti-entropy, as those of a large value or a hot key. It
therefore reports the *part* that it has, and each write finishes as soon as enough replicas have that write.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from math import inf
from random import Random
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import Intervals, contains, contains_all, count_within, union
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.replica.component import Component
from kvgossip.replica.gossip.zone_writes import PushedWrite
from kvgossip.replica.interface.effects import Done, EffectQueue, Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.interface.results import Ticket
from kvgossip.replica.interface.status import Contest, MemberAckStatus, WriteAckReport
from kvgossip.replica.membership.swim.member_rows import TrackedMember, state_of
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.merging.uncontested_writes import UncontestedWrites
from kvgossip.replica.quorums.ack_responder import AckResponder
from kvgossip.replica.quorums.snapshot_canceler import SnapshotCanceler
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.wire.messages import WRITE_WAIT_MS_MAX, RangeAsk, RumorAnswer, WriteAsk, WriteTold

SPARE_COUNT = 31
RETRY_MS = 500
"""After this delay the request goes to all live members that have not acknowledged the write."""
SHARED_HOLD_MS_MAX = 2 * RETRY_MS
"""A peer holds a shared query no longer, because it may have finished although that peer lacks a part."""
PUSH_WAIT_MS = 100
REACHED_MS = 100
"""A query that succeeds spares increments their probe until this long after its next retry was due."""
STATUS_TIMEOUT_MS = 2_000
"""The timeout of a query without a goal."""


class Quorum(Enum):
    """A replica count that is relative to the size of the cluster or zone."""

    MAJORITY = "majority"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class AckGoal:
    """The number of replicas that must have a write, optionally counting only those in ``zone``."""

    count: int | Quorum
    zone: str | None = None
    first_counter: int = 0
    """If nonzero, a replica must also have the same writer's earlier writes, starting at this counter."""
    writers: frozenset[ReplicaId] = frozenset()
    """If any, the wait also ends once the nodes with these writer IDs have the write."""
    is_probe: bool = False
    """For a wait before a write: a replica need only respond, and be able to store (``read_quorum.py``)."""

    def required_count(self, node_count: int) -> int:
        """Return the required number of replicas, out of ``node_count``."""
        match self.count:
            case Quorum.MAJORITY:
                return node_count // 2 + 1
            case Quorum.ALL:
                return node_count
            case count:
                return count


class _AckWaiter(NamedTuple):
    ticket: Ticket
    dot: Dot
    deadline_ms: int


@dataclass(slots=True)
class _AckQuery:
    waiters: list[_AckWaiter]
    """There are several only while the query is shared."""
    dot: Dot
    first_counter: int
    peers: list[TrackedMember]
    """The other members at the start, to which a reached goal refers."""
    eligible: frozenset[ReplicaId]
    """The members that count toward the goal."""
    required: int | None
    """How many eligible members must acknowledge the write. None for a query without a goal."""
    started_ms: int
    deadline_ms: int
    retry_at_ms: int
    pending: dict[Address, ReplicaId]
    """The queried members whose response is outstanding."""
    local_count: int
    """1 if this node is eligible and has the write, otherwise 0."""
    local_replica: ReplicaId
    """This node's ID at the start. A copy of its directory may take that over, and must not count again."""
    responses: dict[ReplicaId, bool] = field(default_factory=dict)
    """Whether each responding peer has the write."""
    pushed: PushedWrite | None = None
    """The positions of the writes, while the query relies on the acknowledgments of pushes."""
    parts: dict[ReplicaId, Intervals] = field(default_factory=dict)
    """The counters that each peer has confirmed so far, if it lacks others."""
    contested: dict[ReplicaId, Intervals] = field(default_factory=dict)
    """Those of its confirmed counters that were contested at each peer, if any."""
    writers: dict[ReplicaId, ReplicaId] = field(default_factory=dict)
    """The writer IDs of the responding peers, where they differ from the replica IDs."""
    awaited_writers: frozenset[ReplicaId] = frozenset()
    goal: AckGoal | None = None
    is_shared: bool = False
    """True if it covers a whole commit. ``deadline_ms`` is then the earliest of its waiters'."""

    @property
    def has_goal(self) -> bool:
        return self.required is not None

    @property
    def is_range(self) -> bool:
        """True if the query covers several writes: those from ``first_counter`` through ``dot``."""
        return self.first_counter < self.dot.counter

    def covers(self, dot: Dot) -> bool:
        return dot.writer == self.dot.writer and self.first_counter <= dot.counter <= self.dot.counter

    @property
    def is_complete(self) -> bool:
        if self.awaited_writers and self.awaited_writers <= self.writers_of(self.responses):
            return True
        return self.is_reached if self.has_goal else not self.pending

    @property
    def is_reached(self) -> bool:
        return self.required is not None and self.ack_count >= self.required

    @property
    def ack_count(self) -> int:
        return self.local_count + sum(self.responses.get(replica, False) for replica in self.eligible)

    def uncontested_at(self, first: int, last: int) -> list[ReplicaId]:
        """Return the peers that have the writes with these counters, none of which was contested there."""
        return [
            replica
            for replica, has_write in self.responses.items()
            if has_write and not count_within(self.contested.get(replica, ()), first, last)
        ]

    def writers_of(self, peers: Iterable[ReplicaId]) -> frozenset[ReplicaId]:
        return frozenset(self.writers.get(replica, replica) for replica in peers)

    def narrowed_to(self, waiter: _AckWaiter) -> _AckQuery:
        """Return a shared query as it stands for one of its writes."""
        dot = waiter.dot
        holders = [replica for replica, part in self.parts.items() if contains(part, dot.counter)]
        responses = self.responses | dict.fromkeys(holders, True)
        return replace(self, waiters=[waiter], dot=dot, first_counter=dot.counter, responses=responses)


class WriteAckTracker(Component):
    """This node's queries. The peers' requests go to ``responder``, which shares the timer."""

    def __init__(
        self,
        table: MemberTable,
        replica_at: Callable[[Address], ReplicaId | None],
        group_commit: GroupCommit,
        uncontested: UncontestedWrites,
        *,
        find_pushed: Callable[[Dot, int], PushedWrite | None],
        has_found_cluster: Callable[[], bool],
        snapshots: SnapshotCanceler,
        outbox: Outbox,
        effects: EffectQueue,
        rng: Random,
        start_number: StartNumber,
    ) -> None:
        """``has_found_cluster`` returns False during seed discovery, when the cluster size is unknown.

        ``find_pushed`` says to whom this node is pushing the writes from a counter through a dot.
        """
        self._find_pushed = find_pushed
        self._own_writer, self._own_counters = ReplicaId(0), range(1)
        """The dots of this node's writes in the latest commit that had any."""
        self._shared: dict[tuple[int | Quorum, str | None], tuple[int, int]] = {}
        """By count and zone of the goal: the ID of the latest shared query, and the hash of its members."""
        self._reached: dict[tuple[int | Quorum, str | None], tuple[int, int]] = {}
        """Likewise, if the latest query succeeded: until when that counts, and the hash of the members."""
        self._has_found_cluster = has_found_cluster
        self._table = table
        self._replica_at = replica_at
        self._group_commit = group_commit
        self._snapshots = snapshots
        self._outbox = outbox
        self._effects = effects
        self._rng = rng
        self._queries: dict[int, _AckQuery] = {}
        self._next_query_id = start_number >> 1
        """Starts at a random number, so that a response to an earlier process run matches no query.

        Halving the 64-bit ``start_number`` leaves room to count up.
        """
        self.responder = AckResponder(group_commit, uncontested, outbox, wake_by=self._wake_by)
        self._wake_ms: int | None = None
        """When to run ``handle_timer``: no later than the earliest retry or deadline."""

    def is_known_reachable(self, goal: AckGoal, now_ms: int) -> bool:
        """Return True if a write has just reached ``goal``, or if this node alone suffices.

        A failure, or any change of a member, ends the effect of a success early.
        """
        until_ms, fingerprint = self._reached.get((goal.count, goal.zone), (now_ms, 0))
        if now_ms < until_ms and fingerprint == self._table.fingerprint:
            return True
        member_count = 1 + len(self._table.counted_members())
        return goal.zone is None and goal.required_count(member_count) == 1 and self._has_found_cluster()

    def try_join(self, ticket: Ticket, dot: Dot, goal: AckGoal, wait_ms: int, now_ms: int) -> bool:
        """Add a write to the open query of its commit. Return False if it has to ``begin`` one."""
        query_id, fingerprint = self._shared.get((goal.count, goal.zone), (-1, 0))
        query = self._queries.get(query_id)
        if query is None or fingerprint != self._table.fingerprint or not query.covers(dot):
            return False
        if goal.first_counter not in (0, dot.counter) or goal.writers:
            return False
        waiter = _AckWaiter(ticket, dot, now_ms + min(wait_ms, WRITE_WAIT_MS_MAX))
        query.waiters.append(waiter)
        query.deadline_ms = min(query.deadline_ms, waiter.deadline_ms)
        self._wake_by(query.deadline_ms)
        if query.parts:
            self._finish_waiters(query_id, query)
        return True

    def begin(self, ticket: Ticket, dot: Dot, goal: AckGoal | None, wait_ms: int, now_ms: int) -> None:
        """Query the members for ``dot``. ``Done`` carries a ``WriteAckReport``.

        The report comes when ``goal`` is reached or after ``wait_ms``. Without a goal, it comes as soon as
        all members have responded.

        An unreachable goal fails at once: more replicas than there are members, or a ``Quorum`` while the
        cluster size is unknown.
        """
        query = self._new_query(ticket, dot, goal, wait_ms, now_ms)
        query_id = self._add(query)
        is_size_unknown = (
            goal is not None and isinstance(goal.count, Quorum) and not self._has_found_cluster()
        )
        has_too_few_members = query.required is not None and query.required > len(query.eligible)
        if is_size_unknown or has_too_few_members:
            self._finish(query_id, query, is_reached=False)
        elif query.is_complete:
            self._finish(query_id, query, is_reached=query.is_reached)
        else:
            self._cancel_snapshots(query, now_ms)
            if goal is not None and not query.is_range and not goal.writers:
                self._widen_to_commit(query_id, query, goal)
            if not self._rely_on_pushes(query, now_ms):
                self._send_requests(query_id, query, now_ms)
            self._wake_by(min(query.retry_at_ms, query.deadline_ms))

    def handle_response(self, sender: Address, response: WriteTold) -> None:
        """Record a peer's response, whose ``number`` is the query ID.

        If the query has a goal, a peer that lacks the write stays pending and is asked again. Raises
        ``EncodingError`` if one of its clocks is malformed.
        """
        query = self._queries.get(response.number)
        if query is None:
            return
        if (replica := self._pending_at(sender, query)) is None:
            return
        if response.contested:
            query.contested[replica] = decode_clock(response.contested).ranges.get(query.dot.writer, ())
        if response.writer:
            query.writers[replica] = ReplicaId(response.writer)
        if response.part:
            part = decode_clock(response.part).ranges.get(query.dot.writer, ())
            self._record_part(response.number, query, sender, part)
            return
        if response.has_write or not query.has_goal:
            query.responses[replica] = response.has_write
            del query.pending[sender]
            if query.is_complete:
                self._finish(response.number, query, is_reached=query.is_reached)
            elif query.parts and query.is_shared:
                self._finish_waiters(response.number, query)

    def handle_push_acked(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Count ``sender`` as a replica of the pushed writes that were new to it."""
        start, end = ack.sequence - len(ack.was_new), ack.sequence
        for query_id, query in list(self._queries.items()):
            if (pushed := query.pushed) is None or end <= pushed.start or pushed.end <= start:
                continue
            if ack.has_contested:  # only a query tells which write that was
                self._retry(query_id, query, now_ms)
                continue
            if ack.writer and (replica := self._pending_at(sender, query)) is not None:
                query.writers[replica] = ReplicaId(ack.writer)
            are_all_new = all(ack.was_new[max(pushed.start - start, 0) : pushed.end - start])
            if are_all_new and start <= pushed.start and pushed.end <= end:
                self.handle_response(sender, WriteTold(query_id, has_write=True))
                continue
            part = [
                (counter, counter)
                for counter, position in enumerate(pushed.positions, start=query.first_counter)
                if start <= position < end and ack.was_new[position - start]
            ]
            self._record_part(query_id, query, sender, part)
            if not are_all_new and query_id in self._queries:
                self._retry(query_id, query, now_ms)  # the peer had one, has a later one, or has rejected it

    def handle_committed(self, committed: PendingBatch) -> None:
        if (writer := self._group_commit.writer.id) in committed.changed_writers:
            self._record_own_commit(committed, writer)
        if self.responder.waiting:
            self.responder.acknowledge(committed)

    def _pending_at(self, sender: Address, query: _AckQuery) -> ReplicaId | None:
        """Return the queried replica at an address. If another has taken that, the retry will query it."""
        replica = query.pending.get(sender)
        return replica if replica == self._replica_at(sender) and replica != query.local_replica else None

    def _record_part(
        self, query_id: int, query: _AckQuery, sender: Address, part: Sequence[tuple[int, int]]
    ) -> None:
        if not part or (replica := self._pending_at(sender, query)) is None:
            return
        confirmed = query.parts[replica] = union(query.parts.get(replica, ()), part)
        if contains_all(confirmed, ((query.first_counter, query.dot.counter),)):
            self.handle_response(sender, WriteTold(query_id, has_write=True))
        elif query.is_shared:
            self._finish_waiters(query_id, query)

    # -- time

    def handle_timer(self, now: Now) -> None:
        now_ms = now.monotonic_ms
        if self._wake_ms is None or now_ms < self._wake_ms:
            return
        for query_id, query in list(self._queries.items()):
            if query.deadline_ms <= now_ms and query.is_shared:
                self._finish_waiters(query_id, query, expired_by_ms=now_ms)
                if query.waiters:  # the peers held the request only until that deadline
                    self._retry(query_id, query, now_ms)
            elif query.deadline_ms <= now_ms:
                self._finish(query_id, query, is_reached=query.is_reached)
            elif query.retry_at_ms <= now_ms:
                self._retry(query_id, query, now_ms)
        self.responder.expire(now_ms)
        self._wake_ms = min(self._deadlines_ms(), default=None)

    def next_deadline_ms(self) -> int | None:
        return self._wake_ms

    def check_invariants(self) -> None:
        deadlines_ms = self._deadlines_ms()
        is_scheduled = not deadlines_ms or (self._wake_ms is not None and self._wake_ms <= min(deadlines_ms))
        assert is_scheduled, "no timer is set for a query deadline"
        self.responder.check_invariants()
        for query in self._queries.values():
            assert not query.is_reached, "a query has reached its goal but is not finished"
            assert query.pending or query.has_goal, "a query has all responses but is not finished"

    # -- details

    def _new_query(
        self, ticket: Ticket, dot: Dot, goal: AckGoal | None, wait_ms: int, now_ms: int
    ) -> _AckQuery:
        """Decide which members count, which of them to ask first, and how long to wait."""
        local_member = self._table.local_member
        # Members that are down or stopped count too, so that their absence does not shrink a majority.
        peers = self._table.counted_members()
        members = [local_member, *(peer.member for peer in peers)]
        zone = None if goal is None else goal.zone
        eligible = frozenset(member.replica for member in members if zone is None or member.zone == zone)
        # The query covers the counters from this one through ``dot.counter``: by default, a single write.
        first_counter = goal.first_counter if goal is not None and goal.first_counter else dot.counter
        targets = self._queryable_members()
        if goal is None:
            required = None
            timeout_ms = STATUS_TIMEOUT_MS
        else:
            required = goal.required_count(len(eligible))
            timeout_ms = min(wait_ms, WRITE_WAIT_MS_MAX)
            initial_count = required - 1 + SPARE_COUNT
            if len(targets) > initial_count:
                self._rng.shuffle(targets)
                targets.sort(key=lambda target: target[1] not in eligible)
                targets = targets[:initial_count]
        # A range (Redis ``WAIT``) consists of local writes, which commit in order, so the last one decides.
        counts_itself = local_member.replica in eligible and self._group_commit.committed_clock.covers(dot)
        return _AckQuery(
            waiters=[_AckWaiter(ticket, dot, now_ms + timeout_ms)],
            dot=dot,
            first_counter=first_counter,
            peers=peers,
            eligible=eligible,
            required=required,
            started_ms=now_ms,
            deadline_ms=now_ms + timeout_ms,
            retry_at_ms=now_ms + RETRY_MS,
            pending=dict(targets),
            local_count=1 if counts_itself else 0,
            local_replica=local_member.replica,
            awaited_writers=frozenset() if goal is None else goal.writers,
            goal=goal,
        )

    def _add(self, query: _AckQuery) -> int:
        query_id = self._next_query_id
        self._next_query_id += 1
        self._queries[query_id] = query
        return query_id

    def _record_own_commit(self, batch: PendingBatch, writer: ReplicaId) -> None:
        first, last = batch.clock.ranges[writer][-1]
        if writer == self._own_writer:
            first = max(first, self._own_counters.stop)
        self._own_writer, self._own_counters, self._shared = writer, range(first, last + 1), {}

    def _widen_to_commit(self, query_id: int, query: _AckQuery, goal: AckGoal) -> None:
        """Ask for all writes of the commit."""
        writer, counters = self._own_writer, self._own_counters
        if len(counters) == 1 or query.dot.writer != writer or query.dot.counter not in counters:
            return
        query.first_counter, query.dot = counters[0], Dot(writer, counters[-1])
        query.is_shared = True
        self._shared[goal.count, goal.zone] = query_id, self._table.fingerprint

    def _finish_waiters(self, query_id: int, shared: _AckQuery, *, expired_by_ms: float = -inf) -> None:
        """Finish those writes of a shared query that have reached the goal or their time limit."""
        waiters, shared.waiters = shared.waiters, []
        for waiter in waiters:
            query = shared.narrowed_to(waiter)
            if query.is_reached or waiter.deadline_ms <= expired_by_ms:
                self._report(query, is_reached=query.is_reached)
            else:
                shared.waiters.append(waiter)
        if shared.waiters:
            shared.deadline_ms = min(waiter.deadline_ms for waiter in shared.waiters)
        else:
            del self._queries[query_id]

    def _rely_on_pushes(self, query: _AckQuery, now_ms: int) -> bool:
        """Let a query wait for the pushes' acknowledgments. Return False if they may not suffice."""
        if query.required is None or (pushed := self._find_pushed(query.dot, query.first_counter)) is None:
            return False
        peers = {peer.address: peer.replica for peer in pushed.peers if peer.replica in query.eligible}
        spare_count = query.local_count + len(peers) - query.required
        # Without a spare, one slow peer would delay a write that the nodes of the next hop could confirm.
        if spare_count < 0 or (spare_count == 0 and pushed.has_next_hop):
            return False
        query.pending, query.pushed = peers, pushed
        query.retry_at_ms = now_ms + min(PUSH_WAIT_MS + 2 * pushed.round_trip_ms, RETRY_MS)
        return True

    def _deadlines_ms(self) -> list[int]:
        of_queries = [min(query.retry_at_ms, query.deadline_ms) for query in self._queries.values()]
        return of_queries + [waiting.deadline_ms for waiting in self.responder.waiting.values()]

    def _retry(self, query_id: int, query: _AckQuery, now_ms: int) -> None:
        """Ask every live member that has not acknowledged the write, including any that have come back."""
        query.retry_at_ms, query.pushed = now_ms + RETRY_MS, None
        for address, replica in self._queryable_members():
            has_acknowledged = query.responses.get(replica, False)
            if not has_acknowledged:
                query.pending[address] = replica
        self._cancel_snapshots(query, now_ms)
        self._send_requests(query_id, query, now_ms)

    def _cancel_snapshots(self, query: _AckQuery, now_ms: int) -> None:
        if query.required is not None:
            self._snapshots.cancel_if_needed(
                query.eligible.difference(query.responses),
                missing_count=query.required - query.ack_count,
                started_ms=query.started_ms,
                deadline_ms=query.waiters[0].deadline_ms,
                now_ms=now_ms,
            )

    def _queryable_members(self) -> list[tuple[Address, ReplicaId]]:
        return sorted((peer.member.peer, peer.member.replica) for peer in self._table.live())

    def _send_requests(self, query_id: int, query: _AckQuery, now_ms: int) -> None:
        wait_ms = query.deadline_ms - now_ms if query.has_goal else 0
        if query.is_shared:
            wait_ms = min(wait_ms, SHARED_HOLD_MS_MAX)
        for address in query.pending:
            if query.is_range:
                self._outbox.send(
                    address, RangeAsk(query_id, query.dot, wait_ms, query.first_counter, query.is_shared)
                )
            else:
                self._outbox.send(address, WriteAsk(query_id, query.dot, wait_ms))

    def _finish(self, query_id: int, query: _AckQuery, *, is_reached: bool) -> None:
        del self._queries[query_id]
        self._report(query, is_reached=is_reached)

    def _report(self, query: _AckQuery, *, is_reached: bool) -> None:
        if (goal := query.goal) is not None and not goal.writers:
            if is_reached:
                self._reached[goal.count, goal.zone] = query.retry_at_ms + REACHED_MS, self._table.fingerprint
            else:
                self._reached.pop((goal.count, goal.zone), None)
        local_member, responses = self._table.local_member, query.responses
        has_local_copy = self._group_commit.committed_clock.covers(query.dot)
        others = [
            MemberAckStatus(
                peer.member.replica,
                peer.member.name,
                peer.member.zone,
                state_of(peer),
                responses.get(peer.member.replica),
                peer.claim.is_stopped,
            )
            for peer in (query.peers if is_reached else self._table.counted_members())
        ]
        local = MemberAckStatus(
            local_member.replica, local_member.name, local_member.zone, "alive", has_local_copy
        )
        members = (local, *sorted(others, key=lambda status: (status.name, status.replica)))
        missing: tuple[MemberAckStatus, ...] = ()
        if not is_reached and query.required is not None and query.required <= len(query.eligible):
            missing = tuple(each for each in members if each.replica in query.eligible and not each.has_write)
        for ticket, dot, _ in query.waiters:
            contest = self._find_contest(query, dot) if query.contested or query.awaited_writers else None
            self._effects.add(Done(ticket, WriteAckReport(dot, members, is_reached, missing, contest)))

    def _find_contest(self, query: _AckQuery, dot: Dot) -> Contest | None:
        """Return ``WriteAckReport.contest`` for one waiter of a query."""
        peers = query.uncontested_at(dot.counter if query.is_shared else query.first_counter, dot.counter)
        uncontested_count = query.local_count + len(query.eligible.intersection(peers))
        if not query.awaited_writers and uncontested_count >= (query.required or 0):
            return None
        return Contest(
            uncontested_at=query.writers_of(peers) | {dot.writer, self._group_commit.writer.id},
            contested_at=query.writers_of(query.responses.keys() - peers),
            has_all_members=all(peer.member.replica in query.responses for peer in query.peers),
        )

    def _wake_by(self, at_ms: int) -> None:
        self._wake_ms = at_ms if self._wake_ms is None else min(self._wake_ms, at_ms)
