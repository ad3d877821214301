"""The panels of a sweep's plot, drawn from nothing but the ``values`` and ``runs`` of the points in its JSON.

A numeric parameter gets lines on an axis that is to scale, and any other gets bars. Each mark is a median,
with a whisker from the lowest run to the highest. With one parameter, colors tell the metrics of a panel
apart. With two, they tell the values of the second parameter apart, so each metric has a panel of its own.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from math import ceil
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from kvgossip.cli.bench.plot_scales import CHARACTERS_PER_AXIS, label_values, positions_of, scale_x, scale_y
from kvgossip.cli.bench.report import MECHANISM_TITLES, format_size
from kvgossip.cli.bench.result import Figures, figure_name

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure, SubFigure

ROW_INCHES = 2.6
MECHANISM_COLORS = {
    "log": "tab:blue",
    "rumors": "tab:orange",
    "anti-entropy": "tab:green",
    "log-or-rumors": "tab:cyan",
}
PHASES = (
    ("reconnect_s", "reconnect", "tab:red"),
    ("search_s", "search", "tab:purple"),
    ("transfer_s", "transfer", "tab:olive"),
)
"""The metric, label and color of each phase of a heal."""
_AMOUNTS = {"keys", "differences", "divergence"}
_WORKLOAD = {*_AMOUNTS, "duration", "write-rate"}
"""These parameters cannot affect the ordinary writes, which are timed before the keys are loaded."""
_AXIS_TITLES = {
    "differences": "changed keys",
    "duration": "duration of the partition",
    "write-rate": "writes per second",
    "rtt": "round-trip time",
    "loss": "packet loss",
    "fanout": "fan-out",
    "anti-entropy-interval": "anti-entropy interval",
}
_MARKERS = "os^Dv<>PXh"

Point = tuple[Mapping[str, str], Sequence[Figures]]
"""One scenario of a sweep: the value of each varied parameter, and the metrics of each run."""


class _Metric(NamedTuple):
    name: str
    label: str
    color: str = "black"
    own_title: str = ""
    """The title of its panel in a sweep of two parameters, which omits a metric that has none."""
    is_leading: bool = True
    """Whether its range may make the scale logarithmic."""


class _Panel(NamedTuple):
    title: str
    show: Callable[[float], str]
    metrics: Sequence[_Metric]
    top: float | None = None
    """The fixed end of a linear y-axis."""


class _Series(NamedTuple):
    metric: _Metric
    label: str
    color: str
    runs: dict[str, list[float]]
    """The measurements at each value of the parameter on the x-axis."""


def draw_sweep(figure: "Figure | SubFigure", points: Sequence[Point]) -> None:
    """Draw the panels that the varied parameters can affect, and make the figure high enough for them."""
    points = [(varied, list(map(_with_shares, runs))) for varied, runs in points]
    texts = {name: list(dict.fromkeys(varied[name] for varied, _ in points)) for name in points[0][0]}
    # The x-axis gets the first parameter, unless only the second is numeric.
    first, *second = sorted(texts, key=lambda name: positions_of(name, texts[name]) is None)
    positions = positions_of(first, texts[first])
    panels = list(_panels_of(points))
    row_count = ceil(len(panels) / 2)
    figure.figure.set_figheight(max(figure.figure.get_figheight(), row_count * ROW_INCHES))
    for number, panel in enumerate(panels, start=1):
        axes = figure.add_subplot(row_count, 2, number)
        series = list(_series_of(panel, points, first, second[0] if second else None))
        if positions is None:
            _draw_bars(axes, series, texts[first])
            axes.set_xlabel(axis_title(first))
        else:
            _draw_lines(axes, series, positions)
            scale_x(axes, axis_title(first), positions)
        _finish_panel(axes, panel, series, has_legend=not second and len(series) > 1)
        if positions is None:
            axes.grid(False, axis="x")
    if second:
        handles, labels = axes.get_legend_handles_labels()
        columns = min(len(labels), 80 // (max(map(len, labels)) + 7))
        figure.legend(handles, labels, loc="upper center", ncols=columns, frameon=False)


def axis_title(parameter: str) -> str:
    return _AXIS_TITLES.get(parameter, parameter)


def _with_shares(run: Figures) -> Figures:
    entries = {name: run[key] for name in MECHANISM_COLORS if (key := figure_name(name, "entries")) in run}
    if not (total := sum(entries.values())):
        return run
    return run | {figure_name(name, "share"): count / total for name, count in entries.items()}


def _panels_of(points: Sequence[Point]) -> Iterator[_Panel]:
    """Yield the panels for the varied parameters, without the metrics that no run has."""
    varied, runs = points[0][0], [run for _, runs in points for run in runs]
    healers = [name for name in MECHANISM_COLORS if any(run.get(figure_name(name, "share")) for run in runs)]
    for panel in _possible_panels(varied, healers):
        metrics = [metric for metric in panel.metrics if any(metric.name in run for run in runs)]
        if len(varied) > 1:
            yield from (panel._replace(title=m.own_title, metrics=[m]) for m in metrics if m.own_title)
        elif metrics:
            title = panel.title if len(metrics) > 1 else metrics[0].own_title or panel.title
            yield panel._replace(title=title, metrics=metrics)


def _possible_panels(varied: Collection[str], healers: Sequence[str]) -> Iterator[_Panel]:
    total = _Metric("converged_s", "total", own_title="Time to heal")
    phases = [_Metric(*phase, f"Time to heal: {phase[1]} phase", is_leading=False) for phase in PHASES]
    yield _Panel(total.own_title, "{:g} s".format, [total, *phases])
    sent = _Metric("uncompressed_bytes", "sent", own_title="Traffic of the heal, before compression")
    sizes = [sent, _Metric("lacked_bytes", "missing data", "tab:brown")]
    if _AMOUNTS.intersection(varied):
        sizes.append(_Metric("full_copy_bytes", "all data (computed)", "darkgray"))
    yield _Panel(sent.own_title, format_size, sizes)
    duplicates = _Metric(
        "duplicates_per_missing_entry", "duplicates", own_title="Duplicates per missing entry"
    )
    yield _Panel(duplicates.own_title, "{:g}".format, [duplicates._replace(is_leading=False)])
    shares = []
    for name in healers:
        label = MECHANISM_TITLES.get(name, name)
        title = f"Share of new entries: {label}"
        shares.append(_Metric(figure_name(name, "share"), label, MECHANISM_COLORS[name], title))
    yield _Panel("Share of new entries, by mechanism", "{:.0%}".format, shares, top=1.05)
    if not _WORKLOAD.issuperset(varied):
        p50 = _Metric("replication_p50_ms", "p50", own_title="Replication latency of ordinary writes, p50")
        p99 = _Metric("replication_p99_ms", "p99", "darkgray")
        yield _Panel("Replication latency of ordinary writes", "{:,g} ms".format, [p50, p99])
        repeated = _Metric("duplicates_per_write", "duplicates", own_title="Duplicates per ordinary write")
        yield _Panel(repeated.own_title, "{:g}".format, [repeated._replace(is_leading=False)])


def _series_of(panel: _Panel, points: Sequence[Point], first: str, second: str | None) -> Iterator[_Series]:
    groups: dict[str, list[Point]] = {}
    for point in points:
        groups.setdefault(f"{second}={point[0][second]}" if second else "", []).append(point)
    for metric in panel.metrics:
        for index, (label, members) in enumerate(groups.items()):
            measured = {
                varied[first]: values
                for varied, runs in members
                if (values := [run[metric.name] for run in runs if metric.name in run])
            }
            yield _Series(metric, label or metric.label, f"C{index}" if second else metric.color, measured)


def _draw_lines(axes: "Axes", series: Sequence[_Series], positions: Mapping[str, float]) -> None:
    for index, each in enumerate(series):
        xs = [position for text, position in positions.items() if text in each.runs]
        runs = [each.runs[text] for text in positions if text in each.runs]
        axes.plot(
            xs,
            list(map(median, runs)),
            label=each.label,
            color=each.color,
            marker=_MARKERS[index % len(_MARKERS)],
            markersize=4,
            linewidth=1.4,
            clip_on=False,
        )
        _draw_ranges(axes, xs, runs, each.color)


def _draw_bars(axes: "Axes", series: Sequence[_Series], categories: Sequence[str]) -> None:
    width = min(0.8 / len(series), 0.4)
    for index, each in enumerate(series):
        xs = [categories.index(text) + width * (index - (len(series) - 1) / 2) for text in each.runs]
        runs = list(each.runs.values())
        color = "dimgray" if each.color == "black" else each.color  # the whiskers are black
        axes.bar(xs, list(map(median, runs)), width * 0.92, label=each.label, color=color)
        _draw_ranges(axes, xs, runs, "black")
    spacing = CHARACTERS_PER_AXIS / len(categories)
    is_crowded = any((len(left) + len(right)) / 2 + 1 > spacing for left, right in pairwise(categories))
    axes.set_xticks(range(len(categories)), categories, rotation=45 if is_crowded else 0)
    axes.set_xlim(-0.5, len(categories) - 0.5)


def _draw_ranges(axes: "Axes", xs: Sequence[float], runs: Sequence[Sequence[float]], color: str) -> None:
    for x, values in zip(xs, runs, strict=True):
        if min(values) < max(values):
            axes.plot([x, x], [min(values), max(values)], "_-", color=color, linewidth=0.8, markersize=5)


def _finish_panel(axes: "Axes", panel: _Panel, series: Sequence[_Series], *, has_legend: bool) -> None:
    if panel.top is None:
        leading = [median(runs) for each in series if each.metric.is_leading for runs in each.runs.values()]
        scale_y(axes, leading, [value for each in series for runs in each.runs.values() for value in runs])
    else:
        axes.set_ylim(0, panel.top)
    label_values(axes, panel.show)
    axes.set_title(panel.title, fontsize="medium", fontweight="bold", loc="left", pad=20 if has_legend else 8)
    if has_legend:
        _add_legend(axes, len(series))


def _add_legend(axes: "Axes", columns: int) -> None:
    """Put the legend between a panel and its title, where it can hide no data."""
    axes.legend(
        loc="lower left",
        bbox_to_anchor=(0, 1),
        ncols=columns,
        fontsize="small",
        frameon=False,
        borderaxespad=0.1,
        columnspacing=0.9,
        handlelength=1.4,
        handletextpad=0.4,
    )
