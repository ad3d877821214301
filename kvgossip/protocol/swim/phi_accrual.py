"""Phi accrual: how unlikely a peer's silence is, by the peer's own history.

phi = -log10(P(a heartbeat comes later than now)), with intervals taken as normally distributed over a bounded
window (Hayashibara, Défago, Yared, Katayama 2004). The window opens with a *prior*, so that two heartbeats
that come at once do not make the variance zero, and a peer that was heard once is judged, too. A pause, and
the observer's own stall, do not enter the window: they would teach it that silence is normal.
"""

from math import erfc, log10, sqrt

from kvgossip.config import Tuning

PRIOR_COUNT = 2
"""The weight of the prior against the intervals seen."""
PAUSE_FACTOR = 5
"""An interval longer than this many probe intervals is a pause."""
BURST_DIVISOR = 4
"""Frames that come within a probe interval divided by this belong to one heartbeat."""
RELIABLE_SAMPLES_MIN = 5
"""A history of fewer intervals than this says nothing."""
RELIABLE_MEAN_FACTOR = 2
"""A history says nothing if its mean is longer than this many probe intervals."""
PHI_MAX = 300.0
"""The greatest phi that is reported."""


class PhiHistory:
    """The heartbeats of one peer, in constant memory: the window forgets by decay."""

    __slots__ = ("_count", "_last_frame_ms", "_last_heartbeat_ms", "_mean_ms", "_variance")

    def __init__(self) -> None:
        self._last_frame_ms: int | None = None
        """When the last frame came."""
        self._last_heartbeat_ms: int | None = None
        """When the last heartbeat came: the next interval begins there."""
        self._count = 0
        self._mean_ms = 0.0
        self._variance = 0.0

    def record_frame(self, now_ms: int, tuning: Tuning) -> None:
        """A frame of the peer came at ``now_ms``."""
        self._last_frame_ms = now_ms
        if self._last_heartbeat_ms is None:
            self._last_heartbeat_ms = now_ms
            return
        interval_ms = now_ms - self._last_heartbeat_ms
        if interval_ms < tuning.probe_interval_ms // BURST_DIVISOR:
            return
        self._last_heartbeat_ms = now_ms
        if interval_ms <= PAUSE_FACTOR * tuning.probe_interval_ms:
            self._add(interval_ms, tuning.phi_window)

    def discount_stall(self, stall_ms: int) -> None:
        """This node stood still for ``stall_ms``: that time does not count as silence of the peer."""
        if self._last_frame_ms is not None and self._last_heartbeat_ms is not None:
            self._last_frame_ms += stall_ms
            self._last_heartbeat_ms += stall_ms

    def phi(self, now_ms: int, tuning: Tuning) -> float:
        """How unlikely the peer's silence is at ``now_ms``; 0 before the first heartbeat."""
        if self._last_frame_ms is None:
            return 0.0
        prior_ms = float(tuning.probe_interval_ms)
        weight = PRIOR_COUNT / (PRIOR_COUNT + self._count)
        mean_ms = weight * prior_ms + (1 - weight) * self._mean_ms
        variance = weight * (prior_ms / 2) ** 2 + (1 - weight) * self._variance
        deviation_ms = max(sqrt(variance), prior_ms / 10)
        tail_probability = erfc((now_ms - self._last_frame_ms - mean_ms) / (deviation_ms * sqrt(2))) / 2
        return min(-log10(tail_probability), PHI_MAX) if tail_probability > 0 else PHI_MAX

    def is_reliable(self, tuning: Tuning) -> bool:
        """True if the history is long and dense enough for a low phi to clear the peer of a failed probe."""
        return (
            self._count >= RELIABLE_SAMPLES_MIN
            and self._mean_ms <= RELIABLE_MEAN_FACTOR * tuning.probe_interval_ms
        )

    def _add(self, interval_ms: int, window: int) -> None:
        """Exact while the window fills, exponentially forgetting from then on (Welford 1962; West 1979)."""
        self._count = min(self._count + 1, window)
        weight = 1 / self._count
        difference_ms = interval_ms - self._mean_ms
        self._mean_ms += weight * difference_ms
        self._variance = (1 - weight) * (self._variance + weight * difference_ms**2)
