"""The human-readable report of a partition benchmark or a sweep: tables, a chart and a verdict.

A ``width`` is that of the terminal. It is None for a file or a pipe, where nothing is wrapped or omitted.
"""

import sys
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from math import ceil
from statistics import median
from textwrap import wrap

from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.findings import findings_of
from kvgossip.lab.partition.link import REAL_TCP_SLOWDOWN
from kvgossip.lab.partition.metrics import (
    MECHANISM_TITLES,
    METRICS,
    PHASE_DESCRIPTIONS,
    SAMPLES_MIN,
    WAITS,
    capitalized,
    figure_name,
    format_count,
    format_seconds,
    format_size,
    main_metrics,
    parameter_title,
    phases_of,
    reliable_figures,
)
from kvgossip.lab.partition.result import (
    SIMULATION_NOTE,
    BenchmarkResult,
    alternatives,
    describe_cluster,
    shared_parameters,
)
from kvgossip.lab.partition.verification import HISTORY_OVERHEAD_NOTE, Conflicts, Version
from kvgossip.terminal.output import escape, table_lines

WIDTH_MAX = 80
TABLE_WIDTH_MIN = 100
"""A sweep's table that exceeds this and the terminal omits its ranges, and that of its first figure last."""
ERRORS_SHOWN = 3
NOTED_IDLE_S = 0.5
"""A note mentions a time without progress that exceeds the link's round trip by this much."""
_SOURCE_TITLES = {
    "measured": "measured",
    "emulated": "measured over an emulated link",
    "simulated": "simulated",
}
_LABEL_WIDTH = 46
"""The widest label of a figure. It leaves room for a median, a minimum and a maximum in ``WIDTH_MAX``."""
_BEFORE_LABELS = {
    "replication_p50_ms": "  time for a write to reach all nodes, p50",
    "replication_p99_ms": "  time for a write to reach all nodes, p99",
    "duplicates_per_write": "  duplicates of a write, summed over all nodes",
    "duplicates_per_write_per_node": "  duplicates of a write, per receiving node",
}
_CLIENT_LABELS = {
    name: f"  {METRICS[name].title}"
    for name in ("read_p50_ms", "read_p99_ms", "write_p50_ms", "write_p99_ms")
}
_DELIVERIES = "Writes that each mechanism delivered in the heal, summed over all nodes"
_DUPLICATE_NOTE = "A duplicate is a copy of a write that the receiving node already had."
_SUPERSEDED_NOTE = "A superseded write reached a node that had a later write to its key."
_STALL_NOTE = "A stall is the longest time in the transfer in which no missing write arrived."
_LATENCIES = ("replication_p50_ms", "replication_p99_ms")
_REDUNDANCY = ("duplicates_per_write", "duplicates_per_write_per_node")

type _Column = tuple[str, str, Callable[[float], str]]
"""A heading, the name of a metric, and the function that formats it."""


def report_lines(result: BenchmarkResult, width: int | None, *, is_ascii: bool) -> Iterator[str]:
    text_width = text_width_of(width)
    yield from wrap(describe_setup([result]), text_width, break_on_hyphens=False)
    yield ""
    if result.has_many_partitions:
        yield from (*_heal_table(result, width), *wrap(_STALL_NOTE, text_width), "")
        yield from (*wrap(describe_heals(result), text_width), "")
    yield from _figure_lines(result, "", _heal_labels(result), width)
    yield ""
    title = "HEALED BY (MEDIANS)" if len(result.runs) > 1 else "HEALED BY"
    headings = [heading for heading, _, _ in _unit_columns([result])]
    yield from table_lines((title, *headings), list(_mechanism_rows(result)), width)
    if result.values("duplicates"):
        yield from wrap(_DUPLICATE_NOTE, text_width)
    if any(any(result.values(figure_name(name, "superseded"))) for name in result.mechanisms):
        yield from wrap(_SUPERSEDED_NOTE, text_width)
    yield ""
    run_label = f" (median {result.unit})" if len(result.runs) > 1 else ""
    caption = "Writes still missing as of the last sample, by time since the partition ended"
    yield from wrap(caption + run_label, text_width)
    yield from chart_lines(result.median_run.missing, text_width, is_ascii=is_ascii)
    for title, labels in (
        ("Before the partition", _BEFORE_LABELS),
        ("Clients, during the partition and the heal", _CLIENT_LABELS),
    ):
        if lines := _figure_lines(result, title, labels, width):
            yield from ("", *lines)
    if result.median_run.conflicts is not None:
        yield from _example_lines(result.median_run.conflicts, run_label, text_width)
    yield from _closing_lines([result], text_width)


