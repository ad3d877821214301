"""The table of ``python -m bench soak``.

Memory rises and falls as memtables are flushed, so a row shows the peaks of a period instead of one sample.
"""

from math import ceil

from bench.harness.environment import Result, mechanism_of

PERIODS = 6
_COLUMNS = {
    "resident_mib": "resident MiB",
    "rows": "stored rows",
    "peer_resident_mib": "the peer's resident MiB",
}


def render_soak(result: Result) -> str:
    minutes = result["parameters"]["minutes"]
    period = ceil(minutes / PERIODS)
    lines = [
        f"| minutes (two nodes, {mechanism_of(result)}) | {' | '.join(_COLUMNS.values())} |",
        "|---" + "|--:" * len(_COLUMNS) + "|",
    ]
    periods = {"at the start": range(1)}
    for start in range(0, minutes, period):
        end = min(start + period, minutes)
        periods[f"{start} to {end}"] = range(60 * start + 1, 60 * end + 1)
    for title, seconds in periods.items():
        lines.append(f"| {title} | {' | '.join(_peak(result, name, seconds) for name in _COLUMNS)} |")
    return "\n".join([*lines, "", f"`{result['command']}`", ""])


def _peak(result: Result, name: str, seconds: range) -> str:
    figures = [figure for second, figure in result["series"][name] if second in seconds]
    decimals = 1 if name.endswith("_mib") else 0
    return f"{max(figures):,.{decimals}f}" if figures else "–"
