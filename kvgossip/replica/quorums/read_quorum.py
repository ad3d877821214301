"""Reads with ``copies``: waits until this node has every write that enough members had stored.

The read itself is then local. If ``copies`` is a majority for both a write and a later read, one member is in
both majorities, so the read reflects the write. If this node is up to date, no value travels, and the cost is
one round trip whatever is read. If it is behind, a read that names its rows fetches just those
(``row_polls.py``). Any other read, or one whose row polls are inconclusive, waits for gossip or anti-entropy.

The reads that have the same goal share *rounds*, each of which is a poll (``clock_polls.py``). A read never
joins a round that has begun, because the responses may predate it. It waits for the next, which begins when
no round is open, or after a gap. The gap grows with the age of the oldest open round, so that a partition
does not pile up rounds, and a slow link does not make a read wait for two round trips.

A *probe* (``AckGoal.is_probe``) waits only for the responses of members that can store a write. It needs none
of their writes, so neither a backlog nor a hot key delays it.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Done, EffectQueue, Now
from kvgossip.replica.interface.results import Ticket
from kvgossip.replica.interface.status import ReadQuorumReport
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.quorums.row_polls import RowPoll, RowPolls
from kvgossip.replica.quorums.snapshot_canceler import SnapshotCanceler
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.repair.clock_polls import ClockPoll, ClockPolls

ROUND_GAP_MS = 2
OPEN_ROUNDS = 8
"""The gap between rounds is at least the age of the oldest open one, divided by this."""
SPARE_COUNT = 2
"""A round first asks this many more members than it needs, and the others after ``RETRY_MS``."""
RETRY_MS = 200
GOSSIP_WAIT_MS = 50
"""How long gossip has to deliver the writes in a responder's clock before anti-entropy starts."""
ROW_WAIT_MS = 10
"""The same before rows are polled. On a busy LAN, the missing writes are usually being committed."""
SLOW_POLL_MS = 100
BACKLOG_MS = 5_000
"""For this long after a slow poll has found this node behind, rows are polled along with the clocks.

A backlog also lengthens the round trip, and a write has no time for three of them.
"""


class _Read(NamedTuple):
    ticket: Ticket
    deadline_ms: int
    keys: tuple[Key, ...]
    """Empty if the read may depend on any row."""


@dataclass(slots=True)
class _PollRound:
    poll: ClockPoll
    reads: list[_Read]
    eligible: dict[ReplicaId, Member]
    """The peers that count toward the goal."""
    local_count: int
    """1 if this node counts too, otherwise 0."""
    required_count: int
    retry_at_ms: int
    deadline_ms: int
    """The earliest deadline of the reads."""
    is_probe: bool
    sync_at_ms: int | None = None
    """When to request anti-entropy. None until enough members have responded."""
    synced: set[ReplicaId] = field(default_factory=set)
    row_polls: dict[tuple[Key, ...], RowPoll] = field(default_factory=dict)
    ask_rows_at_ms: int | None = None
    """When to send or repeat the row polls. None while this node is not known to be behind."""
    progress: tuple[int, int] = (0, 0)
    """The numbers of responders and of synced peers when the row polls were last looked at."""

    @property
    def is_reached(self) -> bool:
        return self.is_enough(self.synced)

    def responders(self) -> list[ReplicaId]:
        """Return the eligible peers that have responded, in that order, except those that are stopping."""
        return [
            replica
            for replica, report in self.poll.reports.items()
            if replica in self.eligible and (report.stays or replica in self.poll.targets)
        ]

    def counted_for(self, read: _Read) -> set[ReplicaId]:
        """Return the peers whose writes this node has, as far as they matter to ``read``."""
        row_poll = self.row_polls.get(read.keys)
        return self.synced if row_poll is None else self.synced | row_poll.merged

    def is_enough(self, peers: Collection[ReplicaId]) -> bool:
        return self.local_count + len(peers) >= self.required_count

    def needs_all_writes(self) -> bool:
        responders = self.responders()
        return not all(self._can_finish_by_rows(read, responders) for read in self.reads)

    def _can_finish_by_rows(self, read: _Read, responders: list[ReplicaId]) -> bool:
        row_poll = self.row_polls.get(read.keys)
        failed = () if row_poll is None else row_poll.rejected | row_poll.inconclusive
        pollable = {replica for replica in responders if read.keys and replica not in failed}
        return self.is_enough(self.counted_for(read) | pollable)


