"""The plot of a sweep, drawn from nothing but the ``values`` and ``runs`` of the points in its JSON.

The first numeric parameter gets the x-axis, and the next parameter the legend. Each combination of the other
parameters, a *facet*, gets a panel for each metric. The panels of a metric share their y-axis. Each mark is a
median, with a whisker from the lowest run to the highest.

Series often have equal values. So each is shifted sideways a little, and has its own marker and dashes.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise, product
from statistics import median

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure, SubFigure
lazy from matplotlib.lines import Line2D
lazy from matplotlib.transforms import offset_copy

from kvgossip.cli.lab.reporting.plot_scales import (
    CHARACTERS_PER_AXIS,
    label_values,
    positions_of,
    scale_x,
    scale_y,
)
from kvgossip.lab.partition.metrics import (
    METRICS,
    Figures,
    capitalized,
    main_metrics,
    parameter_title,
    reliable_figures,
)

PANEL_INCHES = (2.7, 2.5)
"""The smallest size of a panel with its labels."""
SHIFT_POINTS = 6
MARK_INCHES = 0.16
"""The width of a panel for each of its marks, which leaves a gap between the groups of shifted ones."""
_MARKERS = "os^Dv<>PXh"
_DASHES = ("-", "--", "-.", ":")

type Point = tuple[Mapping[str, str], Sequence[Figures]]
"""One scenario of a sweep: the value of each varied parameter, and the metrics of each run."""


def draw_sweep(
    figure: Figure | SubFigure,
    points: Sequence[Point],
    names: Sequence[str] = (),
    *,
    is_simulated: bool = False,
) -> None:
    """Draw the named metrics, by default the time to converge and the traffic. The figure grows to fit."""
    names = names or main_metrics(points[0][1][0])
    texts = {name: list(dict.fromkeys(varied[name] for varied, _ in points)) for name in points[0][0]}
    across = min(texts, key=lambda name: positions_of(name, texts[name]) is None)
    others = [name for name in texts if name != across]
    legend, faceted = others[:1], others[1:]
    labels = texts[legend[0]] if legend else [""]
    facets = list(product(*(texts[name] for name in faceted)))
    column_count = _column_count([len(texts[name]) for name in faceted]) if faceted else min(len(names), 3)
    width = max(PANEL_INCHES[0], MARK_INCHES * len(labels) * max(4, len(texts[across])))
    inches = (width, PANEL_INCHES[1] + 0.2 * len(faceted))  # a title has a line for each parameter
    panels = iter(_add_panels(figure, len(names) * len(facets), column_count, inches))
    positions = positions_of(across, texts[across])
    places = positions or {text: index for index, text in enumerate(texts[across])}
    handles = {}
    for name in names:
        measured = {
            (varied[across], *(varied[each] for each in others)): values
            for varied, runs in points
            if (values := [run[name] for run in map(reliable_figures, runs) if name in run])
        }
        for number, (facet, axes) in enumerate(zip(facets, panels, strict=False)):
            for index, label in enumerate(labels):
                rest = (label, *facet) if legend else ()
                series = {x: runs for text, x in places.items() if (runs := measured.get((text, *rest)))}
                handles[label] = _draw_series(axes, series, index, len(labels), has_line=bool(positions))
            _finish_x(axes, capitalized(parameter_title(across)), texts[across], positions)
            scale_y(axes, [value for values in measured.values() for value in values])
            label_values(axes, _tick_format(name))
            captions = (f"{parameter_title(each)}: {text}" for each, text in zip(faceted, facet, strict=True))
            axes.set_title("\n".join(captions) if measured else "not measured", fontsize="medium")
            if number % column_count:
                axes.tick_params(labelleft=False)
            else:
                notes = ["simulated"] * is_simulated + ["log scale"] * (axes.get_yscale() == "log")
                suffix = f"\n({', '.join(notes)})" if notes else ""
                axes.set_ylabel(capitalized(METRICS[name].title) + suffix)
    if legend:
        figure.legend(
            handles.values(),
            handles.keys(),
            title=capitalized(parameter_title(legend[0])),
            loc="upper center",
            ncols=min(len(labels), max(1, 80 // (max(map(len, labels)) + 10))),
            handlelength=3.5,
            frameon=False,
        )


def _column_count(value_counts: Sequence[int]) -> int:
    """Put the last parameters side by side: the very last always, and others while that keeps a row short."""
    *earlier, count = value_counts
    while earlier and count * earlier[-1] <= 4:
        count *= earlier.pop()
    return count


def _add_panels(
    figure: Figure | SubFigure, count: int, column_count: int, inches: tuple[float, float]
) -> list[Axes]:
    row_count = -(-count // column_count)
    width, height = figure.figure.get_size_inches()
    figure.figure.set_size_inches(
        max(width, column_count * inches[0] + 0.8), max(height, row_count * inches[1])
    )
    return [figure.add_subplot(row_count, column_count, index + 1) for index in range(count)]


def _draw_series(
    axes: Axes, series: Mapping[float, Sequence[float]], index: int, count: int, *, has_line: bool
) -> Line2D:
    """Draw one of ``count`` series, which maps each x to the values of its runs."""
    shift = (index - (count - 1) / 2) * SHIFT_POINTS
    transform = offset_copy(axes.transData, axes.figure.figure, x=shift, units="points")
    color = f"C{index}"
    (line,) = axes.plot(
        list(series),
        list(map(median, series.values())),
        color=color,
        marker=_MARKERS[index % len(_MARKERS)],
        markersize=4.5,
        linestyle=_DASHES[index % len(_DASHES)] if has_line else "",
        linewidth=1.3,
        transform=transform,
        clip_on=False,
        in_layout=False,
    )
    for x, values in series.items():
        if min(values) < max(values):
            axes.plot(
                [x, x], [min(values), max(values)], "_-", color=color, lw=0.8, ms=4, transform=transform
            )
    return line


def _finish_x(axes: Axes, title: str, texts: Sequence[str], positions: Mapping[str, float] | None) -> None:
    if positions is not None:
        scale_x(axes, title, positions)
        return
    spacing = CHARACTERS_PER_AXIS / len(texts)
    is_crowded = any((len(left) + len(right)) / 2 > spacing for left, right in pairwise(texts))
    axes.set_xticks(range(len(texts)), texts, rotation=45 if is_crowded else 0)
    axes.set(xlim=(-0.5, len(texts) - 0.5), xlabel=title)


def _tick_format(name: str) -> Callable[[float], str]:
    """Ticks are round numbers, so they need none of the fixed decimals of a table."""
    unit = name.rpartition("_")[2]
    if unit == "bytes":
        return METRICS[name].show
    return f"{{:,g}} {unit}".format if unit in ("s", "ms") else "{:,.10g}".format
