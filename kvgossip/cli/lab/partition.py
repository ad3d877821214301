"""Runs the scenarios of ``kvgossip bench partition`` and prints the result.

A sweep runs all scenarios once before it repeats any, so that a change in the host's speed widens the ranges
instead of looking like the effect of a parameter.
"""

import csv
import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field
from itertools import count, product
from pathlib import Path
from random import Random
from typing import Protocol

from kvgossip.cli.lab.reporting.plot import check_can_plot, save_plot
from kvgossip.cli.lab.reporting.report import (
    describe_setup,
    forwarding_note,
    markdown_lines,
    report_lines,
    saturation_warning,
    sweep_lines,
)
from kvgossip.lab.partition.experiment import Cluster, run_experiment
from kvgossip.lab.partition.findings import findings_of
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.result import BenchmarkResult, figures_of, sweep_document
from kvgossip.lab.partition.simulated.target import SimulatedTarget
from kvgossip.lab.partition.simulated.workers import simulate_all
from kvgossip.lab.partition.tasks import Progress, progress_display, run_interruptibly
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import print_json, print_note, print_rows, terminal_width


class Target(Protocol):
    """Where a scenario runs: a ``LocalTarget``, a ``SimulatedTarget``, or the user's own ``UrlTarget``."""

    @property
    def shape(self) -> LinkShape | None: ...

    @property
    def is_local(self) -> bool: ...

    @property
    def profile(self) -> str | None: ...

    def open(self, progress: Progress) -> AbstractAsyncContextManager[Cluster]:
        """Provide the nodes for one run, and clean up after it."""


@dataclass(frozen=True, slots=True)
class Scenario:
    target: Target
    plan: ExperimentPlan
    varied: Mapping[str, str] = field(default_factory=dict)
    """In a sweep, the value of each varied parameter, as the user wrote it."""


def run_partition(
    scenarios: Sequence[Scenario],
    *,
    run_count: int,
    output: str,
    plot: Path | None,
    first_seed: int = 1,
    metric_names: Sequence[str] = (),
) -> list[BenchmarkResult]:
    """Run each scenario ``run_count`` times, or until a verification fails, and print the results.

    Every scenario gets the same seeds, counting from ``first_seed``. ``metric_names`` replace the default
    figures of a sweep's plot and of the Markdown table.

    Raises ``CommandError`` or ``KeyboardInterrupt``, in both cases after cleaning up. A sweep that ends in
    this way first prints the runs that it has completed, and saves their plot and JSON.
    """
    if plot is not None:
        check_can_plot(plot)
    json_file = _json_file_beside(plot, output) if plot is not None and scenarios[0].varied else None
    outcomes: list[list[RunMeasurements]] = [[] for _ in scenarios]
    failure: BaseException | None = None
    simulated = [
        (each.target, each.plan, each.varied)
        for each in scenarios
        if isinstance(each.target, SimulatedTarget)
    ]
    is_simulated, seeds = bool(simulated), range(first_seed, first_seed + run_count)
    try:
        with progress_display() as progress:
            if is_simulated:
                run_interruptibly(simulate_all(simulated, seeds, outcomes, progress))
            else:
                run_interruptibly(_measure(scenarios, seeds, outcomes, progress))
    except (CommandError, KeyboardInterrupt) as error:
        if not (scenarios[0].varied and any(outcomes)):
            raise
        failure = error
    results = [
        BenchmarkResult(
            each.plan,
            each.target.shape,
            each.target.is_local,
            heals,
            [figures_of(heal, is_simulated=is_simulated) for heal in heals],
            each.varied,
            is_simulated,
            each.target.profile,
        )
        for each, runs in zip(scenarios, outcomes, strict=True)
        if (heals := [heal for run in runs for heal in run.heals])
    ]
    done_count, planned_count = sum(map(len, outcomes)), run_count * len(scenarios)
    is_complete = done_count == planned_count
    document = (
        sweep_document(results, is_complete=is_complete) if results[0].varied else results[0].document()
    )
    if results[0].varied:
        document["findings"] = findings_of(results)
    if plot is not None and json_file is not None:
        document["plot"] = plot.name
    incomplete = ""
    if results[0].varied and not is_complete:
        incomplete = f"the sweep is incomplete: it stopped after {done_count} of {planned_count} runs"
    _print_results(results, document, output, metric_names)
    if json_file is not None:
        _save_json(document, json_file)
    if plot is not None:
        save_plot(results, plot, incomplete, metric_names)
        print_note(f"saved the plot as {plot}")
    for last in (result.outcomes[-1] for result in results):
        for example in (*last.verification.examples, *(last.conflicts.problems if last.conflicts else ())):
            print_note(example)
    if incomplete:
        print_note(incomplete)
    if failure is not None:
        raise failure
    return results


