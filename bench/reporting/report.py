"""``python -m bench report``: regenerate the documentation's tables and plots from bench/results.

Everything between ``<!-- bench NAME -->`` and ``<!-- end -->`` is generated from the result NAME. ``<!--
bench NAME: a, b = some words -->`` selects the figures a and b, and labels b "some words". The tables that
compare servers have their own names, such as ``peers-cpu`` (``bench/comparison/tables.py``). Only plots that
a page references are drawn.

``--check`` writes nothing, and exits with status 1 if a page is out of date.
"""

import argparse
import json
import re
import statistics
import sys
from pathlib import Path
from typing import Any

from bench.comparison.tables import VIEWS, render_comparison
from bench.harness.environment import RESULTS, describe_machine
from bench.wide_area.tables import render_wan

ROOT = Path(__file__).parents[2]
PAGES = (ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")), RESULTS / "README.md")
PLOTS = RESULTS / "plots"

_BLOCK = re.compile(r"(<!-- bench ([\w-]+)(?:: ([\w, =.()-]+))? -->\n).*?(<!-- end -->)", re.DOTALL)
_UNITS = {
    "_us": " µs",
    "_ms": " ms",
    "_s": " s",
    "_hz": "/s",
    "_per_s": "/s",
    "_mib": " MiB",
    "_mb": " MB",
    "_bytes": " bytes",
    "_bytes_per_s": " bytes/s",
}

Result = dict[str, Any]
"""The JSON document that ``write_result`` or ``write_points`` saved."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench report")
    parser.add_argument("--check", action="store_true", help="only say whether a page is out of date")
    options = parser.parse_args(arguments)
    results = read_results()
    if options.check:
        stale = [
            str(page.relative_to(ROOT))
            for page in PAGES
            if render_page(page.read_text(), results) != page.read_text()
        ]
        sys.exit(f"out of date: {', '.join(stale)}" if stale else 0)
    for page in PAGES:
        page.write_text(render_page(page.read_text(), results))
    from bench.reporting.plots import draw_all

    draw_all(results, PLOTS, {name for page in PAGES for name in referenced_plots(page.read_text())})


def referenced_plots(text: str) -> list[str]:
    """Return the file names of the images in ``PLOTS`` that a page embeds."""
    return re.findall(r"!\[[^]]*\]\([\w./]*plots/([\w.-]+)\)", text)


def read_results() -> dict[str, Result]:
    """Return all saved results by name."""
    return {path.stem: json.loads(path.read_text()) for path in sorted(RESULTS.glob("*.json"))}


def render_page(text: str, results: dict[str, Result]) -> str:
    """Return the page with its tables regenerated. Raises ``KeyError`` if a result is missing."""

    def render(block: re.Match[str]) -> str:
        head, name, chosen, end = block.groups()
        if name == "wan":  # one result for each row and congestion control
            return f"{head}{render_wan(results)}\n{end}"
        result = results[name.partition("-")[0] if name in VIEWS else name]
        names = _parse_labels(chosen) if chosen else None
        if name in VIEWS:
            rows = render_comparison(name, result)
        elif name == "endpoints":
            rows = _endpoints_table(result)
        else:
            rows = _sweep_table(result, names) if "points" in result else _figures_table(result, names)
        return f"{head}{rows}\n{_provenance(result)}\n{end}"

    return _BLOCK.sub(render, text)


def _parse_labels(chosen: str) -> dict[str, str]:
    """Parse a marker's list of figures into a map from key to label."""
    items = [item.partition("=") for item in chosen.split(",")]
    return {key.strip(): name.strip() or label(key.strip()) for key, _, name in items}


def _figures_table(result: Result, names: dict[str, str] | None) -> str:
    """Render a row for each figure, with its median, range and target."""
    rows = ["| figure | median | range | target |", "|---|---|---|---|"]
    for key, name in (names or {key: label(key) for key in result["median"]}).items():
        values = [run[key] for run in result["runs"] if key in run]
        low, high = format_value(key, min(values)), format_value(key, max(values))
        spread = low if low == high else f"{low} to {high}"
        rows.append(
            f"| {name} | {format_value(key, statistics.median(values))} | {spread} | {_target(result, key)} |"
        )
    return "\n".join(rows) + "\n"


def _endpoints_table(result: Result) -> str:
    """A row for each endpoint: its longest stall, and the request that caused it."""
    rows = ["| endpoint | longest stall | request |", "|---|--:|---|"]
    for name, stall_ms in result["median"].items():
        suffix = " (missed)" if stall_ms > result["target_max"][name] else ""
        request = result["parameters"]["requests"].get(name, "–")
        rows.append(f"| `{name}` | {format_value('stall_ms', stall_ms)}{suffix} | {request} |")
    return "\n".join(rows) + "\n"


def _target(result: Result, key: str) -> str:
    """Format a figure's target, and flag it if the median misses it."""
    median = result["median"].get(key, 0.0)
    for bound, words, sign in (("target_max", "at most", 1), ("target_min", "at least", -1)):
        target = result.get(bound, {}).get(key)
        if target is not None:
            return f"{words} {format_value(key, target)}{' (missed)' if sign * (median - target) > 0 else ''}"
    return ""


def _sweep_table(result: Result, names: dict[str, str] | None) -> str:
    """Render a row for each setting, with the varied parameters and the medians."""
    points = result["points"]
    varied = [
        name
        for name in points[0]["parameters"]
        if len({json.dumps(point["parameters"][name]) for point in points}) > 1
    ]
    columns = names or {key: label(key) for key in points[0]["median"]}
    rows = [
        f"| {' | '.join([*map(label, varied), *columns.values()])} |",
        "|---" * (len(varied) + len(columns)) + "|",
    ]
    for point in points:
        cells = [_parameter(point["parameters"][name]) for name in varied]
        cells += [format_value(key, point["median"].get(key, 0.0)) for key in columns]
        rows.append(f"| {' | '.join(cells)} |")
    return "\n".join(rows) + "\n"


def _provenance(result: Result) -> str:
    """Render a table's caption: the command, date and host of the measurement."""
    environment = result["environment"]
    runs = len(result["runs"]) if "runs" in result else result["points"][0]["runs"]
    count = f"{runs} {'run' if runs == 1 else 'runs'}{'' if 'runs' in result else ' per row'}"
    load = environment["load_average"][0]
    command = re.sub(r" --before \S+", "", result["command"])  # no page shows the figures of another checkout
    return f"`{command}`, {count}, {describe_machine(environment)}, load average {load:g}."


def label(key: str) -> str:
    unit = _unit(key)
    return (key.removesuffix(unit) if unit else key).replace("_", " ")


def format_value(key: str, value: float) -> str:
    """Format a value with its unit, using three significant digits or thousands separators."""
    digits = f"{value:,.0f}" if abs(value) >= 1_000 else f"{value:.3g}"
    return digits + _UNITS.get(_unit(key) or "", "")


def _unit(key: str) -> str | None:
    return max((suffix for suffix in _UNITS if key.endswith(suffix)), key=len, default=None)


def _parameter(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:g}"
    return f"{value:,}" if isinstance(value, int) else str(value)
