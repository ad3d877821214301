"""The phi accrual failure detector: rates a peer's silence against its heartbeat history.

phi = -log10(P(a heartbeat arrives later than now)), where the intervals are assumed to be normally
distributed (Hayashibara, Défago, Yared, Katayama 2004). In place of the paper's sliding window, we keep a
moving mean and variance over roughly the last ``phi_window`` intervals.

The estimate starts from a *prior*, so that two heartbeats in quick succession cannot make the variance zero,
and phi is defined after a single heartbeat. Long pauses and local stalls are left out, because they would
make silence look normal.
"""

from math import erfc, log10, sqrt

from kvgossip.config import Tuning

PRIOR_COUNT = 2
"""The weight of the prior, as a number of samples."""
PAUSE_FACTOR = 5
"""An interval longer than this many probe intervals is a pause."""
BURST_DIVISOR = 4
"""Frames that are closer together than the probe interval divided by this count as one heartbeat."""
RELIABLE_SAMPLES_MIN = 5
"""A history with fewer intervals than this is unreliable."""
RELIABLE_MEAN_FACTOR = 2
"""A history is unreliable if its mean exceeds this many probe intervals."""
PHI_MAX = 300.0


class PhiHistory:
    """The heartbeat statistics of one peer. Exponential decay keeps the memory constant."""

    __slots__ = ("_count", "_last_frame_ms", "_last_heartbeat_ms", "_mean_ms", "_variance")

    def __init__(self) -> None:
        self._last_frame_ms: int | None = None
        self._last_heartbeat_ms: int | None = None
        """The start of the current interval."""
        self._count = 0
        self._mean_ms = 0.0
        self._variance = 0.0

    def record_frame(self, now_ms: int, tuning: Tuning) -> None:
        """Count any frame from the peer as a heartbeat. There are no dedicated heartbeat messages."""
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
        """Exclude a local stall of ``stall_ms`` from the peer's current silence."""
        if self._last_frame_ms is not None and self._last_heartbeat_ms is not None:
            self._last_frame_ms += stall_ms
            self._last_heartbeat_ms += stall_ms

    def phi(self, now_ms: int, tuning: Tuning) -> float:
        """Return the suspicion level at ``now_ms``, or 0 before the first heartbeat."""
        if self._last_frame_ms is None:
            return 0.0
        # The prior has a mean of one probe interval and a standard deviation of half an interval.
        prior_ms = float(tuning.probe_interval_ms)
        weight = PRIOR_COUNT / (PRIOR_COUNT + self._count)
        mean_ms = weight * prior_ms + (1 - weight) * self._mean_ms
        variance = weight * (prior_ms / 2) ** 2 + (1 - weight) * self._variance
        # Without a minimum deviation, a very regular peer would be suspected after the slightest delay.
        deviation_ms = max(sqrt(variance), prior_ms / 10)
        tail_probability = erfc((now_ms - self._last_frame_ms - mean_ms) / (deviation_ms * sqrt(2))) / 2
        return min(-log10(tail_probability), PHI_MAX) if tail_probability > 0 else PHI_MAX

    def is_reliable(self, tuning: Tuning) -> bool:
        """Return True if the history is long and dense enough for a low phi to override a failed probe."""
        return (
            self._count >= RELIABLE_SAMPLES_MIN
            and self._mean_ms <= RELIABLE_MEAN_FACTOR * tuning.probe_interval_ms
        )

    def _add(self, interval_ms: int, window: int) -> None:
        """Update mean and variance: exactly until the window is full, then with exponential decay.

        See Welford 1962 and West 1979.
        """
        self._count = min(self._count + 1, window)
        weight = 1 / self._count
        difference_ms = interval_ms - self._mean_ms
        self._mean_ms += weight * difference_ms
        self._variance = (1 - weight) * (self._variance + weight * difference_ms**2)
