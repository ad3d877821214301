"""``kvgossip sim members``: simulate the SWIM membership protocol alone, at any cluster size."""

import argparse
from functools import partial
from typing import Any

from kvgossip.cli.simulator import jobs
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode

SIZES = ("nodes", "seconds", "percent")


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "members",
        help="simulate only the membership protocol; exits with code 1 on a violation",
        epilog="example: kvgossip sim members crash --nodes 100 --seeds 20 -j 2",
    )
    jobs.add_experiment(parser)
    parser.add_argument("--nodes", type=int, metavar="N", help="the number of nodes")
    parser.add_argument("--seconds", type=int, metavar="N", help="the duration in simulated seconds")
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
        help="run all experiments at full size and write docs/simulation/members.md (takes 15 minutes"
        " on one core)",
    )
    parser.set_defaults(run=run_members)


def run_members(arguments: argparse.Namespace) -> ExitCode:
    from pathlib import Path

    from kvgossip.sim.swim.report import format_line, run_plan, write
    from kvgossip.sim.swim.runner import EXPERIMENTS, run

    if arguments.mutant is not None:
        return jobs.run_mutated(arguments, *SIZES)
    if arguments.report:
        with jobs.open_executor(arguments) as pool:
            write(run_plan(pool, partial(print, flush=True)), Path())
        return ExitCode.OK
    names = jobs.chosen_experiments(arguments, EXPERIMENTS)
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    sizes = {name: getattr(arguments, name) for name in SIZES if getattr(arguments, name) is not None}
    has_violation = False
    with jobs.open_executor(arguments) as pool:
        for name in names:
            try:
                outcomes = list(pool.map(partial(run, name, **sizes), seeds))
            except TypeError as error:
                raise CommandError(f"{name} does not take this option ({error})") from None
            print(format_line(name, outcomes), flush=True)
            for outcome in outcomes:
                if outcome.violation is not None:
                    has_violation = True
                    violation = outcome.violation
                    print(f"  seed {outcome.seed}: {violation.invariant} is broken: {violation.detail}")
                    size_flags = "".join(f" --{size} {value}" for size, value in sizes.items())
                    print(
                        f"  again: kvgossip sim members {name}{size_flags} --first {outcome.seed} --seeds 1"
                    )
    return ExitCode.FAILURE if has_violation else ExitCode.OK
