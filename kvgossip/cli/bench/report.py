"""The human-readable report of a partition benchmark: a table, a chart and a verdict.

``result.shape`` describes the emulated link between the two sides, and is None without one. The host is
*saturated* if it was too busy for the times to be meaningful (``host_load.py``). The metrics are defined in
``result.py``.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from statistics import median
from textwrap import wrap

from kvgossip.cli.bench.chart import chart_lines
from kvgossip.cli.bench.conflicts import HISTORY_OVERHEAD_NOTE, Conflicts, Version
from kvgossip.cli.bench.link import LinkShape
from kvgossip.cli.bench.result import BenchmarkResult
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.cli.terminal.output import escape, table_lines

WIDTH_MAX = 80
ERRORS_SHOWN = 3


def report_lines(result: BenchmarkResult, width: int | None, *, is_ascii: bool) -> Iterator[str]:
    """Yield the report's lines. ``width`` is the terminal width, or None for a file or a pipe."""
    text_width = min(width or WIDTH_MAX, WIDTH_MAX)
    yield from wrap(describe_setup(result), text_width)
    yield ""
    header = ("", "MEDIAN", "MIN", "MAX") if len(result.runs) > 1 else ()
    yield from table_lines(header, list(_rows(result)), width)
    yield ""
    run_label = " (median run)" if len(result.runs) > 1 else ""
    yield from wrap(f"Differences still missing after the heal{run_label}", text_width)
    yield from chart_lines(result.median_run.missing, text_width, is_ascii=is_ascii)
    if result.median_run.conflicts is not None:
        yield from _example_lines(result.median_run.conflicts, run_label, text_width)
    for paragraph in (*_notes(result), _verdict(result)):
        yield ""
        yield from wrap(escape(paragraph), text_width, break_long_words=False, break_on_hyphens=False)


def describe_setup(result: BenchmarkResult) -> str:
    partition_s = median(result.values("partition_s"))
    parts = [
        f"{result.node_count} {'local ' if result.is_local else ''}nodes",
        pluralize(result.plan.key_count, "key"),
        f"{result.plan.difference_count:,} changed during a partition of"
        f" {partition_s:.{int(partition_s < 10)}f} s",
    ]
    if result.shape is not None:
        parts.append(_describe_link(result.shape))
    if len(result.runs) > 1:
        parts.append(f"{len(result.runs)} runs")
    return ", ".join(parts)


def saturation_warning(result: BenchmarkResult) -> str:
    """Describe the worst run of a result for which the host was saturated."""
    load = max((outcome.host_load for outcome in result.outcomes), key=lambda load: load.saturation)
    evidence = []
    if load.load_average is not None:
        evidence.append(f"load average {load.load_average:.1f} on {pluralize(load.core_count, 'core')}")
    if load.cpu_wait_share is not None:
        evidence.append(f"{load.cpu_wait_share:.0%} of the heal spent waiting for a CPU")
    runs = f" in {result.saturated_count} of {len(result.runs)} runs" if len(result.runs) > 1 else ""
    remedy = "use fewer --nodes" if result.is_local and result.node_count > 2 else "use a larger host"
    return (
        f"WARNING: this host was saturated{runs} ({', '.join(evidence)}), so the times and latencies are"
        f" probably too high. Stop other work or {remedy}, and run it again."
    )


def _describe_link(shape: LinkShape) -> str:
    parts = [f"{shape.rtt_s * 1_000:.0f} ms RTT"] if shape.rtt_s else []
    if shape.bytes_per_s is not None:
        parts.append(f"{_scaled(shape.bytes_per_s * 8, 'bit')}/s")
    if shape.loss:
        parts = [", ".join(parts), f"{shape.loss * 100:g}% loss"]
    return f"emulated link with {' and '.join(parts) or 'no delay'}"


