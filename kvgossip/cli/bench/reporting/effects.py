"""Estimates by what factor the time to converge differs between the points of a sweep.

Runs with the same seed share their workload. In the simulator they also share most of their timing, and on
real nodes they follow each other directly. So two points are compared seed by seed, with a paired t interval
on the logarithms of the times, whose spread grows with their size.

The intervals of a sweep hold simultaneously (Bonferroni's correction), so it is safe to report the largest of
many differences. A few runs say little about the noise of one pair of points. The variance is then pooled
over all points, as in a randomized block design, unless the pair's own is larger. Without pooling, three runs
would show almost nothing. Its price is that the intervals are too narrow for a point that is far noisier than
the others.
"""

from collections.abc import Sequence
from functools import cache
from itertools import combinations
from math import cos, exp, log, log1p, pi, sin, sqrt, tan
from statistics import fmean
from typing import NamedTuple

CONFIDENCE = 0.95
RUNS_MIN = 3
POOLED_RUNS_MAX = 9
RESOLUTION_S = 0.0075
"""No interval is narrower than this in either direction, because one poll takes at least 5 ms."""
SMALL_RATIO_MAX = 1.25
_TIME_S_MIN = 0.001


class Comparison(NamedTuple):
    """The point with the index ``slower`` takes ``ratio`` times as long as ``faster``: a geometric mean."""

    slower: int
    faster: int
    ratio: float
    low: float
    high: float
    is_at_resolution: bool
    """Whether ``RESOLUTION_S`` determines the interval, so that more runs would not narrow it."""

    @property
    def is_effect(self) -> bool:
        return self.low > 1

    @property
    def needs_more_runs(self) -> bool:
        """Whether the interval allows both no effect and a large one, and could be narrowed."""
        return not (self.is_effect or self.is_at_resolution or self.high <= SMALL_RATIO_MAX)


def compare_points(times_s: Sequence[Sequence[float]], pairs: Sequence[tuple[int, int]]) -> list[Comparison]:
    """Compare each of the ``pairs`` of points, which must be all that the sweep compares.

    ``times_s`` has a row for each point, with a column for each of at least two seeds.
    """
    logs = [[log(max(time_s, _TIME_S_MIN)) for time_s in row] for row in times_s]
    means = list(map(fmean, logs))
    run_count = len(logs[0])
    freedom, pooled_variance = run_count - 1, 0.0
    if run_count <= POOLED_RUNS_MAX:
        freedom *= len(logs) - 1
        pooled_variance = fmean(_difference_variance(*rows) for rows in combinations(logs, 2))
    critical = critical_t(1 - (1 - CONFIDENCE) / len(pairs), freedom)
    comparisons = []
    for pair in pairs:
        faster, slower = sorted(pair, key=means.__getitem__)
        variance = max(pooled_variance, _difference_variance(logs[slower], logs[faster]))
        noise = critical * sqrt(variance / run_count)
        resolution = log1p(RESOLUTION_S / exp(means[faster]))
        ratio, margin = exp(means[slower] - means[faster]), exp(max(noise, resolution))
        comparisons.append(
            Comparison(slower, faster, ratio, ratio / margin, ratio * margin, noise <= resolution)
        )
    return comparisons


@cache
def critical_t(confidence: float, freedom: int) -> float:
    """Return the two-sided critical value of Student's t with these degrees of freedom, by bisection."""
    low, high = 0.0, pi / 2
    while high - low > 1e-10:
        angle = (low + high) / 2
        low, high = (angle, high) if _t_probability(angle, freedom) < confidence else (low, angle)
    return sqrt(freedom) * tan(low)


def _t_probability(angle: float, freedom: int) -> float:
    """The probability that ``abs(t) < sqrt(freedom) * tan(angle)``, as a finite series in the cosine."""
    is_odd = freedom % 2 == 1
    series, term = 0.0, cos(angle) if is_odd else 1.0
    for power in range(freedom % 2, freedom - 1, 2):
        series += term
        term *= cos(angle) ** 2 * (power + 1) / (power + 2)
    return (angle + sin(angle) * series) * 2 / pi if is_odd else sin(angle) * series


def _difference_variance(first: Sequence[float], second: Sequence[float]) -> float:
    differences = [one - other for one, other in zip(first, second, strict=True)]
    mean = fmean(differences)
    return sum((each - mean) ** 2 for each in differences) / (len(differences) - 1)
