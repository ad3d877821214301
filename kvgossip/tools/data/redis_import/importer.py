"""Copies the databases of a Redis server to a node, and reports the progress and the result."""

import sys
from collections.abc import Callable, Container, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from time import monotonic

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from kvgossip.formats.text import pluralize
from kvgossip.model.database_names import DATABASE_COUNT
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.terminal.output import Listing, print_note
from kvgossip.terminal.progress import reporting_progress
from kvgossip.tools.data.redis_import.connection import (
    RedisConnection,
    SourceState,
    find_gaps,
    inspect_source,
)
from kvgossip.tools.data.redis_import.destination import Destination
from kvgossip.tools.data.redis_import.reader import KeyPage, Reader, VanishedKey
from kvgossip.tools.data.redis_import.report import ImportReport, KeyOutcome
from kvgossip.tools.data.redis_import.url import RedisUrl
from kvgossip.tools.data.redis_import.writer import Writer
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.databases import node_has_databases
from kvgossip.tools.remote.expiry import node_time_ms
from kvgossip.tools.remote.nodes import TIMEOUT_S, Nodes

FIRST_RESPONSE_S = 5.0
"""Replaces the default ``--timeout`` until Redis has responded once, so that a wrong address fails soon."""
DATABASES_SHOWN = 5


BAR_INTERVAL_S = 0.1
LINE_INTERVAL_S = 10.0


def import_redis(
    url: RedisUrl, nodes: Nodes, *, prefix: bytes, target_database: int | None, preview: Listing | None
) -> ExitCode:
    """Copy the database of ``url``, or all if it names none. With ``preview``, only list the changes."""
    before = inspect_source(url, FIRST_RESPONSE_S if nodes.timeout_s == TIMEOUT_S else nodes.timeout_s)
    now_ms = _node_clock(nodes)
    has_databases = node_has_databases(nodes)
    targets = _choose_targets(url, before, target_database)
    key_total = sum(before.key_counts[database] for database in targets)
    report = ImportReport(is_dry_run=preview is not None)
    found: dict[int, int] = {}
    with reporting_progress(lambda: f"import not finished ({report.summary()}); run it again to continue"):
        for database, target in targets.items():
            moved = "" if target == database else f", for database {target} of the node (see --target-db)"
            print_note(
                f"{url} has {pluralize(before.key_counts[database], 'key')} in database {database}{moved}"
            )
            destination = Destination(target, prefix, has_databases)
            database_url = replace(url, database=database) if database else url
            with closing(RedisConnection(database_url, nodes.timeout_s)) as connection:
                reader = Reader(
                    connection, destination, now_ms, expects_field_ttls=before.has_field_ttls(database)
                )
                found[database] = _copy(reader, Writer(nodes, report, preview), report, key_total)
        after = inspect_source(url, nodes.timeout_s)
    if preview is not None:
        preview.close()
    report.gaps += find_gaps(before, after, found)
    if omission := _describe_omitted(after, targets):
        if url.database is None:
            report.gaps.append(omission)
        else:
            print(f"kvgossip: {omission}", file=sys.stderr)
    for line in report.skipped_lines():
        print(line, file=sys.stderr)
    print(report.summary(), file=sys.stdout if preview is None else sys.stderr)
    if report.count(KeyOutcome.FAILED):
        return ExitCode.FAILURE
    return ExitCode.SKIPPED if report.has_skipped else ExitCode.OK


def _choose_targets(url: RedisUrl, source: SourceState, requested: int | None) -> dict[int, int]:
    """Map each database to import to a database of the node. A whole server keeps its numbers."""
    if url.database is None:
        in_use = [number for number, count in source.key_counts.items() if count and number < DATABASE_COUNT]
        return {number: number for number in sorted(in_use) or [0]}
    return {url.database: requested or 0}


def _copy(reader: Reader, writer: Writer, report: ImportReport, key_total: int) -> int:
    """Copy one database, and return how many keys were found in it, including skipped ones."""
    found_count = 0
    with _showing_progress(report, key_total) as update_progress:
        for result in reader:
            if isinstance(result, KeyPage):
                found_count += result.is_first
                writer.add(result)
            elif isinstance(result, VanishedKey):
                report.vanished_count += 1
            else:
                found_count += result.noun == "key"
                report.skip(result)
            update_progress()
        writer.flush()
    return found_count


def _node_clock(nodes: Nodes) -> Callable[[], int]:
    """The clock that expires values on the node. TTLs count from it, whatever the clock of Redis says."""
    offset_ms = node_time_ms(Client(nodes)) - monotonic() * 1_000
    return lambda: int(monotonic() * 1_000 + offset_ms)


def _describe_omitted(source: SourceState, imported: Container[int]) -> str | None:
    """Name the databases with keys that were not imported, if there may be any."""
    if not source.has_all_databases:
        return "other databases were not checked for keys; allow +info, or end the URL with /0"
    others = {
        number: count for number, count in source.key_counts.items() if count and number not in imported
    }
    if not others:
        return None
    descriptions = [f"{pluralize(count, 'key')} in database {number}" for number, count in others.items()]
    more = len(descriptions) - DATABASES_SHOWN
    rest = f" and {pluralize(more, 'more database')}" if more > 0 else ""
    return (
        f"skipped {pluralize(len(others), 'other database')}: to import one, end the URL with its number,"
        f" such as /{min(others)}, and add --target-db\n  {', '.join(descriptions[:DATABASES_SHOWN])}{rest}"
    )


# -- progress


@contextmanager
def _showing_progress(report: ImportReport, key_total: int) -> Iterator[Callable[[], None]]:
    """Show a bar on a terminal, and an occasional line in a log, both on stderr.

    Yields a function that updates the display, and is cheap enough to call for every key.
    """
    if not sys.stderr.isatty() or (report.is_dry_run and sys.stdout.isatty()):  # a bar would garble the list
        yield _throttled(lambda: print_note(_describe(report, key_total)), LINE_INTERVAL_S)
        return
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
