"""Runs this node's part in agreeing on the GC horizon, which advances in three steps.

1. Each node polls whether a round of agreement is needed, and whether it should lead it (``handle_timer``).
2. In the round, every member reports the writes that it has applied (``_build_report``), fetches those that
   only others have, and confirms that it has them all (``gc/agreement.py``).
3. The leader turns the result into the next horizon, and broadcasts it (``react``).

A horizon has three times. For one that is agreed at 12:10, they might be::

    stable_stamp  12:10   All future writes will be later, so older tombstones may go.
    expired_ms    12:05   A grace period earlier. Counters, sets and maps that had expired by then may go.
    cleared_ms    12:00   All members have emptied the sets and maps expired by then, so their TTLs may go.

There is no election. The member with the lowest replica ID leads, at most once per round interval. GC is
*stalled* if a round is needed and possible, yet no round succeeds, perhaps because the leader has
no link to one of them. The other members then take over in the order of their IDs: the second after two round
intervals, the third after four, and so on. While members are down, ``partial_rounds`` limits the horizon.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from kvgossip.config import Tuning
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp, timestamp_at, timestamp_ms
from kvgossip.model.gc.deadline import (
    GC_DEADLINE_MAX,
    TOMBSTONE_BIT,
    shared_expiry_deadline,
    tombstone_deadline,
    tombstone_ms,
)
from kvgossip.model.gc.horizon import HORIZON_NUMBER_MAX, INITIAL_HORIZON, GcHorizon
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, MemberState
from kvgossip.replica.component import Component
from kvgossip.replica.gc.agreement import (
    MS_PER_ROUND_NUMBER,
    RETRY_MS,
    AgreedHorizon,
    GcAgreement,
    GcReport,
    Groups,
)
from kvgossip.replica.gc.cluster_time import ClusterTime
from kvgossip.replica.gc.expiry_sweeper import expiry_grace_ms
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.gc.partial_rounds import PartialRound, PartialRounds
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.store.interface import Store
from kvgossip.wire import messages

POLLS_PER_INTERVAL = 12
"""How many times per ``frontier_interval_ms`` a node checks whether it should start a round."""
TAKEOVER_INTERVALS = 2
"""How many round intervals a member waits for each lower replica ID before it leads a round itself."""
LARGE_CLUSTER = 16
LARGE_FACTOR = 5
"""The round interval is this many times longer with more than ``LARGE_CLUSTER`` members."""
NEW_DOT_INTERVALS_MAX = 32
"""More new writers and restarts than this since the last GC horizon trigger a new round."""
EPHEMERAL_HOLD_MS = 3_600_000
"""How long tombstones wait for an ephemeral member that has failed, even once it is forgotten.

It may only be paused or cut off, and its writes must still lose to later deletes when it returns.
"""


@dataclass(frozen=True, slots=True)
class GcBlockage:
    """A period in which tombstones wait for members. Only a new horizon or an empty backlog ends it.

    It outlasts the individual members. If ephemeral nodes keep being killed, each is soon forgotten, but GC
    stays blocked until a tombstone is overdue. Polls observe it, so both figures are minimums.
    """

    since_ms: int
    """The monotonic time of the first poll that found GC blocked."""
    ephemeral_failure_count: int = 0
    """How often an ephemeral member has gone down, including those that were down at the start."""
    ephemeral_down: frozenset[ReplicaId] = frozenset()
    """The ephemeral members that were down at the latest poll."""


@dataclass(frozen=True, slots=True)
class GcStatus:
    """The backlog of tombstone GC, and the members that block it."""

    tombstone_count: int
    """The number of stored tombstones, including those of expired values."""
    oldest_ms: int | None
    """The time of the oldest tombstone, or None if there is none."""
    gc_horizon: int
    """The number of the GC horizon in effect."""
    is_behind: bool
    """True if this node knows of a later horizon, but still lacks some of its writes."""
    blocked_by: tuple[TrackedMember, ...]
    """The members that are down, do not respond to this node, or cannot write to their disk."""
    blockage: GcBlockage | None
    hold_ms: Mapping[ReplicaId, int]
    """For each member that is down, the age at which a tombstone stops waiting for it."""
    has_majority: bool
    """True if enough members are up for a round without the others."""
    awaits_failed_ephemeral: bool = False
    """True if recent tombstones are held for an ephemeral member, which may be forgotten already."""


def is_ephemeral(peer: TrackedMember) -> bool:
    return EPHEMERAL_TAG in peer.member.tags


def _has_failed(peer: TrackedMember) -> bool:
    """Return True if a member is down or forgotten, and did not announce its departure."""
    if peer.is_forgotten:
        return not peer.claim.is_forgotten_after_leaving
    return peer.claim.state is MemberState.DOWN


def has_disk_problem(peer: TrackedMember) -> bool:
    """Return True if a member's health problems keep it from writing, which blocks GC."""
    return causes(peer.member.health_problems, Reaction.CANNOT_STORE)


