"""Measures how much data may be ahead of a new write on the way to one peer.

Pushes to a peer arrive in order, so a new write waits for all that are in transit. The allowance is what
the peer has just shown that it can take within ``BACKLOG_MS`` plus the link's round trip. For example, if
60 kB were acknowledged after 480 ms on a link without latency, it is 62.5 kB.

The rule is the same for every peer, whether it lags because of its link or its CPU. A measurement
expires after that same time, because a link that was fast may have become slow. Each burst therefore begins
with ``BYTES_MIN``, like TCP's slow start after an idle period.
"""

from kvgossip.replica.flow_control.delay_probe import DelayProbe, ProbeId

BACKLOG_MS = 500
"""How long earlier writes may delay a new one."""
BYTES_MIN = 16 << 10
"""The allowance without a recent measurement: ``BACKLOG_MS`` at 256 kbit/s."""
HANDOVER_BYTES = 2 << 20
"""The least allowance on a stopping node, which has little time, and no later writes to protect."""
GROWTH_MAX = 4
"""The allowance is at most this multiple of the bytes measured, because a slow link may pass a burst fast."""
DRAINED_BYTES = 2 << 10
"""The most that may be ahead of a delay probe, and the allowance while one is due."""


class Allowance:
    def __init__(self) -> None:
        self._min_delay_ms: int | None = None
        self._measured_bytes = 0
        self._expires_ms = 0
        self._floor_bytes = BYTES_MIN
        self._is_saturated = False
        """True if the last push took over half of ``BACKLOG_MS`` longer than the round trip."""
        self._probe = DelayProbe()
        self._overdue_since_ms: int | None = None
        """Since when every push has missed the target delay by more than a quarter."""

    @property
    def is_route_long(self) -> bool:
        """True if the allowance cannot even double in a round trip."""
        return self._min_delay_ms is not None and self._min_delay_ms > BACKLOG_MS

    def size(self, now_ms: int) -> int:
        if self._probe.is_due(now_ms) and self._floor_bytes != HANDOVER_BYTES:
            return DRAINED_BYTES
        return (
            max(self._measured_bytes, self._floor_bytes) if now_ms < self._expires_ms else self._floor_bytes
        )

    def push_bytes_max(self, now_ms: int, *, default_bytes: int = BYTES_MIN) -> int:
        """Return the limit on one push. A handover does not raise it: a push is useless until complete.

        A saturated link gets at least two pushes at a time, or it would be idle while the sender waits for
        each acknowledgment. Any other link may take ``default_bytes``.
        """
        if now_ms >= self._expires_ms:
            return default_bytes
        if self._is_saturated:
            return max(self._measured_bytes, BYTES_MIN) // 2
        return max(self._measured_bytes, default_bytes)

    def begin_handover(self) -> None:
        self._floor_bytes = HANDOVER_BYTES

    def record_delivery(self, size: int, *, delay_ms: int, now_ms: int) -> None:
        """Record the arrival of a push. ``size`` includes the pushes that were in transit ahead of it.

        A lower measurement counts only if the push was late, because a small push proves little.
        """
        self._min_delay_ms = delay_ms if self._min_delay_ms is None else min(self._min_delay_ms, delay_ms)
        target_ms = BACKLOG_MS + self._min_delay_ms
        measured_bytes = size * target_ms // max(delay_ms, target_ms // GROWTH_MAX)
        proven_bytes = max(self._measured_bytes, BYTES_MIN) if now_ms < self._expires_ms else BYTES_MIN
        if measured_bytes >= proven_bytes or delay_ms > target_ms:
            self._measured_bytes = measured_bytes
            self._expires_ms = now_ms + target_ms
        if 4 * delay_ms <= 5 * target_ms:
            self._overdue_since_ms = None
        elif self._overdue_since_ms is None:
            self._overdue_since_ms = now_ms
        # After a round trip, the smaller allowance would have shortened a queue.
        stays_overdue = self._overdue_since_ms is not None and now_ms - delay_ms >= self._overdue_since_ms
        self._is_saturated = delay_ms > target_ms - BACKLOG_MS // 2
        stays_small = self._is_saturated and measured_bytes < 3 * BYTES_MIN
        if 2 * size >= BYTES_MIN and (stays_overdue or stays_small):
            self._probe.record_throttled(delay_ms=delay_ms, now_ms=now_ms)

    def try_start_probe(self, probe_id: ProbeId, *, bytes_in_transit: int, now_ms: int) -> bool:
        """Return True if the caller must send a delay probe now, ahead of further pushes."""
        if bytes_in_transit > DRAINED_BYTES or not self._probe.is_due(now_ms):
            return False
        self._probe.record_sent(probe_id, now_ms)
        return True

    def handle_probe_response(self, probe_id: ProbeId, now_ms: int) -> None:
        if (base_ms := self._min_delay_ms) is not None:
            rise_ms = self._probe.measure_rise_ms(probe_id, base_delay_ms=base_ms, now_ms=now_ms)
            self._min_delay_ms = base_ms + rise_ms


def bytes_measured(size: int, *, bytes_ahead: int, delay_ms: int, head_start_ms: int) -> int:
    """Estimate how much crossed a link between a push and its acknowledgment.

    The first push ahead of it had been on its way for ``head_start_ms``. Counting all of that one would let a
    small push, sent just before a large one arrives, make a slow link look fast.
    """
    if not bytes_ahead or not head_start_ms:
        return size + bytes_ahead
    return max(size, (size + bytes_ahead) * delay_ms // (delay_ms + head_start_ms))
