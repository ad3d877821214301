"""Formats results as Markdown tables, with each metric's mean or median and its range."""

from collections.abc import Sequence

from kvgossip.sim.experiments.result import Result, ResultRow, Sample

_LABELS = {
    "bytes a node": "bytes per node",
    "kB sent a node until t_last": "kB sent per node until convergence",
    "processor s": "CPU time, s",
}
"""The column headings that differ from the metric's field name in the JSON results."""
PARTITION_LABELS = {
    "t_last, ms": "time to converge, ms",
    "all alive everywhere, ms": "time until all members are alive, ms",
}
"""The names that ``bench partition`` has for these figures. Other experiments keep Demers' ``t_last``."""


def table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    rows = [[_LABELS.get(name, name) for name in header], ["---" for _ in header], *lines]
    return "".join(f"| {' | '.join(line)} |\n" for line in rows)


def result_table(result: Result) -> str:
    first = result.rows[0]
    labels = PARTITION_LABELS if result.experiment == "partition" else {}
    header = [*first.setting, "seeds", *(labels.get(name, name) for name in first.figures)]
    return f"{result.label}\n\n{table(header, [_cells(row) for row in result.rows])}"


def format_number(value: float) -> str:
    """Format a number with three significant digits, using an exponent only below 0.001."""
    if value == 0:
        return "0"
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) >= 0.001 else f"{value:.1e}"


def format_sample(sample: Sample) -> str:
    center = format_number(sample.center)
    if sample.low == sample.high:
        return center
    return f"{center} ({format_number(sample.low)}–{format_number(sample.high)})"


def _cells(row: ResultRow) -> list[str]:
    setting = [f"{value:,}" if isinstance(value, int) else str(value) for value in row.setting.values()]
    return [*setting, str(row.seed_count), *map(format_sample, row.figures.values())]
