"""The axes of a plot: where the values of a parameter lie, and when a scale is logarithmic."""

from argparse import ArgumentTypeError
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import pairwise
from math import log2

lazy from matplotlib.axes import Axes
lazy from matplotlib.font_manager import FontProperties
lazy from matplotlib.textpath import text_to_path
lazy from matplotlib.ticker import LogLocator

from kvgossip.cli.flags.arguments import milliseconds
from kvgossip.cli.flags.bandwidth import bytes_per_s

LOGARITHMIC_RATIO_MIN = 50
"""A scale is logarithmic if its positive values differ by this factor."""
CHARACTERS_PER_AXIS = 24
"""About how many characters of tick labels fit side by side under a panel."""
_CATEGORIES = ("mechanism", "zones", "split", "one-way")
_PARSERS: dict[str, Callable[[str], float]] = {
    "duration": milliseconds,
    "pause": milliseconds,
    "rtt": milliseconds,
    "anti-entropy-interval": milliseconds,
    "bandwidth": bytes_per_s,
}


def positions_of(name: str, texts: Collection[str]) -> dict[str, float] | None:
    """Return the number that each value of a parameter stands for, ascending, or None for categories.

    Shares and counts have no common scale, so a mixture of them counts as categories.
    """
    if name in _CATEGORIES or len({text.endswith("%") for text in texts}) > 1:
        return None
    parse = _PARSERS.get(name, lambda text: float(text.removesuffix("%").replace(",", "")))
    try:
        return {text: parse(text) for text in sorted(texts, key=parse)}
    except ValueError, ArgumentTypeError:
        return None


def scale_x(axes: Axes, title: str, positions: Mapping[str, float]) -> None:
    """Draw the x-axis to scale, with a tick at each measured value, and label those that fit in two rows."""
    values = list(positions.values())
    if values[0] > 0 and (_spans_decades(values) or _is_geometric(values)):
        axes.set_xscale("log")
        title += " (log scale)"
    elif _spans_decades(values):
        text, smallest = next(item for item in positions.items() if item[1] > 0)
        axes.set_xscale("symlog", linthresh=smallest, linscale=0.5)
        title += f" (log scale from {text})"
    transform = axes.xaxis.get_transform()
    places = transform.transform(values)
    span = places[-1] - places[0] or 1.0
    axes.set_xlim(*transform.inverted().transform([places[0] - 0.12 * span, places[-1] + 0.12 * span]))
    columns = dict(zip(positions, (places - places[0]) / span * CHARACTERS_PER_AXIS, strict=True))
    first, *others = positions
    rows, labels = ([first], list[str]()), {first: first}
    for text in others[-1:] + others[:-1]:  # the ends take precedence
        for number, row in enumerate(rows):
            if all(abs(columns[text] - columns[other]) >= (len(text) + len(other)) / 2 + 1 for other in row):
                row.append(text)
                labels[text] = "\n" * number + text
                break
    axes.set_xticks(values, [labels.get(text, "") for text in positions])
    axes.set_xticks([], minor=True)
    axes.set_xlabel(title)


def scale_y(axes: Axes, values: Sequence[float]) -> None:
    """Make room for all ``values``, from zero or, if they span decades, logarithmically.

    One decade is enough over a logarithmic x-axis, where proportional growth would look exponential.
    """
    lowest, highest = min(values, default=0), max(values, default=0)
    if lowest > 0 and _spans_decades(values, 10 if axes.get_xscale() == "log" else LOGARITHMIC_RATIO_MIN):
        axes.set_yscale("log")
        axes.set_ylim(lowest / 1.3, highest * 1.3)
        axes.yaxis.set_major_locator(LogLocator(subs=(1,) if highest > 300 * lowest else (1, 2, 5)))
        axes.set_yticks([], minor=True)
    else:
        axes.set_ylim(0, highest * 1.08 or 1)


def label_values(axes: Axes, show: Callable[[float], str]) -> None:
    axes.yaxis.set_major_formatter(lambda value, _: show(value))
    axes.grid(alpha=0.3)
    axes.set_axisbelow(True)
    axes.spines[["top", "right"]].set_visible(False)


def fitting_points(text: str, points_max: float, inches: float) -> float:
    """Return the largest font size up to ``points_max`` at which ``text`` fits on a line of this width."""
    width, _, _ = text_to_path.get_text_width_height_descent(
        text, FontProperties(size=points_max), ismath=False
    )
    return points_max * min(1.0, 0.95 * inches * 72 / width)  # hinting can widen the letters


def _is_geometric(values: Sequence[float]) -> bool:
    """Return whether ascending values double, perhaps with gaps, or grow by about the same larger factor."""
    ratios = [larger / smaller for smaller, larger in pairwise(values)]
    if len(ratios) < 2 or min(ratios) < 1.6:
        return False
    return max(ratios) <= 1.5 * min(ratios) or all(log2(ratio).is_integer() for ratio in ratios)


def _spans_decades(values: Sequence[float], ratio_min: float = LOGARITHMIC_RATIO_MIN) -> bool:
    positive = [value for value in values if value > 0]
    return bool(positive) and max(positive) >= ratio_min * min(positive)