@dataclass(slots=True)
class _Queue:
    """The reads with one goal."""

    rounds: list[_PollRound] = field(default_factory=list)
    """Oldest first."""
    waiting: list[_Read] = field(default_factory=list)
    """The reads for the next round."""
    begin_by_ms: int = 0
    """When one of ``waiting`` will have spent a quarter of its time."""

    def add(self, read: _Read, now_ms: int) -> None:
        begin_by_ms = now_ms + (read.deadline_ms - now_ms) // 4
        self.begin_by_ms = min(self.begin_by_ms, begin_by_ms) if self.waiting else begin_by_ms
        self.waiting.append(read)

    def next_round_ms(self) -> int:
        if not self.rounds:
            return 0
        oldest_ms, newest_ms = self.rounds[0].poll.started_ms, self.rounds[-1].poll.started_ms
        return min(self.begin_by_ms, newest_ms + max(ROUND_GAP_MS, (newest_ms - oldest_ms) // OPEN_ROUNDS))


class ReadQuorum(Component):
    def __init__(
        self,
        table: MemberTable,
        polls: ClockPolls,
        row_polls: RowPolls,
        effects: EffectQueue,
        *,
        has_found_cluster: Callable[[], bool],
        snapshots: SnapshotCanceler,
    ) -> None:
        """``has_found_cluster`` returns False during seed discovery, when the cluster size is unknown."""
        self._table = table
        self._polls = polls
        self._row_polls = row_polls
        self._effects = effects
        self._snapshots = snapshots
        self._has_found_cluster = has_found_cluster
        self._queues: dict[AckGoal, _Queue] = {}
        self._backlog_until_ms = 0
        self.majority_synced_ms: int | None = None
        """When the latest round began that has brought this node all writes of a majority."""

    def has_work(self) -> bool:
        return bool(self._queues)

    @property
    def is_behind(self) -> bool:
        """True if a read is waiting for all writes that its responders have."""
        rounds = (round_ for queue in self._queues.values() for round_ in queue.rounds)
        return any(round_.sync_at_ms is not None and round_.needs_all_writes() for round_ in rounds)

    def can_reach(self, goal: AckGoal) -> bool:
        """Return False if ``goal`` needs more members than there are, or their number is unknown."""
        table = self._table
        if isinstance(goal.count, Quorum) and not self._has_found_cluster():
            return False
        if goal.zone is None and (isinstance(goal.count, Quorum) or goal.count <= table.present_count):
            return True
        members = [table.local_member, *(peer.member for peer in table.counted_members())]
        member_count = sum(goal.zone in (None, member.zone) for member in members)
        return goal.required_count(member_count) <= member_count

    def begin(self, ticket: Ticket, goal: AckGoal, wait_ms: int, now_ms: int, keys: tuple[Key, ...]) -> None:
        """``Done`` carries a ``ReadQuorumReport`` when the goal is reached, or after ``wait_ms``.

        An unreachable goal fails at once, as it does for a write. Call ``react`` afterward.
        """
        if isinstance(goal.count, Quorum) and not self._has_found_cluster():
            self._effects.add(Done(ticket, ReadQuorumReport()))
        else:
            read = _Read(ticket, now_ms + wait_ms, keys)
            self._queues.setdefault(goal, _Queue()).add(read, now_ms)

    def react(self, now: Now) -> None:
        now_ms = now.monotonic_ms
        for goal, queue in list(self._queues.items()):
            queue.rounds = [round_ for round_ in queue.rounds if self._continue(round_, now_ms)]
            if queue.waiting and now_ms >= queue.next_round_ms():
                round_, queue.waiting = self._open_round(goal, queue.waiting, now_ms), []
                if self._continue(round_, now_ms):
                    queue.rounds.append(round_)
            if not queue.rounds and not queue.waiting:
                del self._queues[goal]

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = []
        for queue in self._queues.values():
            if queue.waiting:
                deadlines_ms.append(queue.next_round_ms())
            for round_ in queue.rounds:
                deadlines_ms += (round_.deadline_ms, round_.retry_at_ms)
                deadlines_ms += (at for at in (round_.sync_at_ms, round_.ask_rows_at_ms) if at is not None)
        return min(deadlines_ms, default=None)

    def check_invariants(self) -> None:
        for queue in self._queues.values():
            assert queue.rounds, "reads are waiting although no round is open"
            assert all(round_.reads and not round_.is_reached for round_ in queue.rounds)

    def _open_round(self, goal: AckGoal, reads: list[_Read], now_ms: int) -> _PollRound:
        peers = (peer.member for peer in self._table.counted_members())
        eligible = {member.replica: member for member in peers if goal.zone in (None, member.zone)}
        local_count = int(goal.zone in (None, self._table.local_member.zone))
        return _PollRound(
            self._polls.open(now_ms),
            reads,
            eligible,
            local_count,
            required_count=goal.required_count(local_count + len(eligible)),
            retry_at_ms=now_ms,
            deadline_ms=min(read.deadline_ms for read in reads),
            is_probe=goal.is_probe,
            ask_rows_at_ms=now_ms + 1 if now_ms < self._backlog_until_ms and not goal.is_probe else None,
        )

    def _continue(self, round_: _PollRound, now_ms: int) -> bool:
        """Finish the reads that are due, and ask or sync if that is. Return False if the round is over."""
        if round_.is_probe:
            return self._continue_probe(round_, now_ms)
        poll = round_.poll
        unsynced = [r for r in poll.targets if r in round_.eligible and r not in round_.synced]
        round_.synced.update(replica for replica in unsynced if self._is_synced(poll, replica))
        is_unreachable = round_.required_count > round_.local_count + len(round_.eligible)
        if round_.is_reached and 2 * (1 + len(round_.synced)) > 1 + len(self._table.counted_members()):
            self.majority_synced_ms = max(poll.started_ms, self.majority_synced_ms or poll.started_ms)
        if round_.is_reached or is_unreachable:
            self._finish(round_, round_.reads, now_ms)
        else:
            changed = self._poll_rows(round_, now_ms)
            is_due = now_ms >= min(round_.deadline_ms, round_.retry_at_ms)
            if is_due or changed:
                reads = (read for read in round_.reads if is_due or read.keys in changed)
                self._finish(round_, [read for read in reads if self._is_over(round_, read, now_ms)], now_ms)
        if not round_.reads:
            self._polls.close(poll)
            return False
        if now_ms >= round_.retry_at_ms:
            self._cancel_snapshots(round_, now_ms)
            self._ask(round_, now_ms)
        self._sync_if_due(round_, now_ms)
        return True

    def _continue_probe(self, round_: _PollRound, now_ms: int) -> bool:
        peers = (self._table.peers.get(replica) for replica in round_.responders())
        round_.synced = {peer.member.replica for peer in peers if peer is not None and peer.member.can_store}
        if round_.is_reached or not round_.is_enough(round_.eligible):
            self._finish(round_, round_.reads, now_ms)
        elif now_ms >= round_.deadline_ms:
            self._finish(round_, [read for read in round_.reads if read.deadline_ms <= now_ms], now_ms)
        if not round_.reads:
            self._polls.close(round_.poll)
        elif now_ms >= round_.retry_at_ms:
            self._ask(round_, now_ms)
        return bool(round_.reads)

    def _cancel_snapshots(self, round_: _PollRound, now_ms: int) -> None:
        """A member that is receiving a snapshot normally counts by its empty clock, so wait for that."""
        undecided = round_.poll.reports.keys() - round_.poll.targets.keys() - round_.synced
        if undecided:
            self._snapshots.cancel_if_needed(
                round_.eligible.keys() - round_.synced,
                missing_count=round_.required_count - round_.local_count - len(round_.synced),
                started_ms=round_.poll.started_ms,
                deadline_ms=round_.deadline_ms,
                now_ms=now_ms,
            )

    def _is_synced(self, poll: ClockPoll, replica: ReplicaId) -> bool:
        """Require the peer's GC horizon even after a complete exchange.

        A peer that is dropping stale rows knows of deletes that it cannot pass on. In an exchange it takes
        this node's copies of those rows back, as if it had missed them.
        """
        report = poll.reports.get(replica)
        if report is None or not self._polls.has_reached_horizon(report.gc_horizon_id):
            return False
        return self._polls.has_writes_of(poll, replica)

    def _poll_rows(self, round_: _PollRound, now_ms: int) -> Collection[tuple[Key, ...]]:
        """Ask for rows if that is due. Return the keys of the reads that may be over now."""
        poll, responders = round_.poll, round_.responders()
        if round_.is_enough(responders) and now_ms - poll.started_ms >= SLOW_POLL_MS:
            self._backlog_until_ms = now_ms + BACKLOG_MS
        if round_.ask_rows_at_ms is None:
            if round_.is_enough(responders) and any(read.keys for read in round_.reads):
                round_.ask_rows_at_ms = now_ms + ROW_WAIT_MS
            return ()
        is_due = now_ms >= round_.ask_rows_at_ms
        if is_due:
            round_.ask_rows_at_ms = now_ms + max(RETRY_MS, 2 * (now_ms - poll.started_ms))  # backoff
            for read in round_.reads:
                if read.keys and read.keys not in round_.row_polls:
                    round_.row_polls[read.keys] = self._row_polls.open(read.keys)
        progress = len(responders), len(round_.synced)
        if is_due or progress != round_.progress:
            round_.progress = progress
            asked = [*responders, *(replica for replica in poll.asked_ms if replica not in poll.reports)]
            members = [round_.eligible[replica] for replica in asked if replica not in round_.synced]
            for row_poll in round_.row_polls.values():
                row_poll.has_changed = True
                for member in members:
                    if is_due or member.replica not in row_poll.asked:
                        self._row_polls.ask(row_poll, member)
        changed = {keys for keys, row_poll in round_.row_polls.items() if row_poll.has_changed}
        for keys in changed:
            round_.row_polls[keys].has_changed = False
        return changed

    def _is_over(self, round_: _PollRound, read: _Read, now_ms: int) -> bool:
        return round_.is_enough(round_.counted_for(read)) or read.deadline_ms <= now_ms

    def _finish(self, round_: _PollRound, reads: list[_Read], now_ms: int) -> None:
        if not reads:
            return
        shared = self._report(round_, round_.synced)
        for read in reads:
            report = shared
            if not shared.is_goal_reached and read.keys:
                report = self._report(round_, round_.counted_for(read))
            self._effects.add(Done(read.ticket, report))
        finished = {read.ticket for read in reads}
        round_.reads = [read for read in round_.reads if read.ticket not in finished]
        round_.deadline_ms = min([read.deadline_ms for read in round_.reads], default=now_ms)
        for keys in round_.row_polls.keys() - {read.keys for read in round_.reads}:
            self._row_polls.close(round_.row_polls.pop(keys))

    def _report(self, round_: _PollRound, synced: set[ReplicaId]) -> ReadQuorumReport:
        responders, local_count = set(round_.responders()), round_.local_count
        silent = [member for replica, member in round_.eligible.items() if replica not in responders]
        tracked = self._table.counted_members()
        stopped = {peer.member.replica for peer in tracked if peer.claim.is_stopped}
        return ReadQuorumReport(
            is_goal_reached=round_.is_enough(synced),
            member_count=local_count + len(round_.eligible),
            required_count=round_.required_count,
            response_count=local_count + len(responders),
            synced_count=local_count + len(synced),
            silent=tuple(sorted(member.name for member in silent)),
            synced=(self._table.local_member.replica,) * local_count + tuple(sorted(synced)),
            stopped=tuple(sorted(member.name for member in silent if member.replica in stopped)),
        )

    def _ask(self, round_: _PollRound, now_ms: int) -> None:
        """Ask the live members that have not responded, at first only a few and preferably nearby ones."""
        table, poll, responders = self._table, round_.poll, set(round_.responders())
        peers = [peer for peer in table.live() if peer.member.replica in round_.eligible.keys() - responders]
        initial_count = round_.required_count - round_.local_count + SPARE_COUNT
        if not poll.asked_ms and len(peers) > initial_count:
            turn = poll.number % len(peers)
            peers = sorted(peers[turn:] + peers[:turn], key=table.is_in_other_zone)[:initial_count]
        for peer in peers:
            self._polls.ask(poll, peer.member, now_ms)
        round_.retry_at_ms = now_ms + RETRY_MS

    def _sync_if_due(self, round_: _PollRound, now_ms: int) -> None:
        """Request anti-entropy with as many responders as the goal still needs."""
        if round_.sync_at_ms is not None and now_ms < round_.sync_at_ms:
            return
        poll, responders = round_.poll, round_.responders()
        if round_.local_count + len(responders) < round_.required_count:
            round_.sync_at_ms = None
            return
        if round_.sync_at_ms is None:
            has_asked_all = len(responders) >= sum(peer.is_live for peer in self._table.counted_members())
            if poll.targets or not has_asked_all:  # otherwise only an exchange can help
                round_.sync_at_ms = now_ms + GOSSIP_WAIT_MS
                return
        round_.sync_at_ms = now_ms + GOSSIP_WAIT_MS
        if not round_.needs_all_writes():
            return
        missing_count = round_.required_count - round_.local_count - len(round_.synced)
        for address in self._addresses_to_sync(round_, responders)[:missing_count]:
            self._polls.request_sync(poll, address, now_ms)

    def _addresses_to_sync(self, round_: _PollRound, responders: list[ReplicaId]) -> list[Address]:
        """Return the live responders that are not synced. Another goes first after each ``RETRY_MS``."""
        peers = (self._table.peers.get(replica) for replica in responders if replica not in round_.synced)
        addresses = [peer.address for peer in peers if peer is not None and peer.is_live]
        turn = (round_.retry_at_ms - round_.poll.started_ms) // RETRY_MS - 1
        return addresses[turn % len(addresses) :] + addresses[: turn % len(addresses)] if addresses else []
