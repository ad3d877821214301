"""``kvgossip sim spread``: measure how one update spreads in a large cluster, in simulated time."""

import argparse
import gc
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
lazy import platform
lazy from concurrent.futures import Executor

import kvgossip
from kvgossip.cli.flags.arguments import Commands, positive_count
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.extras import install_advice
lazy from kvgossip.lab.sim.experiments.result import Result, ResultRow, Setting, to_json

NODES = "10,100,1000,10000,100000"
EXAMPLE = "example: kvgossip sim spread --nodes 10,100,1000,10000 --fanout 2"


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "sim",
        help="simulate gossip in a large cluster",
        description="For the simulations that test kvgossip, run `python -m tests.simulation` in a checkout.",
        epilog=EXAMPLE,
    )
    actions = parser.add_subparsers(title="actions", metavar="ACTION", required=True)
    spread = actions.add_parser(
        "spread", help="measure how fast one update reaches N nodes, and how many it misses", epilog=EXAMPLE
    )
    add_nodes(spread, NODES)
    spread.add_argument(
        "--fanout",
        type=_count,
        default=2,
        metavar="N",
        help="the number of peers to send to per round (default: 2)",
    )
    spread.add_argument(
        "--whole",
        action="store_true",
        help="simulate complete replicas instead of only gossip; up to 1,000 nodes",
    )
    add_seeds(spread)
    add_jobs(spread)
    add_output_directory(spread)
    spread.set_defaults(run=run_spread)


def run_spread(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.lab.sim.experiments import full_replicas, markdown, plots, spread, sweep

    nodes, fanout = arguments.nodes, arguments.fanout
    tasks = spread.tasks(nodes, fanout, arguments.seeds or spread.SEEDS)
    command = f"kvgossip sim spread --nodes {','.join(map(str, nodes))} --fanout {fanout}"
    if arguments.whole:
        # Run only the settings in which a node eventually stops forwarding a rumor ("loses interest").
        rows = (full_replicas.run_task(task) for task in tasks if spread.loses_interest(task.setting))
        result = measure("whole", f"whole-fanout-{fanout}", f"{command} --whole", lambda _: rows)
    else:
        name = f"spread-fanout-{fanout}"
        result = measure("spread", name, command, partial(sweep.sweep, spread.run, tasks), arguments.jobs)
    print(markdown.result_table(result), markdown.column_notes(result), sep="\n", end="")
    save_result(result, arguments.out, plots.draw)
    return ExitCode.OK


def add_seeds(parser: argparse.ArgumentParser, default: str = "20, or fewer for very large clusters") -> None:
    text = f"the number of seeds per setting (default: {default})"
    parser.add_argument("--seeds", type=_count, metavar="N", help=text)


def add_jobs(parser: argparse.ArgumentParser) -> None:
    text = "the number of worker processes (default: 1)"
    parser.add_argument("-j", "--jobs", type=int, default=1, metavar="N", help=text)


def add_nodes(parser: argparse.ArgumentParser, default: str) -> None:
    text = f"cluster sizes (default: {default})"
    parser.add_argument(
        "--nodes", type=number_list(2), default=number_list(2)(default), metavar="N,N", help=text
    )


def add_output_directory(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--out",
        type=Path,
        metavar="FOLDER",
        help="write the results as JSON and the plots as PNG to this directory",
    )


def number_list(minimum: int, maximum: int | None = None) -> Callable[[str], tuple[int, ...]]:
    def numbers(text: str) -> tuple[int, ...]:
        with suppress(ValueError):
            parsed = tuple(map(int, text.split(",")))
            if minimum <= min(parsed) and (maximum is None or max(parsed) <= maximum):
                return parsed
        limits = f"of at least {minimum}" if maximum is None else f"from {minimum} to {maximum}"
        raise argparse.ArgumentTypeError(f"expected numbers {limits}, such as 2,3, but got {text!r}")

    return numbers


def _count(text: str) -> int:
    return 0 if text == "0" else positive_count(text)


# -- running an experiment, and saving its result


GC_THRESHOLD = 50_000
"""Allocations between runs of Python's cycle collector, which is slow on the objects of a large cluster."""


def measure(
    experiment: str,
    name: str,
    command: str,
    rows: Callable[[Executor | None], Iterable[ResultRow]],
    jobs: int = 1,
) -> Result:
    """Run an experiment, and print its progress.

    ``experiment`` is the kind of experiment, and ``name`` identifies this result, as in ``spread`` and
    ``spread-fanout-2``. ``command`` is recorded so that readers can reproduce the result. ``rows`` does the
    work, on the process pool that it is given, or in this process if it is given None.
    """
    from concurrent.futures import ProcessPoolExecutor

    thresholds = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD)
    pool = ProcessPoolExecutor(jobs) if jobs > 1 else None
    started_s, completed_rows = time.monotonic(), []
    try:
        for row in rows(pool):
            completed_rows.append(row)
            setting = ", ".join(f"{name}={value}" for name, value in row.setting.items())
            print(f"{setting}: {row.seed_count} seeds, {time.monotonic() - started_s:.0f} s", file=sys.stderr)
    finally:
        gc.set_threshold(*thresholds)
        if pool is not None:
            pool.shutdown(cancel_futures=True)
    return dated_result(experiment, name, command, started_s, completed_rows, {})


def dated_result(
    experiment: str, name: str, command: str, started_s: float, rows: Iterable[ResultRow], tuning: Setting
) -> Result:
    """Return the result of an experiment that began at the monotonic time ``started_s``."""
    today, took_s = time.strftime("%Y-%m-%d", time.gmtime()), round(time.monotonic() - started_s, 1)
    return Result(experiment, name, command, _describe_environment(), today, took_s, tuple(rows), tuning)


def save_result(result: Result, directory: Path | None, draw: Callable[[Result, Path], None]) -> None:
    """Write the JSON and the plot, if there is a directory for them. Raises ``CommandError``."""
    if directory is not None:
        with reporting_write_errors():
            directory.mkdir(parents=True, exist_ok=True)
            (directory / f"{result.name}.json").write_text(to_json(result))
            draw(result, directory / f"{result.name}.png")


@contextmanager
def reporting_write_errors() -> Iterator[None]:
    """Convert a failure to write a page or draw a plot into ``CommandError``."""
    try:
        yield
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}") from None
    except ImportError as error:
        raise CommandError(f"cannot draw plots ({error}); {install_advice('plots')}") from None


def _describe_environment() -> str:
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"kvgossip {kvgossip.__version__}, {python}, {_processor()}"


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.machine()
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()
