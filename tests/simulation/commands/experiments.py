"""``simulation loss`` and related commands: large-scale experiments in simulated time.

Each prints a table. With ``--out``, it also saves the result as JSON and the plots as PNG. ``report``
generates reports/experiments/README.md from a directory of such results.
"""

import argparse
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from functools import partial
from pathlib import Path

from kvgossip.cli.flags.arguments import Commands, count_or_share, positive_count, timeout_s
from kvgossip.cli.flags.tuning import add_tuning_flags
from kvgossip.cli.lab.sim import (
    add_jobs,
    add_nodes,
    add_output_directory,
    add_seeds,
    measure,
    number_list,
    save_result,
)
from kvgossip.lab.sim.experiments.markdown import column_notes, result_table
from kvgossip.lab.sim.experiments.result import ResultRow
from kvgossip.terminal.exit_code import CommandError, ExitCode

RESULTS_DIRECTORY = "reports/experiments"
PAGE = "reports/experiments/README.md"
ZONES_MAX = 8
PARTITION_S = 30.0
DIFFERENCES_PER_S = 2
PARTITION_SEEDS = 20
NODE_COUNT_EXPERIMENTS = {
    "loss": ("24", "measure how long a write takes to reach all nodes when frames are lost"),
    "detect": ("10,30,100,300", "crash a node, and measure how long the others take to detect it"),
}
"""Experiments whose only parameter is the number of nodes: its default, and the help text."""


def add_actions(actions: Commands) -> None:
    _add_partition(actions)
    for name, (nodes, help_text) in NODE_COUNT_EXPERIMENTS.items():
        parser = actions.add_parser(
            name, help=help_text, epilog=f"example: python -m tests.simulation {name} --nodes {nodes}"
        )
        add_nodes(parser, nodes)
        _add_sweep_flags(parser, name, "nodes", "20, or fewer for very large clusters")
    crossings = actions.add_parser(
        "crossings",
        help="count how many copies of an entry cross between zones",
        epilog="example: python -m tests.simulation crossings --zones 2,3",
    )
    crossings.add_argument(
        "--zones",
        type=number_list(2, ZONES_MAX),
        default=(2, 3),
        metavar="N,N",
        help="the numbers of zones, each of three nodes (default: 2,3)",
    )
    _add_sweep_flags(crossings, "crossings", "zones", "5")
    demers = actions.add_parser(
        "demers",
        help="reproduce tables 1 to 3 of Demers et al. (1987) with kvgossip's gossip code",
        epilog="example: python -m tests.simulation demers --seconds 30",
    )
    demers.add_argument(
        "--seconds",
        type=float,
        default=600,
        metavar="S",
        help="the CPU time limit per table row (default: 600)",
    )
    text = "run each row this often, instead of until its residue is precise"
    demers.add_argument("--seeds", type=positive_count, metavar="N", help=text)
    text = "the tables to reproduce (default: 1,2,3)"
    demers.add_argument("--tables", type=number_list(1, 3), default=(1, 2, 3), metavar="N,N", help=text)
    add_output_directory(demers)
    demers.set_defaults(run=run_demers)
    report = actions.add_parser(
        "report",
        help="generate the experiments page from saved results",
        epilog="example: python -m tests.simulation report --from reports/experiments",
    )
    report.add_argument(
        "--from",
        dest="folder",
        type=Path,
        default=Path(RESULTS_DIRECTORY),
        metavar="FOLDER",
        help=f"the directory with the results (default: {RESULTS_DIRECTORY})",
    )
    report.add_argument(
        "--out", type=Path, default=Path(PAGE), metavar="FILE", help=f"the output file (default: {PAGE})"
    )
    report.set_defaults(run=run_report)


