"""A delay-based window: how many bytes may be in flight to or from one peer.

The shortest response time seen so far stands for an empty link. While responses take at most ``QUEUE_MS``
longer, the window doubles every round trip; otherwise it shrinks at the same pace. It therefore fills a link
with a long round trip, and queues little on a narrow one. TCP below it handles loss and fairness.
"""

from kvgossip.config import CHUNK_BYTES

WINDOW_BYTES_MIN = 2 * CHUNK_BYTES
"""One message keeps the link busy while the response to the other one is on its way."""
INITIAL_WINDOW_BYTES = 4 * CHUNK_BYTES
QUEUE_DELAY_MS = 250
"""The queueing delay that a window may cause."""
HIGH_LATENCY_MS = 50
"""A peer is distant if none of its responses has taken less than this."""


class CongestionWindow:
    """The limit for one kind of traffic with one peer. It never exceeds ``bytes_max``."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._min_delay_ms: int | None = None
        self.size = min(INITIAL_WINDOW_BYTES, bytes_max)
        self.delay_ms = 0
        """How long the latest response took."""

    @property
    def is_high_latency(self) -> bool:
        return self._min_delay_ms is not None and self._min_delay_ms >= HIGH_LATENCY_MS

    @property
    def is_low_latency(self) -> bool:
        """False if the peer is distant, and before its first response."""
        return self._min_delay_ms is not None and self._min_delay_ms < HIGH_LATENCY_MS

    def handle_response(self, size: int, *, delay_ms: int, in_flight: int) -> None:
        """``size`` bytes of ``in_flight`` have been delivered, ``delay_ms`` after their only request."""
        self.delay_ms = delay_ms
        self._min_delay_ms = delay_ms if self._min_delay_ms is None else min(self._min_delay_ms, delay_ms)
        if delay_ms > self._min_delay_ms + QUEUE_DELAY_MS:
            self.size = max(self.size - size, WINDOW_BYTES_MIN)
        elif 2 * in_flight >= self.size:  # a window that is hardly used says nothing about the link
            self.size += size
        self.size = min(self.size, self._bytes_max)
