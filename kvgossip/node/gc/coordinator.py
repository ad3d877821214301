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
from kvgossip.model.gc.deadline import (
    GC_DEADLINE_MAX,
    TOMBSTONE_BIT,
    shared_expiry_deadline,
    tombstone_deadline,
    tombstone_ms,
)
from kvgossip.model.gc.horizon import HORIZON_NUMBER_MAX, INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Address
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.gc.tombstone_collector import expiry_grace_ms
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import RejectReason
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.gc_agreement import AgreedHorizon, GcAgreement, GcReport
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember
from kvgossip.store.interface import Store
from kvgossip.wire import messages

POLLS_PER_INTERVAL = 12
"""How often a node looks in each interval whether it has to begin something."""
_DISK_PROBLEMS = {
    rejection.value
    for rejection in (RejectReason.READ_ONLY, RejectReason.DISK_FULL, RejectReason.DISK_FAILED)
}
TAKEOVER_INTERVALS = 2
"""How long a member waits for each one before it, until it leads too."""
LARGE_CLUSTER = 16
LARGE_FACTOR = 5
NEW_DOT_INTERVALS_MAX = 32
"""With more new writers and restarts than this since the last frontier, the members agree on the next."""


def has_disk_problem(peer: TrackedMember) -> bool:
    """True if a member says that its disk takes nothing. Then it sees nothing new, and others wait for it."""
    return not _DISK_PROBLEMS.isdisjoint(peer.member.troubles)


@dataclass(frozen=True, slots=True)
class GcStatus:
    """What waits to be forgotten, and why."""

    tombstone_count: int
    """Tombstones that are kept, expired values among them."""
    oldest_ms: int | None
    """The time of the first of them; None if there is none."""
    gc_horizon: int
    """The number of the frontier in effect."""
    until_ms: int
    """Tombstones up to this time are forgotten; 0 if none are."""
    is_behind: bool
    blocked_by: tuple[TrackedMember, ...]
    """Members that are waited for: they are down, do not answer this node, or cannot write to their disk."""


