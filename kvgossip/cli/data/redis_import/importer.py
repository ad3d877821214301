"""Copy a Redis database to a node, and report the result.

A string becomes a ``kv`` key, a hash a map, and a set a set, exactly as if they had been written through the
node's Redis port. Redis is only read, and nothing on the node is deleted.
"""

import sys
from collections.abc import Callable
from contextlib import closing
from time import monotonic

from kvgossip.cli.client.client import Client
from kvgossip.cli.client.expiry import node_time_ms
from kvgossip.cli.data.redis_import.connection import RedisConnection, count_keys
from kvgossip.cli.data.redis_import.progress import showing_progress
from kvgossip.cli.data.redis_import.reader import KeyPage, Reader, VanishedKey
from kvgossip.cli.data.redis_import.report import ImportReport, KeyOutcome
from kvgossip.cli.data.redis_import.url import RedisUrl
from kvgossip.cli.data.redis_import.writer import Writer
from kvgossip.cli.flags.nodes import TIMEOUT_S, Nodes
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.cli.terminal.output import Listing, print_note

FIRST_RESPONSE_S = 5.0
"""Replaces the default ``--timeout`` until Redis has responded once, so that a wrong address fails soon."""
DATABASES_SHOWN = 5


def import_redis(url: RedisUrl, nodes: Nodes, *, prefix: bytes, preview: Listing | None) -> ExitCode:
    """Copy the database of ``url``, or only list in ``preview`` what would change."""
    sizes = count_keys(url, FIRST_RESPONSE_S if nodes.timeout_s == TIMEOUT_S else nodes.timeout_s)
    now_ms = _node_clock(nodes)
    print_note(f"{url} has {pluralize(sizes.key_count, 'key')} in database {url.database or 0}")
    report = ImportReport(is_dry_run=preview is not None)
    try:
        with closing(RedisConnection(url, nodes.timeout_s)) as connection:
            _copy(Reader(connection, prefix, now_ms), Writer(nodes, report, preview), report, sizes.key_count)
    except BaseException:
        if preview is None:
            print_note(f"import not finished ({report.summary()}); run it again to continue")
        raise
    if preview is not None:
        preview.close()
    for line in report.skipped_lines():
        print(line, file=sys.stderr)
    _report_databases(sizes.other_databases)
    print(report.summary(), file=sys.stdout if preview is None else sys.stderr)
    if report.count(KeyOutcome.FAILED):
        return ExitCode.FAILURE
    has_overlooked_databases = url.database is None and sizes.other_databases
    return ExitCode.SKIPPED if report.has_skipped or has_overlooked_databases else ExitCode.OK


def _copy(reader: Reader, writer: Writer, report: ImportReport, key_total: int) -> None:
    with showing_progress(report, key_total) as update_progress:
        for result in reader:
            if isinstance(result, KeyPage):
                writer.add(result)
            elif isinstance(result, VanishedKey):
                report.vanished_count += 1
            else:
                report.skip(result)
            update_progress()
        writer.flush()


def _node_clock(nodes: Nodes) -> Callable[[], int]:
    """The clock that expires values on the node. TTLs count from it, whatever the clock of Redis says."""
    offset_ms = node_time_ms(Client(nodes)) - monotonic() * 1_000
    return lambda: int(monotonic() * 1_000 + offset_ms)


def _report_databases(others: dict[int, int] | None) -> None:
    if others is None:
        print_note("other databases were not checked for keys, because the server does not allow INFO")
    elif others:
        descriptions = [f"{pluralize(count, 'key')} in database {number}" for number, count in others.items()]
        more = len(descriptions) - DATABASES_SHOWN
        print_note(
            f"skipped {pluralize(len(others), 'other database')}: to import one, end the URL with its number,"
            f" such as /{min(others)}"
        )
        rest = f" and {pluralize(more, 'more database')}" if more > 0 else ""
        print(f"  {', '.join(descriptions[:DATABASES_SHOWN])}{rest}", file=sys.stderr)
