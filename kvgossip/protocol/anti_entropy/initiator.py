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
from kvgossip.model.gc.horizon import FIRST, GcHorizon
from kvgossip.model.gc.resurrection import DEAD, REPLACED
from kvgossip.model.ids import Address, Key, Kind, kind_of
from kvgossip.protocol.anti_entropy.full_disk_filter import FullDiskFilter
from kvgossip.protocol.anti_entropy.in_flight import InFlightRequests, Request
from kvgossip.protocol.anti_entropy.local_ranges import RangeView
from kvgossip.protocol.anti_entropy.merkle_diff import HashKey, MerkleDiff
from kvgossip.protocol.anti_entropy.repair_queue import ReadRows, RepairQueue
from kvgossip.protocol.anti_entropy.request_window import UNLIMITED, PeerLink
from kvgossip.protocol.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire.messages import (
    Carried,
    ClockShare,
    ClockShared,
    Compare,
    Compared,
    ExchangeAnswer,
    ExchangeOpen,
    ExchangeOpened,
    ExchangeOver,
    Fetch,
    Fetched,
    Give,
    Given,
    Offer,
)

CLOCK_PART_REPLICAS = 128
"""Replicas in one part of a clock. With ``CLOCK_RANGES_MAX`` ranges each they fill half a frame."""
CLOCK_PARTS_MAX = 1_024
"""No clock has more parts. A peer that claims more would keep the session open for ever."""


class Phase(Enum):
    OPENING = "opening"
    SETTLING = "settling"
    SHARING = "sharing"
    COMPLETE = "complete"
    BROKEN = "broken"
    PUT_OFF = "put off"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """This node's committed state, read in one moment before the first comparison."""

    session: int
    salt: int
    root: int
    row_count: int
    clock: NodeClock
    clock_hash: int
    frontier: GcHorizon = FIRST
    """The one in effect."""
    is_behind: bool = False
    """True if a later one was heard of."""


Drop = Callable[[Carried | Offer], None]
"""Removes an entry that a peer has found dead, if the row is still that."""