def _rows(result: BenchmarkResult) -> Iterator[tuple[str, ...]]:
    if result.shape is None:
        needed = ("Data missing, summed over all nodes", "lacked_bytes")
        sent = ("Sent by all nodes, before TLS", "sent_bytes")
    else:
        needed = ("Data that differed", "differing_bytes")
        sent = ("Sent over the link, on the wire", "link_bytes")
    rows: tuple[tuple[str, str, Callable[[float], str]], ...] = (
        ("Time to converge", "converged_s", _seconds),
        ("Time until all members are alive", "members_alive_s", _seconds),
        (*needed, _size),
        (*sent, _size),
        ("Read latency, p50", "read_p50_ms", _milliseconds),
        ("Read latency, p99", "read_p99_ms", _milliseconds),
        ("Write latency, p50", "write_p50_ms", _milliseconds),
        ("Write latency, p99", "write_p99_ms", _milliseconds),
        ("Client errors", "client_errors", "{:,.0f}".format),
        ("Writes lost to a concurrent write", "lost_writes", "{:,.0f}".format),
        ("  of which deletes", "lost_deletes", "{:,.0f}".format),
    )
    for label, name, format_value in rows:
        if values := result.values(name):
            columns = (median(values), min(values), max(values)) if len(result.runs) > 1 else values
            yield label, *map(format_value, columns)


def _example_lines(conflicts: Conflicts, run_label: str, width: int) -> Iterator[str]:
    if conflicts.examples:
        yield ""
        fraction = f"{len(conflicts.examples)} of {conflicts.lost_count:,}"
        yield from wrap(f"Lost writes according to the history, {fraction}{run_label}", width)
    for lost, winner in conflicts.examples:
        yield f"  {escape(lost['key'])}"
        yield _version_line("lost", lost, width)
        if winner is not None:
            yield _version_line("won ", winner, width)


def _version_line(outcome: str, version: Version, width: int) -> str:
    value = "(deleted)" if version["deleted"] else version.get("value", "(not shown)")
    line = escape(f"    {outcome}  {version['node']}  {value}")
    return line if len(line) <= width else f"{line[: width - 3]}..."


def _notes(result: BenchmarkResult) -> Iterator[str]:
    if result.plan.reports_conflicts:
        yield HISTORY_OVERHEAD_NOTE
    if result.shape is not None:
        loss = "Each lost segment is resent one round trip later. " if result.shape.loss else ""
        outlook = "" if result.saturated_count else ", so expect a real link to be slower"
        yield f"{loss}The emulated link does not model {result.shape.not_modeled}{outlook}."
    if not result.is_local:
        yield "The bytes sent include the replication of other clients' writes."
    errors = sum((outcome.errors for outcome in result.outcomes), Counter[str]())
    for message, count in errors.most_common(ERRORS_SHOWN):
        yield f"{pluralize(count, 'request')} failed: {message}"
    if result.saturated_count:
        yield saturation_warning(result)


def _verdict(result: BenchmarkResult) -> str:
    if wrong := int(sum(result.values("wrong_keys"))):
        return f"FAILED: {pluralize(wrong, 'key is', 'keys are')} wrong on at least one node."
    if wrong := int(sum(result.values("wrong_histories"))):
        return f"FAILED: for {pluralize(wrong, 'key')}, the history contradicts the acknowledged writes."
    requests = int(sum(result.values("reads") + result.values("writes")))
    failed = int(sum(result.values("client_errors")))
    request_summary = (
        f"{failed:,} of {requests:,} requests failed" if failed else f"all {requests:,} requests succeeded"
    )
    history = (
        " Every node's history lists exactly the writes that lost." if result.plan.reports_conflicts else ""
    )
    return f"OK: every key is correct on all {result.node_count} nodes, and {request_summary}.{history}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.2f} s"


def _milliseconds(ms: float) -> str:
    return f"{ms:.1f} ms"


def _size(size: float) -> str:
    return _scaled(size, "B")


def _scaled(number: float, unit: str) -> str:
    for prefix in ("", "k", "M"):
        if number < 999.5:
            return f"{number:.3g} {prefix}{unit}"
        number /= 1_000
    return f"{number:.3g} G{unit}"