def sweep_lines(results: Sequence[BenchmarkResult], width: int | None) -> Iterator[str]:
    """Yield the report of a sweep: tables with a row for each scenario, and a verdict."""
    text_width, table_width = text_width_of(width), max(width or sys.maxsize, TABLE_WIDTH_MIN)
    yield from wrap(describe_setup(results), text_width, break_on_hyphens=False)
    yield from _differing_setup_lines(results, table_width)
    phases = phases_of(run for result in results for run in result.runs)
    sizes = "Size of the missing writes, of the heal's traffic and of all data, summed over all nodes"
    if any(result.is_compressed for result in results):
        sizes += ". Only the traffic on a link is counted after compression"
    tables = {
        "Time to converge from the end of the partition, and its phases: until the first message crosses,"
        " until the first missing write arrives, and until all nodes agree": _columns("converged_s", *phases),
        sizes: _columns("lacked_bytes", "uncompressed_bytes", "full_copy_bytes", "link_bytes"),
        "Writes that lost a conflict and, summed over all nodes, missing writes and duplicates (copies that"
        " the receiver already had)": (
            _columns("lost_writes", "missing_entries", "duplicates", "duplicates_per_missing_entry")
        ),
        _DELIVERIES: _unit_columns(results),
        "Time for a write to reach all nodes, before the partition": _columns(*_LATENCIES),
        "Duplicates of those writes, summed over all nodes and as a mean": _columns(*_REDUNDANCY),
    }
    for title, columns in tables.items():
        if title != _DELIVERIES:
            columns = [
                column for column in columns if any(each.reliable_values(column[1]) for each in results)
            ]
        if not columns:
            continue
        for ranged_count in (len(columns), 1, 0):
            header, *rows = _sweep_rows(results, columns, ranged_count, is_by_mechanism=title == _DELIVERIES)
            if max(map(len, table_lines(header, rows, None))) <= table_width:
                break
        caption = title if ranged_count == len(columns) else f"{title}; ranges omitted to fit"
        yield from ("", *wrap(caption, width or sys.maxsize))
        yield from table_lines(list(map(str.upper, header)), rows, table_width)
    yield from _closing_lines(results, text_width)


def markdown_lines(results: Sequence[BenchmarkResult], names: Sequence[str] = ()) -> list[str]:
    """Format one table, with a row for each scenario and the median and range of each named metric."""
    columns = _columns(*(names or (*main_metrics(results[0].runs[0]), "lost_writes")))
    headings, *rows = _sweep_rows(results, columns, len(columns))
    header = [capitalized(parameter_title(heading)) for heading in headings]
    rule = ["---"] * len(results[0].varied) + ["--:"] * len(columns)
    return [f"| {' | '.join(row)} |" for row in (header, rule, *rows)]


def text_width_of(width: int | None) -> int:
    return min(width, WIDTH_MAX) if width else sys.maxsize


def describe_setup(results: Sequence[BenchmarkResult], *, names_cluster: bool = True) -> str:
    """Describe the nodes and their mechanism, and the parameters that all of the results have in common."""
    runs = max(result.run_count for result in results)
    repeats = f"; median and range of {runs} runs" if runs > 1 else ""
    if results[0].has_many_partitions:
        repeats = (
            f"; median and range of all heals in {pluralize(runs, 'run')}"
            if results[0].varied
            else f"; {pluralize(runs, 'run')}"
        )
    sources = " or ".join(dict.fromkeys(_SOURCE_TITLES[result.source] for result in results))
    phrases = [*([describe_cluster(results)] if names_cluster else []), *shared_parameters(results)]
    return f"{sources.capitalize()}: {', '.join(phrases)}{repeats}"


def describe_heals(result: BenchmarkResult) -> str:
    """State the median and the longest of all heals."""
    times_s = result.values("converged_s")
    longest = result.outcomes[times_s.index(max(times_s))]
    seed = f" of seed {longest.seed}" if result.run_count > 1 else ""
    return (
        f"The median heal took {format_seconds(median(times_s))}, and the longest"
        f" {format_seconds(max(times_s))} (heal {longest.workload.partition_number}{seed})."
    )


