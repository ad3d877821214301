"""Estimates by what factor the time to converge differs within a sweep, and tests its other figures.

Runs with the same seed share their workload. In the simulator they also share most of their timing, and on
real nodes they follow each other directly. So two points are compared seed by seed, with a paired t interval
on the logarithms of the times, whose spread grows with their size.

The intervals of a sweep hold simultaneously (Bonferroni's correction), so it is safe to report the largest of
many differences. A few runs say little about the noise of one pair of points. The variance is then pooled
over all points, as in a randomized block design, unless the pair's own is larger. Without pooling, three runs
would show almost nothing. Its price is that the intervals are too narrow for a point that is far noisier than
the others.

The other figures are many, so each is tested at a far stricter level. Three pairs of runs have too few
degrees of freedom for that. Those figures also get an unpaired test, which has more, and is conservative if
the seed matters. Either test may show a difference, so each runs at half the level.
"""

from collections.abc import Sequence
from functools import cache
from itertools import combinations
from math import cos, exp, log, log1p, pi, sin, sqrt, tan
from statistics import fmean
from typing import NamedTuple

from kvgossip.lab.partition.polling import REAL_BACKOFF, Backoff

CONFIDENCE = 0.95
RUNS_MIN = 3
POOLED_RUNS_MAX = 9
RESOLUTION_S = 0.0075
"""No interval is narrower than this in either direction, or than the pause between the last polls."""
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
    """Whether the polling determines the interval, so that more runs would not narrow it."""

    @property
    def is_effect(self) -> bool:
        return self.low > 1

    @property
    def needs_more_runs(self) -> bool:
        """Whether the interval allows both no effect and a large one, and could be narrowed."""
        return not (self.is_effect or self.is_at_resolution or self.high <= SMALL_RATIO_MAX)


def compare_points(
    times_s: Sequence[Sequence[float]], pairs: Sequence[tuple[int, int]], backoff: Backoff = REAL_BACKOFF
) -> list[Comparison]:
    """Compare each of the ``pairs`` of points, which must be all that the sweep compares.

    ``times_s`` has a row for each point, with a column for each of at least two seeds.
    """
    logs = [[log(max(time_s, _TIME_S_MIN)) for time_s in row] for row in times_s]
    means = list(map(fmean, logs))
    comparisons = []
    for pair, noise in zip(pairs, _margins(logs, pairs, 1 - CONFIDENCE, is_paired=True), strict=True):
        faster, slower = sorted(pair, key=means.__getitem__)
        faster_s = exp(means[faster])
        resolution = log1p(max(RESOLUTION_S, backoff.pause_s(faster_s)) / faster_s)
        ratio, margin = exp(means[slower] - means[faster]), exp(max(noise, resolution))
        comparisons.append(
            Comparison(slower, faster, ratio, ratio / margin, ratio * margin, noise <= resolution)
        )
    return comparisons


def significant_pairs(
    logs: Sequence[Sequence[float]], pairs: Sequence[tuple[int, int]], error_rate: float
) -> list[tuple[int, int]]:
    """Return the ``pairs`` of rows that differ. Normal noise yields any with at most ``error_rate``."""
    paired, unpaired = (_margins(logs, pairs, error_rate / 2, is_paired=each) for each in (True, False))
    return [
        (first, second)
        for (first, second), *margins in zip(pairs, paired, unpaired, strict=True)
        if abs(fmean(logs[first]) - fmean(logs[second])) > min(margins)
    ]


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


def _margins(
    logs: Sequence[Sequence[float]], pairs: Sequence[tuple[int, int]], error_rate: float, *, is_paired: bool
) -> list[float]:
    """Return the half-widths of simultaneous intervals for the difference between each pair's means."""

    def difference_variance(first: Sequence[float], second: Sequence[float]) -> float:
        if is_paired:
            return _variance([one - other for one, other in zip(first, second, strict=True)])
        return _variance(first) + _variance(second)

    run_count, point_count, pooled = len(logs[0]), 2, 0.0
    if run_count <= POOLED_RUNS_MAX:
        point_count = len(logs)
        pooled = fmean(difference_variance(*rows) for rows in combinations(logs, 2))
    freedom = (run_count - 1) * (point_count - 1 if is_paired else point_count)
    critical = critical_t(1 - error_rate / len(pairs), freedom)
    return [
        critical * sqrt(max(pooled, difference_variance(logs[first], logs[second])) / run_count)
        for first, second in pairs
    ]


def _variance(values: Sequence[float]) -> float:
    mean = fmean(values)
    return sum((each - mean) ** 2 for each in values) / (len(values) - 1)
