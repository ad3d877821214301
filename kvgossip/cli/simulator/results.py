"""Dates and saves the result of an experiment."""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.extras import install_advice
from kvgossip.sim.experiments.files import describe_environment, write
from kvgossip.sim.experiments.result import Result, ResultRow, Setting


def dated_result(
    experiment: str, name: str, command: str, started_s: float, rows: Iterable[ResultRow], tuning: Setting
) -> Result:
    """Return the result of an experiment that began at the monotonic time ``started_s``."""
    today, took_s = time.strftime("%Y-%m-%d", time.gmtime()), round(time.monotonic() - started_s, 1)
    return Result(experiment, name, command, describe_environment(), today, took_s, tuple(rows), tuning)


def save_result(result: Result, directory: Path | None) -> None:
    """Write the JSON and the plot, if there is a directory for them. Raises ``CommandError``."""
    if directory is not None:
        with reporting_write_errors():
            write(result, directory)


@contextmanager
def reporting_write_errors() -> Iterator[None]:
    """Convert a failure to write a page or draw a plot into ``CommandError``."""
    try:
        yield
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}") from None
    except ImportError as error:
        raise CommandError(f"cannot draw plots ({error}); {install_advice('plots')}") from None
