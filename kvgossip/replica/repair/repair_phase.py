"""The repair phase of an exchange, on the initiator: finds the differences and transfers the entries.

It has up to three steps, and each begins when the previous one has no request in flight:

1. A ``DeltaTransfer``, if a node is far behind.
2. A ``JournalDiff``, unless descending the tree is cheap.
3. The descent, which also confirms the result of those shortcuts. ``MerkleDiff`` finds the differences in
   each response, and ``RepairQueue`` turns them into requests.

Rejected and withheld entries are reported to ``ClockSwap``, because they forbid adopting a clock.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.clock_swap import ClockSwap
from kvgossip.replica.repair.delta_transfer import DeltaState, DeltaTransfer
from kvgossip.replica.repair.full_disk_filter import FullDiskFilter
from kvgossip.replica.repair.hash_ranges import RangeView
from kvgossip.replica.repair.in_flight import NO_KEYS, InFlightRequests, KeysByHash, PendingRequest
from kvgossip.replica.repair.journal_diff import JournalDiff, is_worth_comparing
from kvgossip.replica.repair.merkle_diff import MerkleDiff
from kvgossip.replica.repair.repair_log import RepairTally
from kvgossip.replica.repair.repair_queue import DropEntry, FollowUp, HashKey, ReadRows, RepairQueue
from kvgossip.store.interface import Store
from kvgossip.wire.messages import (
    Compare,
    Compared,
    DeltaOpened,
    ExchangeOpened,
    ExchangeResponse,
    Fetch,
    Fetched,
    Give,
    Given,
    InlineEntry,
    Offer,
)


@dataclass(frozen=True, slots=True)
class ExchangeSnapshot:
    """This node's committed state, read atomically before the first comparison."""

    session: int
    salt: int
    root: int
    row_count: int
    clock: NodeClock
    clock_hash: int
    """A hash of ``clock``. If the peer reports the same hash, the clock swap is skipped."""
    gc_horizon: GcHorizon = INITIAL_HORIZON
    is_behind: bool = False
    latest_horizon: GcHorizon = INITIAL_HORIZON
    """It differs from ``gc_horizon`` only if this node is behind."""
    batch_number: int = 0
    """The last batch that had been committed. The comparison may miss the rows of later ones."""


type ReceivedEntries = tuple[tuple[InlineEntry, ...], tuple[Offer, ...]]
"""The inline entries and the offers of one response."""


