"""A sweep says whether its parameter had an effect, and whether its mechanism took part."""

from dataclasses import replace
from math import exp
from random import Random

import pytest

from kvgossip.cli.bench.reporting.findings import findings_of, has_effect
from kvgossip.cli.bench.reporting.report import sweep_lines
from tests.cli.bench.results import sweep


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ([[0.03, 0.06, 0.1], [0.11, 0.14, 0.3]], False),
        ([[0.1, 0.12, 0.13], [1.0, 1.1, 1.5]], True),
        ([[0.02] * 3, [0.025] * 3], False),
        ([[0.02] * 3, [0.04] * 3], True),
    ],
    ids=["disjoint by chance", "tenfold", "one poll apart", "no spread"],
)
def test_an_effect_must_exceed_the_noise(times: list[list[float]], expected: bool) -> None:
    assert has_effect([times]) is expected


@pytest.mark.parametrize(("f", "expected"), [(21.1, False), (21.3, True)])
def test_the_threshold_is_the_critical_value_of_f(f: float, expected: bool) -> None:
    """With 1 and 4 degrees of freedom, F exceeds 21.2 with a probability of 1%."""
    times = [[exp(shift + each) for each in (9, 10, 11)] for shift in (0, (f / 1.5) ** 0.5)]
    assert has_effect([times]) is expected


def test_noise_is_rarely_called_an_effect() -> None:
    rng = Random(1)
    sweeps = ([[0.03 + rng.expovariate(10) for _ in range(3)] for _ in range(4)] for _ in range(500))
    assert sum(has_effect([times]) for times in sweeps) <= 10


def test_the_report_ends_with_the_effect_and_the_idle_mechanism() -> None:
    first, second = sweep({"anti-entropy-interval": "1s,2s"})
    runs = [run | {"anti_entropy_entries": 0} for run in first.runs]
    assert " ".join(sweep_lines([replace(each, runs=runs) for each in (first, second)], None)).endswith(
        "No clear effect: the time to converge differs no more than the runs do (0.54 s to 0.78 s). "
        " Anti-entropy delivered nothing in any heal (to study --anti-entropy-interval, use --mechanism"
        " anti-entropy)."
    )


def test_two_parameters_are_judged_separately() -> None:
    results = sweep({"nodes": "2,4", "mechanism": "log,rumors"})
    results = [
        replace(each, runs=results[index].runs) for each, index in zip(results, (0, 0, 3, 3), strict=True)
    ]
    effect, idle = findings_of(results)
    assert "by more than the runs do with --nodes, but not clearly with --mechanism" in effect
    assert idle == "Rumors delivered nothing in the heals with mechanism=rumors."


def test_single_runs_allow_no_conclusion() -> None:
    (sentence,) = findings_of([replace(each, runs=each.runs[:1]) for each in sweep({"nodes": "2,4"})])
    assert "needs at least 3 runs" in sentence


def test_disjoint_ranges_that_prove_nothing_ask_for_more_runs() -> None:
    results = [
        replace(each, runs=[each.runs[0] | {"converged_s": time_s} for time_s in times])
        for each, times in zip(sweep({"nodes": "2,4"}), ([0.03, 0.06, 0.1], [0.11, 0.14, 0.3]), strict=True)
    ]
    (sentence,) = findings_of(results)
    assert sentence.endswith("(medians of 0.060 s to 0.14 s), but that could be noise, so use more --runs.")
