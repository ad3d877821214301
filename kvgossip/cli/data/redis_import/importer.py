"""Copy a Redis database to a node, and report the result.

A string becomes a ``kv`` key, a hash a map, and a set a set, exactly as if they had been written through the
node's Redis port. Redis is only read, and nothing on the node is deleted.
"""

import sys
from collections.abc import Callable
from contextlib import closing
from time import monotonic

from kvgossip.cli.client.client import Client
from kvgossip.cli.client.expiry import wall_ms
from kvgossip.cli.data.redis_import.connection import RedisConnection, survey
from kvgossip.cli.data.redis_import.progress import showing_progress
from kvgossip.cli.data.redis_import.reader import Gone, Page, Reader
from kvgossip.cli.data.redis_import.report import Outcome, Report
from kvgossip.cli.data.redis_import.url import RedisUrl
from kvgossip.cli.data.redis_import.writer import Writer
from kvgossip.cli.flags.nodes import TIMEOUT_S, Nodes
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import Listing, note

FIRST_RESPONSE_S = 5.0
"""Replaces the default ``--timeout`` until Redis has responded once, so that a wrong address fails soon."""
DATABASES_SHOWN = 5


def import_redis(url: RedisUrl, nodes: Nodes, *, prefix: bytes, preview: Listing | None) -> ExitCode:
    """Copy the database of ``url``, or only list in ``preview`` what would change."""
    found = survey(url, FIRST_RESPONSE_S if nodes.timeout_s == TIMEOUT_S else nodes.timeout_s)
    now_ms = _node_clock(nodes)
    note(f"{url} has {counted(found.key_count, 'key')} in database {url.database or 0}")
    report = Report(is_dry_run=preview is not None)
    try:
        with closing(RedisConnection(url, nodes.timeout_s)) as connection:
            _copy(Reader(connection, prefix, now_ms), Writer(nodes, report, preview), report, found.key_count)
    except BaseException:
        if preview is None:
            note(f"import not finished ({report.summary()}); run it again to continue")
        raise
    if preview is not None:
        preview.close()
    for line in report.skipped_lines():
        print(line, file=sys.stderr)
    _report_databases(found.other_databases)
    print(report.summary(), file=sys.stdout if preview is None else sys.stderr)
    if report.count(Outcome.FAILED):
        return ExitCode.FAILURE
    has_overlooked_databases = url.database is None and found.other_databases
    return ExitCode.SKIPPED if report.has_skipped or has_overlooked_databases else ExitCode.OK


def _copy(reader: Reader, writer: Writer, report: Report, key_total: int) -> None:
    with showing_progress(report, key_total) as update_progress:
        for finding in reader:
            if isinstance(finding, Page):
                writer.add(finding)
            elif isinstance(finding, Gone):
                report.gone_count += 1
            else:
                report.skip(finding)
            update_progress()
        writer.flush()


def _node_clock(nodes: Nodes) -> Callable[[], int]:
    """The clock that expires values on the node. TTLs count from it, whatever the clock of Redis says."""
    offset_ms = wall_ms(Client(nodes)) - monotonic() * 1_000
    return lambda: int(monotonic() * 1_000 + offset_ms)


def _report_databases(others: dict[int, int] | None) -> None:
    if others is None:
        note("other databases were not checked for keys, because the server does not allow INFO")
    elif others:
        shown = [f"{counted(count, 'key')} in database {number}" for number, count in others.items()]
        more = len(shown) - DATABASES_SHOWN
        note(
            f"skipped {counted(len(others), 'other database')}: to import one, end the URL with its number,"
            f" such as /{min(others)}"
        )
        rest = f" and {counted(more, 'more database')}" if more > 0 else ""
        print(f"  {', '.join(shown[:DATABASES_SHOWN])}{rest}", file=sys.stderr)
