"""The progress of an import from Redis on stderr: a bar on a terminal, and an occasional line in a log."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic

from kvgossip.cli.data.redis_import.report import ImportReport
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.cli.terminal.output import print_note

BAR_INTERVAL_S = 0.1
LINE_INTERVAL_S = 10.0


@contextmanager
def showing_progress(report: ImportReport, key_total: int) -> Iterator[Callable[[], None]]:
    """Yields a function that updates the display, and is cheap enough to call for every key."""
    if not sys.stderr.isatty() or (report.is_dry_run and sys.stdout.isatty()):  # a bar would garble the list
        yield _throttled(lambda: print_note(_describe(report, key_total)), LINE_INTERVAL_S)
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (BarColumn(bar_width=16), TextColumn("{task.description}"), TimeRemainingColumn(compact=True))
    with Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False) as bar:
        task = bar.add_task(_describe(report, key_total), total=key_total)
        yield _throttled(
            lambda: bar.update(task, completed=report.key_count, description=_describe(report, key_total)),
            BAR_INTERVAL_S,
        )


def _describe(report: ImportReport, key_total: int) -> str:
    keys = f"{report.key_count:,} of {pluralize(max(key_total, report.key_count), 'key')}"
    elements = pluralize(report.element_count, "field or member", "fields and members")
    return f"{keys}, {elements}" if report.element_count else keys


def _throttled(show: Callable[[], None], interval_s: float) -> Callable[[], None]:
    due_s = monotonic() + interval_s

    def update() -> None:
        nonlocal due_s
        if monotonic() >= due_s:
            due_s = monotonic() + interval_s
            show()

    return update
