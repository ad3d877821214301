"""The initiator of an exchange: moves the session through its phases.

The session opens by comparing the Merkle roots, and ``RepairPhase`` then repairs the differences. When no
work remains, ``ClockSwap`` decides which clocks may be adopted. ``InFlightRequests`` sends every request.

Both nodes normally have the same GC horizon. Otherwise a collected row would look like a missing one. For
example, A is cut off while B deletes a key and collects the tombstone. A is behind and still has the value,
so B must check A's entries for deleted values. A must be the initiator, because ``ExchangeOpen`` is the
message that asks for this check. If A has also collected a delete that B has missed, both nodes are behind,
and A checks B's entries too (``is_peer_behind``).

Invariant: an unfinished session always has a request in flight, has a merge in progress, or is waiting for
the bandwidth limit.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, RemoteError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.gc.horizon import NO_HORIZON
from kvgossip.model.ids import Address, Key
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.clock_swap import ClockSwap
from kvgossip.replica.repair.delta_transfer import DeltaState
from kvgossip.replica.repair.in_flight import InFlightRequests, PendingRequest
from kvgossip.replica.repair.repair_log import Outcome, RepairTally
from kvgossip.replica.repair.repair_phase import ExchangeSnapshot, ReceivedEntries, RepairPhase
from kvgossip.replica.repair.repair_queue import DropEntry, HashKey, ReadRows
from kvgossip.store.interface import Store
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
    ExchangeResponse,
    Fetch,
    Fetched,
    Give,
    Given,
)


class ExchangePhase(Enum):
    """The state of a session: the three phases in order, and then the three ways to end."""

    OPENING = auto()
    REPAIRING = auto()
    SHARING_CLOCKS = auto()
    COMPLETE = auto()
    FAILED = auto()
    POSTPONED = auto()
    """One side is busy with another exchange. The scheduler retries soon."""


class Exchange:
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
        delta_state: DeltaState | None = None,
    ) -> None:
        """Start the session by sending ``ExchangeOpen``.

        ``load`` reads the rows to push, and ``drop`` removes a local row that the peer identifies as deleted.
        ``is_peer_full`` and ``is_self_full`` report a full disk.
        """
        self.peer = peer
        self.session = snapshot.session
        self.batch_number = snapshot.batch_number
        self.phase = ExchangePhase.OPENING
        self.found_difference = False
        self.repaired_count = 0
        self.tally = RepairTally(peer, now_ms)
        self.roots_differ_at_end = False
        """True if the roots still differed at the clock swap, usually because of concurrent writes."""
        self.is_peer_behind = False
        """True if the peer turns out to be behind as well. This is checked only if this node is behind.

        The caller must then check the fetched entries for values that this node has deleted, and push
        tombstones for those.
        """
        self._snapshot = snapshot
        self._store = store
        self._outbox = outbox
        self._in_flight = InFlightRequests(
            peer, snapshot.session, tuning=tuning, outbox=outbox, now_ms=now_ms
        )
        self._is_self_full = is_self_full
        self._clock_swap = ClockSwap(snapshot.clock, is_behind=snapshot.is_behind)
        self._clocks_differ = True
        self._repair = RepairPhase(
            snapshot,
            self._in_flight,
            self._clock_swap,
            self.tally,
            store=store,
            load=load,
            hash_key=hash_key,
            drop=drop,
            tuning=tuning,
            is_peer_full=is_peer_full,
            is_self_full=is_self_full,
            delta_state=delta_state or DeltaState(),
        )
        self._in_flight.send(
            ExchangeOpen(
                snapshot.session,
                snapshot.salt,
                snapshot.root,
                snapshot.row_count,
                snapshot.clock_hash,
                snapshot.gc_horizon.id,
                snapshot.is_behind,
                snapshot.latest_horizon.id if snapshot.is_behind else NO_HORIZON,
            ),
            now_ms,
        )

    @property
    def has_started(self) -> bool:
        return self.phase is not ExchangePhase.OPENING

    @property
    def is_finished(self) -> bool:
        return self.phase in (ExchangePhase.COMPLETE, ExchangePhase.FAILED, ExchangePhase.POSTPONED)

    @property
    def is_receiving(self) -> bool:
        """True while the session fetches entries, or may still begin to."""
        return self.phase is ExchangePhase.REPAIRING

    def has_open_timed_out(self, now_ms: int) -> bool:
        """Return True if ``ExchangeOpen`` has timed out and no other frame has arrived from the peer."""
        return self.phase is ExchangePhase.OPENING and self._in_flight.session_timeout.is_silent(now_ms)

    @property
    def has_received_all(self) -> bool:
        """True if the session is complete, and no entry of the peer was rejected or withheld."""
        is_repaired = not self.has_rejected_entry and not self._is_self_full()
        return self.phase is ExchangePhase.COMPLETE and (is_repaired or not self.found_difference)

    @property
    def has_rejected_entry(self) -> bool:
        """True if an entry of the peer was not merged. With equal clocks, the session can still complete."""
        return not self._clock_swap.may_adopt_clock

    @property
    def outcome(self) -> Outcome:
        """Whether a finished session has repaired every difference, in both directions."""
        is_complete = self.has_received_all and self._clock_swap.may_send_clock
        return Outcome.COMPLETE if is_complete else Outcome.INCOMPLETE

    @property
    def common_clock(self) -> NodeClock | None:
        """The node clock that both nodes are known to have committed, or None.

        It is known only if the clocks were equal from the start. A clock swap is no proof, because the peer
        responds to ``ClockShare`` before it commits the received clock.
        """
        return None if self._clocks_differ else self._snapshot.clock

    # -- inputs

    def handle_opened(
        self, opened: ExchangeOpened, now_ms: int, *, may_receive: bool = True, link: PeerLink
    ) -> None:
        """Process the peer's Merkle root and, if the roots differ, the first level of its tree.

        The caller passes ``may_receive=False`` to forbid fetching, for example because another exchange is
        delivering entries. If the roots differ, this exchange is then postponed. Raises ``RemoteError`` or
        ``CorruptRowError``, which fails the session.
        """
        if self.phase is not ExchangePhase.OPENING:
            return
        local = self._snapshot
        self.found_difference = opened.root != local.root or opened.row_count != local.row_count
        if self.found_difference and not may_receive:
            self._postpone()
            return
        with self._fail_on_error():
            # A lower bound on the number of rows to transfer, in either direction.
            missing_count = abs(opened.row_count - self._snapshot.row_count)
            self._in_flight.handle_opened(link, now_ms, missing_count=missing_count)
            self._compare_clocks(opened)
            self.phase = ExchangePhase.REPAIRING
            if self._repair.start(opened, link, now_ms, roots_differ=self.found_difference):
                self._finish_repair(now_ms)

    def handle_response(self, response: ExchangeResponse, now_ms: int) -> ReceivedEntries | NodeClock | None:
        """Process a response, and return the entries or the clock that the replica must merge, if any.

        After merging entries, the caller must call ``handle_merged``. Raises ``RemoteError`` if the response
        does not match its request, or ``CorruptRowError``. Either fails the session.
        """
        if self.is_finished or self.phase is ExchangePhase.OPENING:
            return None
        request = self._in_flight.match_response(response, now_ms)
        if request is None:
            return None
        with self._fail_on_error():
            return self._process_response(request, response, now_ms)

    def handle_merged(
        self,
        sequence: int,
        *,
        changed_count: int,
        rejected_count: int,
        outdated_at_sender: list[Key],
        now_ms: int,
    ) -> None:
        """Continue once the entries of a response are durable.

        Of those entries, ``changed_count`` changed the local state and ``rejected_count`` were not merged.
        ``outdated_at_sender`` lists the keys whose merged state must be pushed back. Raises
        ``CorruptRowError``, which fails the session.
        """
        if not self._in_flight.remove(sequence) or self.is_finished:
            return
        self.repaired_count += changed_count
        self.tally.has_changed_rows = self.repaired_count > 0
        self._repair.handle_merged(
            sequence,
            changed_count=changed_count,
            rejected_count=rejected_count,
            outdated_at_sender=outdated_at_sender,
        )
        with self._fail_on_error():
            self._advance(now_ms)

    def handle_early_ack(self, sequences: tuple[int, ...], now_ms: int) -> None:
        """Send more while the peer commits. Raises ``CorruptRowError``, which fails the session."""
        if self.phase is ExchangePhase.REPAIRING:
            for sequence in sequences:
                self._in_flight.handle_early_ack(sequence, now_ms)
            with self._fail_on_error():
                self._advance(now_ms)

    def abort(self) -> None:
        """Fail the session. Entries that were already merged are kept, but no clock is adopted."""
        if not self.is_finished:
            self._fail()

    def handle_closed(self, *, is_busy: bool) -> None:
        """End the session because the peer has declined it or, as after a restart, no longer knows it."""
        if not self.is_finished:
            self.phase = ExchangePhase.POSTPONED if is_busy else ExchangePhase.FAILED

    def handle_peer_activity(self, now_ms: int) -> None:
        self._in_flight.session_timeout.handle_peer_activity(now_ms)

    def handle_chunk_requested(self, key: Key, now_ms: int) -> None:
        self._in_flight.handle_chunk_requested(key, now_ms)

    def handle_connected(self, now_ms: int) -> None:
        self._in_flight.handle_connected(now_ms)

    def handle_reconnected(self, now_ms: int) -> None:
        """Resend the lost requests of a running session, and postpone an unopened one.

        Gossip is offering the peer the batches that it has missed, and both would deliver the same entries.
        """
        if self.phase is ExchangePhase.OPENING:
            self.handle_closed(is_busy=True)
        else:
            self._in_flight.handle_reconnected(now_ms)

    def handle_send_failed(self) -> None:
        """Record that frames were dropped. An unopened session fails, because other peers are waiting."""
        if self.phase is ExchangePhase.OPENING:
            self._fail()
        self._in_flight.session_timeout.handle_send_failed()

    def resume(self, now_ms: int) -> None:
        """Send the requests that were throttled, if the bandwidth limit now allows them.

        Raises ``CorruptRowError``, which fails the session.
        """
        if self.phase is ExchangePhase.REPAIRING and self._repair.throttled_until_ms is not None:
            with self._fail_on_error():
                self._advance(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        if self.is_finished:
            return
        if not self._in_flight.handle_timer(now_ms):
            self._fail()

    def next_deadline_ms(self) -> int | None:
        if self.is_finished:
            return None
        deadline_ms = self._in_flight.next_deadline_ms()
        throttled_until_ms = self._repair.throttled_until_ms
        return deadline_ms if throttled_until_ms is None else min(deadline_ms, throttled_until_ms)

    def check_invariants(self) -> None:
        self._in_flight.check_invariants()
        can_progress = not self._in_flight.is_empty or self._repair.throttled_until_ms is not None
        assert self.is_finished or can_progress, "a session that nothing will move again"

    # -- responses

    def _compare_clocks(self, opened: ExchangeOpened) -> None:
        self._clocks_differ = opened.clock_hash != self._snapshot.clock_hash
        if opened.clock:  # the peer sends its clock only to an initiator that is behind
            writes_in_horizon = self._snapshot.latest_horizon.seen
            self.is_peer_behind = not decode_clock(opened.clock).includes(writes_in_horizon)

    def _process_response(
        self, request: PendingRequest, response: ExchangeResponse, now_ms: int
    ) -> ReceivedEntries | NodeClock | None:
        if type(response) is not _RESPONSE_TYPES[type(request.message)]:
            raise RemoteError(
                f"{type(response).__name__} is not a response to {type(request.message).__name__}"
            )
        if isinstance(response, ClockShared):
            self._in_flight.remove(response.sequence)
            return self._handle_clock_part(response, now_ms)
        received = self._repair.handle_response(request, response)
        self._advance(now_ms)
        return received

    def _handle_clock_part(self, response: ClockShared, now_ms: int) -> NodeClock | None:
        """Swap the next clock part or complete the session. Return the peer's clock, if it is adopted."""
        self._clock_swap.handle_response(response)
        self.roots_differ_at_end = response.root != self._store.tree.root.sum
        if self._clock_swap.has_more_parts:
            self._share_clock(now_ms)
            return None
        self.phase = ExchangePhase.COMPLETE  # ``ClockShare`` has already released the peer
        return self._clock_swap.clock_to_adopt

    @contextmanager
    def _fail_on_error(self) -> Iterator[None]:
        """Fail the session on a protocol violation or an unreadable row, so that it never hangs."""
        try:
            yield
        except RemoteError, CorruptRowError:
            self._fail()
            raise

    # -- ending the session

    def _complete_without_clock_swap(self) -> None:
        self.phase = ExchangePhase.COMPLETE
        if self.found_difference:  # with equal roots, the session blocks nothing on the peer
            self._release_peer()

    def _postpone(self) -> None:
        self.phase = ExchangePhase.POSTPONED
        self._release_peer()

    def _fail(self) -> None:
        was_accepted = self.has_started  # the peer has responded to ``ExchangeOpen``
        self.phase = ExchangePhase.FAILED
        if was_accepted:
            self._release_peer()

    def _release_peer(self) -> None:
        """Tell the peer that the session is over, so that it is free for others."""
        self._outbox.send(self.peer, ExchangeOver(self.session, is_busy=False))

    # -- requests

    def _advance(self, now_ms: int) -> None:
        if self._repair.advance(now_ms) and self.phase is ExchangePhase.REPAIRING:
            self._finish_repair(now_ms)

    def _finish_repair(self, now_ms: int) -> None:
        """Swap the clocks if they differ. The session fails if neither node may adopt the other's."""
        if self.is_peer_behind and self._repair.has_missed_push:
            self._clock_swap.record_missed_tombstone()
        if not self._clocks_differ:
            self._complete_without_clock_swap()
        elif self._clock_swap.is_possible:
            self.phase = ExchangePhase.SHARING_CLOCKS
            self._share_clock(now_ms)
        else:
            self._fail()

    def _share_clock(self, now_ms: int) -> None:
        request = self._clock_swap.next_request(
            session=self.session, sequence=self._in_flight.next_sequence, root=self._store.tree.root.sum
        )
        self._in_flight.send(request, now_ms)


_RESPONSE_TYPES: dict[type, type] = {
    DeltaOpen: DeltaOpened,
    Compare: Compared,
    Fetch: Fetched,
    Give: Given,
    ClockShare: ClockShared,
}
