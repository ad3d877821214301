"""The progress of a benchmark on stderr: a live bar on a terminal, and one line per step anywhere else."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kvgossip.cli.terminal.output import escape


class Progress:
    """Receives the progress of a benchmark. This base class shows nothing but warnings."""

    label = ""
    """Shown before each step, such as the number of the run."""

    def begin(self, step: str) -> None:
        """End the current step, and begin the next."""

    def advance(self, share: float) -> None:
        """Report that this share of the current step is done, from 0 to 1."""

    def warn(self, message: str) -> None:
        _print(f"kvgossip: {escape(message)}")


class _LineProgress(Progress):
    def begin(self, step: str) -> None:
        _print(escape(self.label + step))


class _BarProgress(Progress):
    """A bar for the current step, below a line for each earlier one."""

    def __init__(self) -> None:
        from rich import progress
        from rich.console import Console

        self.bar = progress.Progress(
            progress.SpinnerColumn("dots" if sys.stderr.encoding.lower().startswith("utf") else "line"),
            progress.TextColumn("{task.description}", markup=False),
            progress.BarColumn(bar_width=16),
            progress.TaskProgressColumn(),
            console=Console(stderr=True, highlight=False, markup=False),
            transient=True,
            refresh_per_second=5,
            redirect_stdout=False,
        )

    def begin(self, step: str) -> None:
        with suppress(OSError):
            self.end_step()
            self.bar.add_task(escape(self.label + step), total=None)

    def advance(self, share: float) -> None:
        for task in self.bar.task_ids:
            self.bar.update(task, total=1.0, completed=min(share, 0.999))  # a finished task stops its clock

    def end_step(self) -> None:
        for task in self.bar.tasks:
            self.bar.remove_task(task.id)
            self.bar.console.print(f"{task.elapsed or 0:5.1f} s  {task.description}", style="dim")


@contextmanager
def progress_display() -> Iterator[Progress]:
    if not sys.stderr.isatty():
        yield _LineProgress()
        return
    display = _BarProgress()
    display.bar.start()
    try:
        yield display
    finally:
        with suppress(OSError):
            display.end_step()
            display.bar.stop()


def _print(line: str) -> None:
    with suppress(OSError):  # a closed terminal or pipe must not keep the cleanup from running
        print(line, file=sys.stderr, flush=True)
