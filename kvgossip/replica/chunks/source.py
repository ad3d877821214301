"""Requests the chunks of offered entries from one peer, and retransmits lost requests.

All transfers from one peer share a congestion window and a retransmission timer. They wait in three FIFO
queues:

* *small*: entries of less than one chunk, which go first.
* *large*: entries of one chunk or more.
* *paced*: entries of either size under a bandwidth limit. Waiting for that limit causes no timeout.

Any chunk from the peer restarts the timer. On a timeout, the fetcher calls ``count_failed_try``, removes the
transfers that give up or change their source, and calls ``retransmit_with_backoff`` for the rest.

The first timeout retransmits only one request, because the other chunks may still be in transit. Each timeout
doubles both the next wait and, on an idle link, the number of requests to retransmit.
"""

from collections import deque
from dataclasses import dataclass, field
from itertools import islice

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.replica.flow_control.congestion_window import CongestionWindow
from kvgossip.replica.flow_control.retransmission import STALL_MS_MAX
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import Chunk, ChunkAsk, Offer

TIMEOUT_FACTOR_MAX = 4
"""Backoff lengthens the timeout by at most this factor."""
BACKOFF_EXPONENT_MAX = 5
"""A timeout retransmits at most 2 to this power of requests."""


@dataclass(slots=True, eq=False)
class Transfer:
    offer: Offer
    peer: Address
    bandwidth: BandwidthLimit | None
    chunks: dict[int, bytes] = field(default_factory=dict)
    unrequested: deque[int] = field(default_factory=deque)
    """The offsets of missing chunks that have not been requested from ``peer``."""
    alternate: Address | None = None
    """Another peer that offered this version."""
    tries: int = 0
    """Timeouts since its source last delivered a chunk of any entry. Too many fail the transfer."""

    @property
    def is_small(self) -> bool:
        return self.offer.size < CHUNK_BYTES

    @property
    def has_begun(self) -> bool:
        return len(self.unrequested) < len(self.offsets)

    @property
    def received_bytes(self) -> int:
        return sum(map(len, self.chunks.values()))

    @property
    def offsets(self) -> range:
        return range(0, self.offer.size, CHUNK_BYTES)

    def size_at(self, offset: int) -> int:
        return min(CHUNK_BYTES, self.offer.size - offset)


@dataclass(slots=True)
class _ChunkRequest:
    """A request for a chunk that has not arrived."""

    sent_ms: int
    is_retransmission: bool


