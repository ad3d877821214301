"""Formats results as Markdown tables, with each metric's mean or median and its range."""

from collections.abc import Mapping, Sequence
from textwrap import fill

from kvgossip.lab.sim.experiments.result import Result, ResultRow, Sample

_LABELS = {
    "bytes a node": "bytes per node",
    "processor s": "CPU time, s",
}
"""The column headings that differ from the metric's field name in the JSON results."""
MEANINGS = {
    "fanout": "the number of peers to which a node sends the rumor in each round",
    "loses interest after": "a node stops sending the rumor after this many consecutive contacts with nodes"
    " that already have it",
    "seeds": "the number of runs, each with its own random seed",
    "residue": "the fraction of nodes that the rumor never reached",
    "traffic": "the number of times that the update was sent, per node",
    "t_avg": "the mean number of rounds until a node received the rumor, among those that did",
    "t_last": "the number of rounds until the last of those nodes received it",
    "bytes a node": "the bytes of gossip sent, per node",
    "processor s": "the CPU time that it took to simulate one run",
}
"""What the columns mean, by their field names in the JSON results."""
_NOTES_WIDTH = 80


def table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    rows = [[_LABELS.get(name, name) for name in header], ["---" for _ in header], *lines]
    return "".join(f"| {' | '.join(line)} |\n" for line in rows)


def result_table(result: Result, labels: Mapping[str, str] = _LABELS) -> str:
    first, names = result.rows[0], result.shown_figures
    header = [*first.setting, "seeds", *(labels.get(name, name) for name in names)]
    return f"{result.label}\n\n{table(header, [_cells(row, names) for row in result.rows])}"


def column_notes(result: Result, meanings: Mapping[str, str] = MEANINGS) -> str:
    """Explain the columns of ``result_table`` in a Markdown list, for a reader who has only the terminal."""
    first = result.rows[0]
    center = "means" if all(sample.median is None for sample in first.figures.values()) else "medians"
    notes = [
        fill(f"* {_LABELS.get(name, name)}: {meanings[name]}", _NOTES_WIDTH, subsequent_indent="  ")
        for name in (*first.setting, "seeds", *first.figures)
        if name in meanings
    ]
    return "\n".join(
        (f"Figures are {center}. A range in parentheses contains 90% of the runs.", "", *notes, "")
    )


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


def _cells(row: ResultRow, names: Sequence[str]) -> list[str]:
    setting = [f"{value:,}" if isinstance(value, int) else str(value) for value in row.setting.values()]
    return [*setting, str(row.seed_count), *(format_sample(row.figures[name]) for name in names)]
