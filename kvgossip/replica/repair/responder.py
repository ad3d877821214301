"""The responder of an exchange: admits sessions, and serves each request from the committed rows.

Several peers should not push the same missing entries here. A session that may push therefore takes a
*transfer slot*, or is told to retry. A session under a bandwidth limit may take hours, so it does not block
one without a limit:

    holder of a slot    new unlimited session    new limited session
    unlimited           retries                  retries
    limited             takes a second slot      retries

The state of a session depends on the time since its initiator's last request:

    less than ACTIVE_MS     active
    from ACTIVE_MS          inactive: still usable, but it blocks no others and may be evicted
    from SESSION_IDLE_MS    removed

The only protocol state of a session is the Merkle root and node clock that this node had committed before the
first comparison. A duplicate ``ExchangeOpen`` gets the original response: a fresh clock could include a write
to a range that was already compared, and the initiator would adopt a write that it never received. During a
delta transfer, a session also has the position of its scan, on which correctness does not depend.

Invariant: there are at most ``exchange_sessions_max`` sessions.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.clock_swap import CLOCK_PART_REPLICAS, ReceivedClock
from kvgossip.replica.repair.delta_scan import FINAL_STEP, DeltaScan
from kvgossip.replica.repair.delta_transfer import DeltaRequest, DeltaState
from kvgossip.replica.repair.full_disk_filter import FullDiskFilter, IsDiskFull
from kvgossip.replica.repair.hash_ranges import FULL_RANGE, RangeView, colliding_hashes, pack_hashes
from kvgossip.replica.repair.journal_diff import describe_changes
from kvgossip.replica.repair.repair_log import OnRepairEnded, Outcome, RepairTally
from kvgossip.replica.repair.repair_queue import ReadRows
from kvgossip.replica.repair.response_builder import ResponseBuilder
from kvgossip.store.interface import Store, TreePosition
from kvgossip.wire.messages import (
    ClockShare,
    ClockShared,
    Compare,
    Compared,
    DeltaOpen,
    DeltaOpened,
    ExchangeOpen,
    ExchangeOpened,
    ExchangeOver,
    ExchangeRequest,
    Fetch,
    Fetched,
    Give,
    Given,
)

SESSION_IDLE_MS = 30_000
ACTIVE_MS = 3_000
"""With two timeouts, a dead initiator frees the transfer slot quickly, while a slow one can continue."""
PATIENCE_MS = 5_000
"""A peer that has been refused the transfer slot for this long gets it next.

Under continuous writes, two nodes always differ, and could otherwise keep the slot between them for ever.
"""

type ReadClock = Callable[[], tuple[NodeClock, int]]
"""The committed node clock and its hash."""


@dataclass(slots=True)
class ResponderSession:
    opened: ExchangeOpened
    view: RangeView
    clock: NodeClock
    """The node clock when the session opened."""
    expires_at_ms: int
    holds_transfer_slot: bool
    """True while the session is expected to push entries here, and so blocks others that would too.

    The flag only affects the admission of sessions. Pushed entries are accepted either way.
    """
    active_until_ms: int
    opened_ms: int
    is_behind: bool
    """If True, the initiator may push keys deleted long ago, so the replica checks them before merging."""
    full_disk_filter: FullDiskFilter
    is_limited: bool
    peer_row_count: int
    tally: RepairTally
    outcome: Outcome | None
    """What to report if the session ends now, or None if it has been reported."""
    batch_number: int
    """The last batch that had been committed when the session opened."""
    peer_clock: ReceivedClock
    repaired_count: int = 0
    """How many local entries the initiator's pushes have changed."""
    delta_opened: DeltaOpened | None = None
    delta_scan: DeltaScan | None = None

    @property
    def eviction_rank(self) -> tuple[bool, int]:
        """The lowest goes first: a session that expects no pushes, and among those the longest silent."""
        return self.holds_transfer_slot, self.active_until_ms