def saturation_warning(results: Sequence[BenchmarkResult]) -> str:
    """Describe the worst run if the host was saturated in any, and otherwise return an empty string."""
    loads = [outcome.host_load for result in results for outcome in result.outcomes]
    if not (saturated_count := sum(load.is_saturated for load in loads)):
        return ""
    load = max(loads, key=lambda load: load.saturation)
    evidence = []
    if load.load_average is not None:
        evidence.append(f"load average {load.load_average:.1f} on {pluralize(load.core_count, 'core')}")
    if load.cpu_wait_share is not None:
        evidence.append(f"{load.cpu_wait_share:.0%} of the heal spent waiting for a CPU")
    runs = f" in {saturated_count} of {len(loads)} {results[0].unit}s" if len(loads) > 1 else ""
    can_shrink = any(result.is_local and result.node_count > 2 for result in results)
    remedy = "use fewer --nodes" if can_shrink else "use a larger host"
    return (
        f"WARNING: this host was saturated{runs} ({', '.join(evidence)}), so the times and latencies are"
        f" probably too high. Stop other work or {remedy}, and run it again."
    )


def forwarding_note(results: Sequence[BenchmarkResult]) -> str:
    """Name the results in which no peer had to forward a write. Without any, return an empty string."""
    direct = [result for result in results if result.writer_reaches_all]
    if not direct:
        return ""
    indirect = [result for result in results if not result.writer_reaches_all]
    changes = [
        [name for name, value in one.varied.items() if value != other.varied[name]]
        for one, other in product(direct, indirect)
    ]
    names = [name for name in results[0].varied if [name] in changes] or list(results[0].varied)
    points = (" and ".join(f"{name}={each.varied[name]}" for name in names) for each in direct)
    place = "this cluster" if not indirect else f"the runs with {alternatives(points)}"
    return (
        f"In {place}, a writer reaches all of its peers itself, so they need not forward its writes while the"
        " network is healthy. Forwarding takes more nodes or a smaller fan-out."
    )


def link_note(results: Sequence[BenchmarkResult]) -> str:
    """Say how the emulated link differs from a real one. Without such a link, return an empty string."""
    shapes = [result.shape for result in results if result.shape is not None]
    if not shapes:
        return ""
    shape = max(shapes, key=lambda each: each.loss)
    loss = "Each lost segment is resent one round trip later. " if shape.loss else ""
    outlook = "" if saturation_warning(results) else ", so expect a real link to be slower"
    slowdown = f" {REAL_TCP_SLOWDOWN}" if shape.loss else ""
    return f"{loss}The emulated link does not model {shape.not_modeled}{outlook}.{slowdown}"


def _heal_table(result: BenchmarkResult, width: int | None) -> list[str]:
    header = ["SEED", "HEAL", "CONVERGED", "RECONNECT", "WAIT", "TRANSFER", "STALL", "TRAFFIC", "KEYS"]
    rows = []
    for heal, figures in zip(result.outcomes, result.runs, strict=True):
        phases_s = (figures["reconnect_s"], sum(figures[name] for name in WAITS), figures["transfer_s"])
        rows.append(
            [
                str(heal.seed),
                str(heal.workload.partition_number),
                *map(format_seconds, (figures["converged_s"], *phases_s, heal.stall_s)),
                format_size(figures.get("link_bytes", figures["sent_bytes"])),
                "OK" if heal.is_correct else "FAILED",
            ]
        )
    first = 0 if result.run_count > 1 else 1
    return table_lines(header[first:], [row[first:] for row in rows], width)


def _differing_setup_lines(results: Sequence[BenchmarkResult], width: int) -> Iterator[str]:
    """List what differs between the scenarios, unless the varied values already say all of it."""
    shared, names = shared_parameters(results), results[0].varied
    own = [[part for part in each.fixed_parameters().values() if part not in shared] for each in results]
    if any(own):
        rows = [
            [*each.varied.values(), ", ".join(parts) or "-"] for each, parts in zip(results, own, strict=True)
        ]
        yield from ("", *table_lines([*map(str.upper, names), "SETUP"], rows, width))


def _sweep_rows(
    results: Sequence[BenchmarkResult],
    columns: Sequence[_Column],
    ranged_count: int,
    *,
    is_by_mechanism: bool = False,
) -> list[list[str]]:
    """Return a header, and a row for each scenario or each of its mechanisms, whose metrics are units."""
    headings = [heading for heading, _, _ in columns]
    rows = [[*results[0].varied, *(["healed by"] if is_by_mechanism else []), *headings]]
    for result in results:
        for mechanism in result.active_mechanisms if is_by_mechanism else [""]:
            row = list(result.varied.values())
            if mechanism:
                row.append(MECHANISM_TITLES.get(mechanism, mechanism))
            for index, (_, name, show) in enumerate(columns):
                values = result.reliable_values(figure_name(mechanism, name) if mechanism else name)
                row.append(_cell(values if index < ranged_count or not values else [median(values)], show))
            rows.append(row)
    return rows


