"""Congestion control for an anti-entropy session, so that a repair fills the link without blocking it.

The session's requests compare hash ranges (``Compare``), pull entries (``Fetch``) or push them (``Give``).
``in_flight.py`` calls ``reserve`` when it sends one and ``release`` when the response arrives, and enforces
the limits computed here. With default settings, a small repair on a LAN starts with these:

    limit                 value      what it bounds
    the window            128 KiB    the bytes of all outstanding requests and their expected responses
    message_bytes_max     32 KiB     one request or response, so that none blocks a slow link for seconds
    requests_max          8          the outstanding requests, however small they are
    pending_merges_max    8          the responses that wait for the local disk

The window adapts to the speed of the link (``window_size.py``), and ``message_bytes_max`` follows it, up to
the setting ``batch_bytes_max``. ``requests_max`` grows with the round-trip time, up to the setting
``exchange_requests_max``. An operator's bandwidth limit can delay requests further.

Invariant: the responses to all outstanding requests fit in the peer's send queue, which drops any excess.
``message_bytes_max`` ensures this by dividing ``WINDOW_BYTES_MAX`` (2 MiB) among ``requests_max`` requests.
That fits even the 4 MiB queue of older releases (``runtime/transport/send_queue.py`` now holds 8 MiB). For a
peer that ignores the requested size, ``OLDER_PEER_REQUESTS_MAX`` is the bound.
"""

from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.protocol.anti_entropy.window_size import WINDOW_BYTES_MAX, WindowSize
from kvgossip.protocol.flow_control.repair_batch import LAN_REQUESTS, lan_requests_max
from kvgossip.protocol.flow_control.token_bucket import BandwidthLimit
from kvgossip.wire.messages import Compare, Compared, ExchangeMessage, Fetch, Fetched, Give

MESSAGES_PER_WINDOW = 4
"""A message takes at most a quarter of the window."""
LIMITED_MESSAGES_PER_S = 4
"""Under a bandwidth limit, a message takes at most a quarter of a second."""
MESSAGE_BYTES_MIN = 2 << 10
ROUND_TRIP_MS_PER_REQUEST = 4
"""A high-latency link is allowed one concurrent request per this much round-trip time."""
OLDER_PEER_REQUESTS_MAX = 12
"""The most concurrent requests to an older peer, which cannot be asked for smaller responses."""
_ITEM_OVERHEAD_BYTES = 6
"""The approximate encoding overhead of one entry or range in a message."""


@dataclass(frozen=True, slots=True)
class PeerLink:
    """The peer's capabilities and the bandwidth limit that applies to it."""

    supports_size_limit: bool = True
    """False for releases up to 0.3.0, which do not support a request's ``bytes_max``."""
    bandwidth: BandwidthLimit | None = None


UNLIMITED = PeerLink()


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
    """Sizes and paces the ``Compare``, ``Fetch`` and ``Give`` requests of one session."""

    def __init__(self, tuning: Tuning, link: PeerLink, *, round_trip_ms: int, missing_count: int = 0) -> None:
        """``round_trip_ms`` was measured on ``ExchangeOpen``.

        ``missing_count`` is the difference between the two nodes' row counts. A LAN normally allows
        ``LAN_REQUESTS`` requests. If more rows are missing than fit in that many batches, it allows as many
        requests as those batches take.
        """
        self._lan_requests_max = (
            lan_requests_max(tuning, missing_count) if link.supports_size_limit else LAN_REQUESTS
        )
        """How many requests may be outstanding on a link with negligible latency."""
        self.pending_merges_max = self._lan_requests_max
        """The most responses that may await their merge. It protects the disk, so it ignores the RTT."""
        self._tuning = tuning
        self._supports_size_limit = link.supports_size_limit
        self._bandwidth = link.bandwidth
        self._window = WindowSize(round_trip_ms)
        self._reserved_bytes = 0
        self._reserved_count = 0
        self._delivered_bytes = 0
        self._fill_ratios: dict[type, float] = {Compare: 0.25, Fetch: 1.0, Give: 0.0}
        """The fraction of the size limit that recent responses to each type of request have filled.

        ``reserve`` predicts the size of a response from it. It rises at once and decays gradually.
        """

    @property
    def requests_max(self) -> int:
        """The most requests that may be outstanding, whatever their size."""
        allowed = max(self._lan_requests_max, self._window.round_trip_ms // ROUND_TRIP_MS_PER_REQUEST)
        if not self._supports_size_limit:
            allowed = min(allowed, OLDER_PEER_REQUESTS_MAX)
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
        """Two requests always fit, so that the link is not idle while one response is handled."""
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
        """Reserve window space and bandwidth for ``request`` and its expected response."""
        bytes_max = self.message_bytes_max if self._supports_size_limit else self._tuning.batch_bytes_max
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
        """Release a reservation and adjust the window.

        ``elapsed_ms`` is None if it is not a valid RTT sample.
        """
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

    def _record_fill_ratio(self, request_type: type, ratio: float) -> None:
        # ``Fetch`` decays slowly: the short last response for one range is followed by full ones.
        decay = 31 / 32 if request_type is Fetch else 7 / 8
        self._fill_ratios[request_type] = max(ratio, self._fill_ratios[request_type] * decay)


def size_of(message: ExchangeMessage) -> int:
    """The approximate encoded size of a message, without encoding it."""
    size = 32  # the fixed fields
    if isinstance(message, Compared | Fetched | Give):
        size += sum([len(key) + len(data) + _ITEM_OVERHEAD_BYTES for key, data in message.entries])
    if isinstance(message, Compare | Compared):
        size += sum([len(described.fingerprints) + _ITEM_OVERHEAD_BYTES for described in message.children])
        size += sum([len(described.rows) + _ITEM_OVERHEAD_BYTES for described in message.rows])
    match message:
        case Compared():
            size += len(message.wanted) + len(message.undescribed)
        case Fetch():
            size += len(message.ranges) + len(message.after)
    return size