class ExchangeResponder:
    def __init__(
        self,
        *,
        store: Store,
        load: ReadRows,
        read_clock: ReadClock,
        tuning: Tuning,
        outbox: Outbox,
        has_full_disk: IsDiskFull = lambda _: False,
        delta_state: DeltaState | None = None,
        on_ended: OnRepairEnded = lambda *_: None,
    ) -> None:
        self._store = store
        self._responses = ResponseBuilder(store, load, tuning)
        self._read_clock = read_clock
        self._tuning = tuning
        self._outbox = outbox
        self._has_full_disk = has_full_disk
        self.delta_state = delta_state or DeltaState()
        self.sessions = SessionTable(tuning, on_ended)

    def handle_open(
        self,
        sender: Address,
        message: ExchangeOpen,
        now_ms: int,
        *,
        may_receive: bool,
        is_limited: bool = False,
        uses_own_limit: bool = False,
        batch_number: int = 0,
    ) -> None:
        """Open a session, or respond "busy" if it needs a transfer slot and cannot have one.

        ``may_receive`` is False while an exchange that this node initiated is receiving entries.
        ``is_limited`` means that a bandwidth limit applies to the session, and ``uses_own_limit`` that the
        limit is configured on this node.
        """
        session = self.sessions.find(sender, message.session)
        if session is not None:
            self._outbox.send(sender, session.opened)
            return
        clock, clock_hash = self._read_clock()
        view = RangeView(self._store, message.salt, rows_listed_max=self._tuning.rows_listed_max)
        opened = self._build_opened(message, view, clock, clock_hash)
        roots_match = (opened.root, opened.row_count) == (message.root, message.row_count)
        clocks_differ = clock_hash != message.clock_hash
        if roots_match and not clocks_differ:  # no request follows, so no session is stored
            self._outbox.send(sender, opened)
            return

        self.sessions.release_transfer_slot_of(sender)
        needs_slot = not roots_match and _needs_transfer_slot(message, uses_own_limit=uses_own_limit)
        is_slot_free = may_receive and not self.sessions.is_receiving(now_ms, include_limited=is_limited)
        if needs_slot and not (is_slot_free and self.sessions.next_in_line(now_ms) in (None, sender)):
            self.sessions.record_refused(sender, now_ms)
            self._outbox.send(sender, ExchangeOver(message.session, is_busy=True))
            return
        rejection = self._make_room(sender, message, now_ms)
        if rejection is not None:
            self._outbox.send(sender, rejection)
            return

        session = ResponderSession(
            opened=opened,
            view=view,
            clock=clock,
            expires_at_ms=now_ms + SESSION_IDLE_MS,
            holds_transfer_slot=needs_slot,
            active_until_ms=now_ms + ACTIVE_MS,
            opened_ms=now_ms,
            is_behind=message.is_behind,
            full_disk_filter=self._new_full_disk_filter(sender, clocks_differ=clocks_differ),
            is_limited=is_limited,
            peer_row_count=message.row_count,
            tally=RepairTally(sender, now_ms),
            outcome=Outcome.INCOMPLETE if clocks_differ else Outcome.UNKNOWN,
            batch_number=batch_number,
            peer_clock=ReceivedClock(message.clock_hash),
        )
        self.sessions.add(sender, message.session, session)
        self._outbox.send(sender, opened)

    def handle_request(
        self, sender: Address, request: ExchangeRequest, now_ms: int
    ) -> Give | NodeClock | None:
        """Serve a request, and return the entries or the clock that the replica must merge, if any.

        After merging a ``Give``, the caller must call ``handle_merged``. Raises ``RemoteError``, without
        responding, if the request violates the protocol.
        """
        session = self.sessions.find(sender, request.session)
        if session is None:
            self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            return None
        session.expires_at_ms = now_ms + SESSION_IDLE_MS
        session.active_until_ms = now_ms + ACTIVE_MS
        match request:
            case Compare() if request.sums:
                self._outbox.send(sender, describe_changes(self._store.tree, request))
            case Compare():
                compared = self._responses.compare(session.view, request)
                self._send_entries(sender, session, session.full_disk_filter.filter_response(compared))
            case DeltaOpen():
                session.delta_opened = session.delta_opened or self._open_delta(session, request)
                self._outbox.send(sender, session.delta_opened)
            case Fetch():
                fetched = self._scan(session, request) if request.is_delta else self._responses.fetch(request)
                self._send_entries(sender, session, session.full_disk_filter.filter_response(fetched))
            case Give():
                session.tally.record_received(request)
                return request
            case ClockShare():
                return self._handle_clock_share(sender, session, request, now_ms)
        return None

    def handle_merged(
        self,
        sender: Address,
        session_id: int,
        sequence: int,
        *,
        changed_count: int,
        rejected_count: int,
        newer_positions: Sequence[TreePosition] = (),
        stale_decisions: bytes = b"",
    ) -> int:
        """Acknowledge a ``Give`` once it is durable. Return the session's total of repaired entries.

        ``newer_positions`` has the (hash, key) of each entry that the initiator took for a newer version of a
        row here. The response reports those that collide with another key (see ``FollowUp``).

        ``stale_decisions`` tells an initiator that is behind which of its entries the other nodes have
        deleted or replaced. Raises ``CorruptRowError``, without responding.
        """
        collisions = colliding_hashes(self._store, newer_positions)
        self._outbox.send(
            sender, Given(session_id, sequence, rejected_count, pack_hashes(collisions), stale_decisions)
        )
        session = self.sessions.find(sender, session_id)
        if session is None:
            return changed_count
        session.repaired_count += changed_count
        session.tally.has_changed_rows = session.repaired_count > 0
        return session.repaired_count

    def _send_entries(
        self, initiator: Address, session: ResponderSession, response: Compared | Fetched
    ) -> None:
        session.tally.record_sent(response)
        self._outbox.send(initiator, response)

    def _build_opened(
        self, message: ExchangeOpen, view: RangeView, clock: NodeClock, clock_hash: int
    ) -> ExchangeOpened:
        root = self._store.tree.root
        roots_match = (root.sum, root.row_count) == (message.root, message.row_count)
        # Sending the first level below the root saves the initiator one ``Compare``.
        fingerprints = b"" if roots_match else view.children(FULL_RANGE)
        # An initiator that is behind uses this clock to tell whether this node has missed a GC round too.
        encoded_clock = encode_clock(clock) if message.is_behind else b""
        return ExchangeOpened(
            message.session, root.sum, root.row_count, clock_hash, fingerprints, encoded_clock
        )

    def _open_delta(self, session: ResponderSession, request: DeltaOpen) -> DeltaOpened:
        scan = session.delta_scan = self.delta_state.plan_scan(
            self._store,
            session.clock,
            DeltaRequest(request.clock, request.after),
            peer_row_count=session.peer_row_count,
            tuning=self._tuning,
        )
        clock, after = self.delta_state.request(session.clock)
        entry_count = 0 if scan is None else scan.remaining_count
        return DeltaOpened(request.session, request.sequence, clock, after, entry_count)

    def _scan(self, session: ResponderSession, request: Fetch) -> Fetched:
        bytes_max = min(request.bytes_max or self._tuning.batch_bytes_max, self._tuning.batch_bytes_max)
        step = FINAL_STEP if session.delta_scan is None else session.delta_scan.take(bytes_max)
        return Fetched(
            request.session, request.sequence, step.entries, (), 0, 0, b"", step.after, step.remaining_count
        )

    def _new_full_disk_filter(self, initiator: Address, *, clocks_differ: bool) -> FullDiskFilter:
        """Withhold values while the initiator's disk is full, because it would discard them.

        This node then refuses the final ``ClockShare``, to show that the repair is incomplete. With equal
        clocks there is no ``ClockShare`` to refuse, so nothing may be withheld.
        """
        return FullDiskFilter(lambda: clocks_differ and self._has_full_disk(initiator))

    def _make_room(self, sender: Address, message: ExchangeOpen, now_ms: int) -> ExchangeOver | None:
        """Make room for a session, or return its rejection. ``is_busy`` asks the initiator to retry soon."""
        if self.sessions.was_evicted(sender, message.session):  # it must not reopen with a fresh clock
            return ExchangeOver(message.session, is_busy=False)
        if not self.sessions.make_room(now_ms):
            should_retry_here = message.row_count > 0  # an empty node should try another peer instead
            return ExchangeOver(message.session, is_busy=should_retry_here)
        return None

    def _handle_clock_share(
        self, sender: Address, session: ResponderSession, request: ClockShare, now_ms: int
    ) -> NodeClock | None:
        """Send one part of the session's clock, and return the initiator's clock once it is complete."""
        is_push_missing = session.peer_row_count > 0 and not request.clock  # see ``clock_swap.py``
        is_incomplete = session.full_disk_filter.has_withheld or is_push_missing
        self.sessions.report(session, Outcome.INCOMPLETE if is_incomplete else Outcome.COMPLETE)
        if session.full_disk_filter.has_withheld:
            # The initiator lacks the values that were withheld, so it must not adopt this node's clock.
            session.holds_transfer_slot = False
            self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            return None
        clock = session.peer_clock.add_part(request, self._store.digest_seed) if request.clock else None
        session.holds_transfer_slot = False  # every difference is repaired
        shared = self._share_clock(session, request)
        is_only_part = request.index == 0 and shared.part_count <= 1
        if is_only_part:  # further requests are unlikely, so the session may be evicted
            session.active_until_ms = now_ms
        self._outbox.send(sender, shared)
        return clock

    def _share_clock(self, session: ResponderSession, request: ClockShare) -> ClockShared:
        parts = session.clock.split(CLOCK_PART_REPLICAS)
        clock = encode_clock(parts[request.index]) if request.index < len(parts) else b""
        return ClockShared(request.session, request.sequence, len(parts), clock, self._store.tree.root.sum)


