"""The table of ``python -m bench serf``."""

from bench.harness.environment import Result, mechanism_note
from bench.reporting.visibility import render_table

_ROWS = {
    "median_ms": ("an update reaches all nodes, median", "{:,.0f} ms"),
    "worst_ms": ("the slowest update", "{:,.0f} ms"),
    "share": ("share delivered", "{:.1%}"),
    "update_bytes": ("traffic per update and node", "{:,.0f} bytes"),
    "update_cpu_ms": ("CPU time per update and node", "{:.1f} ms"),
    "burst_s": ("burst of {burst:,} updates: last delivery", "{:.1f} s"),
    "burst_share": ("burst: share delivered within {timeout_s:g} s", "{:.1%}"),
    "idle_bytes_per_s": ("idle traffic per node", "{:,.0f} bytes/s"),
    "idle_cpu_ms_per_s": ("idle CPU time per node", "{:.1f} ms/s"),
    "resident_mib": ("memory per node", "{:,.0f} MiB"),
}


def render_serf(result: Result) -> str:
    rows = serf_rows(result)
    return (
        f"{render_table(list(rows.values()))}\n`{result['command']}`, medians of {len(result['runs'])} runs\n"
    )


def serf_rows(result: Result) -> dict[str, list[str]]:
    """Return the cells of the ``heading``, and of each figure's row."""
    parameters = result["parameters"]
    nodes = f"{parameters['nodes']} nodes, in memory{mechanism_note(result)}"
    rows = {"heading": [nodes, "kvgossip", f"Serf {parameters['versions']['serf']}"]}
    for name, (title, form) in _ROWS.items():
        cells = [form.format(result["median"][f"{store}_{name}"]) for store in ("kvgossip", "serf")]
        rows[name] = [title.format(**parameters), *cells]
    return rows
