"""Runs an experiment, and saves its result."""

import gc
import platform
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import kvgossip
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.extras import install_advice
from kvgossip.sim.experiments.result import Result, ResultRow, Setting, to_json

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
