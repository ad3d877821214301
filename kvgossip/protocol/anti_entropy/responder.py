"""Anti-entropy, the answering side: every request is answered from the committed rows of that moment.

All that is kept of a session is the answer to its opening: the committed root and clock that this node had
before the first comparison. An opening that comes twice gets the same answer; otherwise the clock could be
later than the fingerprints that are compared. See ``protocol/anti_entropy/initiator.py`` for the protocol and its
argument.

Invariants: at most ``exchange_sessions_max`` sessions, idle ones ended after ``SESSION_IDLE_MS``; one answer
holds at most one batch of entries and ``DESCRIBED_MAX`` descriptions.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kvgossip.config import Tuning
from kvgossip.errors import RemoteError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address, Key
from kvgossip.protocol.anti_entropy.full_disk_filter import FullDiskFilter, IsFull
from kvgossip.protocol.anti_entropy.hash_ranges import (
    WHOLE,
    Range,
    checked_range,
    is_later,
    pack_hashes,
    pack_ranges,
    unpack_pairs,
)
from kvgossip.protocol.anti_entropy.initiator import CLOCK_PART_REPLICAS
from kvgossip.protocol.anti_entropy.local_ranges import Beside, RangeView, tied_hashes
from kvgossip.protocol.anti_entropy.repair_queue import (
    COMPARED_RANGES_MAX,
    FETCH_WEIGHT_MAX,
    READ_FIRST,
    ReadRows,
)
from kvgossip.protocol.flow_control.repair_batch import exchange_parts
from kvgossip.protocol.gossip.log_replay import bytes_of
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store, TreePlace
from kvgossip.wire.messages import (
    Carried,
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
    Offer,
)

SESSION_IDLE_MS = 30_000
"""A session that asked nothing for this long is forgotten."""
ACTIVE_MS = 3_000
"""A session that asked nothing for this long no longer keeps others away, and gives way if room is short."""
DESCRIBED_MAX = 128
"""Ranges that one ``Compared`` describes. It only names the others that differ."""
OFFERS_MAX = 4
"""Offers of large entries in one answer."""
SCANNED_ROW_BYTES = 256
"""For a small answer, one row is looked up at a time for every this many bytes."""

ReadClock = Callable[[], tuple[NodeClock, int]]
"""The committed node clock and its hash."""


@dataclass(slots=True)
class _Session:
    """What this node keeps of an exchange that another one opened."""

    opened: ExchangeOpened
    view: RangeView
    clock: NodeClock
    idle_at_ms: int
    may_bring: bool
    """True while it may give entries to this node."""
    active_ms: int
    opened_ms: int
    is_behind: bool
    """The asking node has missed a frontier: what it gives is judged."""
    withholding: FullDiskFilter
    is_limited: bool
    """True if a bandwidth limit applies, so that it may take very long."""
    brought_count: int = 0


@dataclass(slots=True)
class _Parcel:
    """Entries of one answer, closed at the limits of a batch."""

    rows_max: int
    bytes_max: int
    entries: list[Carried] = field(default_factory=list)
    offers: list[Offer] = field(default_factory=list)
    size: int = 0

    def add(self, item: Carried | Offer | None) -> None:
        if isinstance(item, Carried):
            self.entries.append(item)
            self.size += len(item.key) + len(item.data)
        elif item is not None:
            self.offers.append(item)

    def add_until_full(self, items: list[Carried | Offer | None]) -> int:
        """Returns how many were added."""
        carried = [item for item in items if isinstance(item, Carried)]
        size = self.size + bytes_of(carried)
        has_room = len(self.entries) + len(items) <= self.rows_max and not self.is_full
        if has_room and len(carried) == len(items) and size < self.bytes_max:  # nearly always
            self.entries += carried
            self.size = size
            return len(items)
        for count, item in enumerate(items):
            if self.is_full:
                return count
            self.add(item)
        return len(items)

    def add_all(self, items: list[Carried | Offer | None]) -> bool:
        """False, and nothing is added, if they would not fit one batch together."""
        carried = [item for item in items if isinstance(item, Carried)]
        size = bytes_of(carried)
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
    """The sessions that other nodes opened here."""

    def __init__(
        self,
        *,
        store: Store,
        load: ReadRows,
        read_clock: ReadClock,
        tuning: Tuning,
        outbox: Outbox,
        is_full: IsFull = lambda _: False,
    ) -> None:
        self._store = store
        self._load = load
        self._read_clock = read_clock
        self._tuning = tuning
        self._outbox = outbox
        self._is_full = is_full
        self._sessions: dict[tuple[Address, int], _Session] = {}
        self._given_way: dict[tuple[Address, int], int] = {}
        """Sessions that were ended for want of room, and until when that is remembered."""

    # -- inputs

    def is_receiving(self, now_ms: int, *, counts_limited: bool = True) -> bool:
        """True while an active session may bring entries. There must not be a second such exchange."""
        return any(
            s.may_bring and now_ms < s.active_ms + ACTIVE_MS and (counts_limited or not s.is_limited)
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
        """Answer an opening. The answer is "busy" if it may bring entries while another exchange brings some.

        ``may_receive`` is False while an exchange of this node's own brings entries. A session under a
        bandwidth limit (``is_limited``) may take hours, so it keeps only its like waiting. Those that share
        this node's limit (``uses_own_limit``) take turns even if they only fetch.
        """
        session = self._sessions.get((sender, message.session))
        if session is not None:
            self._outbox.send(sender, session.opened)
            return
        root = self._store.tree.root
        clock, clock_hash = self._read_clock()
        is_equal = (root.sum, root.row_count) == (message.root, message.row_count)
        view = RangeView(self._store, message.salt, rows_listed_max=self._tuning.rows_listed_max)
        fingerprints = b"" if is_equal else view.children(WHOLE)
        told = encode_clock(clock) if message.is_behind else b""
        opened = ExchangeOpened(message.session, root.sum, root.row_count, clock_hash, fingerprints, told)
        if not is_equal or clock_hash != message.clock_hash:
            may_bring = not is_equal and (message.row_count > 0 or uses_own_limit)
            self._end_bringing_of(sender)
            is_busy = may_bring and (not may_receive or self.is_receiving(now_ms, counts_limited=is_limited))
            if is_busy or (sender, message.session) in self._given_way:
                self._outbox.send(sender, ExchangeOver(message.session, is_busy))
                return
            if not self._has_room(now_ms):  # an empty node needs any peer, and turns to another one
                self._outbox.send(sender, ExchangeOver(message.session, is_busy=message.row_count > 0))
                return
            # With equal clocks the asker shares none, so it could not be told that something was withheld.
            clocks_differ = clock_hash != message.clock_hash
            withholding = FullDiskFilter(lambda: clocks_differ and self._is_full(sender))
            self._sessions[(sender, message.session)] = _Session(
                opened,
                view,
                clock,
                now_ms + SESSION_IDLE_MS,
                may_bring,
                now_ms,
                now_ms,
                message.is_behind,
                withholding,
                is_limited,
            )
        self._outbox.send(sender, opened)

    def handle_request(
        self, sender: Address, request: ExchangeRequest, now_ms: int
    ) -> Give | NodeClock | None:
        """Answer, or return what the replica is to merge: entries (then ``handle_merged``), or a clock.

        Raises ``RemoteError`` for a request that breaks the protocol; it is then not answered.
        """
        session = self._sessions.get((sender, request.session))
        if session is None:
            self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            return None
        session.idle_at_ms = now_ms + SESSION_IDLE_MS
        session.active_ms = now_ms
        match request:
            case Compare():
                compared = self._compare(session.view, request)
                self._outbox.send(sender, session.withholding.filter_answer(compared))
            case Fetch():
                self._outbox.send(sender, session.withholding.filter_answer(self._fetch(request)))
            case Give():
                return request
            case ClockShare() if session.withholding.has_withheld:
                session.may_bring = False
                self._outbox.send(sender, ExchangeOver(request.session, is_busy=False))
            case ClockShare():
                clock = decode_clock(request.clock) if request.clock else None
                session.may_bring = False  # every difference is settled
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
        news_count: int,
        refused_count: int,
        later: Sequence[TreePlace] = (),
        dead: bytes = b"",
    ) -> int:
        """What a ``Give`` brought is durable. ``later``: where it brought entries later than the rows here.
        ``dead``: the verdicts on what was judged.

        Returns how many entries that were news this session has brought so far. Raises ``CorruptRowError``;
        nothing is then answered.
        """
        tied = tied_hashes(self._store, later)
        self._outbox.send(sender, Given(session_id, sequence, refused_count, pack_hashes(tied), dead))
        session = self._sessions.get((sender, session_id))
        if session is None:
            return news_count
        session.brought_count += news_count
        return session.brought_count

    def handle_over(self, sender: Address, session_id: int) -> None:
        """The asking node has ended its session."""
        self._sessions.pop((sender, session_id), None)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """``to`` may not hear the answers. Its sessions keep nobody waiting unless it continues them."""
        for (opener, _), session in self._sessions.items():
            if opener == to:
                session.active_ms = min(session.active_ms, now_ms - ACTIVE_MS)

    def is_behind(self, sender: Address, session_id: int) -> bool:
        """True if the asking node of a session has missed a frontier."""
        session = self._sessions.get((sender, session_id))
        return session is not None and session.is_behind

    def opened_ms(self, sender: Address, session_id: int) -> int:
        """When a session began that is not over."""
        return self._sessions[sender, session_id].opened_ms

    def forget_peer(self, sender: Address) -> None:
        """The peer has started anew: its sessions are gone."""
        for name in [name for name in self._sessions if name[0] == sender]:
            del self._sessions[name]

    def end_all(self) -> None:
        """Whoever goes on with an earlier session is answered that it is over."""
        self._sessions.clear()

    def handle_timer(self, now_ms: int) -> None:
        for name in [n for n, s in self._sessions.items() if s.idle_at_ms <= now_ms]:
            del self._sessions[name]
        for name in [n for n, until_ms in self._given_way.items() if until_ms <= now_ms]:
            del self._given_way[name]

    def next_deadline_ms(self) -> int | None:
        return min((session.idle_at_ms for session in self._sessions.values()), default=None)

    def check_invariants(self) -> None:
        assert len(self._sessions) <= self._tuning.exchange_sessions_max

    def _has_room(self, now_ms: int) -> bool:
        """True if there is room for one more session. If need be, an idle or a finished one is ended for it.

        Its opening is not answered again, because the clock could then be later than what was compared.
        """
        if len(self._sessions) < self._tuning.exchange_sessions_max:
            return True
        name, idle = min(self._sessions.items(), key=lambda item: (item[1].may_bring, item[1].active_ms))
        if now_ms < idle.active_ms + ACTIVE_MS:
            return False
        del self._sessions[name]
        self._given_way[name] = now_ms + SESSION_IDLE_MS
        return True

    def _end_bringing_of(self, sender: Address) -> None:
        """A peer opens one exchange at a time, so its earlier ones are over, even if it has not said so."""
        for (opener, _), session in self._sessions.items():
            if opener == sender:
                session.may_bring = False

    # -- answers

    def _parcel_for(self, request: Compare | Fetch, *, rows_max: int) -> _Parcel:
        bytes_max = self._tuning.batch_bytes_max
        return _Parcel(rows_max, min(request.bytes_max or bytes_max, bytes_max))

    def _compare(self, view: RangeView, request: Compare) -> Compared:
        if len(request.children) + len(request.rows) > COMPARED_RANGES_MAX:
            raise RemoteError(f"more than {COMPARED_RANGES_MAX} ranges to compare")
        differing: list[Range] = []
        for described in request.children:
            r = checked_range(described.prefix, described.bits)
            differing += [child for child, _ in view.differing_children(r, described.fingerprints)]
        parcel = self._parcel_for(request, rows_max=self._tuning.batch_rows_max)
        lacked: list[int] = []
        earlier: list[int] = []
        for beside in view.lay_beside(request.rows):
            self._settle_rows(beside, parcel, lacked, earlier, differing)
        children, rows, _ = view.describe(differing[:DESCRIBED_MAX])
        return Compared(
            request.session,
            request.sequence,
            children,
            rows,
            tuple(parcel.entries),
            tuple(parcel.offers),
            pack_hashes(lacked + earlier),
            pack_ranges(differing[DESCRIBED_MAX:]),
            len(earlier),
        )

    def _settle_rows(
        self,
        beside: Beside,
        parcel: _Parcel,
        lacked: list[int],
        earlier: list[int],
        differing: list[Range],
    ) -> None:
        """Compare a listed range. The parcel gets what is later, different or additional here.

        ``lacked`` and ``earlier`` get the hashes at which this node lacks a row, or has an earlier one. If
        the entries do not fit into the answer, the range is described instead, and the other side settles it.
        """
        if parcel.is_full or beside.row_count > self._tuning.rows_listed_max:
            differing.append(beside.range)
            return
        theirs, mine = beside.theirs, beside.mine
        superseded = {h for h, there in theirs.items() if is_later(there, mine.get(h, {}))}
        items = self._load([row.key for row in beside.others if row.hash not in superseded])
        if not parcel.add_all(items):
            differing.append(beside.range)
            return
        earlier += sorted(superseded)
        lacked += sorted(h for h, there in theirs.items() if len(mine.get(h, {})) < len(there))

    def _fetch(self, request: Fetch) -> Fetched:
        parcel = self._parcel_for(request, rows_max=exchange_parts(self._tuning).rows_max)
        after: Key | None = Key(request.after) if request.after else None
        ranges = unpack_pairs(request.ranges)
        if len(ranges) > FETCH_WEIGHT_MAX:
            raise RemoteError(f"more than {FETCH_WEIGHT_MAX} ranges to fetch")
        for index, (first, last) in enumerate(ranges):
            at = first
            while True:
                rows_max = parcel.rows_max + 1 - len(parcel.entries)  # one more shows a rest
                rows_max = min(rows_max, parcel.bytes_max // SCANNED_ROW_BYTES + 2)
                rows = self._store.scan_places(at, last, rows_max=rows_max, after=after)
                added_count = self._fill(parcel, rows)
                if added_count:
                    at, after = rows[added_count - 1]
                if added_count < len(rows):
                    return self._fetched(request, parcel, index, at, after)
                if len(rows) < rows_max:
                    break
            after = None
            if parcel.is_full and index + 1 < len(ranges):
                return self._fetched(request, parcel, index + 1, ranges[index + 1][0], None)
        return self._fetched(request, parcel, len(ranges), 0, None)

    def _fill(self, parcel: _Parcel, rows: Sequence[TreePlace]) -> int:
        """Add the entries of ``rows`` until the parcel is full. Returns how many were added.

        They are read in groups, each twice as large as the one before. So if few fit, few are read in vain.
        """
        added_count, together = 0, READ_FIRST
        while added_count < len(rows) and not parcel.is_full:
            end = added_count + min(together, parcel.rows_max - len(parcel.entries))
            added_count += parcel.add_until_full(self._load([key for _, key in rows[added_count:end]]))
            together *= 2
        return added_count

    def _fetched(self, request: Fetch, parcel: _Parcel, done: int, at: int, after: Key | None) -> Fetched:
        return Fetched(
            request.session,
            request.sequence,
            tuple(parcel.entries),
            tuple(parcel.offers),
            done,
            at,
            b"" if after is None else after,
        )

    def _share_clock(self, session: _Session, request: ClockShare) -> ClockShared:
        parts = session.clock.split(CLOCK_PART_REPLICAS)
        clock = encode_clock(parts[request.index]) if request.index < len(parts) else b""
        return ClockShared(request.session, request.sequence, len(parts), clock, self._store.tree.root.sum)
