"""Runs ``kvgossip bench partition`` and prints its result.

The target is either temporary nodes on this host (``LocalTarget``) or the user's own cluster (``Nodes``).
``experiment.py`` performs each run.
"""

import sys
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from kvgossip.cli.bench.existing_cluster import check_urls_cover_cluster, choose_side, running_nodes
from kvgossip.cli.bench.experiment import Cluster, ExperimentPlan, RunMeasurements, run_experiment
from kvgossip.cli.bench.link import LinkShape
from kvgossip.cli.bench.local_nodes import local_nodes
from kvgossip.cli.bench.node_client import NodeClient, clients_of, close_all
from kvgossip.cli.bench.plot import check_can_plot, save_plot
from kvgossip.cli.bench.progress import Progress, progress_display
from kvgossip.cli.bench.report import report_lines, saturation_warning
from kvgossip.cli.bench.result import BenchmarkResult, figures_of
from kvgossip.cli.bench.tasks import run_interruptibly
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.output import print_json, print_note, print_rows, terminal_width


@dataclass(frozen=True, slots=True)
class LocalTarget:
    """Nodes to start on this host."""

    node_count: int
    shape: LinkShape | None
    """The delay, bandwidth and loss to emulate between the two sides, or None for plain loopback."""
    timeout_s: float


def run_partition(
    target: LocalTarget | Nodes, plan: ExperimentPlan, *, run_count: int, output: str, plot: Path | None
) -> ExitCode:
    """Run the benchmark ``run_count`` times, and print the result.

    Raises ``CommandError`` or ``KeyboardInterrupt``, in both cases after cleaning up.
    """
    shape = target.shape if isinstance(target, LocalTarget) else None
    if shape is not None and sys.platform != "linux":
        reason = "--rtt, --bandwidth and --loss work only on Linux; use a Linux container, or omit them"
        raise CommandError(reason, ExitCode.USAGE)
    if plot is not None:
        check_can_plot(plot)
    with progress_display() as progress:
        outcomes = run_interruptibly(_measure(target, plan, run_count, progress))
    result = BenchmarkResult(
        plan, shape, isinstance(target, LocalTarget), outcomes, list(map(figures_of, outcomes))
    )
    _print_result(result, output)
    if plot is not None:
        save_plot(result, plot)
        print_note(f"saved the plot as {plot}")
    last = outcomes[-1]
    for example in (*last.verification.examples, *(last.conflicts.problems if last.conflicts else ())):
        print_note(example)
    return ExitCode.OK if last.is_correct else ExitCode.FAILURE


async def _measure(
    target: LocalTarget | Nodes, plan: ExperimentPlan, run_count: int, progress: Progress
) -> list[RunMeasurements]:
    """Perform the runs, each on new local nodes or under a new prefix. Stop if a verification fails."""
    nodes = [] if isinstance(target, LocalTarget) else clients_of(target)
    outcomes = []
    try:
        for number in range(1, run_count + 1):
            progress.label = f"Run {number}/{run_count}: " if run_count > 1 else ""
            async with await _prepare(target, nodes, progress) as cluster:
                outcomes.append(await run_experiment(cluster, plan, Random(number), progress))
            if not outcomes[-1].is_correct:
                break
    finally:
        close_all(nodes)
    return outcomes


async def _prepare(
    target: LocalTarget | Nodes, nodes: list[NodeClient], progress: Progress
) -> AbstractAsyncContextManager[Cluster]:
    if isinstance(target, LocalTarget):
        return local_nodes(target.node_count, target.shape, target.timeout_s, progress)
    await check_urls_cover_cluster(nodes)
    return running_nodes(nodes, await choose_side(nodes), progress)


def _print_result(result: BenchmarkResult, output: str) -> None:
    if output == "json":
        print_json(result.document())
    elif output == "plain":
        print_rows(output, (), [(name, str(value)) for name, value in result.medians().items()])
    else:
        if sys.stdout.isatty():
            print()
        is_ascii = not sys.stdout.encoding.lower().startswith("utf")
        print("\n".join(report_lines(result, terminal_width(), is_ascii=is_ascii)))
    if output != "table" and result.saturated_count:  # the table includes the warning
        print_note(saturation_warning(result))
