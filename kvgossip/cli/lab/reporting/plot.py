"""The result of a partition benchmark as an image. It needs matplotlib, from the extra ``plots``."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from os import W_OK, access
from pathlib import Path
from textwrap import wrap

lazy from matplotlib import rc_context
lazy from matplotlib.figure import Figure

from kvgossip.cli.lab.reporting.heal_plot import draw_heal, draw_successive_heals
from kvgossip.cli.lab.reporting.plot_scales import fitting_points
from kvgossip.cli.lab.reporting.report import describe_heals, describe_setup
from kvgossip.cli.lab.reporting.sweep_plot import Point, draw_sweep
from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.metrics import (
    MECHANISM_TITLES,
    capitalized,
    format_seconds,
)
from kvgossip.lab.partition.result import BenchmarkResult, describe_cluster
from kvgossip.lab.partition.verification import HISTORY_OVERHEAD_NOTE
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.extras import install_advice

SUFFIXES = (".png", ".svg", ".pdf")
HEAL_INCHES, SWEEP_INCHES = (9.0, 5.0), (7.2, 2.8)
"""The size without the text above and below. A sweep grows with its panels."""
MARGIN_INCHES = 0.12
CHARACTER_POINTS = 0.56
"""The mean width of a character, as a share of the font size."""
LINE_SPACING = 1.35
_NO_BREAK = "\N{NO-BREAK SPACE}"


def check_can_plot(path: Path) -> None:
    """Raise ``CommandError`` before the benchmark runs if the plot could not be saved."""
    if path.suffix.lower() not in SUFFIXES:
        reason = f"the file name must end in one of {', '.join(SUFFIXES)}"
    elif not path.parent.is_dir():
        reason = f"the directory {path.parent} does not exist"
    elif path.is_dir() or not access(path if path.exists() else path.parent, W_OK):
        reason = "this file cannot be written; choose another path"
    elif find_spec("matplotlib") is None:
        reason = f"plots need matplotlib; {install_advice('plots')}. With -o json, you get the curve as data"
    else:
        return
    raise CommandError(f"--plot {path}: {reason}", ExitCode.USAGE)


def save_plot(
    results: Sequence[BenchmarkResult], path: Path, warning: str = "", metric_names: Sequence[str] = ()
) -> None:
    """Plot a sweep, successive heals, or the heal of the median run. Raises ``CommandError``."""
    first = results[0]
    warnings = [
        "" if all(result.is_correct for result in results) else "the verification FAILED",
        warning,
        "the host was saturated, which inflates the times"
        if any(each.saturated_count for each in results)
        else "",
    ]
    warning = f"WARNING: {'; '.join(filter(None, warnings))}." if any(warnings) else ""
    if first.varied:  # it has no text of its own, so that it can go into a paper with a caption
        with saved_figure(path, "", SWEEP_INCHES, warning=warning, dpi=200) as figure:
            draw_sweep(figure, _points_of(results), metric_names, is_simulated=first.is_simulated)
        return
    heading = "Healing repeated partitions" if first.has_many_partitions else "Healing a network partition"
    setup = describe_setup(results, names_cluster=False)
    if not first.has_many_partitions and len(first.runs) == 1:
        setup += "; one run"
    elif not first.has_many_partitions:
        times = first.values("converged_s")
        setup = setup.replace("median and range of", "the median of")
        setup += f", which took {format_seconds(min(times))} to {format_seconds(max(times))}"
    summarize = describe_heals if first.has_many_partitions else _heal_summary
    with saved_figure(
        path,
        setup,
        HEAL_INCHES,
        heading=f"{heading}: {describe_cluster(results)}",
        summary=summarize(first),
        caveat=_caveat(first),
        warning=warning,
    ) as figure:
        if first.has_many_partitions:
            draw_successive_heals(figure, first)
        else:
            draw_heal(figure, first)


@contextmanager
def saved_figure(
    path: Path,
    setup: str,
    inches: tuple[float, float],
    *,
    heading: str = "",
    summary: str = "",
    caveat: str = "",
    warning: str = "",
    dpi: int = 120,
) -> Iterator[Figure]:
    """Provide a figure to draw on, add the text above and below, and save it. Raises ``CommandError``.

    A legend of the whole figure, with the location ``upper center``, gets room below the setup. The
    caveat and the warning take one line each.
    """
    figure = Figure(figsize=inches, dpi=dpi, layout="constrained")
    yield figure
    width, drawing = figure.get_size_inches()

    def lines(text: str, points: int, color: str) -> list[tuple[str, float, str]]:
        columns = int((width - 2 * MARGIN_INCHES) * 72 / (points * CHARACTER_POINTS))
        bound = re.sub(r"(?<=\d) ", _NO_BREAK, text)  # a number keeps its unit
        wrapped = wrap(bound, columns, break_on_hyphens=False)
        return [(line.replace(_NO_BREAK, " "), points, color) for line in wrapped]

    above = lines(heading, 13, "black") + lines(setup, 9, "dimgray") + lines(summary, 10, "black")
    below = [
        (line, fitting_points(line, 9, width), color)
        for line, color in ((caveat, "dimgray"), (warning, "tab:red"))
        if line
    ]
    top, bottom = (
        1.5 * MARGIN_INCHES * bool(block) + sum(points for _, points, _ in block) * LINE_SPACING / 72
        for block in (above, below)
    )
    legends = sum(
        legend.get_window_extent().height / figure.dpi + MARGIN_INCHES / 2 for legend in figure.legends
    )
    height = top + legends + drawing + bottom
    figure.set_figheight(height)
    area = (0, bottom / height, 1, drawing / height)
    figure.set_layout_engine("constrained", rect=area, h_pad=0.08, w_pad=0.08)
    for legend in figure.legends:
        legend.set_bbox_to_anchor((0, 0, 1, 1 - top / height))
    for block, y in ((above, height - MARGIN_INCHES), (below, bottom - MARGIN_INCHES / 2)):
        for line, points, color in block:
            figure.text(MARGIN_INCHES / width, y / height, line, fontsize=points, color=color, va="top")
            y -= points * LINE_SPACING / 72
    try:
        with rc_context({"pdf.fonttype": 42}):  # publishers reject the default Type 3 fonts
            figure.savefig(path)
    except OSError as error:
        raise CommandError(f"--plot {path}: {error.strerror}") from None


def _caveat(result: BenchmarkResult) -> str:
    """Abridge the notes of the report to one line."""
    sentences = []
    if result.is_simulated:
        sentences.append("CPU time is not simulated, so real nodes take longer.")
    if result.shape and result.shape.loss:
        sentences.append("Loss is modeled as with BBR; CUBIC is far slower.")
    elif result.shape:
        sentences.append("The link has no slow start or congestion control.")
    if result.plan.reports_conflicts:
        sentences.append(HISTORY_OVERHEAD_NOTE)
    return " ".join(sentences)


def _heal_summary(result: BenchmarkResult) -> str:
    """Say how many keys differed in the median run, and which mechanisms delivered them."""
    run = result.median_run
    key_count = len({write.name for writes in run.lacked for write in writes})
    summary = f"{key_count:,} of {pluralize(result.plan.key_count, 'key')} differed."
    delivered = +Counter({name: run.received[name, "entries"] for name in result.mechanisms})
    if not delivered:
        return summary
    (first, share), *others = (
        (MECHANISM_TITLES.get(name, name), _format_share(count / delivered.total()))
        for name, count in delivered.most_common()
    )
    rest = "".join(f", and {title} {each}" for title, each in others)
    return f"{summary} {capitalized(first)} delivered {share} of the missing writes{rest}."


def _format_share(share: float) -> str:
    """Never round a part to none or to all."""
    if share == 1:
        return "all"
    return "under 1%" if share < 0.01 else "over 99%" if share > 0.99 else f"{share:.0%}"


def _points_of(results: Sequence[BenchmarkResult]) -> list[Point]:
    """Return the points of a sweep. Shares of the keys become counts where the two are mixed."""
    points = [(dict(result.varied), result.runs) for result in results]
    is_mixed = len({varied.get("differences", "").endswith("%") for varied, _ in points}) > 1
    if is_mixed and "keys" not in results[0].varied:
        for (varied, _), result in zip(points, results, strict=True):
            varied["differences"] = str(result.plan.difference_count)
    return list(points)
