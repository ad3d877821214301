"""``simulation datatypes``, ``bootstrap`` and ``progress``, which each run a table of named scenarios."""

import argparse
from functools import partial
from typing import TYPE_CHECKING

from kvgossip.cli.flags.arguments import Commands
from kvgossip.terminal.exit_code import ExitCode
from tests.simulation.commands import jobs

if TYPE_CHECKING:
    from tests.simulation.experiment_runner import ExperimentOutcome

_ACTIONS = {
    "datatypes": ("run data type and replication scenarios", "one_server --seeds 200", 20),
    "bootstrap": ("simulate adding a site", "new_site --seeds 200", 20),
    "progress": (
        "simulate hot keys on slow links, or a single fault while writes spread",
        "gateways --seeds 50",
        5,
    ),
}
"""The summary of each action, the arguments of its example, and its default number of seeds."""


def add_action(actions: Commands, name: str) -> None:
    summary, example, seed_count = _ACTIONS[name]
    parser = actions.add_parser(
        name,
        help=f"{summary}; exits with code 1 on a violation",
        epilog=f"example: python -m tests.simulation {name} {example} -j 2",
    )
    jobs.add_experiment(parser)
    jobs.add_arguments(parser, seed_count=seed_count)
    parser.set_defaults(run=partial(_run, name))


def _run(action: str, arguments: argparse.Namespace) -> ExitCode:
    from tests.simulation.experiment_runner import (
        BOOTSTRAP_EXPERIMENTS,
        DATATYPE_EXPERIMENTS,
        PROGRESS_EXPERIMENTS,
    )

    if action == "progress":
        return jobs.run_experiments(arguments, action, PROGRESS_EXPERIMENTS, summarize=_summarize_progress)
    experiments = BOOTSTRAP_EXPERIMENTS if action == "bootstrap" else DATATYPE_EXPERIMENTS
    return jobs.run_experiments(arguments, action, experiments)


def _summarize_progress(name: str, outcomes: list[ExperimentOutcome]) -> str:
    passed = [outcome.metrics for outcome in outcomes if outcome.violation is None]
    line = f"{name}: {len(outcomes)} seeds, {len(outcomes) - len(passed)} broken"
    if not passed:
        return line
    shares = ", ".join(
        f"{part} {max(run[part] for run in passed):.0%}"
        for part in ("lag", "bootstrap", "gc")
        if part in passed[0]
    )
    return f"{line}; {sum(run['versions'] for run in passed):.0f} versions; most of a bound used: {shares}"
