"""The histograms and labeled counters that the runtime collects for ``/metrics``."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import accumulate

LAG_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 600, 3_600)
"""Bucket bounds for replication lag, from a loopback link to a one-hour partition."""
DURATION_BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
"""Bucket bounds for durations, from a disk with a battery-backed cache to one that hangs."""


class Histogram:
    """A Prometheus histogram. One thread writes, and readers on other threads may lag slightly."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self.sum = 0.0
        self._counts = [0] * (len(bounds) + 1)

    def observe(self, value: float, count: int = 1) -> None:
        # Skipping the search keeps the timing of a cache hit below 2% of its CPU time.
        self._counts[0 if value <= self.bounds[0] else bisect_left(self.bounds, value)] += count
        self.sum += value * count

    def cumulative_buckets(self) -> list[tuple[str, float]]:
        """Return ``(upper bound, cumulative count)`` for each bucket. The last bound is ``+Inf``."""
        labels = [*map(str, map(float, self.bounds)), "+Inf"]
        return list(zip(labels, accumulate(map(float, self._counts)), strict=True))


@dataclass(frozen=True, slots=True)
class RuntimeMetrics:
    """The runtime metrics of one node. All histograms are in seconds."""

    replication_lag: Histogram = field(default_factory=lambda: Histogram(LAG_BOUNDS_S))
    commit_duration: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    loop_lag: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    read_duration: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    write_duration: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    """Both cover the HTTP requests for data, except watches."""
    redis_duration: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    writes: Counter[str] = field(default_factory=Counter)
    """Client writes by outcome: ``written`` or the reason for the rejection."""
    requests: Counter[tuple[str, str, int]] = field(default_factory=Counter)
    """HTTP requests by path, method and status, as labeled by ``api/router.py``."""
    redis_commands: Counter[str] = field(default_factory=Counter)
    """Redis commands by name. Unsupported commands count as ``unknown``."""
    redis_unsupported: Counter[str] = field(default_factory=Counter)
    """Unsupported commands by name. ``resp/unsupported.py`` limits the number of names."""
    redis_errors: Counter[str] = field(default_factory=Counter)
    """Error replies by their first word."""
    pubsub_drops: Counter[str] = field(
        default_factory=lambda: Counter({"slow-peer": 0, "unreachable-peer": 0, "slow-subscriber": 0})
    )
    """Published messages that were dropped, by reason, once for each node or subscriber."""
    redis_connections: Counter[str] = field(default_factory=Counter)
    """Redis connections that were ``accepted``, later ``closed``, or ``rejected`` at the limit."""
