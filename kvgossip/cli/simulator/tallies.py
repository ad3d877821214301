"""``kvgossip sim tallies``: experiments on numbers, sets and maps, between three nodes."""

import argparse
from functools import partial
from typing import Any

from kvgossip.cli.simulator import jobs as sim_jobs
from kvgossip.cli.terminal.exit_code import ExitCode


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "tallies",
        help="simulate counters, sets and maps; exits with code 1 on a violation",
        epilog="example: kvgossip sim tallies one_server --seeds 200 -j 2",
    )
    sim_jobs.add_experiment(parser)
    sim_jobs.add_arguments(parser, seed_count=20)
    parser.set_defaults(run=run_tallies)


def run_tallies(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.sim.tallies.hunting import EXPERIMENTS, run

    if arguments.mutant is not None:
        return sim_jobs.run_mutated(arguments)
    names = sim_jobs.chosen_experiments(arguments, EXPERIMENTS)
    seeds, is_broken = range(arguments.first, arguments.first + arguments.seeds), False
    with sim_jobs.open_executor(arguments) as pool:
        for name in names:
            found = list(zip(seeds, pool.map(partial(run, name), seeds), strict=True))
            broken = [(seed, violation) for seed, violation in found if violation is not None]
            print(f"{name}: {len(found)} seeds, {len(broken)} broken", flush=True)
            for seed, violation in broken:
                is_broken = True
                print(f"  seed {seed}: {violation.promise} is broken: {violation.saw}")
                print(f"  again: kvgossip sim tallies {name} --first {seed} --seeds 1")
    return ExitCode.FAILURE if is_broken else ExitCode.OK
