"""Congestion control for a session, so that a repair fills the link without blocking it.

``in_flight.py`` calls ``reserve`` when it sends a request and ``release`` when the response arrives, and
enforces the limits computed here. With default settings, a small repair on a LAN starts with these:

    limit                 value      what it bounds
    the window            128 KiB    the bytes of all outstanding requests and their expected responses
    message_bytes_max     32 KiB     one request or response, so that none blocks a slow link for seconds
    requests_max          8          the outstanding requests, however small they are
    pending_merges_max    8          the responses that wait for the local disk

The window adapts to the speed of the link (``WindowSize``), and ``message_bytes_max`` follows it, up to
the setting ``batch_bytes_max``. ``requests_max`` grows with the round-trip time, up to the setting
``exchange_requests_max``. An operator's bandwidth limit can delay requests further.

Invariant: the responses to all outstanding requests fit in the peer's send queue, which drops any excess.
``message_bytes_max`` ensures this by dividing ``WINDOW_BYTES_MAX`` (2 MiB) among ``requests_max`` requests.
"""

from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.replica.flow_control.delay_probe import DelayProbe
from kvgossip.replica.flow_control.repair_batch import lan_requests_max
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.wire.messages import Compare, Compared, ExchangeMessage, Fetch, Fetched, Give

MESSAGES_PER_WINDOW = 4
"""A message takes at most a quarter of the window."""
LIMITED_MESSAGES_PER_S = 4
"""Under a bandwidth limit, a message takes at most a quarter of a second."""
MESSAGE_BYTES_MIN = 2 << 10
ROUND_TRIP_MS_PER_REQUEST = 4
"""A high-latency link is allowed one concurrent request per this much round-trip time."""
_ITEM_OVERHEAD_BYTES = 6
"""The approximate encoding overhead of one entry or range in a message."""


@dataclass(frozen=True, slots=True)
class WindowReservation:
    """The share of the window that one outstanding request holds."""

    request_bytes: int
    response_bytes: int
    """The estimated size of the response."""
    response_bytes_max: int
    """The size that the response was allowed to have."""
    delivered_before: int
    """The session's total of delivered bytes when the request was sent."""

    @property
    def largest_message_bytes(self) -> int:
        return max(self.request_bytes, self.response_bytes_max)


