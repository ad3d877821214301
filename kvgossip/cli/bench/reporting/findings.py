"""What a sweep shows: whether a parameter changed the time to converge, and whether it could have.

A parameter has an effect if an analysis of variance finds one at the level ``SIGNIFICANCE``. It uses the
logarithms of the times, whose spread grows with their size. Comparing ranges would not do: those of two
points with three runs each are disjoint by chance in one sweep out of ten. With two parameters, each is
tested among the points that share a value of the other.
"""

from collections.abc import Sequence
from math import exp, lgamma, log
from statistics import fmean, median

from kvgossip.cli.bench.metrics import figure_name, format_seconds
from kvgossip.cli.bench.reporting.result import BenchmarkResult

SIGNIFICANCE = 0.01
RUNS_MIN = 3
RESOLUTION_S = 0.0075
"""Medians must differ by more than this, because one poll of the nodes takes at least 5 ms."""
_TUNED_MECHANISMS = {"anti-entropy-interval": "anti-entropy", "fanout": "rumors"}

_Comparison = list[list[float]]
"""The times of the runs at points that differ in only one parameter."""


def findings_of(results: Sequence[BenchmarkResult]) -> list[str]:
    """Return the closing sentences of a sweep. There are none for a single point, or after a wrong result."""
    if len(results) < 2 or not all(result.is_correct for result in results):
        return []
    return [sentence for sentence in (_effect_sentence(results), _idle_sentence(results)) if sentence]


def has_effect(comparisons: Sequence[_Comparison]) -> bool:
    """Return whether the points of each comparison differ by more than the runs at one point do."""
    if all(max(map(median, each)) - min(map(median, each)) <= RESOLUTION_S for each in comparisons):
        return False
    within = total = 0.0
    for comparison in comparisons:
        points = [[log(time_s + RESOLUTION_S) for time_s in times] for times in comparison]
        within += sum(map(_squared_deviation, points))
        total += _squared_deviation([value for point in points for value in point])
    within_freedom = sum(len(times) - 1 for each in comparisons for times in each)
    between_freedom = sum(len(each) - 1 for each in comparisons)
    # Without an effect, the share of the variance that lies within the points has a beta distribution.
    share, a, b = within / total, within_freedom / 2, between_freedom / 2
    return share < a / (a + b) and _beta_probability(share, a, b) < SIGNIFICANCE


def _effect_sentence(results: Sequence[BenchmarkResult]) -> str:
    times = [result.values("converged_s") for result in results]
    if min(map(len, times)) < RUNS_MIN:
        return f"Telling an effect on the time to converge from noise needs at least {RUNS_MIN} runs."
    names = list(results[0].varied)
    effective = [name for name in names if has_effect(_comparisons(results, name))]
    low, high = (format_seconds(pick(map(median, times))) for pick in (min, max))
    if not effective and max(map(min, times)) - min(map(max, times)) > RESOLUTION_S:  # disjoint ranges
        return (
            f"No clear effect: the time to converge differs (medians of {low} to {high}), but that could be"
            " noise, so use more --runs."
        )
    if not effective:
        low, high = format_seconds(min(map(min, times))), format_seconds(max(map(max, times)))
        return f"No clear effect: the time to converge differs no more than the runs do ({low} to {high})."
    others = "".join(f", but not clearly with --{name}" for name in names if name not in effective)
    causes = f" with --{' and --'.join(effective)}{others}" if len(names) > 1 else ""
    return f"The time to converge differs by more than the runs do{causes} (medians of {low} to {high})."


def _idle_sentence(results: Sequence[BenchmarkResult]) -> str:
    def is_idle(mechanism: str, points: Sequence[BenchmarkResult]) -> bool:
        return not any(any(point.values(figure_name(mechanism, "entries"))) for point in points)

    clauses = []
    for name, mechanism in _TUNED_MECHANISMS.items():
        if name in results[0].varied and is_idle(mechanism, results):
            remedy = "--mechanism anti-entropy" if mechanism == "anti-entropy" else "fewer --differences"
            clauses.append(f"{mechanism} delivered nothing in any heal (to study --{name}, use {remedy})")
    for value in dict.fromkeys(each.varied["mechanism"] for each in results if "mechanism" in each.varied):
        mechanism = "log" if value == "default" else value
        if is_idle(mechanism, [each for each in results if each.varied["mechanism"] == value]):
            subject = "the replication log" if mechanism == "log" else mechanism
            clauses.append(f"{subject} delivered nothing in the heals with mechanism={value}")
    return f"{', and '.join(clauses).capitalize()}." if clauses else ""


def _comparisons(results: Sequence[BenchmarkResult], name: str) -> list[_Comparison]:
    comparisons: dict[tuple[str, ...], _Comparison] = {}
    for result in results:
        others = tuple(value for other, value in result.varied.items() if other != name)
        comparisons.setdefault(others, []).append(result.values("converged_s"))
    return list(comparisons.values())


def _squared_deviation(values: Sequence[float]) -> float:
    center = fmean(values)
    return sum((value - center) ** 2 for value in values)


def _beta_probability(x: float, a: float, b: float) -> float:
    """The regularized incomplete beta function, by a series whose terms shrink if ``x < a / (a + b)``."""
    if not x:
        return 0.0
    series, term, index = 0.0, 1.0, 0
    while term > 1e-9:
        series += term
        term *= x * (a + b + index) / (a + 1 + index)
        index += 1
    return series * exp(a * log(x) + b * log(1 - x) + lgamma(a + b) - lgamma(a + 1) - lgamma(b))
