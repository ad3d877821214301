"""Distinguishes a slow link from a lost message, to avoid retransmitting data that is still in transit.

``LinkBacklog`` estimates how long the large frames of both directions would occupy a slow link. On an idle
link, a timeout means that the message is lost. On a busy link, ``PushTimer`` lets the sender of a push wait
longer for the acknowledgment. That rarely delays recovery, because the runtime immediately reports the usual
cause of loss, a broken connection.
"""

from kvgossip.model.ids import Address

SLOW_BYTES_PER_MS = 32
"""256 kbit/s, the slowest link on which nothing is sent twice."""
LARGE_BYTES = 2 << 10
"""Frames below this size are not counted toward a link's backlog."""
STALL_MS_MAX = 16_000
"""The longest wait for a response on a busy link: two full batches at ``SLOW_BYTES_PER_MS``."""


class LinkBacklog:
    """For each peer with recent traffic, the time until which its link may be busy."""

    def __init__(self) -> None:
        self._busy_until_ms: dict[Address, int] = {}

    def record_frame(self, peer: Address, size: int, now_ms: int) -> None:
        """Account for a frame sent to or received from ``peer``."""
        if size < LARGE_BYTES:
            return
        if peer not in self._busy_until_ms:
            # Drop long-idle peers whenever a peer is added, which bounds the table without a timer.
            recent_ms = now_ms - STALL_MS_MAX
            self._busy_until_ms = {
                address: ms for address, ms in self._busy_until_ms.items() if ms > recent_ms
            }
        until_ms = max(self._busy_until_ms.get(peer, 0), now_ms) + size // SLOW_BYTES_PER_MS
        self._busy_until_ms[peer] = min(until_ms, now_ms + STALL_MS_MAX)

    def is_busy(self, peer: Address, since_ms: int) -> bool:
        """True if the link to ``peer`` may have been busy at ``since_ms`` or later."""
        return peer in self._busy_until_ms and self._busy_until_ms[peer] > since_ms


class PushTimer:
    """The retransmission timer for one unacknowledged push, or a series of them to the same peer."""

    def __init__(self, peer: Address, timeout_ms: int, backlog: LinkBacklog) -> None:
        self._peer = peer
        self._timeout_ms = timeout_ms
        self._backlog = backlog
        self._started_ms = 0
        self.deadline_ms = 0

    def restart(self, now_ms: int) -> None:
        """Restart the timer after sending the first push or receiving an acknowledgment."""
        self._started_ms = now_ms
        self.deadline_ms = now_ms + self._timeout_ms

    def extend(self, now_ms: int) -> bool:
        """Extend an expired deadline if the pushes may still be queued. Return False if they are lost.

        They may be queued if the link was busy at any time during the timeout that has just expired.
        """
        is_stalled = now_ms - self._started_ms >= STALL_MS_MAX
        if is_stalled or not self._backlog.is_busy(self._peer, self.deadline_ms - self._timeout_ms):
            return False
        self.deadline_ms = now_ms + self._timeout_ms
        return True