class RepairPhase:
    def __init__(
        self,
        snapshot: ExchangeSnapshot,
        in_flight: InFlightRequests,
        clock_swap: ClockSwap,
        tally: RepairTally,
        *,
        store: Store,
        load: ReadRows,
        hash_key: HashKey,
        drop: DropEntry,
        tuning: Tuning,
        is_peer_full: Callable[[], bool],
        is_self_full: Callable[[], bool],
        delta_state: DeltaState,
    ) -> None:
        self.throttled_until_ms: int | None = None
        """When the bandwidth limit allows a request that is waiting."""
        self._snapshot = snapshot
        self._store = store
        self._in_flight = in_flight
        self._clock_swap = clock_swap
        self._tally = tally
        view = RangeView(store, snapshot.salt, rows_listed_max=tuning.rows_listed_max)
        self._repair_queue = RepairQueue(snapshot.session, store=store, load=load, view=view, tuning=tuning)
        self._diff = MerkleDiff(view, self._repair_queue)
        self._follow_up = FollowUp(self._repair_queue, hash_key, drop)
        self._full_disk_filter = FullDiskFilter(is_peer_full)
        self._is_peer_full = is_peer_full
        self._is_self_full = is_self_full
        self._tuning = tuning
        self._delta_state = delta_state
        self._delta: DeltaTransfer | None = None
        """The delta transfer while it runs. The repair queue waits for its end."""
        self._journal_diff: JournalDiff | None = None
        """The journal comparison, until the repairs that it has found are done."""

    @property
    def has_missed_push(self) -> bool:
        return self._repair_queue.pushes.has_missed_row

    def start(self, opened: ExchangeOpened, link: PeerLink, now_ms: int, *, roots_differ: bool) -> bool:
        """Choose the steps and send the first requests. Return True if there is nothing to repair."""
        self._repair_queue.uses_leaf_ranges = link.uses_leaf_ranges
        if roots_differ:
            stream_count = self._in_flight.window.requests_max
            self._diff.handle_opened(opened, row_count=self._snapshot.row_count, stream_count=stream_count)
        uses_delta = roots_differ and self._may_use_delta(opened)
        self._plan_journal_diff(opened, link)
        if uses_delta:
            self._open_delta(opened, now_ms)
            return False
        return self.advance(now_ms)

    def advance(self, now_ms: int) -> bool:
        """Send the requests that the window allows. Return True if no work remains."""
        if self._delta is not None:
            self._advance_delta(self._delta, now_ms)
        if self._delta is not None:
            return False
        self._send_queued_requests(now_ms)
        if not self._in_flight.is_empty or self.throttled_until_ms is not None:
            return False
        if self._journal_diff is None:
            return True
        self._journal_diff = None
        self._repair_queue.restart_at_root()
        return self.advance(now_ms)

    def handle_response(self, request: PendingRequest, response: ExchangeResponse) -> ReceivedEntries | None:
        """Queue the work that follows from a response, and return the entries to merge, if any."""
        match response:
            case DeltaOpened():
                assert self._delta is not None
                self._delta.handle_opened(response)
            case Fetched() if self._delta is not None:
                self._delta.handle_fetched(response)
            case Compared() if isinstance(request.message, Compare) and request.message.sums:
                assert self._journal_diff is not None
                self._journal_diff.handle_compared(request.message, response)
            case Compared():
                self._diff.handle_compared(response, listed_keys=request.local_keys)
                self._follow_up.push_colliding(response, request.local_keys)
            case Fetched():
                assert isinstance(request.message, Fetch)
                self._handle_fetched(request.message, response, request.local_keys)
            case Given():
                assert isinstance(request.message, Give)
                self._handle_given(request.message, response)
        # An empty step of a delta transfer takes the same path, which records its position.
        if isinstance(response, Compared | Fetched) and (response.entries or response.offers or self._delta):
            self._tally.record_received(response)
            request.is_merging = True  # it stays in flight until ``handle_merged``
            return response.entries, response.offers
        self._in_flight.remove(response.sequence)
        return None

    def handle_merged(
        self, sequence: int, *, changed_count: int, rejected_count: int, outdated_at_sender: list[Key]
    ) -> None:
        """Record the result of merging the entries that ``handle_response`` returned."""
        if rejected_count:
            self._clock_swap.record_rejected_fetch()
        if self._delta is None:
            self._repair_queue.pushes.add_keys(outdated_at_sender)
        else:  # its push or the comparison covers the outdated keys
            self._delta.handle_merged(sequence, changed_count=changed_count, rejected_count=rejected_count)

    # -- responses

    def _handle_fetched(self, fetch: Fetch, response: Fetched, local_keys: KeysByHash) -> None:
        self._follow_up.push_colliding(response, local_keys)
        if local_keys and self._is_self_full():
            # Peers withhold values from a node with a full disk, so an absent row may still exist there.
            self._clock_swap.record_withheld_fetch()
        else:
            self._follow_up.push_vanished(fetch, response, local_keys)
        self._follow_up.fetch_remainder(fetch, response, local_keys)

    def _handle_given(self, give: Give, response: Given) -> None:
        if response.rejected_count:
            self._clock_swap.record_undelivered_push()
            if self._delta is not None:
                self._delta.stop()
        self._follow_up.fetch_colliding(response)
        if self._follow_up.drop_stale(give, response.stale_decisions):
            self._clock_swap.record_undelivered_push()  # the peer has yet to check the changed row

    # -- the delta transfer

    def _may_use_delta(self, opened: ExchangeOpened) -> bool:
        """Call this while the queue holds the initial work: one item per differing child of the root."""
        local = self._snapshot
        if opened.clock_hash == local.clock_hash or not (local.row_count and opened.row_count):
            return False
        is_large = self._delta_state.is_worth_asking(
            differing_children=len(self._repair_queue), row_count=max(local.row_count, opened.row_count)
        )
        return is_large and not (self._is_self_full() or self._is_peer_full())

    def _open_delta(self, opened: ExchangeOpened, now_ms: int) -> None:
        self._delta = DeltaTransfer(
            self._snapshot.session,
            self._delta_state,
            store=self._store,
            clock=self._snapshot.clock,
            peer_row_count=opened.row_count,
            is_behind=self._snapshot.is_behind,
            tuning=self._tuning,
        )
        self._in_flight.send(self._delta.open(self._in_flight.next_sequence), now_ms)

    def _advance_delta(self, delta: DeltaTransfer, now_ms: int) -> None:
        """Send the transfer's next requests, and end it once all of its entries are durable."""
        in_flight, window = self._in_flight, self._in_flight.window
        self.throttled_until_ms = None
        if self._is_self_full() or self._is_peer_full():
            delta.stop()
        while not in_flight.is_full:
            request = delta.next_request(
                in_flight.next_sequence,
                bytes_max=window.message_bytes_max,
                may_push=window.may_push(now_ms),
                may_pull=window.may_pull(now_ms),
                is_idle=in_flight.is_empty,
            )
            if request is None:
                self.throttled_until_ms = window.next_allowed_ms(now_ms) if delta.has_requests else None
                break
            window.expect(delta.expected_count)
            self._send(request, now_ms)
        if in_flight.is_empty and not delta.has_requests:
            self._delta = None
            if delta.has_covered_both_clocks:
                self._journal_diff = None
            if delta.expected_count and self._journal_diff is None:
                self._repair_queue.restart_at_root()

    # -- the journal comparison

    def _plan_journal_diff(self, opened: ExchangeOpened, link: PeerLink) -> None:
        """Let a journal comparison replace the initial work, unless descending is cheap."""
        if is_worth_comparing(
            differing_children=len(self._repair_queue),
            row_count=min(self._snapshot.row_count, opened.row_count),
            rows_min=self._delta_state.dots_min,
            is_lan=link.uses_leaf_ranges,  # within a zone, and without a bandwidth limit
        ):
            children = self._repair_queue.take_initial_ranges()
            self._journal_diff = JournalDiff(
                self._snapshot.session, children, store=self._store, repair_queue=self._repair_queue
            )

    # -- requests

    def _send_queued_requests(self, now_ms: int) -> None:
        window, journal_diff = self._in_flight.window, self._journal_diff
        self.throttled_until_ms = None
        while not self._in_flight.is_full:
            request = self._repair_queue.next_request(
                self._in_flight.next_sequence,
                is_comparing=self._in_flight.is_comparing,
                message_bytes_max=window.message_bytes_max,
                may_push=window.may_push(now_ms),
                may_pull=window.may_pull(now_ms),
            )
            has_work = len(self._repair_queue) > 0
            if request is None and journal_diff is not None and journal_diff.has_requests:
                has_work = True
                if window.may_pull(now_ms):
                    sequence = self._in_flight.next_sequence
                    request = journal_diff.next_request(sequence, window.message_bytes_max), NO_KEYS
            if request is None:
                self.throttled_until_ms = window.next_allowed_ms(now_ms) if has_work else None
                break
            message, local_keys = request
            if isinstance(message, Give):
                message = self._full_disk_filter.filter_give(message)
                if self._full_disk_filter.has_withheld:
                    self._clock_swap.record_undelivered_push()
            self._send(message, now_ms, local_keys)

    def _send(self, request: Compare | Fetch | Give, now_ms: int, local_keys: KeysByHash = NO_KEYS) -> None:
        if isinstance(request, Give):
            self._tally.record_sent(request)
        self._in_flight.send(request, now_ms, local_keys)