def _closing_lines(results: Sequence[BenchmarkResult], width: int) -> Iterator[str]:
    paragraphs = (*_notes(results), _verdict(results), *findings_of(results))
    for paragraph in filter(None, paragraphs):
        yield ""
        yield from wrap(escape(paragraph), width, break_long_words=False, break_on_hyphens=False)


def _cell(values: Sequence[float], show: Callable[[float], str]) -> str:
    """Format the median, and the range unless it is a single value."""
    if not values:
        return "-"
    middle, low, high = show(median(values)), show(min(values)), show(max(values))
    unit = f" {middle.partition(' ')[2]}"
    if low.endswith(unit) and high.endswith(unit):
        low, high = low.removesuffix(unit), high.removesuffix(unit)
    return middle if low == high else f"{middle} ({low}-{high})"


def _mechanism_rows(result: BenchmarkResult) -> Iterator[tuple[str, ...]]:
    medians = result.medians()
    for mechanism in result.active_mechanisms:
        cells = [
            show(medians[name]) if (name := figure_name(mechanism, unit)) in medians else "-"
            for _, unit, show in _unit_columns([result])
        ]
        yield MECHANISM_TITLES.get(mechanism, mechanism), *cells


def _columns(*names: str) -> list[_Column]:
    return [(METRICS[name].title, name, METRICS[name].show) for name in names]


def _unit_columns(results: Sequence[BenchmarkResult]) -> list[_Column]:
    """Return a column for each unit that the nodes count by mechanism. Its metric is named by the unit."""
    columns: list[_Column] = [
        ("NEW WRITES", "entries", format_count),
        ("SUPERSEDED", "superseded", format_count),
        ("DUPLICATES", "duplicates", format_count),
    ]
    units = {unit for result in results for _, unit in result.outcomes[0].received}
    return [column for column in columns if column[1] in units]


def _heal_labels(result: BenchmarkResult) -> dict[str, str]:
    """Label the figures of the heal. Its traffic follows the size of the data that it had to carry."""
    compressed = ", compressed" if result.is_compressed else ""
    if result.shape:
        sizes = {
            "differing_bytes": "Data that had to cross the link",
            "link_bytes": f"Traffic on the link in the heal{compressed}",
        }
    else:
        sizes = {
            "lacked_bytes": "Size of those writes",
            "sent_bytes": f"Traffic between nodes in the heal{compressed}",
        }
    return {
        "converged_s": "Time to converge from the end of the partition",
        **{name: f"  {PHASE_DESCRIPTIONS[name]}" for name in phases_of(result.runs)},
        "members_alive_s": METRICS["members_alive_s"].title.capitalize(),
        "missing_entries": "Missing writes, summed over all nodes",
        **sizes,
        "lost_writes": "Writes that lost a conflict",
        "lost_deletes": "  of which deletes",
    }


def _figure_lines(
    result: BenchmarkResult, title: str, labels: Mapping[str, str], width: int | None
) -> list[str]:
    """Format a table of the labeled figures. It has no lines if none of them was measured."""
    is_repeated, rows = any(len(result.values(name)) > 1 for name in labels), []
    label_width = _LABEL_WIDTH if (width or WIDTH_MAX) >= WIDTH_MAX else 0  # aligns the tables
    for name, label in labels.items():
        if values := result.reliable_values(name):
            columns = (median(values), min(values), max(values)) if is_repeated else values
            rows.append((label.ljust(label_width), *map(METRICS[name].show, columns)))
    if not rows:
        return []
    if is_repeated:
        return table_lines((title, "MEDIAN", "MIN", "MAX"), rows, width)
    return [*filter(None, [title]), *table_lines((), rows, width)]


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


def _idle_notes(results: Sequence[BenchmarkResult]) -> Iterator[str]:
    """Say if a phase was long because nothing happened in it."""
    heals = [
        (heal, NOTED_IDLE_S + (each.shape.rtt_s if each.shape else 0))
        for each in results
        for heal in each.outcomes
    ]
    silences_s = [
        heal.anti_entropy_silence_s
        for heal, limit_s in heals
        if heal.anti_entropy_silence_s > limit_s and heal.phases_s["search_s"]
    ]
    stalls_s = [heal.stall_s for heal, limit_s in heals if heal.stall_s > limit_s]
    for times_s, text in (
        (silences_s, "Before its first delivery, anti-entropy sent no message"),
        (stalls_s, "During the transfer, no missing write arrived"),
    ):
        if times_s:
            bound = "up to " if len(times_s) > 1 else ""
            share = f" in {len(times_s)} of {len(heals)} heals" if len(heals) > 1 else ""
            yield f"{text} for {bound}{format_seconds(max(times_s))}{share}."


