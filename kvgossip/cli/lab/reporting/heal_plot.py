"""The panels of one run: how many writes each node lacks, and what each mechanism has delivered.

A node *lacks* the acknowledged writes of the other sides, except those that lose a conflict or cross a
one-way partition. Their number rises with each acknowledgment. Its fall is an estimate, because a node counts
its new entries without saying which they are: the number falls in proportion to that counter, which the
benchmark polls anyway. So the plot costs the nodes no request.

A heal is often a hundred times shorter than its partition, so each has its own time scale. Successive
heals share one time axis instead, on which a bar shows the length of each.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate, pairwise
from statistics import fmean, median
from typing import NamedTuple

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from kvgossip.cli.lab.reporting.plot_scales import label_values
from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.measurements import RunMeasurements
from kvgossip.lab.partition.metrics import (
    MECHANISM_TITLES,
    PHASE_DESCRIPTIONS,
    format_count,
    format_seconds,
    phases_of,
)
from kvgossip.lab.partition.node_client import total_of
from kvgossip.lab.partition.result import BenchmarkResult

NODE_LINES_MAX = 8
"""A larger cluster gets a line for each side."""
BAR_LABELS_MAX = 12
RISE_STEPS = 400
MECHANISM_COLORS = {"rumors": "tab:orange", "anti-entropy": "tab:green"}
PHASE_COLORS = {
    "reconnect_s": "tab:red",
    "gossip_wait_s": "tab:brown",
    "search_s": "tab:purple",
    "transfer_s": "tab:olive",
}
_COLORS = ("#332288", "#88ccee", "#882255", "#ddaa33", "#44aa99", "#cc6677", "#000000", "#999999")
"""These differ from the colors of the mechanisms and the phases."""


class _Line(NamedTuple):
    label: str
    nodes: Sequence[int]
    width: float


def draw_heal(figure: Figure, result: BenchmarkResult) -> None:
    """Draw the median run. The deliveries lie below the fall, on the same time axis."""
    run = result.median_run
    (rise, fall), (beside, deliveries) = figure.subplots(2, 2, width_ratios=(2, 3), height_ratios=(5, 2))
    fall.sharey(rise)
    deliveries.sharex(fall)
    _draw_lacked_writes(rise, fall, run)
    _draw_deliveries(deliveries, result)
    beside.set_axis_off()
    beside.legend(
        *deliveries.get_legend_handles_labels(), loc="center right", fontsize="small", frameon=False
    )
    _draw_phases(figure, fall, run)
    fall.set_xlim(0, run.converged_s * 1.02 or 1)
    fall.locator_params(axis="x", nbins=6)


def draw_successive_heals(figure: Figure, result: BenchmarkResult) -> None:
    """Draw the run with the longest heal on one time axis. The heals of other runs are dots on its bars."""
    shown = max(result.by_seed().values(), key=lambda run: max(run.values("converged_s")))
    missing, durations = figure.subplots(2, 1, sharex=True)
    _draw_missing_over_time(missing, shown.outcomes)
    seed = f" (seed {shown.outcomes[0].seed})" if result.run_count > 1 else ""
    _set_title(missing, f"Missing writes, summed over all nodes{seed}")
    _draw_durations(durations, shown, result)
    _set_title(durations, "Time to converge after each partition")
    durations.set_xlabel("seconds since the first partition began")
    figure.legend(loc="upper center", ncols=3, frameon=False, fontsize="small")


def draw_layers(
    axes: Axes,
    times: Sequence[float],
    layers: Sequence[Sequence[float]],
    show: Callable[[float], str],
    labels: Sequence[str],
    colors: Sequence[str] | None = None,
) -> None:
    """Stack curves over the seconds since the heal, and mark each sample."""
    axes.stackplot(times, layers, labels=labels, colors=colors, alpha=0.8)
    totals = list(map(sum, zip(*layers, strict=True)))
    axes.plot(times, totals, ".", color="black", markersize=2, clip_on=False)
    axes.set(xlabel=f"seconds since the heal ({len(times)} samples)", ylim=(0, max(1, *totals) * 1.08))
    label_values(axes, show)


def lacked_during_partition(run: RunMeasurements, node: int, times_s: Sequence[float]) -> list[float]:
    """Count the writes that a node lacked at each of these times since the partition began."""
    acknowledged_s = sorted(
        run.acknowledged_at_s[write.dot] - run.partitioned_at_s for write in run.lacked[node]
    )
    return [bisect_right(acknowledged_s, time_s) for time_s in times_s]


def _draw_missing_over_time(axes: Axes, heals: Sequence[RunMeasurements]) -> None:
    origin_s = heals[0].partitioned_at_s
    times_s: list[float] = []
    counts: list[float] = []
    for heal in heals:
        start_s, end_s = heal.partitioned_at_s - origin_s, heal.healed_at_s - origin_s
        axes.axvspan(start_s, end_s, color="0.9", linewidth=0, label=None if times_s else "partitioned")
        rise_s = [(end_s - start_s) * (step / RISE_STEPS) for step in range(RISE_STEPS + 1)]
        times_s += [start_s + at_s for at_s in rise_s] + [end_s + each.at_s for each in heal.samples]
        curves = [
            lacked_during_partition(heal, node, rise_s) + heal.lacked_after_heal(node)
            for node in range(len(heal.names))
        ]
        counts += map(sum, zip(*curves, strict=True))
    axes.plot(times_s, counts, color=_COLORS[0], linewidth=1.4)
    axes.locator_params(axis="y", integer=True, nbins=5)
    label_values(axes, format_count)


def _draw_durations(axes: Axes, shown: BenchmarkResult, result: BenchmarkResult) -> None:
    """Draw a bar with the phases of each heal of the run ``shown``, at the end of its partition."""
    first = shown.outcomes[0]
    ends_s = [heal.healed_at_s - first.partitioned_at_s for heal in shown.outcomes]
    width_s = min([ends_s[0], *((later - earlier) / 2 for earlier, later in pairwise(ends_s))])
    tops_s = [0.0] * len(ends_s)
    for name in phases_of(shown.runs):
        heights_s = shown.values(name)
        axes.bar(ends_s, heights_s, width_s, tops_s, color=PHASE_COLORS[name], label=PHASE_DESCRIPTIONS[name])
        tops_s = [top_s + height_s for top_s, height_s in zip(tops_s, heights_s, strict=True)]
    others = [
        point
        for seed, run in result.by_seed().items()
        if seed != first.seed
        for point in zip(ends_s, run.values("converged_s"), strict=False)
    ]
    if others:
        axes.plot(*zip(*others, strict=True), ".", color="black", label="the same heal in other runs")
    elif len(ends_s) <= BAR_LABELS_MAX:
        background = {"facecolor": "white", "linewidth": 0, "pad": 0.5}
        for end_s, time_s in zip(ends_s, shown.values("converged_s"), strict=True):
            axes.text(
                end_s,
                time_s + 0.04 * max(tops_s),
                format_seconds(time_s),
                ha="center",
                size="small",
                bbox=background,
            )
    axes.axhline(
        median(result.values("converged_s")), color="black", linestyle=":", linewidth=0.8, label="median"
    )
    axes.set_ylim(0, 1.18 * max(tops_s) or 1)
    label_values(axes, "{:g} s".format)


def _lines_of(run: RunMeasurements) -> list[_Line]:
    if len(run.names) > NODE_LINES_MAX:
        return [
            _Line(f"side {number} ({pluralize(len(side), 'node')})", side, 1.8)
            for number, side in enumerate(run.sides.groups, start=1)
        ]
    # The nodes of a side lack the same writes, so each line is narrower than the one that it covers.
    return [
        _Line(
            f"{run.names[node]} (side {number})", [node], 1.4 + min(1.5, 5 / len(side)) * (len(side) - rank)
        )
        for number, side in enumerate(run.sides.groups, start=1)
        for rank, node in enumerate(side, start=1)
    ]


def _draw_lacked_writes(rise: Axes, fall: Axes, run: RunMeasurements) -> None:
    partition_s = run.healed_at_s - run.partitioned_at_s
    rise_s = [partition_s * (step / RISE_STEPS) for step in range(RISE_STEPS + 1)]
    fall_s = [sample.at_s for sample in run.samples]
    lines = _lines_of(run)
    for index, line in enumerate(lines):
        color = _COLORS[index % len(_COLORS)]
        for axes, times_s, curves in (
            (rise, rise_s, [lacked_during_partition(run, node, rise_s) for node in line.nodes]),
            (fall, fall_s, [run.lacked_after_heal(node) for node in line.nodes]),
        ):
            counts = list(zip(*curves, strict=True))
            means = list(map(fmean, counts))
            axes.plot(
                times_s, means, label=line.label, color=color, linewidth=line.width, zorder=2 + 1 / line.width
            )
            if len(curves) > 1:
                lows, highs = list(map(min, counts)), list(map(max, counts))
                axes.fill_between(times_s, lows, highs, color=color, alpha=0.2, linewidth=0)
    if len(lines) <= len(_COLORS):
        rise.legend(loc="upper left", fontsize="small", frameon=False, labelspacing=0.25).set_in_layout(False)
    top = max(1, *map(len, run.lacked))
    rise.set(
        xlabel="seconds since the partition began", xlim=(0, partition_s), ylim=(-0.02 * top, 1.12 * top)
    )
    rise.locator_params(axis="y", integer=True, nbins=6)
    if len(run.names) > NODE_LINES_MAX:
        rise.set_ylabel("mean and range on each side")
    fall.set_xlabel("seconds since the partition ended")
    for axes, title in ((rise, "Writes that each node lacks"), (fall, "After the partition (estimate)")):
        label_values(axes, format_count)
        _set_title(axes, title)


def _draw_deliveries(axes: Axes, result: BenchmarkResult) -> None:
    run = result.median_run
    mechanisms = [name for name in result.mechanisms if run.received[name, "entries"]] or result.mechanisms
    layers = [[sample.received[name, "entries"] for sample in run.samples] for name in mechanisms]
    labels = [
        f"{MECHANISM_TITLES.get(name, name)}: {pluralize(run.received[name, 'entries'], 'write')}"
        for name in mechanisms
    ]
    times_s = [sample.at_s for sample in run.samples]
    draw_layers(axes, times_s, layers, format_count, labels, [MECHANISM_COLORS[name] for name in mechanisms])
    axes.set_xlabel(f"seconds since the partition ended ({len(times_s)} samples)")
    axes.locator_params(axis="y", integer=True, nbins=4)
    duplicates = total_of(run.received, "duplicates")
    repeated = "" if duplicates is None else f" (and {pluralize(duplicates, 'duplicate')})"
    _set_title(axes, f"Writes delivered in total{repeated}")


def _draw_phases(figure: Figure, axes: Axes, run: RunMeasurements) -> None:
    """Draw a strip with the phases along the top of ``axes``, and give the figure its legend."""
    phases = phases_of([run.phases_s])
    spans = pairwise(accumulate((run.phases_s[name] for name in phases), initial=0.0))
    strip = []
    for (start_s, end_s), name in zip(spans, phases, strict=True):
        label = f"{PHASE_DESCRIPTIONS[name]}: {format_seconds(end_s - start_s)}"
        strip.append(axes.axvspan(start_s, end_s, 0.96, 1, facecolor=PHASE_COLORS[name], label=label))
        axes.axvline(end_s, color="black", linestyle=":", linewidth=0.8)
    title = f"Time to converge: {format_seconds(run.converged_s)}"
    figure.legend(handles=strip, title=title, loc="upper center", ncols=3, frameon=False, fontsize="small")


def _set_title(axes: Axes, title: str) -> None:
    axes.set_title(title, fontsize="medium", fontweight="bold", loc="left")
