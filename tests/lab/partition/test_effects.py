"""How often a sweep reports an effect where there is none, and how often it misses one."""

from collections.abc import Callable, Sequence
from itertools import combinations
from random import Random
from statistics import fmean

import pytest

from kvgossip.lab.partition.effects import Comparison, compare_points, critical_t
from kvgossip.lab.partition.findings import FIGURES, changes_of
from tests.suites import cases

Noise = Callable[[Random, int], list[float]]
"""Draws the times of one seed at this many points, without any effect."""


def independent(rng: Random, count: int) -> list[float]:
    """Runs vary by about 30%, and the seed does not matter."""
    return [rng.lognormvariate(0, 0.3) for _ in range(count)]


def steady(rng: Random, count: int) -> list[float]:
    return [rng.lognormvariate(0, 0.1) for _ in range(count)]


def shared(rng: Random, count: int) -> list[float]:
    """The seed determines a wait for the next dial, and runs otherwise vary by about 10%."""
    wait_s = rng.uniform(0.1, 0.6)
    return [wait_s * rng.lognormvariate(0, 0.1) for _ in range(count)]


def skewed(rng: Random, count: int) -> list[float]:
    return [0.03 + rng.expovariate(10) for _ in range(count)]


def retransmitted(rng: Random, count: int) -> list[float]:
    return [rng.uniform(0.18, 0.22) + (rng.random() < 0.2) for _ in range(count)]


def uneven(rng: Random, count: int) -> list[float]:
    """The first point is five times as noisy as the others."""
    return [rng.lognormvariate(0, 0.1 if point else 0.5) for point in range(count)]


def bimodal(rng: Random, count: int) -> list[float]:
    """The worst case: two narrow modes that are equally likely."""
    return [rng.choice((0.1, 1)) * rng.lognormvariate(0, 0.03) for _ in range(count)]


def thousand_sweeps(noise: Noise, factors: Sequence[float], run_count: int) -> list[list[Comparison]]:
    rng, pairs, sweeps = Random(1), list(combinations(range(len(factors)), 2)), []
    for _ in range(1_000):
        seeds = [noise(rng, len(factors)) for _ in range(run_count)]
        times_s = [[seed[point] * factor for seed in seeds] for point, factor in enumerate(factors)]
        sweeps.append(compare_points(times_s, pairs))
    return sweeps


@cases("noise", [independent, shared, skewed, retransmitted, uneven], quick=1)
@cases(("point_count", "run_count"), [(2, 3), (4, 3), (2, 10), (4, 10)], ci=1)
def test_noise_is_rarely_called_an_effect(noise: Noise, point_count: int, run_count: int) -> None:
    sweeps = thousand_sweeps(noise, [1] * point_count, run_count)
    false_count = sum(any(each.is_effect for each in sweep) for sweep in sweeps)
    print(f"{noise.__name__}, {point_count} points, {run_count} runs: {false_count} false effects in 1,000")
    # 70 is 5% plus three standard errors. Pooling unequal variances has a higher rate, which is documented.
    assert false_count <= (90 if (noise, point_count, run_count) == (uneven, 4, 3) else 70)


@cases(
    ("noise", "factors", "run_count", "missed_max"),
    [
        (shared, [1, 1.3], 10, 10),
        (shared, [1, 1.1, 1.2, 1.3], 10, 50),
        (independent, [1, 4], 3, 230),
        (independent, [1, 2, 3, 4], 3, 230),
        (independent, [1, 4], 5, 10),
        (independent, [1, 2], 3, 680),
        (independent, [1, 2], 10, 10),
    ],
    quick=1,
)
def test_a_real_effect_is_found_or_left_open_but_not_denied(noise, factors, run_count, missed_max):
    sweeps = thousand_sweeps(noise, factors, run_count)
    missed = [sweep for sweep in sweeps if not any(each.is_effect for each in sweep)]
    print(f"{noise.__name__}, factors {factors}, {run_count} runs: {len(missed)} missed in 1,000")
    assert len(missed) <= missed_max
    assert sum(not any(each.needs_more_runs for each in sweep) for sweep in missed) <= 5
    covered_count = sum(
        all(each.low <= factors[each.slower] / factors[each.faster] <= each.high for each in sweep)
        for sweep in sweeps
    )
    assert covered_count >= 930


