"""Anti-entropy, the asking side: one session that finds and settles every difference with one peer.

Source: Demers et al. 1987, section 1.3 (anti-entropy); Merkle 1987 (hash trees). The asking node opens with
its root and drives everything after; each request has exactly one answer, is sent again when none comes, and
may be answered twice without harm, so the answering side (``protocol/anti_entropy/responder.py``) keeps next to no
state, a lost frame costs that frame, and a broken connection is resumed where it was.

    open           roots equal? then done
    compare        descend where fingerprints differ, many ranges and several levels in flight
    fetch, give    entries that the peer has other or more; entries that it lacks
    share clocks   when every difference is settled

A peer's entry is merged first; ours is given back only if the merge is not what the peer holds already, so an
entry crosses the wire once. Where one side has nothing, rows are streamed instead of walked.

**Two keys with one hash.** A list of rows names hashes, not keys. Where each side has one row at a hash, they
pass for versions of one key, and one entry crosses: the later one, or the peer's. So whoever gets an entry
compares keys before the difference counts as settled:

    an answer brings an entry     if this side had another key at the hash, it gives all that it has there
    this side gives a later one   it says so; the peer looks for other keys at the hash, names the hash in
                                  its answer if there are any, and all that it has there is fetched

After that both sides hold the rows of both. The peer looks at its committed rows after the merge. So it does
not matter what came by other ways meanwhile, whether the entry was refused, or whether an answer was lost and
the same is given again. Where one side lists fewer rows at a hash than the other, it gets all of them anyway.

**Clock take-over.** The clocks that are shared are those that both nodes had, committed, at the *opening*.
Whatever their entries did since, every comparison was with a later state, so a settled difference settles
the opening state too: at every hash the rows were equal, or were versions of one key whose merge is held, or
were all exchanged. A clock that is read any later speaks for entries that were never compared. It is taken
over only if this side merged, durably, all that it fetched, and shared only if the peer did so with all that
it was given.

**Frontiers.** Both nodes must have forgotten the same, or what the one has forgotten would look like
something that it lacks. So an exchange begins only between nodes with the same frontier in effect
(``model/gc/horizon.py``). A node that has missed one, and has not seen enough to take it over, opens its
exchanges itself, and the peer judges each entry that it is given: what is dead is removed here. If the peer
has missed the frontier of this node as well, both have forgotten what the other one may hold. Then this node
judges what it fetches, and gives a tombstone back for what is dead.

**A full disk.** A peer that reports one is sent only tombstones (``protocol/anti_entropy/full_disk_filter.py``).

This file is the session itself, from its opening to its end, and its clocks. Beside it: what an answer says
of the differences (``protocol/anti_entropy/merkle_diff.py``), what is to be done about them and the requests that
do it (``protocol/anti_entropy/repair_queue.py``), the requests in flight (``protocol/anti_entropy/in_flight.py``), and how
many of them the link takes (``protocol/anti_entropy/request_window.py``).

Invariant: a session that is not over always has a request in flight, has a merge under way, or waits for its
turn under a bandwidth limit.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, RemoteError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock, peek_stamp
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.gc.resurrection import ROW_DELETED, ROW_REPLACED
from kvgossip.model.ids import Address, Key, Kind, kind_of
from kvgossip.protocol.anti_entropy.full_disk_filter import FullDiskFilter
from kvgossip.protocol.anti_entropy.in_flight import InFlightRequests, PendingRequest
from kvgossip.protocol.anti_entropy.local_ranges import RangeView
from kvgossip.protocol.anti_entropy.merkle_diff import HashKey, MerkleDiff
from kvgossip.protocol.anti_entropy.repair_queue import ReadRows, RepairQueue
from kvgossip.protocol.anti_entropy.request_window import UNLIMITED, PeerLink
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire.messages import (
    ClockShare,
    ClockShared,
    Compare,
    Compared,
    ExchangeOpen,
    ExchangeOpened,
    ExchangeOver,
    ExchangeResponse,
    Fetch,
    Fetched,
    Give,
    Given,
    InlineEntry,
    Offer,
)

CLOCK_PART_REPLICAS = 128
"""Replicas in one part of a clock. With ``CLOCK_RANGES_MAX`` ranges each they fill half a frame."""
CLOCK_PARTS_MAX = 1_024
"""No clock has more parts. A peer that claims more would keep the session open for ever."""


class ExchangePhase(Enum):
    OPENING = "opening"
    REPAIRING = "settling"
    SHARING_CLOCKS = "sharing"
    COMPLETE = "complete"
    FAILED = "broken"
    POSTPONED = "put off"


@dataclass(frozen=True, slots=True)
class ExchangeSnapshot:
    """This node's committed state, read in one moment before the first comparison."""

    session: int
    salt: int
    root: int
    row_count: int
    clock: NodeClock
    clock_hash: int
    gc_horizon: GcHorizon = INITIAL_HORIZON
    """The one in effect."""
    is_behind: bool = False
    """True if a later one was heard of."""


