"""Plots the result of any experiment, in the style of ``kvgossip/lab/sim/experiments/plots.py``."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kvgossip.lab.sim.experiments import plots
from kvgossip.lab.sim.experiments.plots import (
    BLUE,
    COLORS,
    GRAY,
    GREEN,
    RED,
    UNINFORMED_NODES_CURVE,
    draw_curve,
)
from kvgossip.lab.sim.experiments.result import Result, ResultRow
from kvgossip.replica.health.traffic_stats import ANTI_ENTROPY, RUMORS
from tests.simulation.experiments.columns import PARTITION_LABELS
from tests.simulation.experiments.demers import NODES, TABLES, published, residue_bound

if TYPE_CHECKING:
    from matplotlib.axes import Axes

CONTRASTING_COLORS = (BLUE, GREEN, RED, GRAY)
BAR_GROUP_WIDTH = 0.8
MECHANISM_COLORS = {RUMORS: "tab:orange", ANTI_ENTROPY: "tab:green"}
"""As in the plots of ``bench partition``."""
MISSING_DATA_CURVE = "share of what was lacking"
_LEGENDS = {"t_avg, ms": "t_avg: mean over all nodes", "t_last, ms": "t_last: all nodes have the data"}


class Plot(NamedTuple):
    draw_panels: Callable[[Result, Sequence[Axes]], None]
    panel_count: int
    subject: str = "Rumor mongering with anti-entropy"


def draw(result: Result, path: Path) -> None:
    """Write a PNG file. Raises ``ImportError`` without matplotlib."""
    if result.experiment not in PLOTS:
        plots.draw(result, path)
        return
    draw_panels, count, subject = PLOTS[result.experiment]
    if result.experiment == "demers":
        count = len({row.setting["table"] for row in result.rows})
    title = plots.title_of(result, subject, [_node_count(row) for row in result.rows])
    with plots.saved_figure(path, title, panel_count=count) as axes:
        draw_panels(result, axes)


def _node_count(row: ResultRow) -> int:
    if "zones" in row.setting:
        return int(row.setting["zones"]) * int(row.setting["nodes per zone"])
    return int(row.setting.get("nodes", NODES))  # only the tables of Demers et al. have a fixed size


def draw_demers(result: Result, axes: Sequence[Axes]) -> None:
    """Plot residue against traffic, for each table of Demers et al. 1987."""
    numbers = {row.setting["table"] for row in result.rows}
    for table, panel in zip([table for table in TABLES if table.number in numbers], axes, strict=True):
        rows = [row for row in result.rows if row.setting["table"] == table.number]
        _draw_simulated_residue(panel, rows)
        _draw_published_residue(panel, rows)
        panel.set(
            title=f"Table {table.number}: {table.title}",
            xlabel="traffic (updates sent per node)",
            ylabel="residue (fraction of nodes missed)",
            yscale="log",
        )


def _draw_simulated_residue(panel: Axes, rows: Sequence[ResultRow]) -> None:
    """A logarithmic axis cannot show a residue of 0, so such a row is drawn as an upper bound."""
    nonzero = [row for row in rows if row.figures["residue"].mean > 0]
    panel.errorbar(
        [row.figures["traffic"].mean for row in nonzero],
        [row.figures["residue"].mean for row in nonzero],
        yerr=[3 * row.figures["residue"].error for row in nonzero],
        color=BLUE,
        marker="o",
        capsize=3,
        label="simulated, three standard errors",
    )
    zero = [row for row in rows if row not in nonzero]
    if zero:
        panel.scatter(
            [row.figures["traffic"].mean for row in zero],
            [residue_bound(row) for row in zero],
            color=BLUE,
            marker="v",
            label="simulated: upper bound, 95 % confidence",
        )


def _draw_published_residue(panel: Axes, rows: Sequence[ResultRow]) -> None:
    paper_rows = [published(row.setting) for row in rows if published(row.setting)]
    panel.scatter(
        [metrics["traffic"].value for metrics in paper_rows],
        [metrics["residue"].value for metrics in paper_rows],
        color=RED,
        marker="x",
        zorder=3,
        label="published by Demers et al.",
    )


def draw_partition(result: Result, axes: Sequence[Axes]) -> None:
    progress_panel, times_panel = axes[:2]
    for row, color in zip(result.rows, COLORS, strict=False):
        draw_curve(progress_panel, row.curves[MISSING_DATA_CURVE], color, f"{row.setting['nodes']} nodes")
    progress_panel.set(
        title="after the heal", xlabel="simulated seconds", ylabel="fraction of data still missing"
    )
    times = ("t_last, ms", "all alive everywhere, ms", "reconnect, ms")
    _draw_metrics(times_panel, result.rows, "nodes", times, legends=PARTITION_LABELS)
    times_panel.set(title="time to converge", ylabel="simulated ms after the heal")
    for panel in axes[2:]:
        colors = {f"entries by {name}": color for name, color in MECHANISM_COLORS.items()}
        colors = {name: color for name, color in colors.items() if name in result.shown_figures}
        _draw_metrics(panel, result.rows, "nodes", (*colors, "duplicates"), (*colors.values(), GRAY))
        panel.set(title="delivered until convergence", ylabel="entries, summed over all nodes")
    sizes = [int(row.setting["nodes"]) for row in result.rows]
    for panel in axes[1:]:
        panel.set(xlabel="nodes", xscale="log", ylim=(0, None))
        panel.set_xticks(sizes, map(str, sizes))
        panel.minorticks_off()


def draw_crossings(result: Result, axes: Sequence[Axes]) -> None:
    """Draw the median number of copies that enter a zone as bars, with the range of the seeds."""
    (panel,) = axes
    names = list(result.rows[0].figures)
    # Each metric has a group of bars, with one bar per cluster layout.
    group_starts = [center - BAR_GROUP_WIDTH / 2 for center in range(len(names))]
    bar_width = BAR_GROUP_WIDTH / len(result.rows)
    for index, row in enumerate(result.rows):
        samples = [row.figures[name] for name in names]
        centers = [start + (index + 0.5) * bar_width for start in group_starts]
        medians = [sample.median or 0.0 for sample in samples]
        low, high = [sample.low for sample in samples], [sample.high for sample in samples]
        color = COLORS[2 * index % len(COLORS)]  # skip every other color, for contrast
        panel.bar(centers, medians, bar_width, color=color, label=_layout_label(row))
        panel.vlines(centers, low, high, color="black")
    panel.axhline(1, color="gray", linestyle="--", label="minimum")
    panel.set_xticks(range(len(names)), names)
    panel.set(title="traffic between zones", ylabel="copies of an entry per zone")
    panel.legend(fontsize=8, loc="lower right")


def _layout_label(row: ResultRow) -> str:
    """For example, "4+4+4 nodes" for three zones of four nodes."""
    zone_sizes = [str(row.setting["nodes per zone"])] * int(row.setting["zones"])
    return "+".join(zone_sizes) + " nodes"


def draw_loss(result: Result, axes: Sequence[Axes]) -> None:
    progress_panel, times_panel = axes
    for row, color in zip(result.rows, COLORS, strict=False):
        draw_curve(progress_panel, row.curves[UNINFORMED_NODES_CURVE], color, f"{row.setting['loss, %']} %")
    progress_panel.set(
        title="one write, by message loss", xlabel="ms", ylabel="fraction of nodes without the write"
    )
    _draw_metrics(times_panel, result.rows, "loss, %", ("t_avg, ms", "t_last, ms"))
    times_panel.set(xlabel="loss, %", ylabel="ms", yscale="log")


def draw_failure_detection(result: Result, axes: Sequence[Axes]) -> None:
    metrics = ("first suspicion, s", "down everywhere, s", "restarted, alive everywhere, s")
    _draw_metrics(axes[0], result.rows, "nodes", metrics)
    axes[0].set(title="one node crashes", xlabel="nodes", ylabel="seconds", xscale="log", ylim=(0, None))


def _draw_metrics(
    axes: Axes,
    rows: Sequence[ResultRow],
    x_parameter: str,
    names: Sequence[str],
    colors: Sequence[str] = CONTRASTING_COLORS,
    legends: Mapping[str, str] = _LEGENDS,
) -> None:
    x = [float(row.setting[x_parameter]) for row in rows]
    for name, color in zip(names, colors, strict=False):
        samples = [row.figures[name] for row in rows]
        low, high = [sample.low for sample in samples], [sample.high for sample in samples]
        axes.fill_between(x, low, high, color=color, alpha=0.25, linewidth=0)
        axes.plot(
            x, [sample.center for sample in samples], color=color, marker="o", label=legends.get(name, name)
        )


PLOTS: dict[str, Plot] = {
    "demers": Plot(draw_demers, panel_count=3, subject="Rumor mongering, without anti-entropy"),
    "partition": Plot(draw_partition, panel_count=3, subject="Healing a partition"),
    "crossings": Plot(draw_crossings, panel_count=1),
    "loss": Plot(draw_loss, panel_count=2),
    "detect": Plot(draw_failure_detection, panel_count=1, subject="SWIM failure detection"),
}
