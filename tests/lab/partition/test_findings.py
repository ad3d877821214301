"""A sweep says whether its parameter had an effect, and whether its mechanism took part."""

import re
from dataclasses import replace

import pytest

from kvgossip.cli.lab.reporting.report import sweep_lines
from kvgossip.lab.partition.findings import findings_of
from kvgossip.lab.partition.result import BenchmarkResult
from tests.lab.partition.results import figures, sweep

FAST, SLOW = [0.3, 1.0, 3.0], [0.57, 2.0, 6.3]
"""The ranges overlap widely, but each seed is about twice as slow."""


def timed(varied: dict[str, str], *times: list[float]) -> list[BenchmarkResult]:
    return [
        replace(each, runs=[figures(1) | {"converged_s": time_s} for time_s in row])
        for each, row in zip(sweep(varied), times, strict=False)
    ]


@pytest.mark.parametrize(("times", "slower", "faster"), [((FAST, SLOW), 4, 2), ((SLOW, FAST), 2, 4)])
def test_an_effect_has_a_direction_a_size_and_an_interval(times, slower, faster):
    (sentence,) = findings_of(timed({"nodes": "2,4"}, *times))
    assert re.search(f"2.00 times.*nodes={slower}.*nodes={faster}.*1.76 to 2.26", sentence)


def test_runs_are_paired_by_their_seeds() -> None:
    first, second = timed({"nodes": "2,4"}, FAST, SLOW)
    reordered = replace(second, outcomes=second.outcomes[::-1], runs=second.runs[::-1])
    extra = replace(first.outcomes[0], seed=4)
    longer = replace(first, outcomes=[*first.outcomes, extra], runs=[*first.runs, first.runs[0]])
    assert findings_of([longer, reordered]) == findings_of([first, second])


def test_a_peak_is_reported_as_a_rise_and_a_fall() -> None:
    (sentence,) = findings_of(timed({"nodes": "2,4,8"}, FAST, SLOW, FAST))
    assert "nodes=4 as with nodes=2" in sentence
    assert "nodes=4 as with nodes=8" in sentence


def test_opposite_effects_of_a_parameter_do_not_cancel() -> None:
    sentence, _ = findings_of(timed({"nodes": "2,4", "zones": "1,2"}, FAST, SLOW, SLOW, FAST))
    assert "nodes=4 as with nodes=2, at zones=1" in sentence
    assert "nodes=2 as with nodes=4, at zones=2" in sentence


def test_a_parameter_that_an_incomplete_sweep_never_varied_is_not_judged() -> None:
    (sentence,) = findings_of(timed({"nodes": "2,4", "zones": "1,2"}, FAST, SLOW))
    assert "zones=2 as with zones=1" in sentence


def test_the_report_ends_with_the_effect_and_the_idle_mechanism() -> None:
    first, second = sweep({"anti-entropy-interval": "1s,2s"})
    runs = [run | {"anti_entropy_entries": 0} for run in first.runs]
    text = " ".join(sweep_lines([replace(each, runs=runs) for each in (first, second)], None))
    assert re.search(r"at most 10%.*reconnection.*delivered nothing.*--mechanism anti-entropy\)\.$", text)


def test_two_parameters_are_judged_separately() -> None:
    results = sweep({"nodes": "2,4", "mechanism": "anti-entropy,rumors"})
    results = [
        replace(each, runs=results[index].runs) for each, index in zip(results, (0, 0, 3, 3), strict=True)
    ]
    changes, effect, bound = findings_of(results)
    assert "nodes=2 to nodes=4, at mechanism=anti-entropy, the p50" in changes
    assert re.search("4.00 times.*nodes=4.*nodes=2", effect)
    assert re.search("--mechanism .*at most 10%", bound)


def test_single_runs_allow_no_conclusion() -> None:
    (sentence,) = findings_of([replace(each, runs=each.runs[:1]) for each in sweep({"nodes": "2,4"})])
    assert "3 runs" in sentence


