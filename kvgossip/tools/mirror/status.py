"""The state and lag of a mirror, and the thread that reports them even while a request hangs.

    following: lag 0.4 s, 1,200 written, 3 deleted

The *lag* is an upper bound: every change that the source node had that long ago is at the destination. It is
measured on this host's monotonic clock, so clock skew does not affect it. While a node is cut off, the lag
includes the time since that node last synchronized with a peer.
"""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from math import inf
from threading import Event, Thread

from kvgossip.formats.text import pluralize
from kvgossip.terminal.output import escape
from kvgossip.terminal.stdout import StdoutError
from kvgossip.tools.remote.guards import CutOff

REFRESH_INTERVAL_S = 0.1


class State(StrEnum):
    CONNECTING = "connecting"
    COMPARING = "comparing"
    FOLLOWING = "following"
    DEGRADED = "degraded"
    """Changes are copied, but some keys may stay different."""
    RETRYING = "retrying"


@dataclass(slots=True)
class Status:
    state: State = State.CONNECTING
    problem: str = ""
    complete_at_s: float = 0.0
    """The monotonic time up to which all changes are mirrored, or 0 before the first comparison ends."""
    written: int = 0
    deleted: int = 0
    pending: int = 0
    """The keys whose write was rejected or whose delete is withheld."""
    compared: int = 0
    expected: int = 0
    """The number of keys to compare, not counting the elements of sets and maps."""
    cut_off: CutOff | None = None
    """Set while a node in use is cut off from its peers."""
    synchronized_at_s: float = inf
    """When that node last synchronized, or 0 if that is unknown."""

    def set_cut_off(self, cut_off: CutOff | None) -> None:
        """The state changes with the next ``enter``."""
        self.cut_off = cut_off
        if cut_off is None:
            self.synchronized_at_s = inf
        elif cut_off.duration_s is None:
            self.synchronized_at_s = 0.0
        else:
            self.synchronized_at_s = time.monotonic() - cut_off.duration_s

    def enter(self, state: State, problem: str = "") -> None:
        if state is State.FOLLOWING and self.cut_off is not None:
            state, problem = State.DEGRADED, self.cut_off.reason
        self.state, self.problem = state, problem

    @property
    def lag_s(self) -> float | None:
        complete_at_s = min(self.complete_at_s, self.synchronized_at_s)
        return round(time.monotonic() - complete_at_s, 3) if complete_at_s else None

    @property
    def progress(self) -> str:
        if self.compared > self.expected:
            return pluralize(self.compared, "key")
        return f"{self.compared:,} of {pluralize(self.expected, 'key')}"

    def to_json(self) -> str:
        fields = ("state", "lag_s", "compared", "written", "deleted", "pending", "problem")
        return json.dumps({name: getattr(self, name) for name in fields})

    def to_text(self) -> str:
        parts = [self.progress] if self.state is State.COMPARING else []
        parts.append("lag unknown" if self.lag_s is None else f"lag {self.lag_s:.1f} s")
        parts.append(f"{self.written:,} written, {self.deleted:,} deleted")
        if self.pending:
            parts.append(f"{self.pending:,} pending")
        summary = f"{self.state}: {', '.join(parts)}"
        return f"{summary}; {escape(self.problem)}" if self.problem else summary


@contextmanager
def reporting(status: Status, interval_s: float, *, is_json: bool) -> Iterator[None]:
    """Print the status at each interval, when its state changes, and at the end."""
    finished, printed = Event(), replace(status)

    def print_status() -> None:
        nonlocal printed
        printed = replace(status)
        with suppress(OSError, StdoutError):  # a broken log must not stop the mirror
            print(printed.to_json() if is_json else printed.to_text(), flush=True)

    def report() -> None:
        due_s = time.monotonic() + interval_s
        while not finished.wait(REFRESH_INTERVAL_S):
            if status.state is State.COMPARING and sys.stderr.isatty():
                _show_progress_bar(status, finished)
            has_changed = (status.state, status.problem) != (printed.state, printed.problem)
            if has_changed or time.monotonic() >= due_s:
                due_s = time.monotonic() + interval_s
                print_status()

    reporter = Thread(target=report, daemon=True)
    reporter.start()
    try:
        yield
    finally:
        finished.set()
        reporter.join()
        if status != printed:
            print_status()


def _show_progress_bar(status: Status, finished: Event) -> None:
    """Draw a bar on stderr until the comparison ends."""
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (BarColumn(bar_width=16), TextColumn("{task.description}"), TimeRemainingColumn(compact=True))
    with Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False) as bar:
        task = bar.add_task(status.progress, total=status.expected)
        while status.state is State.COMPARING and not finished.wait(REFRESH_INTERVAL_S):
            bar.update(task, completed=status.compared, description=status.progress)
