"""The flags and runners that the actions share: seeds, executors and mutants."""

import argparse
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING

from kvgossip.cli.lab.sim import add_jobs
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.simulation import replay_command

if TYPE_CHECKING:
    from concurrent.futures import Executor

    from tests.simulation.experiment_runner import ExperimentOutcome


def add_seed_count(parser: argparse.ArgumentParser, default: int) -> None:
    text = f"the number of seeds to run (default: {default})"
    parser.add_argument("--seeds", type=int, default=default, metavar="N", help=text)


def add_arguments(parser: argparse.ArgumentParser, *, seed_count: int) -> None:
    """Add the flags of an action that checks a range of seeds."""
    add_seed_count(parser, seed_count)
    parser.add_argument("--first", type=int, default=0, metavar="S", help="the first seed (default: 0)")
    add_jobs(parser)
    parser.add_argument(
        "--scheduler",
        metavar="ADDRESS",
        help="run on the Dask cluster with this scheduler, such as tcp://host:port",
    )
    parser.add_argument(
        "--mutant", metavar="NAME", help="run on a copy of the code with the known bug NAME injected"
    )


def add_experiment(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "experiment", nargs="?", metavar="EXPERIMENT", help="the experiment to run (default: all)"
    )


def chosen_experiments(arguments: argparse.Namespace, known: Collection[str]) -> list[str]:
    """The experiment that the arguments name, or else all. Raises ``CommandError`` for an unknown one."""
    if arguments.experiment and arguments.experiment not in known:
        raise CommandError(f"unknown experiment {arguments.experiment}; choose from {', '.join(known)}")
    return [arguments.experiment] if arguments.experiment else list(known)


@contextmanager
def open_executor(arguments: argparse.Namespace) -> Iterator[Executor]:
    """Open a local executor, or connect to the Dask cluster of ``--scheduler``. Raises ``CommandError``."""
    from tests.simulation import executors

    if arguments.scheduler is not None and find_spec("distributed") is None:
        raise CommandError(
            "--scheduler needs the package distributed, which `make setup` installs", ExitCode.UNREACHABLE
        )
    try:
        with executors.open_executor(max(1, arguments.jobs), arguments.scheduler) as executor:
            yield executor
    except executors.SchedulerError as error:
        raise CommandError(str(error), ExitCode.UNREACHABLE) from None


def run_mutated(arguments: argparse.Namespace, *flags: str) -> ExitCode:
    """Run the same action on a copy of the package with the bug named by ``--mutant`` injected.

    The experiment, the seed range, ``--jobs`` and the options named in ``flags`` are passed on.
    """
    import subprocess
    import sys

    from tests.simulation.mutants import find_mutant
    from tests.simulation.mutants.runner import mutated_package
    from tests.simulation.world.mutant import MutantError

    command = [sys.executable, "-m", "tests.simulation", arguments.action]
    command += filter(None, [getattr(arguments, "experiment", None)])
    for name in ("first", "seeds", "jobs", *flags):
        value = getattr(arguments, name)
        if isinstance(value, bool):
            command += [f"--{name}"] * value
        elif isinstance(value, tuple):
            command += [f"--{name}", ",".join(map(str, value)) or "none"]
        elif value is not None:
            command += [f"--{name}", str(value)]
    try:
        with mutated_package(find_mutant(arguments.mutant)) as (directory, environment):
            return ExitCode(subprocess.run(command, env=environment, cwd=directory).returncode)
    except MutantError as error:
        raise CommandError(str(error)) from None


def _count_violations(name: str, outcomes: list[ExperimentOutcome]) -> str:
    violation_count = sum(outcome.violation is not None for outcome in outcomes)
    return f"{name}: {len(outcomes)} seeds, {violation_count} broken"


def run_experiments(
    arguments: argparse.Namespace,
    action: str,
    experiments: Collection[str],
    *,
    size_flags: Collection[str] = (),
    summarize: Callable[[str, list[ExperimentOutcome]], str] = _count_violations,
) -> ExitCode:
    """Run the chosen experiments of ``simulation ACTION`` for each seed, and print the violations.

    The values of ``size_flags`` are passed to each experiment, and ``summarize`` formats its result line.
    """
    from tests.simulation.experiment_runner import run_experiment

    if arguments.mutant is not None:
        return run_mutated(arguments, *size_flags)
    names = chosen_experiments(arguments, experiments)
    sizes = {flag: value for flag in size_flags if (value := getattr(arguments, flag)) is not None}
    flags = "".join(f" --{flag} {value}" for flag, value in sizes.items())
    seeds, has_violation = range(arguments.first, arguments.first + arguments.seeds), False
    with open_executor(arguments) as pool:
        for name in names:
            try:
                outcomes = list(pool.map(partial(run_experiment, name, **sizes), seeds))
            except TypeError as error:
                if not sizes:
                    raise
                raise CommandError(f"{name} does not take this option ({error})") from None
            print(summarize(name, outcomes), flush=True)
            for outcome in outcomes:
                if (violation := outcome.violation) is not None:
                    has_violation = True
                    print(f"  seed {outcome.seed}: {violation.invariant} is broken: {violation.detail}")
                    print(f"  again: {replay_command(f'{action} {name}{flags}', outcome.seed)}")
    return ExitCode.FAILURE if has_violation else ExitCode.OK
