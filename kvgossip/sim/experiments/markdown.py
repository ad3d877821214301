"""Formats results as Markdown tables, with each metric's mean or median and its range."""

from collections.abc import Sequence
from textwrap import fill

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
_MEANINGS = {
    "fanout": "the number of peers to which a node sends the rumor in each round",
    "loses interest after": "a node stops sending the rumor after this many consecutive contacts with nodes"
    " that already have it",
    "table": "the table of Demers et al. (1987), for 1,000 nodes: 1 is push with feedback and counter,"
    " 2 is blind push with coin, and 3 is pull with feedback and counter",
    "k": "a node stops spreading the rumor after k contacts with nodes that already have it (tables 1 and 3),"
    " or with probability 1/k after any contact (table 2)",
    "loss, %": "the share of frames that the network drops",
    "keys": "the number of keys to transfer in the heal and in the first copy",
    "seeds": "the number of runs, each with its own random seed",
    "residue": "the fraction of nodes that the rumor never reached",
    "residue of the rumor": "the fraction of nodes that rumors missed, and that anti-entropy had to repair",
    "traffic": "the number of times that the update was sent, per node",
    "t_avg": "the mean number of rounds until a node received the rumor, among those that did",
    "t_last": "the number of rounds until the last of those nodes received it",
    "t_avg, ms": "the mean time until a node had the write",
    "t_last, ms": "the time until all nodes had the write",
    "bytes a node": "the bytes of gossip sent, per node",
    "processor s": "the CPU time that it took to simulate one run",
    "first suspicion, s": "the time from the crash until some node suspected the crashed node",
    "down everywhere, s": "the time from the crash until all nodes considered it down",
    "restarted, alive everywhere, s": "the time from its restart until all nodes considered it alive",
    "largest message, B": "the size of the largest membership message, in bytes",
    "steady state": "the copies of an entry that entered each other zone, without faults; 1 is the minimum",
    "heal": "the same, for the writes made during a partition between the zones",
    "first copy": "the same, when a new zone copied the existing data",
}
"""What the columns mean, by their field names in the JSON results."""
_NOTES_WIDTH = 80


def table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    rows = [[_LABELS.get(name, name) for name in header], ["---" for _ in header], *lines]
    return "".join(f"| {' | '.join(line)} |\n" for line in rows)


def result_table(result: Result) -> str:
    first, names = result.rows[0], result.shown_figures
    labels = PARTITION_LABELS if result.experiment == "partition" else {}
    header = [*first.setting, "seeds", *(labels.get(name, name) for name in names)]
    return f"{result.label}\n\n{table(header, [_cells(row, names) for row in result.rows])}"


def column_notes(result: Result) -> str:
    """Explain the columns of ``result_table`` in a Markdown list, for a reader who has only the terminal."""
    first = result.rows[0]
    center = "means" if all(sample.median is None for sample in first.figures.values()) else "medians"
    notes = [
        fill(f"* {_LABELS.get(name, name)}: {_MEANINGS[name]}", _NOTES_WIDTH, subsequent_indent="  ")
        for name in (*first.setting, "seeds", *first.figures)
        if name in _MEANINGS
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
