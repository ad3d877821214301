"""The result of a partition benchmark for people: a table, a chart and a verdict."""

from collections import Counter
from collections.abc import Callable, Iterator
from statistics import median
from textwrap import wrap

from kvgossip.cli.bench.chart import chart_lines
from kvgossip.cli.bench.conflicts import INCLUDES_RECORDS, Conflicts, Version
from kvgossip.cli.bench.figures import Result
from kvgossip.cli.bench.link import NOT_MODELED, LinkShape
from kvgossip.cli.terminal.output import escape, table_lines
from kvgossip.cli.terminal.plural import counted

WIDTH_MAX = 80
ERRORS_SHOWN = 3


def report_lines(result: Result, width: int | None, *, is_ascii: bool) -> Iterator[str]:
    """``width`` is that of the terminal, or None for a file or a pipe."""
    text_width = min(width or WIDTH_MAX, WIDTH_MAX)
    yield from wrap(describe_setup(result), text_width)
    yield ""
    header = ("", "MEDIAN", "MIN", "MAX") if len(result.runs) > 1 else ()
    yield from table_lines(header, list(_rows(result)), width)
    yield ""
    which = " (median run)" if len(result.runs) > 1 else ""
    yield from wrap(f"Differences still missing after the heal{which}", text_width)
    yield from chart_lines(result.typical.missing, text_width, is_ascii=is_ascii)
    if result.typical.conflicts is not None:
        yield from _example_lines(result.typical.conflicts, which, text_width)
    for paragraph in (*_notes(result), _verdict(result)):
        yield ""
        yield from wrap(escape(paragraph), text_width, break_long_words=False, break_on_hyphens=False)


def describe_setup(result: Result) -> str:
    partition_s = median(result.values("partition_s"))
    parts = [
        f"{result.node_count} {'local ' if result.is_local else ''}nodes",
        counted(result.plan.key_count, "key"),
        f"{result.plan.difference_count:,} changed during a partition of"
        f" {partition_s:.{int(partition_s < 10)}f} s",
    ]
    if result.shape is not None:
        parts.append(_describe_link(result.shape))
    if len(result.runs) > 1:
        parts.append(f"{len(result.runs)} runs")
    return ", ".join(parts)


def _describe_link(shape: LinkShape) -> str:
    parts = [f"{shape.rtt_s * 1_000:.0f} ms RTT"] if shape.rtt_s else []
    if shape.bytes_per_s is not None:
        parts.append(f"{_scaled(shape.bytes_per_s * 8, 'bit')}/s")
    return f"emulated link with {' and '.join(parts) or 'no delay'}"


def _rows(result: Result) -> Iterator[tuple[str, ...]]:
    rows: tuple[tuple[str, str, Callable[[float], str]], ...] = (
        ("Time to converge", "converged_s", _seconds),
        ("Time until all members are alive", "members_alive_s", _seconds),
        ("Data that differed", "differing_bytes", _size),
        ("Sent over the link, on the wire", "link_bytes", _size),
        ("  per byte that differed", "link_ratio", _ratio),
        ("Data missing, summed over all nodes", "lacked_bytes", _size),
        ("Sent by all nodes, before TLS", "sent_bytes", _size),
        ("  per byte missing", "sent_ratio", _ratio),
        ("Read latency, p50", "read_p50_ms", _milliseconds),
        ("Read latency, p99", "read_p99_ms", _milliseconds),
        ("Write latency, p50", "write_p50_ms", _milliseconds),
        ("Write latency, p99", "write_p99_ms", _milliseconds),
        ("Client errors", "client_errors", "{:,.0f}".format),
        ("Writes lost to a concurrent write", "lost_writes", "{:,.0f}".format),
        ("  of which deletes", "lost_deletes", "{:,.0f}".format),
    )
    for label, name, show in rows:
        if values := result.values(name):
            shown = (median(values), min(values), max(values)) if len(result.runs) > 1 else values
            yield label, *map(show, shown)


def _example_lines(conflicts: Conflicts, which: str, width: int) -> Iterator[str]:
    if conflicts.examples:
        yield ""
        shown = f"{len(conflicts.examples)} of {conflicts.lost_count:,}"
        yield from wrap(f"Lost writes according to the history, {shown}{which}", width)
    for lost, winner in conflicts.examples:
        yield f"  {escape(lost['key'])}"
        yield _version_line("lost", lost, width)
        if winner is not None:
            yield _version_line("won ", winner, width)


def _version_line(fate: str, version: Version, width: int) -> str:
    value = "(deleted)" if version["deleted"] else version.get("value", "(not shown)")
    line = escape(f"    {fate}  {version['node']}  {value}")
    return line if len(line) <= width else f"{line[: width - 3]}..."


def _notes(result: Result) -> Iterator[str]:
    if result.plan.reports_conflicts:
        yield INCLUDES_RECORDS
    if result.shape is not None:
        yield f"The emulated link does not model {NOT_MODELED}, so expect a real link to be slower."
    if not result.is_local:
        yield "The bytes sent include the replication of other clients' writes."
    errors = sum((outcome.errors for outcome in result.outcomes), Counter[str]())
    for message, count in errors.most_common(ERRORS_SHOWN):
        yield f"{counted(count, 'request')} failed: {message}"


def _verdict(result: Result) -> str:
    if wrong := int(sum(result.values("wrong_keys"))):
        return f"FAILED: {counted(wrong, 'key is', 'keys are')} wrong on at least one node."
    if wrong := int(sum(result.values("wrong_histories"))):
        return f"FAILED: for {counted(wrong, 'key')}, the history contradicts the acknowledged writes."
    requests = int(sum(result.values("reads") + result.values("writes")))
    failed = int(sum(result.values("client_errors")))
    served = (
        f"{failed:,} of {requests:,} requests failed" if failed else f"all {requests:,} requests succeeded"
    )
    history = (
        " Every node's history lists exactly the writes that lost." if result.plan.reports_conflicts else ""
    )
    return f"OK: every key is correct on all {result.node_count} nodes, and {served}.{history}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.2f} s"


def _milliseconds(ms: float) -> str:
    return f"{ms:.1f} ms"


def _ratio(ratio: float) -> str:
    return f"{ratio:.2f}"


def _size(size: float) -> str:
    return _scaled(size, "B")


def _scaled(number: float, unit: str) -> str:
    for prefix in ("", "k", "M"):
        if number < 999.5:
            return f"{number:.3g} {prefix}{unit}"
        number /= 1_000
    return f"{number:.3g} G{unit}"