def exit_code_of(results: Sequence[BenchmarkResult]) -> ExitCode:
    return ExitCode.OK if all(result.is_correct for result in results) else ExitCode.FAILURE


async def _measure(
    scenarios: Sequence[Scenario],
    seeds: Sequence[int],
    outcomes: list[list[RunMeasurements]],
    progress: Progress,
) -> None:
    """Append each run to the ``outcomes`` of its scenario. Stop if a verification fails."""
    runs = list(product(seeds, enumerate(scenarios)))
    for number, (seed, (index, scenario)) in enumerate(runs, start=1):
        values = "".join(f", {name}={value}" for name, value in scenario.varied.items())
        progress.label = f"Run {number}/{len(runs)}{values}: " if len(runs) > 1 else ""
        async with scenario.target.open(progress) as cluster:
            outcomes[index].append(await run_experiment(cluster, scenario.plan, Random(seed), progress))
            for heal in outcomes[index][-1].heals:
                heal.seed = seed
        if not outcomes[index][-1].heals[-1].is_correct:
            return


def _json_file_beside(plot: Path, output: str) -> Path:
    """Return ``NAME.json`` for the plot ``NAME.png``, or ``NAME-2.json`` and so on if that is taken."""
    path = plot.with_suffix(".json")
    for number in count(2):
        if not os.path.lexists(path) or _may_replace_json(path, plot, output):
            break
        path = plot.with_name(f"{plot.stem}-{number}.json")
    return path


def _may_replace_json(path: Path, plot: Path, output: str) -> bool:
    """Return True if ``path`` belongs to this run, or to the plot that this run replaces."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        if path.is_file():
            text = path.read_text()
            if not text:  # the shell has just created it, if ``-o json`` is being redirected here
                return output == "json"
            return json.loads(text)["plot"] == plot.name and plot.exists()
    return False


def _save_json(document: Mapping[str, object], path: Path) -> None:
    """Save what ``-o json`` prints. A failure is only noted, so that the plot is still saved."""
    try:
        path.write_text(json.dumps(document, indent=2) + "\n")
    except OSError as error:
        print_note(f"could not save the results as {path}: {error.strerror}")
    else:
        print_note(f"saved the results as {path}")


def _print_results(
    results: Sequence[BenchmarkResult],
    document: Mapping[str, object],
    output: str,
    metric_names: Sequence[str],
) -> None:
    first = results[0]
    if output == "json":
        print_json(document)
    elif output == "csv":
        _print_csv([row for result in results for row in result.csv_rows()])
    elif output == "markdown":
        print("\n".join(markdown_lines(results, metric_names)))
        print_note(describe_setup(results))
    elif output == "plain":
        rows = [(*result.varied.values(), *row) for result in results for row in result.plain_rows()]
        print_rows(output, (), rows)
    else:
        if sys.stdout.isatty():
            print()
        is_ascii, width = not sys.stdout.encoding.lower().startswith("utf"), terminal_width()
        lines = sweep_lines(results, width) if first.varied else report_lines(first, width, is_ascii=is_ascii)
        print("\n".join(lines))
    if output != "table":  # the table includes these
        notes = (forwarding_note(results), saturation_warning(results))
        for note in filter(None, (*notes, *findings_of(results))):
            print_note(note)


def _print_csv(rows: Sequence[Mapping[str, object]]) -> None:
    header = list(dict.fromkeys(name for row in rows for name in row))
    writer = csv.DictWriter(sys.stdout, header, lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