def _needs_transfer_slot(message: ExchangeOpen, *, uses_own_limit: bool) -> bool:
    """Return True if a session that has differences to repair must not run beside another.

    An initiator without rows only fetches, which several can do at once. The exception is a bandwidth limit
    on this node, because each of them would use the whole limit.
    """
    may_push = message.row_count > 0
    return may_push or uses_own_limit


class SessionTable:
    """Sessions by the initiator's address and the session ID that it chose."""

    def __init__(self, tuning: Tuning, on_ended: OnRepairEnded) -> None:
        self._tuning = tuning
        self._on_ended = on_ended
        self._sessions: dict[tuple[Address, int], ResponderSession] = {}
        self._evicted: dict[tuple[Address, int], int] = {}
        """Sessions that were evicted to admit another one, and until when each may not be reopened."""
        self._refused: dict[Address, tuple[int, int]] = {}
        """When each peer that keeps asking for the transfer slot was first and last refused, oldest first."""

    def record_refused(self, sender: Address, now_ms: int) -> None:
        """Put a peer in line for the transfer slot. It loses its place if it stops asking."""
        since_ms = now_ms - ACTIVE_MS
        self._refused = {peer: span for peer, span in self._refused.items() if span[1] > since_ms}
        first_ms, _ = self._refused.get(sender, (now_ms, now_ms))
        self._refused[sender] = (first_ms, now_ms)

    def leave_line(self, peer: Address) -> None:
        """Reserve nothing for a peer that will not ask again, because all others would wait for it."""
        self._refused.pop(peer, None)

    def next_in_line(self, now_ms: int) -> Address | None:
        """Return the peer for which the transfer slot is reserved, if any."""
        for peer, (first_ms, last_ms) in self._refused.items():
            if first_ms + PATIENCE_MS <= last_ms and now_ms < last_ms + ACTIVE_MS:
                return peer
        return None

    def find(self, sender: Address, session_id: int) -> ResponderSession | None:
        return self._sessions.get((sender, session_id))

    def add(self, sender: Address, session_id: int, session: ResponderSession) -> None:
        """Store a new session, after ``make_room`` has returned True."""
        self._sessions[sender, session_id] = session
        self.leave_line(sender)

    def report(self, session: ResponderSession, outcome: Outcome | None = None) -> None:
        """Report the end of a repair, unless that has been done. It ended with the latest request."""
        if session.outcome is not None:
            self._on_ended(session.tally, outcome or session.outcome, session.expires_at_ms - SESSION_IDLE_MS)
            session.outcome = None

    def was_evicted(self, sender: Address, session_id: int) -> bool:
        return (sender, session_id) in self._evicted

    def is_receiving(self, now_ms: int, *, include_limited: bool = True) -> bool:
        """Return True while an active session may push entries. Only one may do so at a time.

        Without ``include_limited``, sessions under a bandwidth limit are ignored.
        """
        return any(
            session.holds_transfer_slot and now_ms < session.active_until_ms
            for session in self._sessions.values()
            if include_limited or not session.is_limited
        )

    def is_behind(self, sender: Address, session_id: int) -> bool:
        session = self._sessions.get((sender, session_id))
        return session is not None and session.is_behind

    def batch_number(self, sender: Address, session_id: int) -> int:
        return self._sessions[sender, session_id].batch_number

    def opened_ms(self, sender: Address, session_id: int) -> int:
        return self._sessions[sender, session_id].opened_ms

    def make_room(self, now_ms: int) -> bool:
        """Return True if another session fits, evicting one if necessary.

        Only the session with the lowest ``eviction_rank`` is considered, and it must be inactive.

        A delayed duplicate of ``ExchangeOpen`` must not reopen an evicted session. The session would get a
        fresh node clock, which could cover rows that were never compared.
        """
        if len(self._sessions) < self._tuning.exchange_sessions_max:
            return True
        session_key = min(self._sessions, key=lambda candidate: self._sessions[candidate].eviction_rank)
        if now_ms < self._sessions[session_key].active_until_ms:
            return False
        self._remove(session_key)
        self._evicted[session_key] = now_ms + SESSION_IDLE_MS
        return True

    def release_transfer_slot_of(self, sender: Address) -> None:
        """Stop expecting pushes in a peer's earlier sessions, since it runs one exchange at a time."""
        for (initiator, _), session in self._sessions.items():
            if initiator == sender:
                session.holds_transfer_slot = False

    def handle_closed(self, sender: Address, session_id: int) -> None:
        if (sender, session_id) in self._sessions:
            self._remove((sender, session_id))

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Mark the sessions of a possibly unreachable peer as inactive, so that they block no others.

        A session becomes active again with its next request.
        """
        self.leave_line(to)
        for (initiator, _), session in self._sessions.items():
            if initiator == to:
                session.active_until_ms = min(session.active_until_ms, now_ms)

    def forget_peer(self, sender: Address) -> None:
        """Remove the sessions of a peer that has restarted."""
        self.leave_line(sender)
        for initiator, session_id in list(self._sessions):
            if initiator == sender:
                self._remove((initiator, session_id))

    def close_all(self) -> None:
        """Remove all sessions. Any further request for one of them gets ``ExchangeOver``."""
        for session_key in list(self._sessions):
            self._remove(session_key)

    def handle_timer(self, now_ms: int) -> None:
        for session_key, session in list(self._sessions.items()):
            if session.expires_at_ms <= now_ms:
                self._remove(session_key)
        for session_key, until_ms in list(self._evicted.items()):
            if until_ms <= now_ms:
                del self._evicted[session_key]

    def next_deadline_ms(self) -> int | None:
        return min((session.expires_at_ms for session in self._sessions.values()), default=None)

    def check_invariants(self) -> None:
        assert len(self._sessions) <= self._tuning.exchange_sessions_max

    def _remove(self, session_key: tuple[Address, int]) -> None:
        self.report(self._sessions.pop(session_key))
