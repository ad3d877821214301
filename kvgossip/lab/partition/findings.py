"""What a sweep shows: which figures a parameter changed, and whether it could have changed the heal.

The time to converge gets one of three verdicts for each varied parameter: the largest effect, a bound on an
effect that was not found, or that there were too few runs to tell. Any other figure is named only if it
changed, or if a large difference may be noise. Each parameter is judged among the points that share the
values of all others. ``effects`` and ``changes_of`` have the statistics.

A report in which gossip played no part also says how to measure it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import combinations
from math import ceil, log
from statistics import median
from typing import NamedTuple

from kvgossip.lab.partition.effects import (
    CONFIDENCE,
    RUNS_MIN,
    Comparison,
    compare_points,
    significant_pairs,
)
from kvgossip.lab.partition.metrics import (
    METRICS,
    SAMPLES_MIN,
    Figures,
    figure_name,
    format_rate,
    format_size,
    reliable_figures,
)
from kvgossip.lab.partition.polling import REAL_BACKOFF, SIMULATED_BACKOFF
from kvgossip.lab.partition.result import BenchmarkResult, alternatives

_TUNED_MECHANISMS = {"anti-entropy-interval": "anti-entropy", "fanout": "rumors"}
_RECONNECTION_NOTE = (
    "A reconnection starts a repair at once, so a heal normally waits for the next anti-entropy round"
    " only if the partition was too short for the nodes to notice."
)
_UNDECIDED_RATIO_MIN = 2
"""Medians that differ by this factor stand out in a table, so the verdict says if that may be noise."""

ERROR_RATE = 0.02
TOLERANCE = 0.1
WORKLOAD_PARAMETERS = {
    "keys",
    "differences",
    "divergence",
    "duration",
    "write-rate",
    "one-way",
    "partitions",
    "pause",
}
"""These parameters cannot affect the ordinary writes, which are timed before the keys are loaded."""
MECHANISM_SUBJECTS = {"rumors": "gossip", "anti-entropy": "anti-entropy"}


def findings_of(results: Sequence[BenchmarkResult]) -> list[str]:
    """Return the closing sentences of a sweep. There are none for a single point, or after a wrong result."""
    if len(results) < 2 or not all(result.is_correct for result in results):
        return []
    note = _RECONNECTION_NOTE if "anti-entropy-interval" in results[0].varied else ""
    return [sentence for sentence in (*_verdicts(results), note, _idle_sentence(results)) if sentence]


class JudgedFigure(NamedTuple):
    name: str
    subject: str
    resolution: float
    """A change must exceed this. It is also added to each value, so that zero has a logarithm."""
    show: Callable[[float], str]


class Change(NamedTuple):
    """The medians of a figure at two points that differ only in ``parameter``."""

    figure: JudgedFigure
    parameter: str
    pair: tuple[int, int]
    before: float
    after: float
    is_significant: bool

    @property
    def size(self) -> float:
        return abs(self.after - self.before)


def _figure(name: str, subject: str, resolution: float) -> JudgedFigure:
    return JudgedFigure(name, subject, resolution, METRICS[name].show)


def _latencies(kind: str) -> list[JudgedFigure]:
    return [_figure(f"{kind}_{rank}_ms", f"the {rank} {kind} latency", 0.5) for rank in SAMPLES_MIN]


_BEFORE_PARTITION = (
    *_latencies("replication"),
    JudgedFigure("bytes_per_write", "the traffic per write", 10, format_size),
    JudgedFigure(
        "duplicates_per_write", "the number of duplicates per write", 0.1, partial(format_rate, decimals=1)
    ),
)
FIGURES = (
    *_BEFORE_PARTITION,
    _figure("missing_entries", "the number of missing writes", 1),
    _figure("uncompressed_bytes", "the traffic of the heal", 100),
    _figure("link_bytes", "the traffic on the link", 100),
    _figure("duplicates_per_missing_entry", "the number of duplicates per missing write", 0.1),
    *(
        JudgedFigure(figure_name(name, "share"), f"the share healed by {subject}", 0.1, "{:.0%}".format)
        for name, subject in MECHANISM_SUBJECTS.items()
    ),
    _figure("members_alive_s", "the time until all nodes see each other as alive", 0.1),
    *_latencies("read"),
    *_latencies("write"),
    _figure("lost_writes", "the number of lost writes", 1),
)


def judged_figures(run: Figures) -> Figures:
    """Return a run's reliable figures, and each mechanism's share of its new entries."""
    entries = {name: run[key] for name in MECHANISM_SUBJECTS if (key := figure_name(name, "entries")) in run}
    total = sum(entries.values())
    shares = {figure_name(name, "share"): count / total for name, count in entries.items() if total}
    return reliable_figures(run) | shares


def changes_of(
    points: Sequence[Sequence[Figures]], parameter_of: Mapping[tuple[int, int], str]
) -> list[Change]:
    """Compare the pairs of points in ``parameter_of``. Their runs must have the same seeds, in order.

    All figures share one error rate (Bonferroni's correction). A change must also exceed ``TOLERANCE``.
    Figures that follow from others, and the phases of the heal, are not judged, because each further figure
    makes the others harder to detect.

    No test can rule out bimodal noise with three runs: if two modes are equally likely, two points land
    wholly in different ones once in 32 sweeps, which looks exactly like an effect.
    """
    varying = [
        figure
        for figure in FIGURES
        if len({tuple(run.get(figure.name) for run in runs) for runs in points}) > 1
    ]
    return [
        change
        for figure in varying
        for change in _compare(figure, points, parameter_of, ERROR_RATE / len(varying))
    ]


def _verdicts(results: Sequence[BenchmarkResult]) -> Iterator[str]:
    points = _paired_runs(results)
    times_s = [[run["converged_s"] for run in runs] for runs in points]
    parameter_of = {}
    for (first, one), (second, other) in combinations(enumerate(results), 2):
        differing = [name for name, value in one.varied.items() if value != other.varied[name]]
        if len(differing) == 1:
            parameter_of[first, second] = differing[0]
    if len(times_s[0]) < RUNS_MIN or not parameter_of:
        yield f"Too few runs to tell an effect from noise: each point needs at least {RUNS_MIN} runs."
        return
    backoff = SIMULATED_BACKOFF if results[0].is_simulated else REAL_BACKOFF
    compared = list(
        zip(parameter_of.values(), compare_points(times_s, list(parameter_of), backoff), strict=True)
    )
    changes = changes_of(points, parameter_of)
    for name in results[0].varied:
        if comparisons := [each for parameter, each in compared if parameter == name]:
            own = [each for each in changes if each.parameter == name]
            yield from _change_sentences(results, name, own)
            yield _heal_verdict(results, name, comparisons)
            yield _undecided_sentence(name, own)


def _paired_runs(results: Sequence[BenchmarkResult]) -> list[list[Figures]]:
    """Return each point's runs for the seeds that all points have. A sweep may have stopped early.

    The heals of one cluster are not independent, so each run counts once, with their medians.
    """
    by_seed = [
        {seed: judged_figures(run.medians()) for seed, run in each.by_seed().items()} for each in results
    ]
    seeds = sorted(set(by_seed[0]).intersection(*by_seed))
    return [[runs[seed] for seed in seeds] for runs in by_seed]


def _change_sentences(
    results: Sequence[BenchmarkResult], name: str, changes: Sequence[Change]
) -> Iterator[str]:
    """Describe each figure's largest rise and fall, in one sentence for each pair of points."""
    trends: dict[str, list[Change]] = {}
    for change in changes:
        if change.is_significant:
            verb = "rises" if change.after > change.before else "falls"
            trends.setdefault(f"{change.figure.subject} {verb}", []).append(change)
    clauses: dict[tuple[int, int], list[str]] = {}
    for trend, candidates in trends.items():
        # Near ties go to the points that are furthest apart, so that most figures share a sentence.
        size_min = (1 - TOLERANCE) * max(each.size for each in candidates)
        largest = [each for each in candidates if each.size >= size_min]
        change = max(largest, key=lambda each: each.pair[1] - each.pair[0])
        before, after = map(change.figure.show, (change.before, change.after))
        clauses.setdefault(change.pair, []).append(f"{trend} from {before} to {after}")
    for pair, texts in sorted(clauses.items()):
        start, end = (results[index].varied for index in pair)
        yield f"From {name}={start[name]} to {name}={end[name]}{_condition(end, name)}, {'; '.join(texts)}."


def _undecided_sentence(name: str, changes: Sequence[Change]) -> str:
    changed = {each.figure for each in changes if each.is_significant}
    subjects = alternatives(
        each.figure.subject
        for each in changes
        if each.figure not in changed
        and max(each.before, each.after) >= _UNDECIDED_RATIO_MIN * min(each.before, each.after)
    )
    return f"The runs vary too much to tell whether --{name} changes {subjects}." if subjects else ""


def _heal_verdict(results: Sequence[BenchmarkResult], name: str, comparisons: Sequence[Comparison]) -> str:
    def describe_largest(candidates: Sequence[Comparison]) -> str:
        return _describe(results, name, max(candidates, key=lambda each: each.ratio))

    # The time may both rise and fall along the values, or move in opposite ways with another parameter.
    rises = [each for each in comparisons if each.is_effect and each.slower > each.faster]
    falls = [each for each in comparisons if each.is_effect and each.slower < each.faster]
    if rises or falls:
        return f"Converging takes {', and '.join(describe_largest(each) for each in (rises, falls) if each)}."
    if undecided := [each for each in comparisons if each.needs_more_runs]:
        if name == "anti-entropy-interval":  # ``_RECONNECTION_NOTE`` says why no effect is expected
            return f"Converging took {describe_largest(undecided)}, which may be noise."
        return (
            f"Too few runs to tell whether --{name} changes the time to converge: converging took"
            f" {describe_largest(undecided)}. Use more --runs."
        )
    percent = ceil(round(100 * (max(each.high for each in comparisons) - 1), 6))
    return (
        f"These values of --{name} change the time to converge by at most {percent}%, if at all"
        f" ({CONFIDENCE:.0%} confidence)."
    )


def _describe(results: Sequence[BenchmarkResult], name: str, comparison: Comparison) -> str:
    slower, faster = results[comparison.slower].varied, results[comparison.faster].varied
    condition = _condition(slower, name)
    ratio, low, high = (
        f"{factor:.2f}" if factor < 10 else f"{factor:,.0f}"
        for factor in (comparison.ratio, comparison.low, comparison.high)
    )
    return (
        f"{ratio} times as long with {name}={slower[name]} as with {name}={faster[name]}{condition}"
        f" ({CONFIDENCE:.0%} confidence interval: {low} to {high})"
    )


def _condition(varied: Mapping[str, str], name: str) -> str:
    others = " and ".join(f"{other}={value}" for other, value in varied.items() if other != name)
    return f", at {others}" if others else ""


def _idle_sentence(results: Sequence[BenchmarkResult]) -> str:
    def is_idle(mechanism: str, points: Sequence[BenchmarkResult]) -> bool:
        return not any(any(point.values(figure_name(mechanism, "entries"))) for point in points)

    clauses = []
    for name, mechanism in _TUNED_MECHANISMS.items():
        if name in results[0].varied and is_idle(mechanism, results):
            remedy = "--mechanism anti-entropy" if mechanism == "anti-entropy" else "fewer --differences"
            subject = MECHANISM_SUBJECTS[mechanism]
            clauses.append(f"{subject} delivered nothing in any heal (to study --{name}, use {remedy})")
    idle: dict[str, list[str]] = {}
    for value in dict.fromkeys(each.varied["mechanism"] for each in results if "mechanism" in each.varied):
        mechanism = value if value == "anti-entropy" else "rumors"
        if is_idle(mechanism, [each for each in results if each.varied["mechanism"] == value]):
            idle.setdefault(MECHANISM_SUBJECTS[mechanism], []).append(value)
    for subject, values in idle.items():
        clauses.append(f"{subject} delivered nothing in the heals with mechanism={' or '.join(values)}")
    return f"{', and '.join(clauses).capitalize()}." if clauses else ""


def _compare(
    figure: JudgedFigure,
    points: Sequence[Sequence[Figures]],
    parameter_of: Mapping[tuple[int, int], str],
    error_rate: float,
) -> Iterator[Change]:
    measured = [index for index, runs in enumerate(points) if all(figure.name in run for run in runs)]
    rows = [[run[figure.name] for run in points[index]] for index in measured]
    pair_of_rows = {
        (measured.index(pair[0]), measured.index(pair[1])): pair
        for pair, parameter in parameter_of.items()
        if set(pair).issubset(measured)
        and not (parameter in WORKLOAD_PARAMETERS and figure in _BEFORE_PARTITION)
    }
    if not pair_of_rows:
        return
    logs = [[log(value + figure.resolution) for value in row] for row in rows]
    significant = significant_pairs(logs, list(pair_of_rows), error_rate)
    for (first, second), pair in pair_of_rows.items():
        before, after = median(rows[first]), median(rows[second])
        if abs(after - before) > max(figure.resolution, TOLERANCE * max(before, after)):
            yield Change(figure, parameter_of[pair], pair, before, after, (first, second) in significant)
