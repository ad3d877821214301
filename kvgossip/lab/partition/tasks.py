"""Runs a benchmark so that it can be interrupted at any point and still cleans up, and shows its progress."""

import asyncio
import signal
import sys
import time
from collections.abc import Awaitable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress

lazy from rich import progress
lazy from rich.console import Console

from kvgossip.runtime.event_loop import run
from kvgossip.terminal.output import escape

DUPLICATE_SIGNAL_S = 0.5
REPORT_INTERVAL_S = 5.0


def run_interruptibly[T](main: Coroutine[None, None, T]) -> T:
    """Run ``main``, and cancel it on SIGINT, SIGTERM or SIGHUP. Raises ``KeyboardInterrupt`` in that case.

    Only a later SIGINT cancels it a second time, which abandons the cleanup. Under a supervisor such as
    ``timeout``, one signal can arrive twice.
    """

    async def supervised() -> T:
        task = asyncio.current_task()
        assert task is not None
        interrupted_s: float | None = None

        def interrupt(signum: int) -> None:
            nonlocal interrupted_s
            if interrupted_s is None:
                interrupted_s = time.monotonic()
                task.cancel()
            elif signum == signal.SIGINT and time.monotonic() - interrupted_s >= DUPLICATE_SIGNAL_S:
                task.cancel()

        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(signum) is not signal.SIG_IGN:  # as under nohup
                asyncio.get_running_loop().add_signal_handler(signum, interrupt, signum)
        return await main

    try:
        return run(supervised())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        main.close()  # it never started if the signal handlers could not be installed


async def run_shielded(work: Awaitable[None]) -> None:
    """Complete ``work`` even if the current task is cancelled. A second cancellation abandons it."""
    task, current = asyncio.ensure_future(work), asyncio.current_task()
    assert current is not None
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        if current.cancelling() > 1:
            task.cancel()
        await task
        raise


async def gather_all[T](awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Like ``asyncio.gather``, but wait for all awaitables to finish before raising an error."""
    results = []
    for outcome in await asyncio.gather(*awaitables, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


# -- progress


class Progress:
    """Receives the progress of a benchmark. This base class shows nothing but warnings."""

    label = ""
    """Shown before each step, such as the number of the run."""

    def begin(self, step: str) -> None:
        """End the current step, and begin the next."""

    def advance(self, share: float) -> None:
        """Report that this share of the current step is done, from 0 to 1."""

    def report(self, status: str) -> None:
        """Say what a long step is doing. It can be called often."""

    def warn(self, message: str) -> None:
        _print(f"kvgossip: {escape(message)}")


class _LineProgress(Progress):
    _printed_s = 0.0

    def begin(self, step: str) -> None:
        self._printed_s = time.monotonic()
        _print(escape(self.label + step))

    def report(self, status: str) -> None:
        if status and time.monotonic() - self._printed_s >= REPORT_INTERVAL_S:
            self.begin(f"  {status}")


class _BarProgress(Progress):
    """A bar for the current step, below a line for each earlier one."""

    def __init__(self) -> None:
        self.bar = progress.Progress(
            progress.SpinnerColumn("dots" if sys.stderr.encoding.lower().startswith("utf") else "line"),
            progress.TextColumn("{task.description}", markup=False),
            progress.BarColumn(bar_width=16),
            progress.TaskProgressColumn(),
            progress.TextColumn("{task.fields[status]}", markup=False),
            console=Console(stderr=True, highlight=False, markup=False),
            transient=True,
            refresh_per_second=5,
            redirect_stdout=False,
        )

    def begin(self, step: str) -> None:
        with suppress(OSError):
            self.end_step()
            self.bar.add_task(escape(self.label + step), total=None, status="")

    def advance(self, share: float) -> None:
        for task in self.bar.task_ids:
            self.bar.update(task, total=1.0, completed=min(share, 0.999))  # a finished task stops its clock

    def report(self, status: str) -> None:
        for task in self.bar.task_ids:
            self.bar.update(task, status=status)

    def end_step(self) -> None:
        for task in self.bar.tasks:
            self.bar.remove_task(task.id)
            self.bar.console.print(f"{task.elapsed or 0:5.1f} s  {task.description}", style="dim")


@contextmanager
def progress_display() -> Iterator[Progress]:
    """Show the progress on stderr: a live bar on a terminal, and one line per step anywhere else."""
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
