"""Who has a write: the members are asked, and each one answers from its committed clock.

A client that wants copies of its write waits until enough members have said that it is on their disks. A
member that lacks it answers as soon as that has changed. Whoever only wants to know gets the answers of the
moment.

In a large cluster a write is on a few disks long before it is on all. So only ``FIRST_ASKED`` members are
asked at once, and the others if that was not enough.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from random import Random

from kvgossip.config import RANGES_SINCE
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import contains_all
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Done
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import MemberAckStatus, WriteAckReport, state_of
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.wire.codec import WRITE_WAIT_MS_MAX
from kvgossip.wire.messages import RangeAsk, WriteAsk, WriteTold

INITIAL_FANOUT = 32
"""Members that are asked at first whether they have a write."""
RETRY_MS = 500
"""Whoever has not answered is asked again after this, and whoever was not asked yet is asked."""
STATUS_TIMEOUT_MS = 2_000
"""How long to wait for the answers of the moment."""
WAITING_MAX = 4_096
"""Questions of others that wait for a write. A further one is answered at once, and comes again."""

ReplicaAt = Callable[[Address], ReplicaId | None]


class Quorum(Enum):
    """How many of the nodes must have a write, if that is not a number."""

    MAJORITY = "majority"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class AckGoal:
    """How far a write must have come: to this many nodes, of ``zone`` if one is named."""

    count: int | Quorum
    zone: str | None = None
    first_counter: int = 0
    """Unless this is 0, a node counts only if it also has the earlier writes of the same writer, from this
    counter on. A node of release 0.3.0 cannot be asked that."""

    def required_count(self, node_count: int) -> int:
        """How many nodes that is, of ``node_count``."""
        match self.count:
            case Quorum.MAJORITY:
                return node_count // 2 + 1
            case Quorum.ALL:
                return node_count
            case count:
                return count


@dataclass(slots=True)
class _AckQuery:
    ticket: Ticket
    dot: Dot
    first_counter: int
    eligible: frozenset[ReplicaId]
    """The members that count."""
    required: int | None
    """How many of them must say yes; None to hear what each one says."""
    deadline_ms: int
    retry_at_ms: int
    pending: dict[Address, ReplicaId]
    """The members whose answer has not come."""
    local_count: int
    """1 if this node counts and has it, else 0."""
    responses: dict[ReplicaId, bool] = field(default_factory=dict)
    """Of other members."""

    @property
    def is_reached(self) -> bool:
        return self.required is not None and self.ack_count >= self.required

    @property
    def ack_count(self) -> int:
        return self.local_count + sum(self.responses.get(replica, False) for replica in self.eligible)


class WriteAckTracker:
    """Both sides of the question: what this node asks, and what it is asked."""

    def __init__(
        self,
        table: MemberTable,
        replica_at: ReplicaAt,
        group_commit: GroupCommit,
        *,
        has_found_cluster: Callable[[], bool],
        outbox: Outbox,
        effects: EffectQueue,
        rng: Random,
        start_number: StartNumber,
    ) -> None:
        """``has_met``: False while this node looks for its cluster, and does not know how many there are."""
        self._has_found_cluster = has_found_cluster
        self._table = table
        self._replica_at = replica_at
        self._group_commit = group_commit
        self._outbox = outbox
        self._effects = effects
        self._rng = rng
        self._queries: dict[int, _AckQuery] = {}
        self._next_query_id = start_number >> 1
        """So an answer to an earlier start answers no question of this one."""
        self._waiting: dict[tuple[Address, int], tuple[WriteAsk | RangeAsk, int]] = {}
        """What others wait for, and until when."""
        self._wake_ms: int | None = None

    # -- the node that asks

    def begin(self, ticket: Ticket, dot: Dot, goal: AckGoal | None, wait_ms: int, now_ms: int) -> None:
        """Ask who has ``dot``. ``Done`` carries ``Copies`` once ``goal`` is reached, or after ``wait_ms``.

        Without a goal it carries what the members say at once.
        """
        local_member, others = self._table.local_member, self._table.expected_members()
        zone = None if goal is None else goal.zone
        eligible = [
            m.replica for m in (local_member, *(p.member for p in others)) if zone is None or m.zone == zone
        ]
        first_counter = (0 if goal is None else goal.first_counter) or dot.counter
        targets = self._queryable_members(is_range=first_counter < dot.counter)
        if goal is not None and len(targets) > INITIAL_FANOUT:
            self._rng.shuffle(targets)
        fanout = len(targets) if goal is None else INITIAL_FANOUT
        query = _AckQuery(
            ticket,
            dot,
            first_counter,
            frozenset(eligible),
            None if goal is None else goal.required_count(len(eligible)),
            now_ms + (STATUS_TIMEOUT_MS if goal is None else min(wait_ms, WRITE_WAIT_MS_MAX)),
            now_ms + RETRY_MS,
            dict(targets[:fanout]),
            int(local_member.replica in eligible and self._group_commit.committed_clock.covers(dot)),
        )
        query_id, self._next_query_id = self._next_query_id, self._next_query_id + 1
        self._queries[query_id] = query
        is_size_unknown = (
            goal is not None and isinstance(goal.count, Quorum) and not self._has_found_cluster()
        )
        if is_size_unknown or (query.required is not None and query.required > len(query.eligible)):
            query.required = len(query.eligible) + 1
            self._finish(query_id, query)  # no wait would help
        elif not self._finish_if_complete(query_id, query):
            self._send_requests(query_id, query, query.pending, now_ms)
            self._wake_by(min(query.retry_at_ms, query.deadline_ms))

    def handle_response(self, sender: Address, response: WriteTold) -> None:
        query = self._queries.get(response.number)
        replica = None if query is None else query.pending.get(sender)
        if query is None or replica is None or self._replica_at(sender) != replica:
            return  # another replica may answer there: it is asked again
        if response.has_write or query.required is None:
            query.responses[replica] = response.has_write
            del query.pending[sender]
            self._finish_if_complete(response.number, query)

    # -- the nodes that answer

    def handle_request(self, sender: Address, request: WriteAsk | RangeAsk, now_ms: int) -> None:
        has_write = self._has_writes(request)
        if has_write or not request.wait_ms or len(self._waiting) >= WAITING_MAX:
            self._outbox.send(sender, WriteTold(request.number, has_write))
        else:
            self._waiting[sender, request.number] = request, now_ms + request.wait_ms
            self._wake_by(now_ms + request.wait_ms)

    def handle_committed(self) -> None:
        """This node's committed clock may have grown."""
        if self._waiting:
            self._respond(
                request_id for request_id, (request, _) in self._waiting.items() if self._has_writes(request)
            )

    # -- time

    def handle_timer(self, now_ms: int) -> None:
        if self._wake_ms is None or now_ms < self._wake_ms:
            return
        for query_id, query in list(self._queries.items()):
            if query.deadline_ms <= now_ms:
                self._finish(query_id, query)
            elif query.retry_at_ms <= now_ms:
                query.retry_at_ms = now_ms + RETRY_MS
                # Also those that have come back meanwhile, and those that did not have it.
                acknowledged = {replica for replica, has_write in query.responses.items() if has_write}
                candidates = self._queryable_members(is_range=query.first_counter < query.dot.counter)
                query.pending |= {
                    peer: replica for peer, replica in candidates if replica not in acknowledged
                }
                self._send_requests(query_id, query, query.pending, now_ms)
        self._respond(
            request_id for request_id, (_, deadline_ms) in self._waiting.items() if deadline_ms <= now_ms
        )
        deadlines_ms = [min(query.retry_at_ms, query.deadline_ms) for query in self._queries.values()]
        self._wake_ms = min(
            [*deadlines_ms, *(deadline_ms for _, deadline_ms in self._waiting.values())], default=None
        )

    def next_deadline_ms(self) -> int | None:
        return self._wake_ms

    def check_invariants(self) -> None:
        deadlines_ms = [min(query.retry_at_ms, query.deadline_ms) for query in self._queries.values()]
        deadlines_ms += [deadline_ms for _, deadline_ms in self._waiting.values()]
        is_scheduled = not deadlines_ms or (self._wake_ms is not None and self._wake_ms <= min(deadlines_ms))
        assert is_scheduled, "nobody looks at a question when its time is up"
        assert len(self._waiting) <= WAITING_MAX
        has_responded = not any(self._has_writes(request) for request, _ in self._waiting.values())
        assert has_responded, "a node waits to hear of a write that is here"
        for query in self._queries.values():
            assert not query.is_reached, "a client waits for copies that are there"
            assert query.pending or query.required is not None, "a client waits for no answer"

    # -- details

    def _has_writes(self, request: WriteAsk | RangeAsk) -> bool:
        writer, last = request.dot
        first = min(request.first, last) if isinstance(request, RangeAsk) else last
        return contains_all(self._group_commit.committed_clock.ranges.get(writer, ()), ((first, last),))

    def _queryable_members(self, *, is_range: bool) -> list[tuple[Address, ReplicaId]]:
        """The members that can answer."""
        members = [peer.member for peer in self._table.live()]
        return sorted((m.peer, m.replica) for m in members if not is_range or m.features >= RANGES_SINCE)

    def _send_requests(
        self, query_id: int, query: _AckQuery, targets: Iterable[Address], now_ms: int
    ) -> None:
        wait_ms = 0 if query.required is None else query.deadline_ms - now_ms
        dot, first = query.dot, query.first_counter
        request = (
            RangeAsk(query_id, dot, wait_ms, first)
            if first < dot.counter
            else WriteAsk(query_id, dot, wait_ms)
        )
        for address in targets:
            self._outbox.send(address, request)

    def _respond(self, request_ids: Iterable[tuple[Address, int]]) -> None:
        """Answer some of those that wait."""
        for request_id in list(request_ids):
            request, _ = self._waiting.pop(request_id)
            sender, query_id = request_id
            self._outbox.send(sender, WriteTold(query_id, self._has_writes(request)))

    def _finish_if_complete(self, query_id: int, query: _AckQuery) -> bool:
        is_complete = query.is_reached if query.required is not None else not query.pending
        if is_complete:
            self._finish(query_id, query)
        return is_complete

    def _finish(self, query_id: int, query: _AckQuery) -> None:
        del self._queries[query_id]
        local_member, responses = self._table.local_member, query.responses
        has_local_copy = self._group_commit.committed_clock.covers(query.dot)
        others = [
            MemberAckStatus(
                p.member.replica, p.member.name, p.member.zone, state_of(p), responses.get(p.member.replica)
            )
            for p in self._table.expected_members()
        ]
        local = MemberAckStatus(
            local_member.replica, local_member.name, local_member.zone, "alive", has_local_copy
        )
        members = (local, *sorted(others, key=lambda status: (status.name, status.replica)))
        self._effects.add(Done(query.ticket, WriteAckReport(query.dot, members, query.is_reached)))

    def _wake_by(self, at_ms: int) -> None:
        self._wake_ms = at_ms if self._wake_ms is None else min(self._wake_ms, at_ms)