class ChunkSource:
    """The transfers from one peer. A transfer stays in its queue while it has chunks left to request."""

    def __init__(
        self, address: Address, window: CongestionWindow, tuning: Tuning, outbox: Outbox, now_ms: int
    ) -> None:
        self.address = address
        self.window = window
        self.resume_at_ms: int | None = None
        """When the bandwidth limit allows the next request. None unless only that limit is delaying it."""
        self._tuning = tuning
        self._outbox = outbox
        self._small: deque[Transfer] = deque()
        self._large: deque[Transfer] = deque()
        self._paced: deque[Transfer] = deque()
        self._requests: dict[tuple[Transfer, int], _ChunkRequest] = {}
        """By transfer and offset, in the order in which they were last sent."""
        self._bytes_in_flight = 0
        self._timed_out: set[Transfer] = set()
        """The transfers whose ``tries`` are reset by the next chunk."""
        self._backoff_exponent = 0
        """Timeouts since the last chunk that arrived without a retransmission."""
        self._waiting_since_ms = now_ms

    @property
    def has_requests(self) -> bool:
        return bool(self._requests)

    @property
    def is_idle(self) -> bool:
        """After ``fill_window``, True if nothing is left. Only paced transfers wait without a request."""
        return not self._requests and not self._paced

    # -- transfers

    def add(self, transfer: Transfer, *, is_next: bool = False) -> None:
        """Queue the missing chunks of ``transfer``: last, or ahead of all transfers that have not begun."""
        transfer.unrequested = deque(offset for offset in transfer.offsets if offset not in transfer.chunks)
        queue = self._queue_of(transfer)
        if is_next:
            queue.insert(1 if queue and queue[0].has_begun else 0, transfer)
        else:
            queue.append(transfer)
        if transfer.tries:
            self._timed_out.add(transfer)

    def prioritize(self, transfer: Transfer) -> None:
        """Move a queued transfer ahead of all that have not begun."""
        if transfer.unrequested:
            queue = self._queue_of(transfer)
            queue.remove(transfer)
            queue.insert(1 if queue and queue[0].has_begun and not transfer.has_begun else 0, transfer)

    def find_waiting(self, key: Key) -> Offer | None:
        waiting = (transfer.offer for transfer in self._large if not transfer.has_begun)
        return next((offer for offer in waiting if offer.key == key), None)

    def remove(self, removed: set[Transfer]) -> None:
        self._small = deque(transfer for transfer in self._small if transfer not in removed)
        self._large = deque(transfer for transfer in self._large if transfer not in removed)
        self._paced = deque(transfer for transfer in self._paced if transfer not in removed)
        self._requests = {
            (transfer, offset): request
            for (transfer, offset), request in self._requests.items()
            if transfer not in removed
        }
        self._bytes_in_flight = sum(transfer.size_at(offset) for transfer, offset in self._requests)
        self._timed_out -= removed

    def handle_limit_lifted(self, transfer: Transfer) -> None:
        if transfer.unrequested:
            self._paced.remove(transfer)
            self._queue_of(transfer).append(transfer)

    def fill_window(self, now_ms: int) -> None:
        """Request as many chunks as the window allows.

        Small entries may exceed the window by a chunk, so they never wait for large ones. Each queue always
        has one request in flight, so none starves.
        """
        if not self._requests:
            self._waiting_since_ms = now_ms
        while self._small and (
            self._bytes_in_flight < self.window.size + CHUNK_BYTES or not self._has_request_from(self._small)
        ):
            self._request_next(self._small, now_ms)
        while self._large and (self._has_room_for_chunk or not self._has_request_from(self._large)):
            self._request_next(self._large, now_ms)
        self._fill_paced(now_ms)

    # -- chunks

    def record_progress(self, transfer: Transfer, chunk: Chunk, now_ms: int) -> None:
        """Restart the timer and adjust the window, because this peer has sent ``chunk``."""
        self._waiting_since_ms = now_ms
        while self._timed_out:
            self._timed_out.pop().tries = 0
        request = self._requests.get((transfer, chunk.offset))
        # As in TCP, a retransmission gives no RTT sample. Nor does an empty chunk ("this version is gone").
        if request is None or request.is_retransmission or not chunk.data:
            return
        self._backoff_exponent = 0
        delay_ms = now_ms - request.sent_ms
        self.window.handle_response(
            len(chunk.data), delay_ms=delay_ms, in_flight=self._bytes_in_flight, now_ms=now_ms
        )
        # The timer cannot notice a lost chunk while others keep arriving. So resend every request that is
        # older than the one just answered by more than a slow link can explain (``STALL_MS_MAX``).
        while self._oldest_request.sent_ms < request.sent_ms - STALL_MS_MAX:
            self._retransmit(1, now_ms)

    def mark_received(self, transfer: Transfer, offset: int) -> None:
        """Stop asking for a chunk that has arrived, from whichever peer.

        The chunk may still be in ``unrequested``. It then answers a request from before the transfer changed
        its source or was suspended.
        """
        if self._requests.pop((transfer, offset), None) is not None:
            self._bytes_in_flight -= transfer.size_at(offset)
        else:
            transfer.unrequested.remove(offset)
            if not transfer.unrequested:
                self._queue_of(transfer).remove(transfer)

    # -- retransmission

    def timeout_at_ms(self) -> int:
        """Return when the outstanding requests time out. Meaningful only if ``has_requests``.

        The timeout is twice the measured response time, but at least ``exchange_timeout_ms``. Backoff raises
        it up to ``STALL_MS_MAX``, the longest wait that a slow but working link can explain.
        """
        minimum_ms = self._tuning.exchange_timeout_ms
        maximum_ms = max(minimum_ms, STALL_MS_MAX)
        backoff_factor = min(1 << self._backoff_exponent, TIMEOUT_FACTOR_MAX)
        timeout_ms = max(minimum_ms, 2 * self.window.delay_ms) * backoff_factor
        return self._waiting_since_ms + min(timeout_ms, maximum_ms)

    def count_failed_try(self, transfers: list[Transfer]) -> None:
        """Count a timeout against each of ``transfers``, until the next chunk resets their ``tries``."""
        for transfer in transfers:
            transfer.tries += 1
        self._timed_out.update(transfers)

    def retransmit_with_backoff(self, now_ms: int, *, is_link_busy: bool) -> None:
        """Resend the oldest requests, and restart the timer with a longer timeout.

        ``is_link_busy`` means that recently sent data may still occupy the link.
        """
        # On a busy link the chunks may just be delayed. On an idle link, resend twice as many each time.
        resend_count = 1 if is_link_busy else 1 << self._backoff_exponent
        self._retransmit(resend_count, now_ms)
        self._waiting_since_ms = now_ms
        self._backoff_exponent = min(self._backoff_exponent + 1, BACKOFF_EXPONENT_MAX)

    def retransmit_all(self, now_ms: int) -> None:
        """Resend every request after a reconnect, because the frames on the old connection are lost."""
        self._waiting_since_ms = now_ms
        self._backoff_exponent = 0
        self._retransmit(len(self._requests), now_ms)

    # -- invariants

    def check_invariants(self) -> None:
        assert self._requests or self.resume_at_ms is not None
        assert self._bytes_in_flight == sum(transfer.size_at(offset) for transfer, offset in self._requests)
        # The window may be exceeded by under two chunks of small entries, and one of each other queue.
        assert self._bytes_in_flight < (self._tuning.chunks_in_flight_max + 4) * CHUNK_BYTES

    def check_transfer(self, transfer: Transfer) -> None:
        """Assert that each chunk is either received, requested or unrequested."""
        requested = [offset for other, offset in self._requests if other is transfer]
        assert sorted([*transfer.chunks, *requested, *transfer.unrequested]) == list(transfer.offsets)
        assert bool(transfer.unrequested) == (transfer in self._queue_of(transfer))

    # -- private

    @property
    def _has_room_for_chunk(self) -> bool:
        return self._bytes_in_flight + CHUNK_BYTES <= self.window.size

    def _has_request_from(self, queue: deque[Transfer]) -> bool:
        return any(self._queue_of(transfer) is queue for transfer, _ in self._requests)

    @property
    def _oldest_request(self) -> _ChunkRequest:
        return next(iter(self._requests.values()))

    def _queue_of(self, transfer: Transfer) -> deque[Transfer]:
        if transfer.bandwidth is not None:
            return self._paced
        return self._small if transfer.is_small else self._large

    def _fill_paced(self, now_ms: int) -> None:
        self.resume_at_ms = None
        while self._paced and (self._has_room_for_chunk or not self._has_request_from(self._paced)):
            transfer = self._paced[0]
            assert transfer.bandwidth is not None
            if now_ms < transfer.bandwidth.next_pull_at_ms:
                self.resume_at_ms = transfer.bandwidth.next_pull_at_ms
                return
            # Charge the token bucket now. Waiting for the chunk would let a whole window exceed the limit.
            transfer.bandwidth.received.charge(transfer.size_at(transfer.unrequested[0]), now_ms)
            self._request_next(self._paced, now_ms)

    def _request_next(self, queue: deque[Transfer], now_ms: int) -> None:
        transfer = queue[0]
        offset = transfer.unrequested.popleft()
        if not transfer.unrequested:
            queue.popleft()
        self._bytes_in_flight += transfer.size_at(offset)
        self._send(transfer, offset, _ChunkRequest(now_ms, is_retransmission=transfer.tries > 0))

    def _retransmit(self, count: int, now_ms: int) -> None:
        for transfer, offset in list(islice(self._requests, count)):
            del self._requests[transfer, offset]
            self._send(transfer, offset, _ChunkRequest(now_ms, is_retransmission=True))

    def _send(self, transfer: Transfer, offset: int, request: _ChunkRequest) -> None:
        self._requests[transfer, offset] = request
        self._outbox.send(self.address, ChunkAsk(transfer.offer.key, transfer.offer.digest, offset))
