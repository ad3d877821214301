"""What the runtime measures of itself, beside the counters of its parts."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import accumulate

# MERGED: A histogram for ``/metrics``: counts by upper bound, their number and their sum.

LAG_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 600, 3_600)
"""From a link on one machine to a node that was cut off for an hour."""
DURATION_BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
"""From a disk that keeps its cache alive in a power loss to one that hangs."""


class Histogram:
    """Counts of values. One thread adds them; any thread can read, and may miss the last ones."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self.sum = 0.0
        self._counts = [0] * (len(bounds) + 1)

    def observe(self, value: float, count: int = 1) -> None:
        self._counts[bisect_left(self.bounds, value)] += count
        self.sum += value * count

    def cumulative_buckets(self) -> list[tuple[str, float]]:
        """(upper bound, how many values were at most that) in order; the last bound is ``+Inf``."""
        labels = [*map(str, map(float, self.bounds)), "+Inf"]
        return list(zip(labels, accumulate(map(float, self._counts)), strict=True))


@dataclass(frozen=True, slots=True)
class RuntimeMetrics:
    """Histograms are in seconds."""

    replication_lag: Histogram = field(default_factory=lambda: Histogram(LAG_BOUNDS_S))
    commit_duration: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    loop_lag: Histogram = field(default_factory=lambda: Histogram(DURATION_BOUNDS_S))
    writes: Counter[str] = field(default_factory=Counter)
    """Writes of clients by how they ended: ``written`` or the value of a ``Refusal``."""
    requests: Counter[tuple[str, str, int]] = field(default_factory=Counter)
    """Requests of clients by path, method and status, as ``api/router.py`` names them."""
    redis_commands: Counter[str] = field(default_factory=Counter)
    """Commands of Redis clients by name. All that are not supported count as ``unknown``."""
    redis_errors: Counter[str] = field(default_factory=Counter)
    """Error replies by their first word."""
    redis_connections: Counter[str] = field(default_factory=Counter)
    """How many were ``accepted``, ``closed`` after that, and ``rejected`` because there were too many."""
