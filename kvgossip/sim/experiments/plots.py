"""Plots experiment results: the mean as a line, inside a band that contains 90% of the seeds.

matplotlib comes with the optional ``plots`` extra, so it is imported only when a plot is drawn.

A result has one row per parameter ``setting``, with scalar metrics in ``figures`` and time series in
``curves``. As in Demers et al. 1987, *residue* is the fraction of nodes that a rumor missed, and ``t_avg``
and ``t_last`` are its mean and latest arrival times.
"""

from collections.abc import Callable, Sequence
from math import log, nan
from pathlib import Path
from typing import TYPE_CHECKING

from kvgossip.sim.experiments.demers import TABLES, published, residue_bound
from kvgossip.sim.experiments.result import Curve, Result, ResultRow
from kvgossip.sim.experiments.spread import INTEREST, loses_interest

if TYPE_CHECKING:
    from matplotlib.axes import Axes

COLORS = ("#4477aa", "#66ccee", "#228833", "#ccbb44", "#ee6677", "#aa3377", "#666666")
"""Paul Tol's bright palette, which is color-blind safe."""
PANEL_INCHES = (5.2, 3.8)

Draw = Callable[[Result, "Sequence[Axes]"], None]


def draw(result: Result, path: Path) -> None:
    """Write a PNG file. Raises ``ImportError`` without matplotlib."""
    from matplotlib.figure import Figure

    draw_panels, count = PLOTS[result.experiment]
    width, height = PANEL_INCHES
    figure = Figure(figsize=(width * count, height), layout="constrained")
    axes = figure.subplots(1, count, squeeze=False)[0]
    draw_panels(result, axes)
    for panel in axes:
        if panel.get_legend() is None:  # a bar chart places its own, and has no grid
            panel.legend(fontsize=8)
            panel.grid(alpha=0.3)
    figure.savefig(path, dpi=100, metadata={"Software": None})


def draw_spread(result: Result, axes: "Sequence[Axes]") -> None:
    """Plot gossip that stops as in production (``shipped``), and that never stops (``endless``)."""
    fanout = int(result.rows[0].setting["fanout"])
    shipped = [row for row in result.rows if loses_interest(row.setting)]
    endless = [row for row in result.rows if not loses_interest(row.setting)]
    _draw_uninformed(
        axes[0], shipped, f"interest is lost after {shipped[0].setting[INTEREST]} contacts that knew it"
    )
    _draw_uninformed(axes[1], endless, "interest is never lost")
    _draw_rounds(axes[2], endless, fanout)


def _draw_uninformed(axes: "Axes", rows: Sequence[ResultRow], title: str) -> None:
    """Draw the share of nodes without the rumor over the rounds, a curve for each size."""
    for row, color in zip(rows, COLORS, strict=False):
        nodes = int(row.setting["nodes"])
        draw_curve(axes, row.curves["share that lacks it"], color, f"{nodes:,} nodes", floor=0.3 / nodes)
    axes.set(
        title=title,
        xlabel="rounds",
        ylabel="fraction of nodes without the update",
        yscale="log",
    )


def _draw_rounds(axes: "Axes", rows: Sequence[ResultRow], fanout: int) -> None:
    """Draw the rounds until all nodes hold the rumor, against the number of nodes."""
    nodes = [int(row.setting["nodes"]) for row in rows]
    last = [row.figures["t_last"] for row in rows]
    axes.fill_between(nodes, [s.low for s in last], [s.high for s in last], color=COLORS[0], alpha=0.25)
    axes.plot(nodes, [s.mean for s in last], color=COLORS[0], marker="o", label="t_last, all nodes")
    axes.plot(
        nodes,
        [row.figures["t_avg"].mean for row in rows],
        color=COLORS[2],
        marker="s",
        label="t_avg",
    )
    axes.plot(
        nodes,
        [expected_rounds(count, fanout) for count in nodes],
        color=COLORS[6],
        linestyle="--",
        label=f"log$_{fanout + 1}$ n + (ln n) / {fanout}",
    )
    axes.set(
        title=f"rounds at fan-out {fanout}", xlabel="nodes", ylabel="rounds", xscale="log", ylim=(0, None)
    )


def draw_full_replicas(result: Result, axes: "Sequence[Axes]") -> None:
    _draw_uninformed(axes[0], result.rows, "whole replicas")


def draw_demers(result: Result, axes: "Sequence[Axes]") -> None:
    """Plot measured and published residue against traffic, with one panel per table."""
    for table, panel in zip(TABLES, axes, strict=True):
        rows = [row for row in result.rows if row.setting["table"] == table.number]
        nonzero = [row for row in rows if row.figures["residue"].mean > 0]
        panel.errorbar(
            [row.figures["traffic"].mean for row in nonzero],
            [row.figures["residue"].mean for row in nonzero],
            yerr=[3 * row.figures["residue"].error for row in nonzero],
            color=COLORS[0],
            marker="o",
            capsize=3,
            label="measured, three standard errors",
        )
        zero = [row for row in rows if row not in nonzero]
        panel.scatter(
            [row.figures["traffic"].mean for row in zero],
            [residue_bound(row) for row in zero],
            color=COLORS[0],
            marker="v",
            label="measured: upper bound, 95 % confidence",
        )
        paper_rows = [published(row.setting) for row in rows if published(row.setting)]
        panel.scatter(
            [metrics["traffic"].value for metrics in paper_rows],
            [metrics["residue"].value for metrics in paper_rows],
            color=COLORS[4],
            marker="x",
            zorder=3,
            label="published by Demers et al.",
        )
        panel.set(
            title=f"Table {table.number}: {table.title}",
            xlabel="traffic (updates sent per node)",
            ylabel="residue",
            yscale="log",
        )


