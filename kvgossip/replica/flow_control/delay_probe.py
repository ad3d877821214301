"""Tells a longer route from a queue, for a sender that takes its shortest delay so far as the base delay.

After a failover to a longer route, every response looks late, and the window stays at its minimum. The same
happens on a narrow link, where a larger window would delay new writes. A throttled sender therefore lets its
data drain, like BBR's ProbeRTT (Cardwell et al. 2016), and sends an empty *delay probe* ahead of the next
data. If even the probe shows most of the added delay, its round trip is the new base delay.

A standing queue of other senders' data looks like a longer route, until a faster response corrects that.
"""

from kvgossip.model.ids import Address

PAUSE_MS_MIN = 2_000
PAUSE_MS_MAX = 8_000
"""The pause between probes doubles up to this, because each leaves a narrow link idle for a round trip."""
EXPLAINED_MS = 60_000
"""Once a probe has traced the delay to a queue, only a much longer delay causes another this soon."""

type ProbeId = int | Address
"""A probe's sequence number, or its receiver if it has none."""


class DelayProbe:
    def __init__(self) -> None:
        self._data_delay_ms = 0
        self._due_until_ms = self._paused_until_ms = 0
        self._pause_ms = PAUSE_MS_MIN
        self._pending: ProbeId | None = None
        self._sent_ms = 0
        self._explained_delay_ms = self._explained_until_ms = 0

    def record_throttled(self, *, delay_ms: int, now_ms: int) -> None:
        """Make a probe due, unless one was recently. The data in transit gets ``2 * delay_ms`` to drain."""
        self._data_delay_ms = delay_ms
        is_explained = now_ms < self._explained_until_ms and 2 * delay_ms < 3 * self._explained_delay_ms
        if now_ms >= self._paused_until_ms and not is_explained:
            self._due_until_ms = now_ms + 2 * delay_ms
            self._paused_until_ms = self._due_until_ms + self._pause_ms
            self._pause_ms = min(2 * self._pause_ms, PAUSE_MS_MAX)

    def is_due(self, now_ms: int) -> bool:
        """Return True if the sender should hold its data back, and send a probe once the link has drained."""
        return now_ms < self._due_until_ms

    def record_sent(self, probe_id: ProbeId, now_ms: int) -> None:
        self._pending, self._sent_ms, self._due_until_ms = probe_id, now_ms, 0

    def measure_rise_ms(self, probe_id: ProbeId, *, base_delay_ms: int, now_ms: int) -> int:
        """Return how much longer a response shows the route to be, or 0."""
        if probe_id != self._pending:
            return 0
        self._pending = None
        rise_ms, data_rise_ms = now_ms - self._sent_ms - base_delay_ms, self._data_delay_ms - base_delay_ms
        if 3 * rise_ms < 2 * data_rise_ms:
            self._explained_delay_ms, self._explained_until_ms = self._data_delay_ms, now_ms + EXPLAINED_MS
        # A probe that is much slower than the data has met a loss or a growing queue.
        if not 2 * data_rise_ms <= 3 * rise_ms <= 4 * data_rise_ms:
            return 0
        self._pause_ms = PAUSE_MS_MIN
        return min(rise_ms, data_rise_ms)
