"""Plots the spread of a rumor: the mean as a line, inside a band that contains 90% of the seeds.

matplotlib comes with the optional ``plots`` extra, so it is imported only when a plot is drawn.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import log, nan
from pathlib import Path

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from kvgossip.lab.sim.experiments.result import Curve, Result, ResultRow
from kvgossip.lab.sim.experiments.spread import INTEREST, loses_interest

BLUE, CYAN, GREEN, YELLOW = "#4477aa", "#66ccee", "#228833", "#ccbb44"
RED, PURPLE, GRAY = "#ee6677", "#aa3377", "#666666"
COLORS = (BLUE, CYAN, GREEN, YELLOW, RED, PURPLE, GRAY)
"""Paul Tol's bright palette, which is color-blind safe."""
PANEL_INCHES = (5.2, 3.8)

UNINFORMED_NODES_CURVE = "share that lacks it"
"""The name of the time series in a result file."""


def draw(result: Result, path: Path) -> None:
    """Write the PNG file of ``spread`` or ``full_replicas``. Raises ``ImportError`` without matplotlib."""
    subject = f"Rumor mongering at fan-out {result.rows[0].setting['fanout']}, without anti-entropy"
    title = title_of(result, subject, [int(row.setting["nodes"]) for row in result.rows])
    with saved_figure(path, title, panel_count=3 if result.experiment == "spread" else 1) as axes:
        if result.experiment == "spread":
            _draw_spread(result, axes)
        else:
            _draw_uninformed(axes[0], result.rows, "full replicas")


@contextmanager
def saved_figure(path: Path, title: str, *, panel_count: int) -> Iterator[Sequence[Axes]]:
    """Yield a row of panels to draw on, and then write them to a PNG file."""
    width, height = PANEL_INCHES
    figure = Figure(figsize=(width * panel_count, height), layout="constrained")
    axes = figure.subplots(1, panel_count, squeeze=False)[0]
    figure.suptitle(title, fontsize=10, wrap=True)
    yield axes
    for panel in axes:
        if panel.get_legend() is None:  # a bar chart places its own, and has no grid
            panel.legend(fontsize=8)
            panel.grid(alpha=0.3)
    figure.savefig(path, dpi=100, metadata={"Software": None})


def title_of(result: Result, subject: str, node_counts: Sequence[int]) -> str:
    """Name the mechanism and the number of nodes, and say that the result is simulated."""
    low, high = min(node_counts), max(node_counts)
    nodes = f"{low:,} nodes" if low == high else f"{low:,} to {high:,} nodes"
    return f"{subject}, {nodes}. {result.label}"


def _draw_spread(result: Result, axes: Sequence[Axes]) -> None:
    """Compare gossip that stops, as in production, with gossip that continues until all nodes are reached."""
    stopping_panel, endless_panel, rounds_panel = axes
    stopping = [row for row in result.rows if loses_interest(row.setting)]
    endless = [row for row in result.rows if not loses_interest(row.setting)]
    contacts_max = stopping[0].setting[INTEREST]
    _draw_uninformed(stopping_panel, stopping, f"gossip stops after {contacts_max} redundant contacts")
    _draw_uninformed(endless_panel, endless, "gossip never stops")
    _draw_rounds(rounds_panel, endless, fanout=int(result.rows[0].setting["fanout"]))


def _draw_uninformed(axes: Axes, rows: Sequence[ResultRow], title: str) -> None:
    for row, color in zip(rows, COLORS, strict=False):
        nodes = int(row.setting["nodes"])
        below_one_node = 0.3 / nodes
        draw_curve(axes, row.curves[UNINFORMED_NODES_CURVE], color, f"{nodes:,} nodes", floor=below_one_node)
    axes.set(
        title=title,
        xlabel="rounds",
        ylabel="fraction of nodes without the update",
        yscale="log",
    )


def _draw_rounds(axes: Axes, rows: Sequence[ResultRow], fanout: int) -> None:
    nodes = [int(row.setting["nodes"]) for row in rows]
    last = [row.figures["t_last"] for row in rows]
    low, high = [sample.low for sample in last], [sample.high for sample in last]
    axes.fill_between(nodes, low, high, color=BLUE, alpha=0.25)
    axes.plot(
        nodes, [sample.mean for sample in last], color=BLUE, marker="o", label="until the last node has it"
    )
    axes.plot(
        nodes,
        [row.figures["t_avg"].mean for row in rows],
        color=GREEN,
        marker="s",
        label="mean over all nodes",
    )
    axes.plot(
        nodes,
        [expected_rounds(count, fanout) if fanout else nan for count in nodes],
        color=GRAY,
        linestyle="--",
        label=f"theory: log$_{{{fanout + 1}}}$ n + (ln n) / {fanout}",
    )
    axes.set(
        title=f"rounds at fan-out {fanout}, if gossip never stops",
        xlabel="nodes",
        ylabel="rounds",
        xscale="log",
        ylim=(0, None),
    )


def expected_rounds(nodes: int, fanout: int) -> float:
    """Predict the rounds to reach all nodes: Pittel's log2 n + ln n (1987), generalized to ``fanout``."""
    return log(nodes) / log(fanout + 1) + log(nodes) / fanout


def draw_curve(axes: Axes, curve: Curve, color: str, label: str, *, floor: float = 0.0) -> None:
    """Draw a curve and its band. ``floor`` is for logarithmic axes, which cannot show 0.

    If it is given, the band is clipped at ``floor``, and the line ends where the mean reaches 0.
    """
    times = [index * curve.step for index in range(len(curve.mean))]
    low = [max(value, floor) for value in curve.low]
    high = [max(value, floor) for value in curve.high]
    mean = [value if value > 0 or floor == 0 else nan for value in curve.mean]
    axes.fill_between(times, low, high, color=color, alpha=0.25, linewidth=0)
    axes.plot(times, mean, color=color, label=label)