def draw_partition(result: Result, axes: "Sequence[Axes]") -> None:
    """Plot the missing data after the heal, and the recovery times against cluster size."""
    for row, color in zip(result.rows, COLORS, strict=False):
        draw_curve(axes[0], row.curves["share of what was lacking"], color, f"{row.setting['nodes']} nodes")
    axes[0].set(title="after the heal", xlabel="seconds", ylabel="fraction of data still missing")
    _draw_metrics(axes[1], result.rows, "nodes", ("t_last, ms", "all alive everywhere, ms"))
    axes[1].set(xlabel="nodes", ylabel="ms after the heal", ylim=(0, None))


def draw_crossings(result: Result, axes: "Sequence[Axes]") -> None:
    """Draw the median number of copies that enter a zone as bars, with the range of the seeds."""
    panel, names, width = axes[0], list(result.rows[0].figures), 0.8 / len(result.rows)
    for index, row in enumerate(result.rows):
        samples = [row.figures[name] for name in names]
        x = [position - 0.4 + (index + 0.5) * width for position in range(len(names))]
        label = "+".join([str(row.setting["nodes per zone"])] * int(row.setting["zones"])) + " nodes"
        panel.bar(
            x, [s.median or 0.0 for s in samples], width, color=COLORS[2 * index % len(COLORS)], label=label
        )
        panel.vlines(x, [s.low for s in samples], [s.high for s in samples], color="black")
    panel.axhline(1, color="gray", linestyle="--", label="minimum")
    panel.set_xticks(range(len(names)), names)
    panel.set(title="traffic between zones", ylabel="copies of an entry per zone")
    panel.legend(fontsize=8, loc="lower right")


def draw_loss(result: Result, axes: "Sequence[Axes]") -> None:
    for row, color in zip(result.rows, COLORS, strict=False):
        draw_curve(axes[0], row.curves["share that lacks it"], color, f"{row.setting['loss, %']} %")
    axes[0].set(title="one write, by message loss", xlabel="ms", ylabel="fraction of nodes without the write")
    _draw_metrics(axes[1], result.rows, "loss, %", ("t_avg, ms", "t_last, ms"))
    axes[1].set(xlabel="loss, %", ylabel="ms", yscale="log")


def draw_detect(result: Result, axes: "Sequence[Axes]") -> None:
    metrics = ("first suspicion, s", "down everywhere, s", "restarted, alive everywhere, s")
    _draw_metrics(axes[0], result.rows, "nodes", metrics)
    axes[0].set(title="one node crashes", xlabel="nodes", ylabel="seconds", xscale="log", ylim=(0, None))


def _draw_metrics(axes: "Axes", rows: Sequence[ResultRow], x_parameter: str, names: Sequence[str]) -> None:
    """Plot the named metrics against one numeric parameter of the setting."""
    x = [float(row.setting[x_parameter]) for row in rows]
    for name, color in zip(names, COLORS[::2], strict=False):
        samples = [row.figures[name] for row in rows]
        low, high = [s.low for s in samples], [s.high for s in samples]
        axes.fill_between(x, low, high, color=color, alpha=0.25, linewidth=0)
        axes.plot(x, [s.mean for s in samples], color=color, marker="o", label=name)


def expected_rounds(nodes: int, fanout: int) -> float:
    """Predict the rounds to reach all nodes: Pittel's log2 n + ln n (1987), generalized to ``fanout``."""
    return log(nodes) / log(fanout + 1) + log(nodes) / fanout


def draw_curve(axes: "Axes", curve: Curve, color: str, label: str, *, floor: float = 0.0) -> None:
    """Draw a curve and its band. ``floor`` is for logarithmic axes, which cannot show 0.

    If it is given, the band is clipped at ``floor``, and the line ends where the mean reaches 0.
    """
    times = [index * curve.step for index in range(len(curve.mean))]
    low, high = ([max(value, floor) for value in part] for part in (curve.low, curve.high))
    mean = [value if value > 0 or floor == 0 else nan for value in curve.mean]
    axes.fill_between(times, low, high, color=color, alpha=0.25, linewidth=0)
    axes.plot(times, mean, color=color, label=label)


PLOTS: dict[str, tuple[Draw, int]] = {
    "spread": (draw_spread, 3),
    "whole": (draw_full_replicas, 1),
    "demers": (draw_demers, 3),
    "partition": (draw_partition, 2),
    "crossings": (draw_crossings, 1),
    "loss": (draw_loss, 2),
    "detect": (draw_detect, 1),
}
"""Maps each experiment to its drawing function and its number of panels."""