DropEntry = Callable[[InlineEntry | Offer], None]
"""Removes an entry that a peer has found dead, if the row is still that."""


class Exchange:
    """One session, from opening to COMPLETE, BROKEN or PUT_OFF (one side is busy with another)."""

    def __init__(
        self,
        peer: Address,
        snapshot: ExchangeSnapshot,
        *,
        store: Store,
        load: ReadRows,
        hash_key: HashKey,
        drop: DropEntry,
        tuning: Tuning,
        outbox: Outbox,
        now_ms: int,
        is_peer_full: Callable[[], bool] = lambda: False,
        is_self_full: Callable[[], bool] = lambda: False,
    ) -> None:
        self.peer = peer
        self.session = snapshot.session
        self.phase = ExchangePhase.OPENING
        self.found_difference = False
        self.repaired_count = 0
        self.roots_differ_at_end = False
        self.is_peer_behind = False
        """True if the peer has not seen what the frontier of this node asks for: they were apart for long."""
        self._snapshot = snapshot
        self._store = store
        self._outbox = outbox
        self._hash_key = hash_key
        self._drop = drop
        view = RangeView(store, snapshot.salt, rows_listed_max=tuning.rows_listed_max)
        self._repair_queue = RepairQueue(snapshot.session, store=store, load=load, view=view, tuning=tuning)
        self._diff = MerkleDiff(view, self._repair_queue, hash_key, tuning)
        self._in_flight = InFlightRequests(
            peer, snapshot.session, tuning=tuning, outbox=outbox, now_ms=now_ms
        )
        self._full_disk_filter = FullDiskFilter(is_peer_full)
        self._is_self_full = is_self_full
        self._may_adopt_clock = True
        self._may_send_clock = True
        self._clock_parts = [encode_clock(part) for part in snapshot.clock.split(CLOCK_PART_REPLICAS)]
        self._clocks_differ = True
        self._part_index = 0
        self._resume_at_ms: int | None = None
        """When the bandwidth limit allows a request that is waiting."""
        self._in_flight.send(
            ExchangeOpen(
                snapshot.session,
                snapshot.salt,
                snapshot.root,
                snapshot.row_count,
                snapshot.clock_hash,
                snapshot.gc_horizon.id,
                snapshot.is_behind,
            ),
            now_ms,
        )

    @property
    def has_started(self) -> bool:
        """True once the peer has answered the opening."""
        return self.phase is not ExchangePhase.OPENING

    @property
    def is_finished(self) -> bool:
        return self.phase in (ExchangePhase.COMPLETE, ExchangePhase.FAILED, ExchangePhase.POSTPONED)

    @property
    def may_receive(self) -> bool:
        """True while the session fetches entries, or may still begin to."""
        return self.phase is ExchangePhase.REPAIRING and self.found_difference

    def has_open_timed_out(self, now_ms: int) -> bool:
        """True if the opening has timed out, and nothing else has come from the peer either."""
        return self.phase is ExchangePhase.OPENING and self._in_flight.is_silent(now_ms)

    @property
    def common_clock(self) -> NodeClock | None:
        """The clock that both nodes had committed at the opening; None unless complete with equal clocks.

        A clock that was given to the peer proves nothing: the peer answers before it has committed it.
        """
        return (
            self._snapshot.clock if self.phase is ExchangePhase.COMPLETE and not self._clocks_differ else None
        )

    # -- inputs

    def handle_opened(
        self, opened: ExchangeOpened, now_ms: int, *, may_receive: bool = True, link: PeerLink = UNLIMITED
    ) -> None:
        """The peer has answered with its root and, if the roots differ, its first level.

        With ``may_bring`` False (another exchange brings entries just now) a difference puts this one off.
        Raises ``RemoteError`` or ``CorruptRowError``; the session is then broken.
        """
        if self.phase is not ExchangePhase.OPENING:
            return
        self.found_difference = (opened.root, opened.row_count) != (
            self._snapshot.root,
            self._snapshot.row_count,
        )
        if self.found_difference and not may_receive:
            self._finish(ExchangePhase.POSTPONED)
            return
        with self._fail_on_error():
            missing_count = abs(opened.row_count - self._snapshot.row_count)
            self._in_flight.handle_opened(link, now_ms, missing_count=missing_count)
            self._start_repair(opened)
            self._advance(now_ms)

    def handle_response(
        self, response: ExchangeResponse, now_ms: int
    ) -> tuple[tuple[InlineEntry, ...], tuple[Offer, ...]] | NodeClock | None:
        """Take an answer. Returns what the replica is to merge: entries (then it calls ``handle_merged``), a
        clock, or nothing.

        Raises ``RemoteError`` for an answer that does not fit its request, or ``CorruptRowError``: the
        session is then broken.
        """
        if self.is_finished or self.phase is ExchangePhase.OPENING:
            return None
        request = self._in_flight.match_response(response, now_ms)
        if request is None:
            return None
        with self._fail_on_error():
            return self._process_response(request, response, now_ms)

    def handle_merged(
        self, sequence: int, *, changed_count: int, rejected_count: int, stale_on_peer: list[Key], now_ms: int
    ) -> None:
        """What an answer brought is durable. The peer lacks what the merge made of the ``lagging`` keys.

        Raises ``CorruptRowError``; the session is then broken.
        """
        if not self._in_flight.remove(sequence) or self.is_finished:
            return
        self.repaired_count += changed_count
        if rejected_count:
            self._may_adopt_clock = self._may_send_clock = False
        self._repair_queue.push_keys(stale_on_peer)
        with self._fail_on_error():
            self._advance(now_ms)

    def abort(self) -> None:
        """Give the session up. What was merged stays merged, and no clock is taken over.

        For instance because the peer does not know the session: it restarted, or answers too many already.
        """
        if not self.is_finished:
            self._finish(ExchangePhase.FAILED)

    def handle_closed(self, *, is_busy: bool) -> None:
        """The peer says that it has no such session."""
        if not self.is_finished:
            self.phase = ExchangePhase.POSTPONED if is_busy else ExchangePhase.FAILED

    def handle_peer_activity(self, now_ms: int) -> None:
        """Any frame from the peer: it is alive and busy, so it is not given up soon."""
        self._in_flight.handle_peer_activity(now_ms)

    def handle_chunk_requested(self, key: Key, now_ms: int) -> None:
        """The peer fetches a part of the large entry at ``key``."""
        self._in_flight.handle_chunk_requested(key, now_ms)

    def handle_connected(self, now_ms: int) -> None:
        """There is a new connection with the peer."""
        self._in_flight.handle_connected(now_ms)

    def handle_send_failed(self) -> None:
        """Frames for the peer were dropped. That ends an opening, because other peers are waiting."""
        if self.phase is ExchangePhase.OPENING:
            self._finish(ExchangePhase.FAILED)
        self._in_flight.handle_send_failed()

    def resume(self, now_ms: int) -> None:
        """Send the requests that have waited for the bandwidth limit, if their turn has come.

        Raises ``CorruptRowError``; the session is then broken.
        """
        if (
            self.phase is ExchangePhase.REPAIRING
            and self._resume_at_ms is not None
            and self._resume_at_ms <= now_ms
        ):
            with self._fail_on_error():
                self._advance(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        """Look for lost requests, and give up a peer that does not answer."""
        if self.is_finished:
            return
        if not self._in_flight.handle_timer(now_ms):
            self._finish(ExchangePhase.FAILED)

    def next_deadline_ms(self) -> int | None:
        if self.is_finished:
            return None
        deadline_ms = self._in_flight.next_deadline_ms()
        return deadline_ms if self._resume_at_ms is None else min(deadline_ms, self._resume_at_ms)

    def check_invariants(self) -> None:
        self._in_flight.check_invariants()
        can_progress = not self._in_flight.is_empty or self._resume_at_ms is not None
        assert self.is_finished or can_progress, "a session that nothing will move again"

    # -- answers

    def _start_repair(self, opened: ExchangeOpened) -> None:
        self._clocks_differ = opened.clock_hash != self._snapshot.clock_hash
        if opened.clock:
            self.is_peer_behind = not decode_clock(opened.clock).includes(self._snapshot.gc_horizon.seen)
        self.phase = ExchangePhase.REPAIRING
        if self.found_difference:
            stream_count = self._in_flight.window.requests_max
            self._diff.handle_opened(opened, row_count=self._snapshot.row_count, stream_count=stream_count)

    def _process_response(
        self, request: PendingRequest, response: ExchangeResponse, now_ms: int
    ) -> tuple[tuple[InlineEntry, ...], tuple[Offer, ...]] | NodeClock | None:
        if type(response) is not _RESPONSE_TYPES[type(request.message)]:
            raise RemoteError(
                f"{type(response).__name__} is not a response to {type(request.message).__name__}"
            )
        match response:
            case Compared():
                self._diff.handle_compared(response, request.local_keys)
            case Fetched():
                assert isinstance(request.message, Fetch)
                is_filtered = bool(request.local_keys) and self._is_self_full()
                self._may_send_clock &= not is_filtered
                self._diff.handle_fetched(
                    request.message, response, request.local_keys, is_filtered=is_filtered
                )
            case Given():
                assert isinstance(request.message, Give)
                if response.rejected_count:
                    self._record_undelivered()
                self._diff.handle_given(response)
                self._drop_deleted(request.message, response.stale_decisions)
            case ClockShared():
                self._in_flight.remove(response.sequence)
                return self._handle_clock_part(response, now_ms)
        if isinstance(response, Compared | Fetched) and (response.entries or response.offers):
            request.is_merging = True
            self._advance(now_ms)
            return response.entries, response.offers
        self._in_flight.remove(response.sequence)
        self._advance(now_ms)
        return None

    def _record_undelivered(self) -> None:
        """The peer has not merged an entry, and so has not judged it either.

        With the peer's clock, a node that is behind would take over the frontier while it may still hold a
        value that was deleted, which nobody would judge after that.
        """
        self._may_send_clock = False
        self._may_adopt_clock &= not self._snapshot.is_behind

    def _drop_deleted(self, give: Give, decisions: bytes) -> None:
        """Remove what the peer has found dead, and fetch what it holds instead."""
        items: tuple[InlineEntry | Offer, ...] = (*give.entries, *give.offers)
        for item, decision in zip(items, decisions, strict=False):
            if decision == ROW_DELETED or (decision == ROW_REPLACED and _is_lww_register(item)):
                self._drop(item)
            if decision == ROW_REPLACED:  # of any other entry a part may be alive: the merge keeps that
                key_hash = self._hash_key(item.key)
                self._repair_queue.fetch(key_hash, key_hash, local_key=item.key)

    def _handle_clock_part(self, response: ClockShared, now_ms: int) -> NodeClock | None:
        if response.part_count > CLOCK_PARTS_MAX:
            raise RemoteError(
                f"a version vector of {response.part_count} parts: at most {CLOCK_PARTS_MAX} are allowed"
            )
        self.roots_differ_at_end = response.root != self._store.tree.root.sum
        self._part_index += 1
        if self._part_index < max(response.part_count, len(self._clock_parts)):
            self._share_clock(now_ms)
        else:
            self.phase = ExchangePhase.COMPLETE
        return decode_clock(response.clock) if response.clock and self._may_adopt_clock else None

    @contextmanager
    def _fail_on_error(self) -> Iterator[None]:
        """A session whose peer breaks the protocol, or whose rows cannot be read, ends; it never hangs."""
        try:
            yield
        except (RemoteError, CorruptRowError):
            self._finish(ExchangePhase.FAILED)
            raise

    def _finish(self, phase: ExchangePhase) -> None:
        """End the session, and notify the peer, so that it is free for others."""
        was_open = self.phase is not ExchangePhase.OPENING or phase is ExchangePhase.POSTPONED
        self.phase = phase
        if was_open and (self.found_difference or phase is not ExchangePhase.COMPLETE):
            self._outbox.send(self.peer, ExchangeOver(self.session, is_busy=False))

    # -- requests

    def _advance(self, now_ms: int) -> None:
        """Keep requests in flight while there is work; share clocks when there is none."""
        window = self._in_flight.window
        self._resume_at_ms = None
        while not self._in_flight.is_full:
            request = self._repair_queue.next_request(
                self._in_flight.next_sequence,
                is_comparing=self._in_flight.is_comparing,
                batch_bytes=window.batch_bytes,
                may_push=window.may_push(now_ms),
                may_pull=window.may_pull(now_ms),
            )
            if request is None:
                self._resume_at_ms = window.next_allowed_ms(now_ms) if len(self._repair_queue) else None
                break
            message, local_keys = request
            if isinstance(message, Give):
                message = self._full_disk_filter.filter_give(message)
                if self._full_disk_filter.has_withheld:
                    self._record_undelivered()
            self._in_flight.send(message, now_ms, local_keys)
        if not self._in_flight.is_empty or self.is_finished or self.phase is ExchangePhase.SHARING_CLOCKS:
            return
        if self._resume_at_ms is not None:
            return
        if not self._clocks_differ:
            self._finish(ExchangePhase.COMPLETE)
        elif self._may_adopt_clock or self._may_send_clock:
            self.phase = ExchangePhase.SHARING_CLOCKS
            self._share_clock(now_ms)
        else:
            self._finish(ExchangePhase.FAILED)

    def _share_clock(self, now_ms: int) -> None:
        parts = self._clock_parts
        sends_part = self._may_send_clock and self._part_index < len(parts)
        clock = parts[self._part_index] if sends_part else b""
        root = self._store.tree.root.sum
        sequence = self._in_flight.next_sequence
        self._in_flight.send(ClockShare(self.session, sequence, self._part_index, clock, root), now_ms)


def _is_lww_register(item: InlineEntry | Offer) -> bool:
    """True for a plain ``kv`` entry. What is large is one, too, for its value."""
    is_register = isinstance(item, Offer) or bool(peek_stamp(item.key, item.data))
    return kind_of(item.key) is Kind.KV and is_register


_RESPONSE_TYPES: dict[type, type] = {Compare: Compared, Fetch: Fetched, Give: Given, ClockShare: ClockShared}
