"""The operator's convergence check: whether every member has every write from before the check.

A check consists of *rounds*, each of which asks the members for their Merkle roots. Equal roots mean equal
data, and end the check, on a quiet cluster in its first round.

While clients write, the roots rarely match, so the further rounds poll the node clocks too. The *target* is
the union of the first clock that each member vouches for (``clock_polls.py``). Different roots pass if, in
one round:

* every member has contributed to the target, and has reached it;
* some member is beyond the target, so that newer writes can explain the difference; and
* no two members with the same clock have different roots, which no write can explain.

A clock still covers a row that was silently lost or damaged. Only equal roots rule that out.

A member that does not respond fails the check. The rounds go on without it, to find out who else is behind.

The module also records when anti-entropy last delivered all the data of each member.
``service/history/revert.py`` uses that to wait until this node has caught up.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.model.causality.intervals import union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.digest import format_digest
from kvgossip.model.gc.horizon import NO_HORIZON, GcHorizon
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import HEALTH_PROBLEMS_MAX, Member
from kvgossip.replica.component import Component
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import Done, EffectQueue, Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.interface.results import Ticket
from kvgossip.replica.interface.status import ConvergenceReport, MemberRoot, Stall
from kvgossip.replica.membership.swim.member_rows import addresses, state_of
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.clock_polls import ClockPoll, ClockPolls
from kvgossip.replica.repair.root_check import RootCheck, RootChecks
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire.messages import STALLED_PEERS_MAX, RootAnswer, RootAsk

STALL_MS = 2_000
"""A check fails once the members have come no closer to the target for this long."""
CATCH_UP_MS = 6_000
"""It fails at the latest this long after its first round, so this is the most replication lag that passes."""
ROUND_GAP_MS_MIN, ROUND_GAP_MS_MAX = 25, 400
"""The gap between rounds doubles, so that an operator who waits for a large heal does not slow it down."""


class _MemberClock(NamedTuple):
    clock: NodeClock
    is_vouched: bool
    gc_horizon_id: int


@dataclass(slots=True)
class _Target:
    """The writes that every member must have."""

    writes: NodeClock = field(default_factory=NodeClock)
    contributors: set[ReplicaId] = field(default_factory=set)
    gc_horizon_id: int = NO_HORIZON
    """The latest GC horizon that a contributor has named."""
    added_horizon_id: int = NO_HORIZON
    """The latest GC horizon whose writes are in ``writes``."""

    def extend(self, clocks: dict[ReplicaId, _MemberClock], local_horizon: GcHorizon) -> None:
        """Add the members that have not contributed yet, and the writes of the horizon that they name.

        A member that is dropping stale rows names a horizon that it has not reached, so only its clock can
        prove that it has. For that, this node must have reached the horizon itself, and so know its writes.
        """
        for replica, each in clocks.items():
            if each.is_vouched and replica not in self.contributors:
                self.contributors.add(replica)
                self._add(each.clock)
                self.gc_horizon_id = max(self.gc_horizon_id, each.gc_horizon_id)
        if self.added_horizon_id < self.gc_horizon_id <= local_horizon.id:
            self._add(local_horizon.seen)
            self.added_horizon_id = local_horizon.id

    def is_complete(self, replicas: set[ReplicaId]) -> bool:
        return replicas <= self.contributors and self.added_horizon_id >= self.gc_horizon_id

    def is_reached_by(self, member: _MemberClock) -> bool:
        return member.clock.includes(self.writes) and member.gc_horizon_id >= self.gc_horizon_id

    def _add(self, clock: NodeClock) -> None:
        """``NodeClock.join`` would drop the ranges beyond its limit, and nobody would need those writes."""
        ranges = dict(self.writes.ranges)
        for writer, intervals in clock.ranges.items():
            if ranges.get(writer) != intervals:
                ranges[writer] = union(ranges.get(writer, ()), intervals)
        self.writes = NodeClock(ranges)


@dataclass(slots=True)
class _Check:
    ticket: Ticket
    catch_up_ms: int
    target: _Target = field(default_factory=_Target)
    silent: set[ReplicaId] = field(default_factory=set)
    """The members that have missed a round."""
    poll: ClockPoll | None = None
    """None in the first round."""
    gap_ms: int = 0
    next_round_ms: int = 0
    last_round_ms: int = 0
    advanced_ms: int = 0
    """When ``missing_count`` last fell."""
    missing_count: int = 0
    """The writes of the target that were missing in the latest round, summed over the members."""


class ConvergenceChecks(Component):
    def __init__(
        self,
        table: MemberTable,
        replica_at: Callable[[Address], ReplicaId | None],
        outbox: Outbox,
        effects: EffectQueue,
        *,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        polls: ClockPolls,
        read_stalls: Callable[[], list[Stall]],
        first_sequence: int,
    ) -> None:
        self._table = table
        self._replica_at = replica_at
        self._outbox = outbox
        self._effects = effects
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._polls = polls
        self._read_stalls = read_stalls
        self.read_problems: Callable[[], tuple[str, ...]] = tuple
        """Returns the health problems that are not gossiped. Only the runtime knows all of them."""
        self._rounds = RootChecks(outbox, first_sequence)
        self._in_round: dict[int, _Check] = {}
        """By the sequence number of the round."""
        self._between_rounds: list[_Check] = []
        self._synced_ms: dict[ReplicaId, int] = {}
        """For each peer, the monotonic time as of which this node has all of that peer's data."""

    def begin(self, ticket: Ticket, now_ms: int, *, roots_only: bool) -> None:
        """Check the members that have not left. A ``Done`` effect delivers the report."""
        self._begin_round(_Check(ticket, 0 if roots_only else CATCH_UP_MS), now_ms)

    def handle_request(self, sender: Address, request: RootAsk) -> None:
        self._outbox.send(sender, self._local_response(request.sequence))

    def handle_response(self, sender: Address, response: RootAnswer) -> None:
        self._rounds.handle_response(sender, response)

    def record_synced(self, peer: Address, at_ms: int) -> None:
        replica, table = self._replica_at(peer), self._table
        if replica is not None:
            self._synced_ms[replica] = at_ms
        if len(self._synced_ms) > len(table.peers):  # drop former members
            self._synced_ms = {
                member_id: ms for member_id, ms in self._synced_ms.items() if member_id in table.peers
            }

    def synchronized_since(self, since_ms: int) -> set[ReplicaId]:
        """Return the members whose entire data, as of some time after ``since_ms``, this node has."""
        return {replica for replica, at_ms in self._synced_ms.items() if at_ms > since_ms}

    def has_work(self) -> bool:
        return bool(self._in_round or self._between_rounds)

    def react(self, now: Now) -> None:
        """End the rounds that are complete or have timed out, and begin those that are due."""
        now_ms = now.monotonic_ms
        for roots in self._rounds.take_finished(now_ms):
            self._end_round(self._in_round.pop(roots.sequence), roots, now_ms)
        waiting, self._between_rounds = self._between_rounds, []
        for check in waiting:
            if check.next_round_ms <= now_ms:
                check.poll = self._polls.open(now_ms)
                self._begin_round(check, now_ms)
            else:
                self._between_rounds.append(check)

    def next_deadline_ms(self) -> int | None:
        round_ms = self._rounds.next_deadline_ms()
        if not self._between_rounds:
            return round_ms
        next_ms = min(check.next_round_ms for check in self._between_rounds)
        return next_ms if round_ms is None else min(next_ms, round_ms)

    def check_invariants(self) -> None:
        is_active = self._rounds.next_deadline_ms() is not None
        assert is_active == bool(self._in_round), "the tickets do not match the running checks"

    def _begin_round(self, check: _Check, now_ms: int) -> None:
        peers = [peer for peer in self._table.expected_members() if peer.member.replica not in check.silent]
        if check.poll is not None:
            for peer in peers:  # first, so that a peer's clock arrives before the root that ends the round
                self._polls.ask(check.poll, peer.member, now_ms)
        self._in_round[self._rounds.begin(addresses(peers), now_ms).sequence] = check

    def _end_round(self, check: _Check, roots: RootCheck, now_ms: int) -> None:
        """Report the result, unless another round could improve it. The local state is read at this point."""
        members = self._member_roots(roots)
        check.silent.update(member.replica for member in members if member.root is None)
        report = ConvergenceReport(members)
        do_roots_differ = len({member.root for member in members} - {None}) > 1
        if check.poll is None:
            check.advanced_ms, check.last_round_ms = now_ms, now_ms + check.catch_up_ms
        else:
            self._polls.close(check.poll)
            if do_roots_differ:
                report = self._compare_clocks(check, check.poll, members, now_ms)
        end_ms = min(check.advanced_ms + STALL_MS, check.last_round_ms)
        # A node that is copying its data fails the check anyway, and ingests no snapshot while a check runs.
        is_incomplete = HealthProblem.DATA_INCOMPLETE in self._table.local_member.health_problems
        if not do_roots_differ or report.has_earlier_writes or is_incomplete or now_ms >= end_ms:
            self._effects.add(Done(check.ticket, report))
            return
        check.next_round_ms = min(now_ms + check.gap_ms, end_ms)
        check.gap_ms = min(2 * check.gap_ms or ROUND_GAP_MS_MIN, ROUND_GAP_MS_MAX)
        self._between_rounds.append(check)

    def _compare_clocks(
        self, check: _Check, poll: ClockPoll, members: tuple[MemberRoot, ...], now_ms: int
    ) -> ConvergenceReport:
        responders = [member for member in members if member.root is not None]
        replicas = {member.replica for member in responders}
        clocks = {replica: each for replica, each in self._read_clocks(poll).items() if replica in replicas}
        target = check.target
        target.extend(clocks, self._horizon_state.effective)
        behind = tuple(replica for replica, each in clocks.items() if not target.is_reached_by(each))
        missing_count = sum(target.writes.count_beyond(clocks[replica].clock) for replica in behind)
        if missing_count < check.missing_count:
            check.advanced_ms = now_ms
        check.missing_count = missing_count
        roots_by_clock = {member.clock_hash: member.root for member in responders}
        has_earlier_writes = (
            not behind
            and len(clocks) == len(replicas)
            and target.is_complete(replicas)
            and any(not target.writes.includes(each.clock) for each in clocks.values())
            and all(roots_by_clock[member.clock_hash] == member.root for member in responders)
        )
        return ConvergenceReport(members, has_earlier_writes, behind)

    def _read_clocks(self, poll: ClockPoll) -> dict[ReplicaId, _MemberClock]:
        clocks = {
            replica: _MemberClock(report.clock, report.is_vouched, report.gc_horizon_id)
            for replica, report in poll.reports.items()
            if report.clock is not None
        }
        # While this node drops stale rows, it has applied deletes that its clock omits.
        is_vouched = self._group_commit.is_clock_complete and not self._horizon_state.is_dropping_stale_rows
        local = _MemberClock(self._group_commit.committed_clock, is_vouched, self._horizon_state.effective_id)
        return {self._table.local_member.replica: local, **clocks}

    def _local_response(self, sequence: int) -> RootAnswer:
        root, clock_hash = self._store.tree.root, self._group_commit.committed_clock_hash
        stalled_peers = tuple(stall.replica for stall in self._read_stalls()[:STALLED_PEERS_MAX])
        problems = self.read_problems()[:HEALTH_PROBLEMS_MAX]
        return RootAnswer(sequence, root.sum, root.row_count, clock_hash, stalled_peers, problems)

    def _member_roots(self, roots: RootCheck) -> tuple[MemberRoot, ...]:
        local = _member_root(self._table.local_member, "alive", self._local_response(roots.sequence))
        others = []
        for peer in self._table.expected_members():
            member = peer.member
            # A response from a different replica, which has taken over the address, does not count.
            owns_address = self._replica_at(member.peer) == member.replica
            response = roots.responses.get(member.peer) if owns_address else None
            others.append(_member_root(member, state_of(peer), response))
        return (local, *sorted(others, key=lambda root: (root.name, root.replica)))


def _member_root(member: Member, state: str, response: RootAnswer | None) -> MemberRoot:
    if response is None:
        return MemberRoot(member.replica, member.name, state, None, 0, "")
    root, clock_hash = format_digest(response.root), format_digest(response.clock_hash)
    return MemberRoot(
        member.replica,
        member.name,
        state,
        root,
        response.row_count,
        clock_hash,
        response.stalled_peers,
        response.problems,
    )