def named_figures(noise: Noise, factors: Sequence[float], run_count: int) -> list[set[str]]:
    """Return what each of 400 sweeps names. All figures are independent, and the factors scale the first."""
    rng, pairs, sweeps = Random(1), list(combinations(range(len(factors)), 2)), []
    scales = {figure.name: 1_000 * figure.resolution for figure in FIGURES} | {"converged_s": 1}
    for _ in range(400):
        points: list[list[dict[str, float]]] = [[{} for _ in range(run_count)] for _ in factors]
        for name, scale in scales.items():
            for seed in range(run_count):
                for runs, value, factor in zip(points, noise(rng, len(factors)), factors, strict=True):
                    runs[seed][name] = value * scale * (factor if name == FIGURES[0].name else 1)
        changes = changes_of(points, dict.fromkeys(pairs, "nodes"))
        sweeps.append({each.figure.name for each in changes if each.is_significant})
        times_s = [[run["converged_s"] for run in runs] for runs in points]
        if any(each.is_effect for each in compare_points(times_s, pairs)):
            sweeps[-1].add("converged_s")
    return sweeps


@pytest.mark.slow
@pytest.mark.parametrize("noise", [independent, shared, skewed, retransmitted, bimodal])
@cases(("point_count", "run_count"), [(2, 3), (4, 3), (2, 5), (2, 10)], ci=1)
def test_false_findings_among_all_figures_are_bounded(noise: Noise, point_count: int, run_count: int) -> None:
    sweeps = named_figures(noise, [1] * point_count, run_count)
    rate = fmean(map(bool, sweeps))
    other_rate = fmean(bool(each - {"converged_s"}) for each in sweeps)
    print(f"{noise.__name__}, {point_count} points, {run_count} runs: {rate:.1%}, others {other_rate:.1%}")
    # Few runs may all land in one mode by chance, which is documented.
    unavoidable = {("bimodal", 3): 0.42, ("bimodal", 5): 0.04, ("retransmitted", 3): 0.13}
    assert other_rate <= 0.04 + unavoidable.get((noise.__name__, run_count), 0)
    assert rate <= other_rate + 0.08


@pytest.mark.slow
@pytest.mark.parametrize(
    ("noise", "factor", "run_count", "power_min"),
    [
        (steady, 3, 3, 0.8),
        (independent, 30, 3, 0.85),
        (independent, 4, 3, 0.12),
        (independent, 4, 5, 0.85),
        (independent, 4, 10, 0.99),
        (independent, 2, 10, 0.75),
        (skewed, 10, 10, 0.98),
    ],
)
def test_a_large_change_is_found_among_noisy_figures(
    noise: Noise, factor: int, run_count: int, power_min: float
) -> None:
    power = fmean(FIGURES[0].name in each for each in named_figures(noise, [1, factor], run_count))
    print(f"{noise.__name__}, factor {factor}, {run_count} runs: found in {power:.1%}")
    assert power >= power_min


@pytest.mark.parametrize(("time_s", "is_effect"), [(0.02, False), (0.025, False), (0.04, True), (0, True)])
def test_an_effect_must_exceed_one_poll(time_s: float, is_effect: bool) -> None:
    (comparison,) = compare_points([[0.02] * 3, [time_s] * 3], [(0, 1)])
    assert (comparison.is_effect, comparison.needs_more_runs) == (is_effect, False)


@pytest.mark.parametrize(
    ("confidence", "freedom", "expected"),
    [(0.95, 1, 12.706), (0.95, 2, 4.303), (0.95, 9, 2.262), (0.99, 4, 4.604), (0.999, 120, 3.373)],
)
def test_critical_values_are_those_of_students_t(confidence: float, freedom: int, expected: float) -> None:
    assert critical_t(confidence, freedom) == pytest.approx(expected, abs=0.001)
