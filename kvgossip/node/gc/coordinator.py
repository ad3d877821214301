"""Retirement: when the members agree on a new frontier, who leads that, and what holds it up.

The live member with the least replica id leads, if there are tombstones. If it does not get on, because it
has no link to another member, the next one begins a round as well. Every member that has not left must answer
(``protocol/gc_agreement.py``), so one that is down stops the frontiers until it returns or is forgotten. It
does not stop expired values from losing their bytes.

A member that is behind leads without tombstones, too. Usually it catches up before its turn. But if all who
know the later frontier are gone for good, it needs a new one.

So does a cluster in which many new writers have appeared, because watch and session tokens list every writer
that the frontier does not know.

A node that is still making its first copy does not lead before it has heard of a frontier. It may know only
other new nodes, and what they agree on would have a later number than the cluster's frontier without
including it. Sessions rely on that number (``model/tokens/session_token.py``).
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.causality.hlc import STAMP_ZERO, stamp_at, stamp_ms
from kvgossip.model.gc.deadline import DUE_MAX, TOMBSTONE, due_of_end, due_of_tombstone, tombstone_ms
from kvgossip.model.gc.horizon import FIRST, NUMBER_MAX, GcHorizon
from kvgossip.model.ids import Address
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.gc.tombstone_collector import kept_ms
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refusal
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.scheduler import AntiEntropy
from kvgossip.protocol.gc_agreement import Agreed, GcAgreement, Witness
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember
from kvgossip.store.interface import Store
from kvgossip.wire import messages as m

LOOKS = 12
"""How often a node looks in each interval whether it has to begin something."""
_DISK_TROUBLES = {refusal.value for refusal in (Refusal.READ_ONLY, Refusal.DISK_FULL, Refusal.DISK_FAILED)}
STAND_IN_INTERVALS = 2
"""How long a member waits for each one before it, until it leads too."""
LARGE_CLUSTER = 16
LARGE_FACTOR = 5
NEW_RUNS_MAX = 32
"""With more new writers and restarts than this since the last frontier, the members agree on the next."""


def cannot_store(peer: TrackedMember) -> bool:
    """True if a member says that its disk takes nothing. Then it sees nothing new, and others wait for it."""
    return not _DISK_TROUBLES.isdisjoint(peer.member.troubles)


@dataclass(frozen=True, slots=True)
class GcStatus:
    """What waits to be forgotten, and why."""

    waiting_count: int
    """Tombstones that are kept, expired values among them."""
    oldest_ms: int | None
    """The time of the first of them; None if there is none."""
    frontier: int
    """The number of the frontier in effect."""
    until_ms: int
    """Tombstones up to this time are forgotten; 0 if none are."""
    is_behind: bool
    held_up_by: tuple[TrackedMember, ...]
    """Members that are waited for: they are down, do not answer this node, or cannot write to their disk."""


class GcCoordinator:
    """Begins rounds, and takes part in those of others."""

    def __init__(
        self,
        table: MemberTable,
        frontiers: GcHorizonState,
        staging: GroupCommit,
        store: Store,
        *,
        schedule: AntiEntropy,
        outbox: Outbox,
        has_met: Callable[[], bool],
        is_copying: Callable[[], bool],
        read_closed_ms: Callable[[], int],
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        """``read_closed_ms``: see ``TombstoneCollector.closed_ms``."""
        self._table = table
        self._frontiers = frontiers
        self._staging = staging
        self._store = store
        self._schedule = schedule
        self._outbox = outbox
        self._has_met = has_met
        self._is_copying = is_copying
        self._read_closed_ms = read_closed_ms
        self._kept_ms = kept_ms(tuning)
        self._interval_ms = tuning.frontier_interval_ms
        self.rounds = GcAgreement(
            outbox, self._read_witness, lambda: staging.committed_clock, lambda: staging.committed_clock_hash
        )
        self._next_look_ms = now_ms + self._interval_ms // LOOKS
        self._next_round_ms = self._next_look_ms
        self._moved_ms = now_ms
        """When there was a new frontier last, or nothing to agree on."""
        self._number = frontiers.number
        self._ahead: list[Address] = []
        """Who has told this node of a frontier that it has not seen enough for."""
        self._now = Now(now_ms, 0)

    # -- inputs

    def receive(self, sender: Address, message: m.FrontierMessage, now: Now) -> None:
        """Raises ``EncodingError``."""
        self._now = now
        match message:
            case m.ClockAsk():
                self.rounds.handle_ask(sender, message)
            case m.ClockTold():
                self.rounds.handle_told(sender, message)
            case m.FrontierDraft():
                self.rounds.handle_draft(sender, message)
            case m.FrontierCovered():
                self.rounds.handle_covered(sender, message)
            case m.FrontierShare():
                self._frontiers.hear(GcHorizon.decode(message.frontier))
                if self._frontiers.is_behind:
                    self._ahead.append(sender)

    def handle_timer(self, now: Now) -> None:
        self._now = now
        self.rounds.handle_timer(now.monotonic_ms)
        if now.monotonic_ms < self._next_look_ms:
            return
        self._next_look_ms = now.monotonic_ms + self._interval_ms // LOOKS
        self._promise(now)
        self._look_for_progress(now.monotonic_ms)
        if now.monotonic_ms >= self._next_round_ms and self._leads():
            self._next_round_ms = now.monotonic_ms + self._round_interval_ms
            others = sorted(peer.member.peer for peer in self._table.waited_for())
            number = self._next_number()
            self.rounds.begin(number, others, now.monotonic_ms)

    def handle_committed(self) -> None:
        """The committed clock may have grown."""
        self._frontiers.handle_committed()
        self.rounds.handle_committed()

    @property
    def has_work(self) -> bool:
        """True if there is something to react to."""
        return self.rounds.has_results or bool(self._ahead)

    def react(self, now: Now) -> None:
        """Take over what was agreed on, and tell the others. Exchange with nodes that have seen more."""
        agreed = self.rounds.take_agreed()
        if agreed is not None:
            frontier = self._with_ends(agreed)
            self._frontiers.hear(frontier)
            self._share(frontier)
        ahead, self._ahead = self._ahead, []
        for peer in (*self.rounds.take_wanted(), *ahead):
            self._schedule.want(peer, now.monotonic_ms)

    def next_deadline_ms(self) -> int:
        round_ms = self.rounds.next_deadline_ms()
        return self._next_look_ms if round_ms is None else min(self._next_look_ms, round_ms)

    # -- queries

    def status(self) -> GcStatus:
        first = self._store.scan_dues(TOMBSTONE, DUE_MAX, rows_max=1)
        return GcStatus(
            waiting_count=self._store.tombstone_count,
            oldest_ms=tombstone_ms(first[0][0]) if first else None,
            frontier=self._frontiers.effective.number,
            until_ms=stamp_ms(self._frontiers.until),
            is_behind=self._frontiers.is_behind,
            held_up_by=tuple(
                peer
                for peer in self._table.waited_for()
                if not peer.is_live or cannot_store(peer) or peer.member.peer in self.rounds.unanswered
            ),
        )

    def check_invariants(self) -> None:
        self.rounds.check_invariants()
        assert not self.has_work, "nobody reacts to what a round has found"
        assert self._number <= self._frontiers.number, "the frontier has gone back"

    # -- details

    @property
    def _round_interval_ms(self) -> int:
        return self._interval_ms * (LARGE_FACTOR if self._table.present_count > LARGE_CLUSTER else 1)

    def _look_for_progress(self, now_ms: int) -> None:
        """Note when the members agreed last, or had nothing to agree on."""
        if self._number != self._frontiers.number:
            self._number = self._frontiers.number
            self.rounds.handle_frontier()
        elif self._has_reason and all(peer.is_live for peer in self._table.waited_for()):
            return
        self._moved_ms = now_ms

    @property
    def _has_reason(self) -> bool:
        """True if a new frontier would change something."""
        return (
            self._store.tombstone_count > 0
            or self._frontiers.is_behind
            or self._has_ended(0, self._now.wall_ms)
            or self._new_run_count() > NEW_RUNS_MAX
        )

    def _new_run_count(self) -> int:
        """How many more runs of dots this node has seen than the frontier: one for each start that wrote."""
        clocks = self._staging.committed_clock, self._frontiers.effective.seen
        mine, agreed = (sum(map(len, clock.ranges.values())) for clock in clocks)
        return mine - agreed

    def _has_ended(self, after_ms: int, wall_ms: int) -> bool:
        """True if something that ended as a whole was kept long enough at some moment between two times."""
        if not self._staging.has_types:
            return False
        first_ms, last_ms = max(after_ms - self._kept_ms, 0), wall_ms - self._kept_ms
        return bool(self._store.scan_dues(due_of_end(first_ms), due_of_end(max(last_ms, 0)), rows_max=1))

    def _with_ends(self, agreed: Agreed) -> GcHorizon:
        """The frontier, with what is over for good by it: what nobody can renew any more."""
        number, seen, until, closed_ms = agreed
        ended_ms = self._frontiers.effective.ended_ms
        if self._staging.has_types:
            ended_ms = max(ended_ms, stamp_ms(until) - self._kept_ms)
        return GcHorizon(number, seen, until, ended_ms, min(closed_ms, ended_ms))

    def _next_number(self) -> int:
        return self.rounds.next_number(self._frontiers.number, self._now.wall_ms)

    def _leads(self) -> bool:
        """True if this node has to begin a round, and all that must answer are there.

        No honest cluster comes to the last number, but a peer that lies can name it.
        """
        waited = self._table.waited_for()
        place = sum(peer.member.replica < self._table.me.replica for peer in waited)
        patience_ms = place * STAND_IN_INTERVALS * self._round_interval_ms
        return (
            self._has_reason
            and self._next_number() < NUMBER_MAX
            and not self.rounds.is_on
            and self._has_met()
            and not (self._is_copying() and self._frontiers.number == FIRST.number)
            and all(peer.is_live for peer in waited)
            and self._now.monotonic_ms >= self._moved_ms + patience_ms
        )

    def _promise(self, now: Now) -> None:
        """Promise that no later write here has a stamp up to those of the tombstones that this node holds.

        Tombstones go once every member has promised that. The stamps that a node has used say so already, if
        one of them is later than its tombstones. Otherwise it skips all stamps up to the present.
        """
        stamps = self._staging.stamps
        stamps.give_up(now)
        last, present = stamps.committed, stamp_at(now.wall_ms)
        if stamps.is_ahead(last, now) or (
            last < present
            and (
                self._store.scan_dues(due_of_tombstone(last), due_of_tombstone(present), rows_max=1)
                or self._has_ended(stamp_ms(last), now.wall_ms)
            )
        ):
            self._staging.promise_stamp(present)

    def _share(self, frontier: GcHorizon) -> None:
        for peer in self._table.live():
            self._outbox.send(peer.member.peer, m.FrontierShare(frontier.encode()))

    def _read_witness(self) -> Witness:
        staging = self._staging
        last = staging.stamps.committed
        return Witness(
            staging.committed_clock,
            STAMP_ZERO if staging.stamps.is_ahead(last, self._now) else last,  # it will be given up
            self._table.waited_fingerprint(),
            self._read_closed_ms(),
        )