def _notes(results: Sequence[BenchmarkResult]) -> Iterator[str]:
    result, warning = results[0], saturation_warning(results)
    yield from _idle_notes(results)
    if note := forwarding_note(results):
        yield note
    if result.is_simulated:
        yield SIMULATION_NOTE
    if result.plan.reports_conflicts:
        yield HISTORY_OVERHEAD_NOTE
    if note := link_note(results):
        yield note
    if not result.is_local:
        yield (
            "Traffic, new writes and duplicates include those of other clients, whose writes can also make"
            " the transfer seem to start earlier."
        )
    if any(each.zone_count > 1 and "rumors" in each.active_mechanisms for each in results):
        yield "Writes that are pushed from one zone to another count as gossip."
    if any(reliable_figures(run) != run for each in results for run in each.runs):
        yield f"A p99 is omitted below {SAMPLES_MIN['p99']} samples, and a p50 below {SAMPLES_MIN['p50']}."
    errors = sum((outcome.errors for each in results for outcome in each.outcomes), Counter[str]())
    for message, count in errors.most_common(ERRORS_SHOWN):
        yield f"{pluralize(count, 'request')} failed: {message}"
    if warning:
        yield warning


def _verdict(results: Sequence[BenchmarkResult]) -> str:
    def total(name: str) -> int:
        return int(sum(sum(result.values(name)) for result in results))

    result = results[0]
    if wrong := total("wrong_keys"):
        return f"FAILED: {pluralize(wrong, 'key is', 'keys are')} wrong on at least one node."
    if wrong := total("wrong_histories"):
        return f"FAILED: for {pluralize(wrong, 'key')}, the history contradicts the acknowledged writes."
    requests, failed = total("reads") + total("writes"), total("client_errors")
    request_summary = (
        f"{failed:,} of {requests:,} requests failed" if failed else f"all {requests:,} requests succeeded"
    )
    history = (
        " Every node's history lists exactly the writes that lost." if result.plan.reports_conflicts else ""
    )
    runs = pluralize(sum(len(each.runs) for each in results), result.unit)
    nodes = f"nodes in {runs}" if result.varied else f"{result.node_count} nodes"
    if result.has_many_partitions:
        nodes = f"{'nodes' if result.varied else nodes} after each of {runs}"
    return f"OK: every key is correct on all {nodes}, and {request_summary}.{history}"


# -- the chart

HEIGHT = 8
COLUMNS_MIN, COLUMNS_MAX = 20, 64
_LABELS = {HEIGHT: "100%", HEIGHT // 2: "50%"}
_MARGIN = 5


def chart_lines(points: Sequence[tuple[float, float]], width: int, *, is_ascii: bool = False) -> list[str]:
    """Draw the share of data that is still missing after the heal as an area chart.

    Each point is a time in seconds, ascending from 0, and a fraction from 0 to 1. The points are marked on
    the time axis. The area keeps its height until the next point, so it is an upper bound between the marks.
    """
    blocks, (axis, tick, corner, line, mark) = (" ...::::#", "|++-^") if is_ascii else (" ▁▂▃▄▅▆▇█", "│┤└─▴")
    columns = max(COLUMNS_MIN, min(COLUMNS_MAX, width - _MARGIN - 2))
    times = [at_s for at_s, _ in points]
    end_s = times[-1]
    shares = [
        points[bisect_right(times, end_s * (column + 0.5) / columns) - 1][1] for column in range(columns)
    ]
    # Block characters divide each row into eight steps, so heights are counted in eighths of a row.
    eighths = [ceil(share * HEIGHT * 8) for share in shares]  # a small remainder stays visible
    lines = []
    for row in range(HEIGHT, 0, -1):
        cells = "".join(blocks[max(0, min(8, height - (row - 1) * 8))] for height in eighths)
        lines.append(f"{_LABELS.get(row, ''):>{_MARGIN - 1}} {tick if row in _LABELS else axis}{cells}")
    sampled = {min(columns - 1, ceil(at_s / end_s * columns - 0.5)) for at_s in times}
    marks = "".join(mark if column in sampled else line for column in range(columns))
    lines.append(f"{'0%':>{_MARGIN - 1}} {corner}{marks}")
    first, middle, last = "0", format_seconds(end_s / 2).removesuffix(" s"), format_seconds(end_s)
    left = first.ljust((columns - len(middle)) // 2) + middle
    lines.append(" " * (_MARGIN + 1) + left + last.rjust(columns - len(left)))
    lines.append(" " * (_MARGIN + 1) + f"{mark} {len(points)} samples")
    return [line.rstrip() for line in lines]