def _add_partition(actions: Commands) -> None:
    parser = actions.add_parser(
        "partition",
        help="partition a cluster, write to both sides, and measure the time to converge after the heal",
        description="Runs `kvgossip bench partition --simulate` for clusters of any size, and can save the"
        " result for `python -m tests.simulation report`. The nodes use the"
        " KVGOSSIP_TUNING_ variables, and the table [tuning] of the settings file.",
        epilog="example: python -m tests.simulation partition --nodes 6,12,24 --fanout 2",
    )
    add_nodes(parser, "6,12,24")
    parser.add_argument(
        "--keys",
        dest="key_count",
        type=positive_count,
        metavar="N",
        help="the number of keys to load before the partition (default: as many as are written)",
    )
    parser.add_argument(
        "--differences",
        dest="difference_count",
        type=count_or_share,
        metavar="N",
        help="the number of keys to write during the partition, or their share of --keys, such as 1%%"
        f" (default: 10%%, or without --keys {DIFFERENCES_PER_S} per second)",
    )
    parser.add_argument(
        "--duration",
        dest="partition_s",
        type=timeout_s,
        default=PARTITION_S,
        metavar="DURATION",
        help=f"how long the partition lasts (default: {PARTITION_S:g}s)",
    )
    add_tuning_flags(parser.add_argument_group("replication"))
    parser.add_argument("--config", metavar="FILE", help="the settings file")
    add_seeds(parser, str(PARTITION_SEEDS))
    add_output_directory(parser)
    parser.set_defaults(run=run_partition)


def _add_sweep_flags(parser: argparse.ArgumentParser, name: str, flag: str, seeds_default: str) -> None:
    add_seeds(parser, seeds_default)
    add_jobs(parser)
    add_output_directory(parser)
    parser.set_defaults(run=partial(run_sweep, name, flag))


def run_partition(arguments: argparse.Namespace) -> ExitCode:
    from tests.simulation.commands import partition

    return partition.run(arguments, arguments.seeds or PARTITION_SEEDS, DIFFERENCES_PER_S)


def run_sweep(name: str, flag: str, arguments: argparse.Namespace) -> ExitCode:
    """Run an experiment once for each size that ``flag`` lists."""
    from kvgossip.lab.sim.experiments import sweep
    from tests.simulation.experiments import cross_zone, failure_detection, loss

    module = {"loss": loss, "detect": failure_detection, "crossings": cross_zone}[name]
    sizes = getattr(arguments, flag)
    tasks = module.tasks(sizes, arguments.seeds or module.SEEDS)
    command = f"python -m tests.simulation {name} --{flag} {','.join(map(str, sizes))}"
    return _run_experiment(arguments, name, command, partial(sweep.sweep, module.run, tasks))


def run_demers(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.lab.sim.experiments import sweep
    from tests.simulation.experiments import demers

    settings = demers.settings(arguments.tables)
    command = f"python -m tests.simulation demers --tables {','.join(map(str, arguments.tables))}"
    rows: Iterable[ResultRow] = (demers.run_until_precise(setting, arguments.seconds) for setting in settings)
    if arguments.seeds:
        command += f" --seeds {arguments.seeds}"
        rows = sweep.sweep(demers.run, [sweep.Task(setting, range(arguments.seeds)) for setting in settings])
    return _run_experiment(arguments, "demers", command, lambda _: rows)


def run_report(arguments: argparse.Namespace) -> ExitCode:
    """Write the page, and draw all plots again."""
    import os

    from kvgossip.cli.lab.sim import reporting_write_errors
    from tests.simulation.experiments import plots, report
    from tests.simulation.experiments.files import ResultError

    try:
        results = report.read_all(arguments.folder)
    except ResultError as error:
        raise CommandError(str(error)) from None
    if not results:
        raise CommandError(f"there are no results in {arguments.folder}")
    page: Path = arguments.out
    with reporting_write_errors():
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(report.page(results, os.path.relpath(arguments.folder, page.parent)))
        for result in results.values():
            plots.draw(result, arguments.folder / f"{result.name}.png")
    return ExitCode.OK


def _run_experiment(
    arguments: argparse.Namespace,
    name: str,
    command: str,
    rows: Callable[[Executor | None], Iterable[ResultRow]],
) -> ExitCode:
    """Run an experiment, print its table, and write its files."""
    from tests.simulation.experiments import columns, plots
    from tests.simulation.experiments.files import ResultError

    try:
        result = measure(name, name, command, rows, getattr(arguments, "jobs", 1))
    except ResultError as error:
        raise CommandError(str(error)) from None
    print(result_table(result), column_notes(result, columns.MEANINGS), sep="\n", end="")
    save_result(result, arguments.out, plots.draw)
    return ExitCode.OK