class Exchange:
    """One session, from opening to COMPLETE, BROKEN or PUT_OFF (one side is busy with another)."""

    def __init__(
        self,
        peer: Address,
        snapshot: Snapshot,
        *,
        store: Store,
        load: ReadRows,
        hash_key: HashKey,
        drop: Drop,
        tuning: Tuning,
        outbox: Outbox,
        now_ms: int,
        is_peer_full: Callable[[], bool] = lambda: False,
        is_self_full: Callable[[], bool] = lambda: False,
    ) -> None:
        self.peer = peer
        self.session = snapshot.session
        self.phase = Phase.OPENING
        self.found_difference = False
        self.brought_count = 0
        self.roots_differ_at_end = False
        self.is_peer_behind = False
        """True if the peer has not seen what the frontier of this node asks for: they were apart for long."""
        self._snapshot = snapshot
        self._store = store
        self._outbox = outbox
        self._hash_key = hash_key
        self._drop = drop
        view = RangeView(store, snapshot.salt, rows_listed_max=tuning.rows_listed_max)
        self._agenda = RepairQueue(snapshot.session, store=store, load=load, view=view, tuning=tuning)
        self._findings = MerkleDiff(view, self._agenda, hash_key, tuning)
        self._flight = InFlightRequests(peer, snapshot.session, tuning=tuning, outbox=outbox, now_ms=now_ms)
        self._withholding = FullDiskFilter(is_peer_full)
        self._is_self_full = is_self_full
        self._may_take_clock = True
        self._may_give_clock = True
        self._clock_parts = [encode_clock(part) for part in snapshot.clock.split(CLOCK_PART_REPLICAS)]
        self._clocks_differ = True
        self._part_index = 0
        self._turn_ms: int | None = None
        """When the bandwidth limit allows a request that is waiting."""
        self._flight.send(
            ExchangeOpen(
                snapshot.session,
                snapshot.salt,
                snapshot.root,
                snapshot.row_count,
                snapshot.clock_hash,
                snapshot.frontier.name,
                snapshot.is_behind,
            ),
            now_ms,
        )

    @property
    def has_begun(self) -> bool:
        """True once the peer has answered the opening."""
        return self.phase is not Phase.OPENING

    @property
    def is_over(self) -> bool:
        return self.phase in (Phase.COMPLETE, Phase.BROKEN, Phase.PUT_OFF)

    @property
    def may_bring(self) -> bool:
        """True while the session fetches entries, or may still begin to."""
        return self.phase is Phase.SETTLING and self.found_difference

    def is_unanswered(self, now_ms: int) -> bool:
        """True if the opening has timed out, and nothing else has come from the peer either."""
        return self.phase is Phase.OPENING and self._flight.is_silent(now_ms)

    @property
    def common_clock(self) -> NodeClock | None:
        """The clock that both nodes had committed at the opening; None unless complete with equal clocks.

        A clock that was given to the peer proves nothing: the peer answers before it has committed it.
        """
        return self._snapshot.clock if self.phase is Phase.COMPLETE and not self._clocks_differ else None

    # -- inputs

    def handle_opened(
        self, opened: ExchangeOpened, now_ms: int, *, may_bring: bool = True, link: PeerLink = UNLIMITED
    ) -> None:
        """The peer has answered with its root and, if the roots differ, its first level.

        With ``may_bring`` False (another exchange brings entries just now) a difference puts this one off.
        Raises ``RemoteError`` or ``CorruptRowError``; the session is then broken.
        """
        if self.phase is not Phase.OPENING:
            return
        self.found_difference = (opened.root, opened.row_count) != (
            self._snapshot.root,
            self._snapshot.row_count,
        )
        if self.found_difference and not may_bring:
            self._end(Phase.PUT_OFF)
            return
        with self._broken_by_errors():
            lacked_count = abs(opened.row_count - self._snapshot.row_count)
            self._flight.take_opened(link, now_ms, lacked_count=lacked_count)
            self._take_opened(opened)
            self._advance(now_ms)

    def handle_answer(
        self, answer: ExchangeAnswer, now_ms: int
    ) -> tuple[tuple[Carried, ...], tuple[Offer, ...]] | NodeClock | None:
        """Take an answer. Returns what the replica is to merge: entries (then it calls ``handle_merged``), a
        clock, or nothing.

        Raises ``RemoteError`` for an answer that does not fit its request, or ``CorruptRowError``: the
        session is then broken.
        """
        if self.is_over or self.phase is Phase.OPENING:
            return None
        request = self._flight.take_answered(answer, now_ms)
        if request is None:
            return None
        with self._broken_by_errors():
            return self._take_answer(request, answer, now_ms)

    def handle_merged(
        self, sequence: int, *, news_count: int, refused_count: int, lagging: list[Key], now_ms: int
    ) -> None:
        """What an answer brought is durable. The peer lacks what the merge made of the ``lagging`` keys.

        Raises ``CorruptRowError``; the session is then broken.
        """
        if not self._flight.end(sequence) or self.is_over:
            return
        self.brought_count += news_count
        if refused_count:
            self._may_take_clock = self._may_give_clock = False
        self._agenda.give_keys(lagging)
        with self._broken_by_errors():
            self._advance(now_ms)

    def break_off(self) -> None:
        """Give the session up. What was merged stays merged, and no clock is taken over.

        For instance because the peer does not know the session: it restarted, or answers too many already.
        """
        if not self.is_over:
            self._end(Phase.BROKEN)

    def handle_over(self, *, is_busy: bool) -> None:
        """The peer says that it has no such session."""
        if not self.is_over:
            self.phase = Phase.PUT_OFF if is_busy else Phase.BROKEN

    def handle_heard(self, now_ms: int) -> None:
        """Any frame from the peer: it is alive and busy, so it is not given up soon."""
        self._flight.handle_heard(now_ms)

    def handle_chunk_asked(self, key: Key, now_ms: int) -> None:
        """The peer fetches a part of the large entry at ``key``."""
        self._flight.handle_chunk_asked(key, now_ms)

    def handle_connected(self, now_ms: int) -> None:
        """There is a new connection with the peer."""
        self._flight.handle_connected(now_ms)

    def handle_send_failed(self) -> None:
        """Frames for the peer were dropped. That ends an opening, because other peers are waiting."""
        if self.phase is Phase.OPENING:
            self._end(Phase.BROKEN)
        self._flight.handle_send_failed()

    def resume(self, now_ms: int) -> None:
        """Send the requests that have waited for the bandwidth limit, if their turn has come.

        Raises ``CorruptRowError``; the session is then broken.
        """
        if self.phase is Phase.SETTLING and self._turn_ms is not None and self._turn_ms <= now_ms:
            with self._broken_by_errors():
                self._advance(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        """Look for lost requests, and give up a peer that does not answer."""
        if self.is_over:
            return
        if not self._flight.handle_timer(now_ms):
            self._end(Phase.BROKEN)

    def next_deadline_ms(self) -> int | None:
        if self.is_over:
            return None
        deadline_ms = self._flight.next_deadline_ms()
        return deadline_ms if self._turn_ms is None else min(deadline_ms, self._turn_ms)

    def check_invariants(self) -> None:
        self._flight.check_invariants()
        is_moved = not self._flight.is_empty or self._turn_ms is not None
        assert self.is_over or is_moved, "a session that nothing will move again"

    # -- answers

    def _take_opened(self, opened: ExchangeOpened) -> None:
        self._clocks_differ = opened.clock_hash != self._snapshot.clock_hash
        if opened.clock:
            self.is_peer_behind = not decode_clock(opened.clock).includes(self._snapshot.frontier.seen)
        self.phase = Phase.SETTLING
        if self.found_difference:
            stream_count = self._flight.window.requests_max
            self._findings.take_opened(opened, row_count=self._snapshot.row_count, stream_count=stream_count)

    def _take_answer(
        self, request: Request, answer: ExchangeAnswer, now_ms: int
    ) -> tuple[tuple[Carried, ...], tuple[Offer, ...]] | NodeClock | None:
        if type(answer) is not _ANSWERS[type(request.message)]:
            raise RemoteError(
                f"{type(answer).__name__} is not a response to {type(request.message).__name__}"
            )
        match answer:
            case Compared():
                self._findings.take_compared(answer, request.held)
            case Fetched():
                assert isinstance(request.message, Fetch)
                is_filtered = bool(request.held) and self._is_self_full()
                self._may_give_clock &= not is_filtered
                self._findings.take_fetched(request.message, answer, request.held, is_filtered=is_filtered)
            case Given():
                assert isinstance(request.message, Give)
                if answer.refused_count:
                    self._note_not_given()
                self._findings.take_given(answer)
                self._bury(request.message, answer.dead)
            case ClockShared():
                self._flight.end(answer.sequence)
                return self._take_clock(answer, now_ms)
        if isinstance(answer, Compared | Fetched) and (answer.entries or answer.offers):
            request.is_merging = True
            self._advance(now_ms)
            return answer.entries, answer.offers
        self._flight.end(answer.sequence)
        self._advance(now_ms)
        return None

    def _note_not_given(self) -> None:
        """The peer has not merged an entry, and so has not judged it either.

        With the peer's clock, a node that is behind would take over the frontier while it may still hold a
        value that was deleted, which nobody would judge after that.
        """
        self._may_give_clock = False
        self._may_take_clock &= not self._snapshot.is_behind

    def _bury(self, give: Give, verdicts: bytes) -> None:
        """Remove what the peer has found dead, and fetch what it holds instead."""
        items: tuple[Carried | Offer, ...] = (*give.entries, *give.offers)
        for item, verdict in zip(items, verdicts, strict=False):
            if verdict == DEAD or (verdict == REPLACED and _is_one_value(item)):
                self._drop(item)
            if verdict == REPLACED:  # of any other entry a part may be alive: the merge keeps that
                hashed = self._hash_key(item.key)
                self._agenda.fetch(hashed, hashed, held=item.key)

    def _take_clock(self, answer: ClockShared, now_ms: int) -> NodeClock | None:
        if answer.part_count > CLOCK_PARTS_MAX:
            raise RemoteError(
                f"a version vector of {answer.part_count} parts: at most {CLOCK_PARTS_MAX} are allowed"
            )
        self.roots_differ_at_end = answer.root != self._store.tree.root.sum
        self._part_index += 1
        if self._part_index < max(answer.part_count, len(self._clock_parts)):
            self._share_clock(now_ms)
        else:
            self.phase = Phase.COMPLETE
        return decode_clock(answer.clock) if answer.clock and self._may_take_clock else None

    @contextmanager
    def _broken_by_errors(self) -> Iterator[None]:
        """A session whose peer breaks the protocol, or whose rows cannot be read, ends; it never hangs."""
        try:
            yield
        except (RemoteError, CorruptRowError):
            self._end(Phase.BROKEN)
            raise

    def _end(self, phase: Phase) -> None:
        """End the session, and notify the peer, so that it is free for others."""
        was_open = self.phase is not Phase.OPENING or phase is Phase.PUT_OFF
        self.phase = phase
        if was_open and (self.found_difference or phase is not Phase.COMPLETE):
            self._outbox.send(self.peer, ExchangeOver(self.session, is_busy=False))

    # -- requests

    def _advance(self, now_ms: int) -> None:
        """Keep requests in flight while there is work; share clocks when there is none."""
        window = self._flight.window
        self._turn_ms = None
        while not self._flight.is_full:
            request = self._agenda.next_request(
                self._flight.next_sequence,
                is_comparing=self._flight.is_comparing,
                batch_bytes=window.batch_bytes,
                may_give=window.may_give(now_ms),
                may_ask=window.may_ask(now_ms),
            )
            if request is None:
                self._turn_ms = window.next_turn_ms(now_ms) if len(self._agenda) else None
                break
            message, held = request
            if isinstance(message, Give):
                message = self._withholding.filter_give(message)
                if self._withholding.has_withheld:
                    self._note_not_given()
            self._flight.send(message, now_ms, held)
        if not self._flight.is_empty or self.is_over or self.phase is Phase.SHARING:
            return
        if self._turn_ms is not None:
            return
        if not self._clocks_differ:
            self._end(Phase.COMPLETE)
        elif self._may_take_clock or self._may_give_clock:
            self.phase = Phase.SHARING
            self._share_clock(now_ms)
        else:
            self._end(Phase.BROKEN)

    def _share_clock(self, now_ms: int) -> None:
        parts = self._clock_parts
        is_given = self._may_give_clock and self._part_index < len(parts)
        clock = parts[self._part_index] if is_given else b""
        root = self._store.tree.root.sum
        sequence = self._flight.next_sequence
        self._flight.send(ClockShare(self.session, sequence, self._part_index, clock, root), now_ms)


def _is_one_value(item: Carried | Offer) -> bool:
    """True for a plain ``kv`` entry. What is large is one, too, for its value."""
    is_plain = isinstance(item, Offer) or bool(peek_stamp(item.key, item.data))
    return kind_of(item.key) is Kind.KV and is_plain


_ANSWERS: dict[type, type] = {Compare: Compared, Fetch: Fetched, Give: Given, ClockShare: ClockShared}
