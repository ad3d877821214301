"""``kvgossip sim bootstrap``: scenarios in which a new site copies the data over a failing link."""

import argparse
from typing import Any

from kvgossip.cli.simulator import jobs
from kvgossip.cli.terminal.exit_code import ExitCode


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "bootstrap",
        help="simulate adding a site; exits with code 1 on a violation",
        epilog="example: kvgossip sim bootstrap new_site --seeds 200 -j 2",
    )
    jobs.add_experiment(parser)
    jobs.add_arguments(parser, seed_count=20)
    parser.set_defaults(run=run_bootstrap)


def run_bootstrap(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.sim.experiment_runner import BOOTSTRAP_EXPERIMENTS

    return jobs.run_experiments(arguments, "bootstrap", BOOTSTRAP_EXPERIMENTS)