class RequestWindow:
    def __init__(self, tuning: Tuning, link: PeerLink, *, round_trip_ms: int, missing_count: int = 0) -> None:
        """``round_trip_ms`` was measured on ``ExchangeOpen``.

        ``missing_count`` is the difference between the two nodes' row counts. A LAN normally allows
        ``LAN_REQUESTS`` requests. If more rows are missing than fit in that many batches, it allows as many
        requests as those batches take.
        """
        self._lan_requests_max = lan_requests_max(tuning, missing_count)
        """How many requests may be outstanding on a link with negligible latency."""
        self.pending_merges_max = self._lan_requests_max
        """The most responses that may await their merge. It protects the disk, so it ignores the RTT."""
        self._tuning = tuning
        self._bandwidth = link.bandwidth
        self._window = WindowSize(round_trip_ms)
        self._probe = DelayProbe()
        self._is_draining = False
        self._reserved_bytes = 0
        self._reserved_count = 0
        self._delivered_bytes = 0
        self._fill_ratios: dict[type, float] = {Compare: 0.25, Fetch: 1.0, Give: 0.0}
        """The fraction of the size limit that recent responses to each type of request have filled.

        ``reserve`` predicts the size of a response from it. It rises at once and decays gradually.
        """

    def expect(self, entry_count: int) -> None:
        """Allow the requests of a large transfer that the row counts did not reveal."""
        self._lan_requests_max = max(self._lan_requests_max, lan_requests_max(self._tuning, entry_count))
        self.pending_merges_max = self._lan_requests_max

    @property
    def requests_max(self) -> int:
        """The most requests that may be outstanding, whatever their size."""
        allowed = max(self._lan_requests_max, self._window.round_trip_ms // ROUND_TRIP_MS_PER_REQUEST)
        return min(allowed, self._tuning.exchange_requests_max)

    @property
    def message_bytes_max(self) -> int:
        """The size at which the next request or its response is full."""
        size = min(self._window.size_bytes // MESSAGES_PER_WINDOW, WINDOW_BYTES_MAX // self.requests_max)
        if self._bandwidth is not None:
            size = min(size, self._bandwidth.bytes_per_s // LIMITED_MESSAGES_PER_S)
        return min(max(size, MESSAGE_BYTES_MIN), self._tuning.batch_bytes_max)

    @property
    def has_capacity(self) -> bool:
        """Unless a delay probe is due, two requests fit, to keep the link busy while one is handled."""
        if self._is_draining:
            return False
        return self._reserved_count < 2 or self._reserved_bytes < self._window.size_bytes

    def may_push(self, now_ms: int) -> bool:
        return self._bandwidth is None or now_ms >= self._bandwidth.next_push_at_ms

    def may_pull(self, now_ms: int) -> bool:
        return self._bandwidth is None or now_ms >= self._bandwidth.next_pull_at_ms

    def next_allowed_ms(self, now_ms: int) -> int | None:
        """Return when a throttled direction is next allowed, or None if neither is throttled."""
        if self._bandwidth is None:
            return None
        allowed_times = (self._bandwidth.next_push_at_ms, self._bandwidth.next_pull_at_ms)
        return min((at_ms for at_ms in allowed_times if at_ms > now_ms), default=None)

    def all_sent_by_ms(self, now_ms: int) -> int:
        """Return when everything pushed so far can have been transferred under the bandwidth limit."""
        return now_ms if self._bandwidth is None else max(now_ms, self._bandwidth.all_sent_by_ms)

    def reserve(self, request: Compare | Fetch | Give, now_ms: int) -> WindowReservation:
        bytes_max = self.message_bytes_max
        request_bytes = size_of(request)
        response_bytes = int(bytes_max * self._fill_ratios[type(request)])
        self._reserved_bytes += request_bytes + response_bytes
        self._reserved_count += 1
        if self._bandwidth is not None:
            offers = request.offers if isinstance(request, Give) else ()  # large entries, fetched later
            self._bandwidth.sent.charge(request_bytes + sum(offer.size for offer in offers), now_ms)
            self._bandwidth.received.charge(response_bytes, now_ms)
        return WindowReservation(request_bytes, response_bytes, bytes_max, self._delivered_bytes)

    def release(
        self,
        reservation: WindowReservation,
        request: ExchangeMessage,
        response: ExchangeMessage,
        *,
        elapsed_ms: int | None,
        now_ms: int,
    ) -> None:
        """Release a reservation and adjust the window. ``elapsed_ms`` is None without a valid RTT sample."""
        response_bytes = size_of(response)
        self._reserved_bytes -= reservation.request_bytes + reservation.response_bytes
        self._reserved_count -= 1
        if self._bandwidth is not None:
            # ``reserve`` charged an estimate. Charge or refund the difference.
            self._bandwidth.received.charge(response_bytes - reservation.response_bytes, now_ms)
        self._record_fill_ratio(type(request), response_bytes / reservation.response_bytes_max)
        delivered = reservation.request_bytes + response_bytes
        self._delivered_bytes += delivered
        if elapsed_ms is not None:
            # All that the session delivered while this request was outstanding, which shows the throughput.
            session_bytes = self._delivered_bytes - reservation.delivered_before
            self._window.adjust(
                request, elapsed_ms=elapsed_ms, own_bytes=delivered, session_bytes=session_bytes
            )
            if self._window.is_throttled:
                self._probe.record_throttled(delay_ms=elapsed_ms, now_ms=now_ms)

    def try_start_probe(self, sequence: int, now_ms: int, *, can_drain: bool) -> bool:
        """After each ``release``, return True if the caller must send a delay probe now."""
        is_due = can_drain and self._probe.is_due(now_ms)
        self._is_draining = is_due and self._reserved_count > 0
        if not is_due or self._is_draining:
            return False
        self._probe.record_sent(sequence, now_ms)
        return True

    def handle_probe_response(self, sequence: int, now_ms: int) -> None:
        base_ms = self._window.round_trip_ms
        if rise_ms := self._probe.measure_rise_ms(sequence, base_delay_ms=base_ms, now_ms=now_ms):
            self._window.raise_base_delay(rise_ms)

    def _record_fill_ratio(self, request_type: type, ratio: float) -> None:
        # ``Fetch`` decays slowly: the short last response for one range is followed by full ones.
        decay = 31 / 32 if request_type is Fetch else 7 / 8
        self._fill_ratios[request_type] = max(ratio, self._fill_ratios[request_type] * decay)


def size_of(message: ExchangeMessage) -> int:
    """The approximate encoded size of a message, without encoding it."""
    size = 32  # the fixed fields
    if isinstance(message, Compared | Fetched | Give):
        size += sum([len(entry.key) + len(entry.data) + _ITEM_OVERHEAD_BYTES for entry in message.entries])
    if isinstance(message, Compare | Compared):
        size += sum([len(described.fingerprints) + _ITEM_OVERHEAD_BYTES for described in message.children])
        size += sum([len(described.rows) + _ITEM_OVERHEAD_BYTES for described in message.rows])
    match message:
        case Compare():
            size += sum([len(each.sums) + _ITEM_OVERHEAD_BYTES for each in message.sums])
        case Compared():
            size += len(message.wanted) + len(message.undescribed)
            size += sum([len(each.added) + 2 * _ITEM_OVERHEAD_BYTES for each in message.changes])
        case Fetch():
            size += len(message.ranges) + len(message.after)
    return size


# -- the size of the window


WINDOW_BYTES_MIN = 32 << 10
"""One second at 256 kbit/s."""
INITIAL_BYTES_MIN = 128 << 10
"""The initial window on a low-latency link."""
INITIAL_BYTES_MAX = 512 << 10
INITIAL_BYTES_PER_RTT_MS = 3_500
"""How much the initial window grows per millisecond of round-trip time, up to ``INITIAL_BYTES_MAX``.

A high-latency link starts with a larger window because each growth step costs a round trip. On a slow link
the excess waits in the send queue, behind new writes.
"""
WINDOW_BYTES_MAX = 2 << 20
QUEUE_DELAY_MS = 300
"""The fixed part of the target delay. It allows for a short queue and for the jitter of busy nodes."""


class WindowSize:
    """How many bytes of requests and expected responses may be in flight.

    As in TCP Vegas (Brakmo, Peterson 1995), delay signals congestion. The *target delay* of a response is two
    round trips plus ``QUEUE_DELAY_MS``, and the window moves toward the number of bytes that the link
    delivers in that time. It grows on a high-latency link until the link is saturated, and shrinks on a
    low-bandwidth link until the queue is short.

    For example, a round trip of 50 ms gives a target delay of 400 ms. If a response takes 200 ms, during
    which the session delivers 300 KB, the window moves toward 600 KB.
    """

    def __init__(self, round_trip_ms: int) -> None:
        self.size_bytes = min(
            max(round_trip_ms * INITIAL_BYTES_PER_RTT_MS, INITIAL_BYTES_MIN), INITIAL_BYTES_MAX
        )
        self.round_trip_ms = round_trip_ms
        """The shortest response time so far, which is taken as the RTT of the idle link."""
        self._fastest_push_ms: int | None = None
        """The shortest time that a ``Give`` took. Without an early ack, it includes a commit."""
        self.is_throttled = False
        """True if the last response was late although the window is near its minimum."""

    def raise_base_delay(self, rise_ms: int) -> None:
        self.round_trip_ms += rise_ms
        if self._fastest_push_ms is not None:
            self._fastest_push_ms += rise_ms

    def adjust(
        self, request: ExchangeMessage, *, elapsed_ms: int, own_bytes: int, session_bytes: int
    ) -> None:
        """Resize the window after the response to ``request`` has taken ``elapsed_ms``.

        The request and its response carried ``own_bytes``. The whole session delivered ``session_bytes`` in
        the same time.
        """
        base_delay_ms = self._update_base_delay_ms(elapsed_ms, is_push=isinstance(request, Give))
        # The base delay is the first of the two round trips. For a push, it includes the peer's commit.
        target_delay_ms = base_delay_ms + self.round_trip_ms + QUEUE_DELAY_MS
        target_bytes = session_bytes * target_delay_ms // max(elapsed_ms, 1)
        is_late = elapsed_ms > target_delay_ms
        if not is_late and target_bytes > self.size_bytes:
            # Limit the growth per response, so that the window at most triples in a round trip.
            self.size_bytes = min(target_bytes, self.size_bytes + 2 * own_bytes, WINDOW_BYTES_MAX)
        elif is_late and target_bytes < self.size_bytes and not _is_fingerprints_only(request):
            # Shrink by at most a quarter, because one lost packet also adds delay.
            self.size_bytes = max(target_bytes, self.size_bytes * 3 // 4, WINDOW_BYTES_MIN)
        # A session that leaves most of its window unused is waiting behind other traffic, such as chunks.
        is_window_used = 2 * session_bytes >= WINDOW_BYTES_MIN
        self.is_throttled = is_late and is_window_used and self.size_bytes < 2 * WINDOW_BYTES_MIN

    def _update_base_delay_ms(self, elapsed_ms: int, *, is_push: bool) -> int:
        """Record a sample, and return the delay of this type of request without queuing."""
        self.round_trip_ms = min(self.round_trip_ms, elapsed_ms)
        if not is_push:
            return self.round_trip_ms
        self._fastest_push_ms = (
            elapsed_ms if self._fastest_push_ms is None else min(self._fastest_push_ms, elapsed_ms)
        )
        return self._fastest_push_ms


def _is_fingerprints_only(request: ExchangeMessage) -> bool:
    """Return True for a ``Compare`` without row listings, whose delay is mostly CPU time."""
    return isinstance(request, Compare) and not request.rows
