"""The responder of an anti-entropy exchange: serves each request from the current committed rows.

After ``ExchangeOpen``, the initiator compares hash ranges (``Compare``), pulls entries (``Fetch``), pushes
entries (``Give``), and finally swaps *node clocks* (``ClockShare``), the version vectors of all writes that
each side has applied. A large entry is sent as an *offer*, which the receiver then fetches in chunks. As a
rule, only one exchange at a time may deliver entries to a node, so that several peers do not send it the same
data.

An initiator is *behind* the GC horizon (``model/gc/horizon.py``) if it has missed a round of tombstone GC. It
may then push values that the other nodes have deleted, and for which no tombstone remains.

The only protocol state of a session is the Merkle root and node clock that this node had committed before the
first comparison. The initiator merges that clock into its own once every difference is repaired. A duplicate
``ExchangeOpen`` therefore gets the original response: a fresh clock could include a write to a range that was
already compared, and the initiator would claim a write that it never received. See ``initiator.py`` for the
protocol and why it is correct.

Invariants: there are at most ``exchange_sessions_max`` sessions, and idle ones expire after
``SESSION_IDLE_MS``. A response contains at most one batch of entries and ``DESCRIBED_RANGES_MAX`` range
descriptions.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kvgossip.config import Tuning
from kvgossip.errors import RemoteError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address, Key
from kvgossip.protocol.anti_entropy.full_disk_filter import FullDiskFilter, IsDiskFull
from kvgossip.protocol.anti_entropy.hash_ranges import (
    FULL_RANGE,
    HashRange,
    checked_range,
    is_newer,
    pack_hashes,
    pack_ranges,
    unpack_bounds,
)
from kvgossip.protocol.anti_entropy.initiator import CLOCK_PART_REPLICAS
from kvgossip.protocol.anti_entropy.local_ranges import RangeComparison, RangeView, colliding_hashes
from kvgossip.protocol.anti_entropy.repair_queue import (
    COMPARED_RANGES_MAX,
    FETCH_WEIGHT_MAX,
    INITIAL_READ_COUNT,
    ReadRows,
)
from kvgossip.protocol.flow_control.repair_batch import exchange_parts
from kvgossip.protocol.gossip.log_replay import bytes_of
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store, TreePosition
from kvgossip.wire.messages import (
    ClockShare,
    ClockShared,
    Compare,
    Compared,
    ExchangeOpen,
    ExchangeOpened,
    ExchangeOver,
    ExchangeRequest,
    Fetch,
    Fetched,
    Give,
    Given,
    InlineEntry,
    Offer,
)

SESSION_IDLE_MS = 30_000
"""A session expires after this long without a request."""
ACTIVE_MS = 3_000
"""After this long without a request, a session stops blocking others and may be evicted."""
DESCRIBED_RANGES_MAX = 128
"""The most ranges that one ``Compared`` describes. Further differing ranges are only identified."""
OFFERS_MAX = 4
"""The most offers of large entries in one response."""
SCANNED_ROW_BYTES = 256
"""The assumed row size, which limits how many rows are scanned at once for a small response."""

ReadClock = Callable[[], tuple[NodeClock, int]]
"""The committed node clock and its hash."""


@dataclass(slots=True)
class _Session:
    """The state of an exchange that a peer initiated."""

    opened: ExchangeOpened
    """The response to ``ExchangeOpen``, which is repeated if the request is."""
    view: RangeView
    clock: NodeClock
    expires_at_ms: int
    may_push: bool
    """True while the session is expected to push entries here, and so blocks others that would too.

    The flag only affects the admission of sessions. A ``Give`` is accepted either way.
    """
    active_ms: int
    """When the last request arrived. It is backdated by ``ACTIVE_MS`` to make the session inactive at once.
    """
    opened_ms: int
    is_behind: bool
    """True if the initiator is behind the GC horizon, so its entries may have been deleted since."""
    full_disk_filter: FullDiskFilter
    is_limited: bool
    """True if a bandwidth limit applies, so the session may take very long."""
    repaired_count: int = 0


@dataclass(slots=True)
class _ResponseBatch:
    """Collects the entries of one response, up to the batch limits."""

    rows_max: int
    bytes_max: int
    entries: list[InlineEntry] = field(default_factory=list)
    offers: list[Offer] = field(default_factory=list)
    size: int = 0

    def add(self, item: InlineEntry | Offer | None) -> None:
        if isinstance(item, InlineEntry):
            self.entries.append(item)
            self.size += len(item.key) + len(item.data)
        elif item is not None:
            self.offers.append(item)

    def add_until_full(self, items: list[InlineEntry | Offer | None]) -> int:
        """Add items until the batch is full, and return how many were added."""
        inline = [item for item in items if isinstance(item, InlineEntry)]
        size = self.size + bytes_of(inline)
        has_capacity = len(self.entries) + len(items) <= self.rows_max and not self.is_full
        if has_capacity and len(inline) == len(items) and size < self.bytes_max:  # the common case
            self.entries += inline
            self.size = size
            return len(items)
        for count, item in enumerate(items):
            if self.is_full:
                return count
            self.add(item)
        return len(items)

    def add_all(self, items: list[InlineEntry | Offer | None]) -> bool:
        """Add all items, or add none and return False if they do not all fit."""
        inline = [item for item in items if isinstance(item, InlineEntry)]
        size = bytes_of(inline)
        offers_count = sum(isinstance(item, Offer) for item in items)
        if self.size + size > self.bytes_max or len(self.offers) + offers_count > OFFERS_MAX:
            return False
        for item in items:
            self.add(item)
        return True

    @property
    def is_full(self) -> bool:
        return (
            self.size >= self.bytes_max
            or len(self.entries) >= self.rows_max
            or len(self.offers) >= OFFERS_MAX
        )


class ExchangeResponder:
    """The sessions that other nodes opened here.

    ``load`` reads committed entries in wire form, and ``is_full`` tells whether a peer reports a full disk.
    """

    def __init__(
        self,
        *,
        store: Store,
        load: ReadRows,
        read_clock: ReadClock,
        tuning: Tuning,
        outbox: Outbox,
        is_full: IsDiskFull = lambda _: False,
    ) -> None:
        self._store = store
        self._load = load
        self._read_clock = read_clock
        self._tuning = tuning
        self._outbox = outbox
        self._is_full = is_full
        self._sessions: dict[tuple[Address, int], _Session] = {}
        self._evicted: dict[tuple[Address, int], int] = {}
        """Sessions that were evicted to admit another one, and until when each may not be reopened."""

    # -- inputs

    def is_receiving(self, now_ms: int, *, include_limited: bool = True) -> bool:
        """Return True while an active session may push entries. Only one may do so at a time.

        Without ``include_limited``, sessions under a bandwidth limit are ignored.
        """
        return any(
            s.may_push and now_ms < s.active_ms + ACTIVE_MS and (include_limited or not s.is_limited)
            for s in self._sessions.values()
        )

    def handle_open(
        self,
        sender: Address,
        message: ExchangeOpen,
        now_ms: int,
        *,
        may_receive: bool,
        is_limited: bool = False,
        uses_own_limit: bool = False,
    ) -> None:
        """Open a session, or respond "busy" if it could push entries while another exchange is doing so.

        ``may_receive`` is False while an exchange that this node initiated is receiving entries.

        ``is_limited`` means that a bandwidth limit on repair, set on either node, applies to ``sender``. Such
        a session may take hours, so it blocks only other limited sessions. ``uses_own_limit`` means that the
        session counts against this node's limit. Each initiator paces only its own session, so these sessions
        run one at a time even if they only fetch.
        """
        session = self._sessions.get((sender, message.session))
        if session is not None:
            self._outbox.send(sender, session.opened)
            return
        root = self._store.tree.root
        clock, clock_hash = self._read_clock()
        is_equal = (root.sum, root.row_count) == (message.root, message.row_count)
        view = RangeView(self._store, message.salt, rows_listed_max=self._tuning.rows_listed_max)
        fingerprints = b"" if is_equal else view.children(FULL_RANGE)
        # An initiator that is behind uses this clock to tell whether this node has missed a GC round too.
        encoded_clock = encode_clock(clock) if message.is_behind else b""
        opened = ExchangeOpened(
            message.session, root.sum, root.row_count, clock_hash, fingerprints, encoded_clock
        )
        # If both the data and the clocks are equal, no request follows, so no session is stored.
        if not is_equal or clock_hash != message.clock_hash:
            # An initiator without rows has nothing to push. It still counts as pushing if it uses this node's
            # bandwidth limit, so that such sessions run one at a time.
            may_push = not is_equal and (message.row_count > 0 or uses_own_limit)
            self._supersede_sessions_of(sender)
            is_busy = may_push and (not may_receive or self.is_receiving(now_ms, include_limited=is_limited))
            if is_busy or (sender, message.session) in self._evicted:
                self._outbox.send(sender, ExchangeOver(message.session, is_busy))
                return
            if not self._ensure_capacity(now_ms):  # an empty node should try another peer, not wait
                self._outbox.send(sender, ExchangeOver(message.session, is_busy=message.row_count > 0))
                return
            # Values are withheld from an initiator with a full disk only if the node clocks differ. This node
            # reports the incomplete repair by refusing ``ClockShare``, which is not sent if they are equal.
            clocks_differ = clock_hash != message.clock_hash
            full_disk_filter = FullDiskFilter(lambda: clocks_differ and self._is_full(sender))
            self._sessions[(sender, message.session)] = _Session(
                opened,
                view,
                clock,
                now_ms + SESSION_IDLE_MS,
                may_push,
                now_ms,
                now_ms,
                message.is_behind,
                full_disk_filter,
                is_limited,
            )
        self._outbox.send(sender, opened)

    def handle_request(
        self, sender: Address, request: ExchangeRequest, now_ms: int
    ) -> Give | NodeClock | None:
        """Serve a request, and return the entries or the clock that the replica must merge, if any.

        After merging a ``Give``, the caller must call ``handle_merged``. Raises ``RemoteError``, without
        responding, if the request violates the protocol.
        """
        session = self._sessions.get((sender, request.session))
        if session is None:
            self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            return None
        session.expires_at_ms = now_ms + SESSION_IDLE_MS
        session.active_ms = now_ms
        match request:
            case Compare():
                compared = self._compare(session.view, request)
                self._outbox.send(sender, session.full_disk_filter.filter_response(compared))
            case Fetch():
                self._outbox.send(sender, session.full_disk_filter.filter_response(self._fetch(request)))
            case Give():
                return request
            # Values were withheld because the initiator's disk is full, so it must not adopt this clock.
            case ClockShare() if session.full_disk_filter.has_withheld:
                session.may_push = False
                self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            case ClockShare():
                clock = decode_clock(request.clock) if request.clock else None
                session.may_push = False  # every difference is repaired
                shared = self._share_clock(session, request)
                if request.index == 0 and shared.part_count <= 1:  # nearly always the last request
                    session.active_ms = now_ms - ACTIVE_MS
                self._outbox.send(sender, shared)
                return clock
        return None

    def handle_merged(
        self,
        sender: Address,
        session_id: int,
        sequence: int,
        *,
        changed_count: int,
        rejected_count: int,
        newer: Sequence[TreePosition] = (),
        stale_decisions: bytes = b"",
    ) -> int:
        """Acknowledge a ``Give`` once it is durable. Return the session's total of repaired entries.

        ``newer`` has the (hash, key) of each entry that the initiator took for a newer version of a row here.
        The initiator compared only hashes, so that row may belong to another key. The response reports such
        collisions, and the initiator then fetches the rows.

        ``stale_decisions`` tells an initiator that is behind the GC horizon which of its entries were deleted
        or replaced. Raises ``CorruptRowError``, without responding.
        """
        collisions = colliding_hashes(self._store, newer)
        self._outbox.send(
            sender, Given(session_id, sequence, rejected_count, pack_hashes(collisions), stale_decisions)
        )
        session = self._sessions.get((sender, session_id))
        if session is None:
            return changed_count
        session.repaired_count += changed_count
        return session.repaired_count

    def handle_closed(self, sender: Address, session_id: int) -> None:
        """Remove a session that its initiator has closed."""
        self._sessions.pop((sender, session_id), None)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Mark the sessions of a possibly unreachable peer as inactive, so that they block no others.

        A session becomes active again with its next request.
        """
        for (initiator, _), session in self._sessions.items():
            if initiator == to:
                session.active_ms = min(session.active_ms, now_ms - ACTIVE_MS)

    def is_behind(self, sender: Address, session_id: int) -> bool:
        """Return True if the session's initiator is behind the GC horizon."""
        session = self._sessions.get((sender, session_id))
        return session is not None and session.is_behind

    def opened_ms(self, sender: Address, session_id: int) -> int:
        """Return the start time of an open session."""
        return self._sessions[sender, session_id].opened_ms

    def forget_peer(self, sender: Address) -> None:
        """Remove the sessions of a peer that has restarted."""
        for session_key in [session_key for session_key in self._sessions if session_key[0] == sender]:
            del self._sessions[session_key]

    def close_all(self) -> None:
        """Remove all sessions. Any further request for one of them gets ``ExchangeOver``."""
        self._sessions.clear()

    def handle_timer(self, now_ms: int) -> None:
        for session_key in [
            session_key for session_key, s in self._sessions.items() if s.expires_at_ms <= now_ms
        ]:
            del self._sessions[session_key]
        for session_key in [
            session_key for session_key, until_ms in self._evicted.items() if until_ms <= now_ms
        ]:
            del self._evicted[session_key]

    def next_deadline_ms(self) -> int | None:
        return min((session.expires_at_ms for session in self._sessions.values()), default=None)

    def check_invariants(self) -> None:
        assert len(self._sessions) <= self._tuning.exchange_sessions_max

    def _ensure_capacity(self, now_ms: int) -> bool:
        """Return True if another session fits, evicting an idle or finished one if necessary.

        A delayed duplicate of ``ExchangeOpen`` must not reopen an evicted session. The session would get a
        fresh node clock, which could cover rows that were never compared.
        """
        if len(self._sessions) < self._tuning.exchange_sessions_max:
            return True
        # Prefer a session that expects no pushes, and among those the one that has been idle longest.
        session_key, idle = min(
            self._sessions.items(), key=lambda item: (item[1].may_push, item[1].active_ms)
        )
        if now_ms < idle.active_ms + ACTIVE_MS:
            return False
        del self._sessions[session_key]
        self._evicted[session_key] = now_ms + SESSION_IDLE_MS
        return True

    def _supersede_sessions_of(self, sender: Address) -> None:
        """Stop expecting pushes in a peer's earlier sessions, since it runs one exchange at a time."""
        for (initiator, _), session in self._sessions.items():
            if initiator == sender:
                session.may_push = False

    # -- responses

    def _new_batch(self, request: Compare | Fetch, *, rows_max: int) -> _ResponseBatch:
        bytes_max = self._tuning.batch_bytes_max
        return _ResponseBatch(rows_max, min(request.bytes_max or bytes_max, bytes_max))

    def _compare(self, view: RangeView, request: Compare) -> Compared:
        """Compare the initiator's ranges with the local ones.

        The initiator describes a large range by the fingerprints of its children, and a small range by
        listing its rows. The response describes the differing children in turn. For a listed range, it
        carries the entries that the initiator needs, and the hashes of the rows that this node needs.
        """
        if len(request.children) + len(request.rows) > COMPARED_RANGES_MAX:
            raise RemoteError(f"more than {COMPARED_RANGES_MAX} ranges to compare")
        differing: list[HashRange] = []
        for described in request.children:
            hash_range = checked_range(described.prefix, described.bits)
            differing += [child for child, _ in view.differing_children(hash_range, described.fingerprints)]
        batch = self._new_batch(request, rows_max=self._tuning.batch_rows_max)
        missing: list[int] = []
        outdated: list[int] = []
        for comparison in view.compare_listings(request.rows):
            self._diff_rows(comparison, batch, missing, outdated, differing)
        children, rows, _ = view.describe(differing[:DESCRIBED_RANGES_MAX])
        return Compared(
            request.session,
            request.sequence,
            children,
            rows,
            tuple(batch.entries),
            tuple(batch.offers),
            pack_hashes(missing + outdated),
            pack_ranges(differing[DESCRIBED_RANGES_MAX:]),
            len(outdated),
        )

    def _diff_rows(
        self,
        comparison: RangeComparison,
        batch: _ResponseBatch,
        missing: list[int],
        outdated: list[int],
        differing: list[HashRange],
    ) -> None:
        """Compare a listed range, and add the local entries that are newer, different or extra to ``batch``.

        ``missing`` and ``outdated`` collect the hashes at which this node lacks a row or has an older one. If
        the range has too many local rows, or its entries do not fit, it is added to ``differing`` instead. It
        is then described to the initiator, which follows up with further requests.
        """
        if batch.is_full or comparison.row_count > self._tuning.rows_listed_max:
            differing.append(comparison.range)
            return
        remote, local = comparison.remote, comparison.local
        # Both listings map key hash -> row digest -> timestamp. Send the local rows that the initiator did
        # not list (``unmatched_rows``), except where its own row is newer (``superseded``).
        superseded = {h for h, remote_rows in remote.items() if is_newer(remote_rows, local.get(h, {}))}
        items = self._load([row.key for row in comparison.unmatched_rows if row.hash not in superseded])
        if not batch.add_all(items):
            differing.append(comparison.range)
            return
        outdated += sorted(superseded)
        missing += sorted(h for h, remote_rows in remote.items() if len(local.get(h, {})) < len(remote_rows))

    def _fetch(self, request: Fetch) -> Fetched:
        """Return one batch of the requested ranges, and the position at which the initiator resumes.

        A position is a hash and the last key sent at that hash (``after``), since keys may share a hash.
        """
        batch = self._new_batch(request, rows_max=exchange_parts(self._tuning).rows_max)
        after: Key | None = Key(request.after) if request.after else None
        ranges = unpack_bounds(request.ranges)
        if len(ranges) > FETCH_WEIGHT_MAX:
            raise RemoteError(f"more than {FETCH_WEIGHT_MAX} ranges to fetch")
        for index, (first, last) in enumerate(ranges):
            next_hash = first
            while True:
                rows_max = batch.rows_max + 1 - len(batch.entries)  # an extra row detects truncation
                rows_max = min(rows_max, batch.bytes_max // SCANNED_ROW_BYTES + 2)
                rows = self._store.scan_positions(next_hash, last, rows_max=rows_max, after=after)
                added_count = self._fill(batch, rows)
                if added_count:
                    next_hash, after = rows[added_count - 1]
                # If the batch filled up, the initiator resumes here. Otherwise a short scan ends the range.
                if added_count < len(rows):
                    return self._build_fetched(request, batch, index, next_hash, after)
                if len(rows) < rows_max:
                    break
            after = None
            if batch.is_full and index + 1 < len(ranges):
                return self._build_fetched(request, batch, index + 1, ranges[index + 1][0], None)
        return self._build_fetched(request, batch, len(ranges), 0, None)

    def _fill(self, batch: _ResponseBatch, rows: Sequence[TreePosition]) -> int:
        """Add the entries of ``rows`` until the batch is full, and return how many were added.

        The read size doubles each time, so little work is wasted if only a few entries fit.
        """
        added_count, read_count = 0, INITIAL_READ_COUNT
        while added_count < len(rows) and not batch.is_full:
            end = added_count + min(read_count, batch.rows_max - len(batch.entries))
            added_count += batch.add_until_full(self._load([key for _, key in rows[added_count:end]]))
            read_count *= 2
        return added_count

    def _build_fetched(
        self, request: Fetch, batch: _ResponseBatch, done_count: int, next_hash: int, after: Key | None
    ) -> Fetched:
        return Fetched(
            request.session,
            request.sequence,
            tuple(batch.entries),
            tuple(batch.offers),
            done_count,
            next_hash,
            b"" if after is None else after,
        )

    def _share_clock(self, session: _Session, request: ClockShare) -> ClockShared:
        parts = session.clock.split(CLOCK_PART_REPLICAS)
        clock = encode_clock(parts[request.index]) if request.index < len(parts) else b""
        return ClockShared(request.session, request.sequence, len(parts), clock, self._store.tree.root.sum)