class GcCoordinator(Component):
    is_writer = True

    def __init__(
        self,
        peers: PeerRegistry,
        horizon_state: GcHorizonState,
        group_commit: GroupCommit,
        store: Store,
        *,
        request_exchange: Callable[[Address, int], None],
        outbox: Outbox,
        has_found_cluster: Callable[[], bool],
        is_bootstrapping: Callable[[], bool],
        is_catching_up: Callable[[int], bool],
        cluster_time: ClusterTime,
        read_cleared_ms: Callable[[], int],
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        """``read_cleared_ms`` returns this node's own ``cleared_ms``. A round takes the minimum of all.

        ``has_found_cluster`` returns False while this node is still trying to reach its seeds.
        ``is_catching_up(now_ms)`` returns True while anti-entropy is repairing differences.
        """
        self._table = peers.membership.table
        self._absent_members = peers.absent_members
        self._ephemeral_hold_ms = min(EPHEMERAL_HOLD_MS, tuning.forget_after_ms)
        self._cluster_time = cluster_time
        self._horizon_state = horizon_state
        self._group_commit = group_commit
        self._store = store
        self._request_exchange = request_exchange
        self._outbox = outbox
        self._has_found_cluster = has_found_cluster
        self._is_bootstrapping = is_bootstrapping
        self._is_catching_up = is_catching_up
        self._read_cleared_ms = read_cleared_ms
        self._expiry_grace_ms = expiry_grace_ms(tuning)
        self._interval_ms = tuning.frontier_interval_ms
        self.agreement = GcAgreement(
            outbox,
            self._build_report,
            lambda: group_commit.committed_clock,
            lambda: group_commit.committed_clock_hash,
        )
        poll_interval_ms = self._interval_ms // POLLS_PER_INTERVAL
        self.partial_rounds = PartialRounds(peers, cluster_time, poll_interval_ms=poll_interval_ms)
        self._due_partial: PartialRound | None = None
        """The partial round that the latest poll found both safe and useful."""
        self._led_partial: PartialRound | None = None
        """The last round that this node started, if it was a partial one."""
        self.partial_horizon_id: int | None = None
        """The result of the last partial round that this node completed."""
        self._next_poll_ms = now_ms + poll_interval_ms
        self._next_round_ms = self._next_poll_ms
        self._stalled_since_ms = now_ms
        self._horizon_number = horizon_state.latest.number
        """The number of the latest known horizon at the previous poll."""
        self._blockage: GcBlockage | None = None
        self._peers_ahead: list[Address] = []
        """Peers that announced a GC horizon which includes writes that this node is missing."""
        self._now = Now(now_ms, 0)

    # -- inputs

    def receive(self, sender: Address, message: messages.GcMessage, now: Now) -> None:
        """Handle a message of the GC agreement protocol. Raises ``EncodingError``."""
        self._now = now
        match message:
            case messages.ClockAsk():
                was_leading = self.agreement.leader.is_running
                self.agreement.handle_clock_request(sender, message)
                # Only then, or a leader that cannot reach all members would keep the others from taking over.
                if was_leading and not self.agreement.leader.is_running:
                    self._record_other_leader(now.monotonic_ms)
            case messages.ClockTold():
                self.agreement.leader.handle_clock_response(sender, message, now.monotonic_ms)
                self.agreement.delegate.handle_response(sender, message)
            case messages.HorizonDraft():
                is_catching_up = self._is_catching_up(now.monotonic_ms)
                self.agreement.handle_draft(sender, message, is_catching_up=is_catching_up)
                self._record_other_leader(now.monotonic_ms)
            case messages.HorizonCovered():
                self.agreement.leader.handle_covered(sender, message)
                self.agreement.delegate.handle_response(sender, message)
            case messages.HorizonShare():
                self._handle_peer_horizon(sender, GcHorizon.decode(message.gc_horizon))
                neighbors = self._table.layout.live.get(self._table.local_member.zone, ())
                for peer in neighbors if message.is_for_zone else ():
                    self._outbox.send(peer.address, messages.HorizonShare(message.gc_horizon))

    def handle_timer(self, now: Now) -> None:
        system_now = now  # uncorrected, as the peers' clock offsets require
        now = self._now = system_now._replace(wall_ms=self._cluster_time.estimate(system_now))
        self.agreement.handle_timer(now.monotonic_ms, is_catching_up=self._is_catching_up(now.monotonic_ms))
        if now.monotonic_ms < self._next_poll_ms:
            return
        self._next_poll_ms = now.monotonic_ms + self._interval_ms // POLLS_PER_INTERVAL
        self._advance_hlc_past_tombstones(now)
        self._due_partial = self._poll_partial_rounds(system_now)
        self._abandon_round_of_absent_member()
        self._track_progress(now.monotonic_ms)
        self._track_blockage(now.monotonic_ms)
        if now.monotonic_ms >= self._next_round_ms and self._should_start_round():
            self._next_round_ms = now.monotonic_ms + self._round_interval_ms
            others = sorted(peer.member.peer for peer in self._table.expected_members())
            self._led_partial = self._due_partial
            if self._led_partial is not None:
                others = self._led_partial.participants
            number = self._next_number()
            self.agreement.begin(number, others, now.monotonic_ms, self._group(others, number))

    def handle_committed(self, committed: PendingBatch) -> None:
        """Resume the steps that were waiting for the committed node clock to advance."""
        self._horizon_state.finish_commit()
        self.agreement.handle_committed()

    def has_work(self) -> bool:
        return self.agreement.has_results or bool(self._peers_ahead)

    def react(self, now: Now) -> None:
        """Adopt and broadcast a newly agreed horizon, and sync with peers that have more writes."""
        agreed = self.agreement.leader.take_agreed()
        if agreed is not None:
            gc_horizon = self._build_horizon(agreed)
            if self._led_partial is not None:
                self.partial_horizon_id = gc_horizon.id
            self._horizon_state.observe(gc_horizon)
            self._broadcast(gc_horizon)
        peers_ahead, self._peers_ahead = self._peers_ahead, []
        for peer in (*self.agreement.take_peers_to_sync(), *peers_ahead):
            self._request_exchange(peer, now.monotonic_ms)

    def next_deadline_ms(self) -> int:
        round_ms = self.agreement.leader.next_deadline_ms()
        return self._next_poll_ms if round_ms is None else min(self._next_poll_ms, round_ms)

    # -- queries

    def status(self) -> GcStatus:
        return GcStatus(
            tombstone_count=self._store.tombstone_count,
            oldest_ms=self._oldest_tombstone_ms(),
            gc_horizon=self._horizon_state.effective.number,
            is_behind=self._horizon_state.is_behind,
            blocked_by=self._blockers(),
            blockage=self._blockage if self._store.tombstone_count else None,
            hold_ms={
                replica: max(hold_ms, self._ephemeral_hold_ms)
                for replica, hold_ms in self.partial_rounds.hold_ms(self._round_interval_ms).items()
            },
            has_majority=self.partial_rounds.has_majority,
            awaits_failed_ephemeral=self._stable_timestamp_max() != TIMESTAMP_MAX,
        )

    def check_invariants(self) -> None:
        self.agreement.check_invariants()
        assert not self.has_work(), "the result of a GC round was not handled"
        assert self._horizon_number <= self._horizon_state.latest.number, "the GC horizon has moved backward"

    # -- details

    def _group(self, members: Sequence[Address], number: int) -> Groups:
        """Choose a delegate among ``members`` in each large zone but this one. Rounds use them in turn."""
        layout, groups = self._table.layout, {}
        for zone in sorted(layout.large_zones - {self._table.local_member.zone}):
            in_zone = [
                each for each in members if each in layout.far and layout.far[each].member.zone == zone
            ]
            border = [peer.address for peer in layout.borders.get(zone, ()) if peer.address in in_zone]
            if border:
                delegate = max(border, key=lambda address: xxh3_64_intdigest(address.encode(), number))
                groups[delegate] = tuple(address for address in in_zone if address != delegate)
        return groups

    def _broadcast(self, gc_horizon: GcHorizon) -> None:
        live, encoded = [peer.address for peer in self._table.live()], gc_horizon.encode()
        groups = self._group(live, gc_horizon.number)
        grouped = {address for group in groups.values() for address in group}
        for address in live:
            if address not in grouped:
                self._outbox.send(address, messages.HorizonShare(encoded, is_for_zone=address in groups))

    def _handle_peer_horizon(self, sender: Address, gc_horizon: GcHorizon) -> None:
        """Record a peer's horizon, and sync with the peer if this node lacks some of its writes.

        A horizon from the other side of a partition may lack writes of this node's. ``observe`` then builds
        their union as a new horizon, which is sent back to the peer.
        """
        state = self._horizon_state
        is_new = gc_horizon.id > state.latest.id
        state.observe(gc_horizon)
        was_extended = is_new and state.latest.id != gc_horizon.id
        if was_extended:
            self._outbox.send(sender, messages.HorizonShare(state.latest.encode()))
        if is_new and state.is_behind:  # an exchange may repeat the horizon, which must not start another
            self._peers_ahead.append(sender)

    def _track_progress(self, now_ms: int) -> None:
        """Check whether GC is stalled. Only then does this node's turn to take over as leader come closer."""
        has_advanced = self._horizon_number != self._horizon_state.latest.number
        if has_advanced:
            self._horizon_number = self._horizon_state.latest.number
            self.agreement.leader.handle_new_horizon()
            self._blockage = None
        is_stalled = not has_advanced and self._is_round_needed_and_possible()
        if not is_stalled:
            self._stalled_since_ms = now_ms

    def _track_blockage(self, now_ms: int) -> None:
        if not self._store.tombstone_count:
            self._blockage = None
            return
        blockers = self._blockers()
        if self._blockage is None and not blockers:
            return
        previous = self._blockage or GcBlockage(now_ms)
        down = frozenset(
            peer.member.replica
            for peer in blockers
            if is_ephemeral(peer) and peer.claim.state is MemberState.DOWN
        )
        failure_count = previous.ephemeral_failure_count + len(down - previous.ephemeral_down)
        self._blockage = GcBlockage(previous.since_ms, failure_count, down)

    def _is_round_needed_and_possible(self) -> bool:
        if self._due_partial is not None:
            return True
        is_needed = self._needs_new_horizon(self._now.wall_ms)
        return is_needed and all(peer.is_live for peer in self._table.expected_members())

    def _blockers(self) -> tuple[TrackedMember, ...]:
        return tuple(peer for peer in self._table.expected_members() if self._blocks_gc(peer))

    def _blocks_gc(self, peer: TrackedMember) -> bool:
        address = peer.member.peer
        return not peer.is_live or has_disk_problem(peer) or address in self.agreement.leader.unresponsive

    def _build_horizon(self, agreed: AgreedHorizon) -> GcHorizon:
        """Build the GC horizon from the result of a round, adding ``expired_ms``."""
        number, seen, stable_timestamp, cleared_ms = agreed
        effective = self._horizon_state.effective
        if self._led_partial is not None:
            seen = effective.seen.join(self._led_partial.seen)
            limit = Timestamp(timestamp_at(self._led_partial.before_ms) - 1)
            stable_timestamp = max(effective.stable_timestamp, min(stable_timestamp, limit))
        expired_ms = effective.expired_ms
        if self._group_commit.formats.has_extended_types:  # this node has stored a counter, set or map
            expired_ms = max(expired_ms, timestamp_ms(stable_timestamp) - self._expiry_grace_ms)
        return GcHorizon(number, seen, stable_timestamp, expired_ms, min(cleared_ms, expired_ms))

    def _next_number(self) -> int:
        """Return the number for a new round and its horizon.

        Numbers advance with wall time, so that a restarted member, which has forgotten the latest round, can
        still pick one that the others accept.
        """
        return self.agreement.next_number(self._horizon_state.latest.number, self._now.wall_ms)

    def _should_start_round(self) -> bool:
        """Return True if it is this node's turn to lead and all required members are live.

        A correct cluster never reaches ``HORIZON_NUMBER_MAX``, but a faulty peer can announce it.
        """
        return (
            self._is_round_needed_and_possible()
            and self._next_number() < HORIZON_NUMBER_MAX
            and not self.agreement.leader.is_running
            and self._has_found_cluster()
            and not self._is_too_new_to_lead()
            and self._may_lead(self._now.monotonic_ms)
        )

    def _is_too_new_to_lead(self) -> bool:
        """Return True if this node is still copying its initial data, and has not learned of any horizon.

        It may know only other new nodes. Together they would agree on a horizon that has a higher number than
        the cluster's, but lacks the cluster's writes. That would break session guarantees, which assume that
        a horizon includes all horizons with lower numbers (``model/tokens/session_token.py``).
        """
        return self._is_bootstrapping() and self._horizon_state.latest.number == INITIAL_HORIZON.number

    def _advance_hlc_past_tombstones(self, now: Now) -> None:
        """Guarantee that future local writes get later timestamps than all local tombstones.

        A tombstone can be collected only after every member has given this guarantee, by reporting a
        committed HLC timestamp that has reached the tombstone's. An idle member's HLC might never get there,
        so this method advances it to the present.
        """
        hlc = self._group_commit.hlc
        hlc.reset_if_ahead(now)
        last, current = hlc.committed, timestamp_at(now.wall_ms)
        # Advancing the HLC costs a commit, so do it in only two cases. Either the committed timestamp came
        # from a fast clock and cannot be reported (see ``_build_report``), or a tombstone or a collectable
        # expiry lies between that timestamp and the present.
        if hlc.is_ahead(last, now) or self._has_garbage_since(last, now.wall_ms):
            self._group_commit.advance_hlc(current)

    def _build_report(self) -> GcReport:
        """Return this node's contribution to an agreement round, based on committed state.

        The reported timestamp is a promise that all future local writes will be later. An HLC that is ahead
        of the wall clock by more than the drift limit will be set back, which would break the promise. The
        node then reports ``TIMESTAMP_ZERO``, which promises nothing.

        An earlier timestamp holds tombstones back. Each member applies that limit itself, because the leader
        may be too new to know of a forgotten member.
        """
        group_commit = self._group_commit
        last = group_commit.hlc.committed
        return GcReport(
            group_commit.committed_clock,
            TIMESTAMP_ZERO
            if group_commit.hlc.is_ahead(last, self._now)
            else min(last, self._stable_timestamp_max()),
            self._table.expected_fingerprint(),  # shows whether all nodes wait for the same members
            self._read_cleared_ms(),
        )

    def _stable_timestamp_max(self) -> Timestamp:
        """Return the latest timestamp that may be collected, given the ephemeral members that have failed."""
        held_from_ms = max(self._now.wall_ms - self._ephemeral_hold_ms, 0)
        for replica, since_ms in self._absent_members.gone_since_ms.items():
            peer = self._table.peers.get(replica)
            if since_ms >= held_from_ms and peer is not None and is_ephemeral(peer) and _has_failed(peer):
                return max(self._horizon_state.effective.stable_timestamp, timestamp_at(held_from_ms))
        return TIMESTAMP_MAX

    # -- rounds without the members that are down

    def _poll_partial_rounds(self, system_now: Now) -> PartialRound | None:
        if self._horizon_state.is_behind or self._is_bootstrapping() or not self._has_found_cluster():
            return None
        clock = self._group_commit.committed_clock
        has_garbage = self._store.tombstone_count > 0 or self._has_collectable_expiry(0, self._now.wall_ms)
        self.partial_rounds.poll(clock, system_now.monotonic_ms, has_garbage=has_garbage)
        planned = self.partial_rounds.plan(clock, system_now, self._round_interval_ms)
        return planned if planned is not None and self._would_collect_more(planned) else None

    def _would_collect_more(self, planned: PartialRound) -> bool:
        """Garbage that has outlasted the horizon in effect justifies a round only if that adds writes."""
        horizon = self._horizon_state.effective
        tombstones_from_ms = expiries_from_ms = 0
        if horizon.seen.includes(planned.seen):
            tombstones_from_ms, expiries_from_ms = (
                timestamp_ms(horizon.stable_timestamp) + 1,
                horizon.cleared_ms + 1,
            )
        last_ms = planned.before_ms - 1
        last_expiry_ms = max(last_ms - self._expiry_grace_ms, 0)
        ranges = (
            (TOMBSTONE_BIT | tombstones_from_ms, TOMBSTONE_BIT | last_ms),
            (shared_expiry_deadline(expiries_from_ms), shared_expiry_deadline(last_expiry_ms)),
        )
        return any(
            first <= last and self._store.scan_gc_deadlines(first, last, rows_max=1) for first, last in ranges
        )

    def _abandon_round_of_absent_member(self) -> None:
        """Make way for a partial round at once, if the running round awaits a member that has failed."""
        running, due = self.agreement.leader.round, self._due_partial
        if running is not None and due is not None and not running.awaited.issubset(due.participants):
            self.agreement.leader.abandon()
            self._next_round_ms = min(self._next_round_ms, running.started_ms + MS_PER_ROUND_NUMBER)

    # -- whose turn it is to lead

    def _may_lead(self, now_ms: int) -> bool:
        """Return True if all live members with a lower replica ID have had their turn."""
        own_id = self._table.local_member.replica
        lower_peers = [peer for peer in self._table.live() if peer.member.replica < own_id]
        takeover_delay_ms = len(lower_peers) * TAKEOVER_INTERVALS * self._round_interval_ms
        return now_ms >= self._stalled_since_ms + takeover_delay_ms

    def _record_other_leader(self, now_ms: int) -> None:
        """Record that another member is leading a round, which a new round would abort."""
        self._next_round_ms = max(self._next_round_ms, now_ms + 5 * RETRY_MS)

    @property
    def _round_interval_ms(self) -> int:
        return self._interval_ms * (LARGE_FACTOR if self._table.present_count > LARGE_CLUSTER else 1)

    # -- whether a round is needed, so that an idle cluster can skip it. Each lookup reads one row at most.

    def _oldest_tombstone_ms(self) -> int | None:
        rows = self._store.scan_gc_deadlines(TOMBSTONE_BIT, GC_DEADLINE_MAX, rows_max=1)
        if not rows:
            return None
        deadline, _ = rows[0]
        return tombstone_ms(deadline)

    def _needs_new_horizon(self, wall_ms: int) -> bool:
        """True if tombstones or expired counters, sets or maps await removal, and in two more cases.

        * This node is behind. Usually anti-entropy delivers the missing writes before this node starts a
          round. If all nodes that had them are permanently gone, only a new horizon without those writes lets
          this node catch up.
        * Many nodes have joined or restarted. Watch and session tokens are encoded as their difference from
          the horizon, so they grow with each new writer until there is a new one.
        """
        return (
            self._store.tombstone_count > 0
            or self._horizon_state.is_behind
            or self._has_collectable_expiry(0, wall_ms)
            or self._new_dot_interval_count() > NEW_DOT_INTERVALS_MAX
        )

    def _has_garbage_since(self, timestamp: Timestamp, wall_ms: int) -> bool:
        """True if a tombstone was written, or expired data became collectable, since ``timestamp``."""
        current = timestamp_at(wall_ms)
        if timestamp >= current:
            return False
        if self._store.scan_gc_deadlines(
            tombstone_deadline(timestamp), tombstone_deadline(current), rows_max=1
        ):
            return True
        return self._has_collectable_expiry(timestamp_ms(timestamp), wall_ms)

    def _new_dot_interval_count(self) -> int:
        """Return how many more intervals the node clock has than the horizon.

        A writer begins a new interval after each start, so the result approximates the joins and restarts.
        """
        local = self._group_commit.committed_clock.ranges.values()
        agreed = self._horizon_state.effective.seen.ranges.values()
        return sum(len(intervals) for intervals in local) - sum(len(intervals) for intervals in agreed)

    def _has_collectable_expiry(self, after_ms: int, wall_ms: int) -> bool:
        """Return True if the grace period of an expired counter, set or map ended between the two times."""
        if not self._group_commit.formats.has_extended_types:
            return False
        first = shared_expiry_deadline(max(after_ms - self._expiry_grace_ms, 0))
        last = shared_expiry_deadline(max(wall_ms - self._expiry_grace_ms, 0))
        return bool(self._store.scan_gc_deadlines(first, last, rows_max=1))
