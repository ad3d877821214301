"""A delay-based congestion window: how many bytes may be in flight to or from one peer.

The shortest response time so far is taken as the delay of an idle link. While responses take at most
``QUEUE_DELAY_MS`` longer, the window doubles every round trip; otherwise it shrinks at the same rate. It
therefore saturates a high-latency link and keeps the queue short on a low-bandwidth one. The underlying TCP
connection handles loss and fairness.

A route may change to one with a longer round trip, which looks like a queue that never drains. The spacing of
responses tells the two apart (packet pair, Keshav 1991): on a narrow link, each takes long to transmit. If
the window is at its minimum and late responses still arrive close together, their delay is the new baseline.
"""

from kvgossip.config import CHUNK_BYTES

WINDOW_BYTES_MIN = 2 * CHUNK_BYTES
"""One message keeps the link busy while the response to the other one is on its way."""
INITIAL_WINDOW_BYTES = 4 * CHUNK_BYTES
QUEUE_DELAY_MS = 250
"""The queueing delay that a window may cause."""
FAST_BYTES_PER_MS = 1_000
"""At 8 Mbit/s, the smallest window causes only half of ``QUEUE_DELAY_MS``."""


class CongestionWindow:
    """The limit for one kind of traffic with one peer. It never exceeds ``bytes_max``."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._min_delay_ms: int | None = None
        self._responded_ms = 0
        self.size = min(INITIAL_WINDOW_BYTES, bytes_max)
        self.delay_ms = 0

    def handle_response(self, size: int, *, delay_ms: int, in_flight: int, now_ms: int) -> None:
        """Adjust the window after ``size`` of the ``in_flight`` bytes were delivered.

        ``delay_ms`` is the time since their request, which must not have been retransmitted.
        """
        self.delay_ms = delay_ms
        self._min_delay_ms = delay_ms if self._min_delay_ms is None else min(self._min_delay_ms, delay_ms)
        is_link_fast = size >= FAST_BYTES_PER_MS * (now_ms - self._responded_ms + 1)
        self._responded_ms = now_ms
        if delay_ms > self._min_delay_ms + QUEUE_DELAY_MS:
            if is_link_fast and in_flight <= WINDOW_BYTES_MIN:
                self._min_delay_ms = delay_ms
            self.size = max(self.size - size, WINDOW_BYTES_MIN)
        elif 2 * in_flight >= self.size:  # a window that is hardly used says nothing about the link
            self.size += size
        self.size = min(self.size, self._bytes_max)