def test_disjoint_ranges_that_prove_nothing_ask_for_more_runs() -> None:
    (sentence,) = findings_of(timed({"nodes": "2,4"}, [0.03, 0.06, 0.1], [0.3, 0.11, 0.14]))
    assert re.search("Too few runs.*--nodes.*2.95 times.*--runs", sentence)


def measured(varied: dict[str, str], **rows: list[list[float]]) -> list[BenchmarkResult]:
    """A sweep in which only the named figures vary. Each has a row of runs for each point."""
    results = timed(varied, *[FAST] * 4)
    for name, points in rows.items():
        for result, values in zip(results, points, strict=True):
            for run, value in zip(result.runs, values, strict=False):
                run[name] = value
    return results


def test_each_changed_figure_is_named_with_its_medians() -> None:
    results = measured(
        {"nodes": "2,4,8"},
        replication_p99_ms=[[202, 203, 201], [9.2, 9.6, 9.7], [5.3, 5.4, 5.4]],
        duplicates_per_write=[[0] * 3, [6.5] * 3, [6.3, 6.3, 6.4]],
        uncompressed_bytes=[[38e3, 38e3, 33e3], [14e3] * 3, [14e3] * 3],
    )
    pattern = "nodes=2 to nodes=8.*p99.*202.0 ms to 5.4 ms.*duplicates.*0.0 to 6.3.*traffic.*38 kB to 14 kB"
    assert re.search(pattern, findings_of(results)[0])


def test_a_peak_of_another_figure_is_a_rise_and_a_fall() -> None:
    rise, fall, _ = findings_of(measured({"nodes": "2,4,8"}, lost_writes=[[10] * 3, [90] * 3, [20] * 3]))
    assert re.search("nodes=2 to nodes=4.*rises from 10 to 90", rise)
    assert re.search("nodes=4 to nodes=8.*falls from 90 to 20", fall)


def test_a_figure_is_compared_among_the_points_that_measured_it() -> None:
    change, _ = findings_of(measured({"nodes": "2,4,8"}, link_bytes=[[1], [1e3] * 3, [5e3] * 3]))
    assert re.search("nodes=4 to nodes=8.*1 kB to 5 kB", change)


def test_a_large_but_noisy_difference_is_left_open() -> None:
    results = measured({"nodes": "2,4"}, replication_p50_ms=[[12, 101, 101], [4, 4, 3.9]])
    _, sentence = findings_of(results)
    assert re.search("vary too much.*--nodes.*p50", sentence)


@pytest.mark.parametrize(
    ("parameter", "points"),
    [
        pytest.param("nodes", {"uncompressed_bytes": (1e6, 1.05e6)}, id="small"),
        pytest.param("nodes", {"duplicates_per_write": (0, 0.02)}, id="below the resolution"),
        pytest.param("nodes", {"replication_p99_ms": (5, 50), "replication_writes": (20, 20)}, id="samples"),
        pytest.param("keys", {"replication_p50_ms": (5, 50)}, id="measured before the keys are loaded"),
    ],
)
def test_a_meaningless_difference_is_not_named(
    parameter: str, points: dict[str, tuple[float, float]]
) -> None:
    rows = {name: [[value] * 3 for value in values] for name, values in points.items()}
    assert findings_of(measured({parameter: "2,4"}, **rows)) == findings_of(measured({parameter: "2,4"}))


def test_a_sweep_of_the_anti_entropy_interval_explains_the_heal_and_asks_for_no_runs() -> None:
    results = timed({"anti-entropy-interval": "1s,10s"}, [0.15, 0.21, 0.18], [0.21, 0.25, 0.75])
    text = " ".join(findings_of(results))
    assert "reconnection" in text
    assert "--runs" not in text
    assert "Too few" not in text


def test_an_effect_of_the_anti_entropy_interval_is_still_reported() -> None:
    assert "takes 2.00 times" in findings_of(timed({"anti-entropy-interval": "1s,10s"}, FAST, SLOW))[0]
