"""``simulation members``: simulate the SWIM membership protocol alone, at any cluster size."""

import argparse
from functools import partial
from typing import Any

from kvgossip.cli.flags.arguments import positive_count
from kvgossip.terminal.exit_code import ExitCode
from tests.simulation.commands import jobs

SIZES = ("nodes", "seconds", "percent")
NODES_MIN = {
    **dict.fromkeys(("freeze", "rejoin", "churn", "traffic"), 1),
    **dict.fromkeys(("loss", "crash", "partition", "flap", "busy"), 2),
    **dict.fromkeys(("hearsay", "zones", "one_way"), 3),
}
"""The smallest cluster that has a node for each role in an experiment."""


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "members",
        help="simulate only the membership protocol; exits with code 1 on a violation",
        epilog="example: python -m tests.simulation members crash --nodes 100 --seeds 20 -j 2",
    )
    jobs.add_experiment(parser)
    parser.add_argument("--nodes", type=int, metavar="N", help="the number of nodes")
    parser.add_argument(
        "--seconds", type=positive_count, metavar="N", help="the duration in simulated seconds"
    )
    parser.add_argument(
        "--percent",
        type=int,
        metavar="N",
        help="the percentage of frames lost, or of nodes restarted per minute",
    )
    jobs.add_arguments(parser, seed_count=5)
    parser.add_argument(
        "--report",
        action="store_true",
        help="run all experiments at full size and write reports/members.md (takes 15 minutes on one core)",
    )
    parser.set_defaults(run=run_members)


def run_members(arguments: argparse.Namespace) -> ExitCode:
    from pathlib import Path

    from tests.simulation.experiment_runner import MEMBER_EXPERIMENTS
    from tests.simulation.swim_report import format_line, run_plan, write

    if arguments.report and arguments.mutant is None:
        with jobs.open_executor(arguments) as pool:
            write(run_plan(pool, partial(print, flush=True)), Path())
        return ExitCode.OK
    for name in jobs.chosen_experiments(arguments, MEMBER_EXPERIMENTS):
        if arguments.nodes is not None and arguments.nodes < NODES_MIN.get(name, 0):
            arguments.parser.error(f"{name} needs --nodes {NODES_MIN.get(name, 0)} or more")
    return jobs.run_experiments(
        arguments, "members", MEMBER_EXPERIMENTS, size_flags=SIZES, summarize=format_line
    )