class GcCoordinator:
    """Begins rounds, and takes part in those of others."""

    def __init__(
        self,
        table: MemberTable,
        horizon_state: GcHorizonState,
        group_commit: GroupCommit,
        store: Store,
        *,
        scheduler: ExchangeScheduler,
        outbox: Outbox,
        has_found_cluster: Callable[[], bool],
        is_bootstrapping: Callable[[], bool],
        read_cleared_ms: Callable[[], int],
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        """``read_closed_ms``: see ``TombstoneCollector.closed_ms``."""
        self._table = table
        self._horizon_state = horizon_state
        self._group_commit = group_commit
        self._store = store
        self._scheduler = scheduler
        self._outbox = outbox
        self._has_found_cluster = has_found_cluster
        self._is_bootstrapping = is_bootstrapping
        self._read_cleared_ms = read_cleared_ms
        self._expiry_grace_ms = expiry_grace_ms(tuning)
        self._interval_ms = tuning.frontier_interval_ms
        self.agreement = GcAgreement(
            outbox,
            self._build_report,
            lambda: group_commit.committed_clock,
            lambda: group_commit.committed_clock_hash,
        )
        self._next_poll_ms = now_ms + self._interval_ms // POLLS_PER_INTERVAL
        self._next_round_ms = self._next_poll_ms
        self._last_progress_ms = now_ms
        """When there was a new frontier last, or nothing to agree on."""
        self._horizon_number = horizon_state.number
        self._peers_ahead: list[Address] = []
        """Who has told this node of a frontier that it has not seen enough for."""
        self._now = Now(now_ms, 0)

    # -- inputs

    def receive(self, sender: Address, message: messages.GcMessage, now: Now) -> None:
        """Raises ``EncodingError``."""
        self._now = now
        match message:
            case messages.ClockAsk():
                self.agreement.handle_clock_request(sender, message)
            case messages.ClockTold():
                self.agreement.handle_clock_response(sender, message)
            case messages.FrontierDraft():
                self.agreement.handle_draft(sender, message)
            case messages.FrontierCovered():
                self.agreement.handle_covered(sender, message)
            case messages.FrontierShare():
                self._horizon_state.observe(GcHorizon.decode(message.gc_horizon))
                if self._horizon_state.is_behind:
                    self._peers_ahead.append(sender)

    def handle_timer(self, now: Now) -> None:
        self._now = now
        self.agreement.handle_timer(now.monotonic_ms)
        if now.monotonic_ms < self._next_poll_ms:
            return
        self._next_poll_ms = now.monotonic_ms + self._interval_ms // POLLS_PER_INTERVAL
        self._advance_hlc_past_tombstones(now)
        self._track_progress(now.monotonic_ms)
        if now.monotonic_ms >= self._next_round_ms and self._should_start_round():
            self._next_round_ms = now.monotonic_ms + self._round_interval_ms
            others = sorted(peer.member.peer for peer in self._table.expected_members())
            number = self._next_number()
            self.agreement.begin(number, others, now.monotonic_ms)

    def handle_committed(self) -> None:
        """The committed clock may have grown."""
        self._horizon_state.handle_committed()
        self.agreement.handle_committed()

    @property
    def has_work(self) -> bool:
        """True if there is something to react to."""
        return self.agreement.has_results or bool(self._peers_ahead)

    def react(self, now: Now) -> None:
        """Take over what was agreed on, and tell the others. Exchange with nodes that have seen more."""
        agreed = self.agreement.take_agreed()
        if agreed is not None:
            gc_horizon = self._build_horizon(agreed)
            self._horizon_state.observe(gc_horizon)
            self._broadcast(gc_horizon)
        peers_ahead, self._peers_ahead = self._peers_ahead, []
        for peer in (*self.agreement.take_peers_to_sync(), *peers_ahead):
            self._scheduler.request(peer, now.monotonic_ms)

    def next_deadline_ms(self) -> int:
        round_ms = self.agreement.next_deadline_ms()
        return self._next_poll_ms if round_ms is None else min(self._next_poll_ms, round_ms)

    # -- queries

    def status(self) -> GcStatus:
        first = self._store.scan_gc_deadlines(TOMBSTONE_BIT, GC_DEADLINE_MAX, rows_max=1)
        return GcStatus(
            tombstone_count=self._store.tombstone_count,
            oldest_ms=tombstone_ms(first[0][0]) if first else None,
            gc_horizon=self._horizon_state.effective.number,
            until_ms=stamp_ms(self._horizon_state.until),
            is_behind=self._horizon_state.is_behind,
            blocked_by=tuple(
                peer
                for peer in self._table.expected_members()
                if not peer.is_live
                or has_disk_problem(peer)
                or peer.member.peer in self.agreement.unresponsive
            ),
        )

    def check_invariants(self) -> None:
        self.agreement.check_invariants()
        assert not self.has_work, "nobody reacts to what a round has found"
        assert self._horizon_number <= self._horizon_state.number, "the frontier has gone back"

    # -- details

    @property
    def _round_interval_ms(self) -> int:
        return self._interval_ms * (LARGE_FACTOR if self._table.present_count > LARGE_CLUSTER else 1)

    def _track_progress(self, now_ms: int) -> None:
        """Note when the members agreed last, or had nothing to agree on."""
        if self._horizon_number != self._horizon_state.number:
            self._horizon_number = self._horizon_state.number
            self.agreement.handle_new_horizon()
        elif self._needs_new_horizon and all(peer.is_live for peer in self._table.expected_members()):
            return
        self._last_progress_ms = now_ms

    @property
    def _needs_new_horizon(self) -> bool:
        """True if a new frontier would change something."""
        return (
            self._store.tombstone_count > 0
            or self._horizon_state.is_behind
            or self._has_collectable_expiry(0, self._now.wall_ms)
            or self._new_dot_interval_count() > NEW_DOT_INTERVALS_MAX
        )

    def _new_dot_interval_count(self) -> int:
        """How many more runs of dots this node has seen than the frontier: one for each start that wrote."""
        clocks = self._group_commit.committed_clock, self._horizon_state.effective.seen
        local, agreed = (sum(map(len, clock.ranges.values())) for clock in clocks)
        return local - agreed

    def _has_collectable_expiry(self, after_ms: int, wall_ms: int) -> bool:
        """True if something that ended as a whole was kept long enough at some moment between two times."""
        if not self._group_commit.has_extended_types:
            return False
        first_ms, last_ms = max(after_ms - self._expiry_grace_ms, 0), wall_ms - self._expiry_grace_ms
        return bool(
            self._store.scan_gc_deadlines(
                shared_expiry_deadline(first_ms), shared_expiry_deadline(max(last_ms, 0)), rows_max=1
            )
        )

    def _build_horizon(self, agreed: AgreedHorizon) -> GcHorizon:
        """The frontier, with what is over for good by it: what nobody can renew any more."""
        number, seen, until, cleared_ms = agreed
        expired_ms = self._horizon_state.effective.expired_ms
        if self._group_commit.has_extended_types:
            expired_ms = max(expired_ms, stamp_ms(until) - self._expiry_grace_ms)
        return GcHorizon(number, seen, until, expired_ms, min(cleared_ms, expired_ms))

    def _next_number(self) -> int:
        return self.agreement.next_number(self._horizon_state.number, self._now.wall_ms)

    def _should_start_round(self) -> bool:
        """True if this node has to begin a round, and all that must answer are there.

        No honest cluster comes to the last number, but a peer that lies can name it.
        """
        required = self._table.expected_members()
        rank = sum(peer.member.replica < self._table.local_member.replica for peer in required)
        takeover_delay_ms = rank * TAKEOVER_INTERVALS * self._round_interval_ms
        return (
            self._needs_new_horizon
            and self._next_number() < HORIZON_NUMBER_MAX
            and not self.agreement.is_running
            and self._has_found_cluster()
            and not (self._is_bootstrapping() and self._horizon_state.number == INITIAL_HORIZON.number)
            and all(peer.is_live for peer in required)
            and self._now.monotonic_ms >= self._last_progress_ms + takeover_delay_ms
        )

    def _advance_hlc_past_tombstones(self, now: Now) -> None:
        """Promise that no later write here has a stamp up to those of the tombstones that this node holds.

        Tombstones go once every member has promised that. The stamps that a node has used say so already, if
        one of them is later than its tombstones. Otherwise it skips all stamps up to the present.
        """
        stamps = self._group_commit.hlc
        stamps.reset_if_ahead(now)
        last, current = stamps.committed, stamp_at(now.wall_ms)
        if stamps.is_ahead(last, now) or (
            last < current
            and (
                self._store.scan_gc_deadlines(
                    tombstone_deadline(last), tombstone_deadline(current), rows_max=1
                )
                or self._has_collectable_expiry(stamp_ms(last), now.wall_ms)
            )
        ):
            self._group_commit.advance_hlc(current)

    def _broadcast(self, gc_horizon: GcHorizon) -> None:
        for peer in self._table.live():
            self._outbox.send(peer.member.peer, messages.FrontierShare(gc_horizon.encode()))

    def _build_report(self) -> GcReport:
        group_commit = self._group_commit
        last = group_commit.hlc.committed
        return GcReport(
            group_commit.committed_clock,
            STAMP_ZERO if group_commit.hlc.is_ahead(last, self._now) else last,  # it will be given up
            self._table.expected_fingerprint(),
            self._read_cleared_ms(),
        )
