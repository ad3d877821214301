"""The tables of ``python -m bench peers``, ``cluster`` and ``redis``, which have one row for each server."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

_SERVERS = {
    "kvgossip": "kvgossip",
    "redis": "Redis {redis}, `appendfsync always`",
    "kvgossip_pipelined": "kvgossip, pipelined",
    "redis_pipelined": "Redis {redis}, pipelined",
    "etcd": "etcd {etcd}, gRPC",
    "etcd_h2load": "etcd {etcd}, gRPC, one key (h2load)",
    "consul": "Consul {consul}",
}
_LOADS = {"get": "hot GETs", "cold": "cold GETs", "put": "durable PUTs", "mixed": "nine GETs to a PUT"}
_SUMMARY_LOADS = {"redis": ("get", "cold", "put"), "etcd": ("put",)}
"""Omits Consul and etcd's reads: the measured releases are too old to represent them."""

_Cell = Callable[[Mapping[str, float], str], str | None]
"""Takes the medians and the name of a server. None if the figure was not measured."""


def render_comparison(view: str, result: Mapping[str, Any]) -> str:
    """Render the Markdown table ``view``, which must be one of ``VIEWS``."""
    if view == "peers-summary":
        return _render_summary(result)
    corner, columns = _TABLES[view]
    rows = [f"| {corner} | {' | '.join(columns)} |", "|---" + "|--:" * len(columns) + "|"]
    for server, title in _SERVERS.items():
        cells = [cell(result["median"], server) for cell in columns.values()]
        if any(cells):
            rows.append(_row(title.format_map(result["parameters"]["versions"]), cells))
    return "\n".join(rows) + "\n"


def _render_summary(result: Mapping[str, Any]) -> str:
    """Paired ratios with their ranges. Absolute rates would mislead, because the host's speed varies."""
    loads, versions = _SUMMARY_LOADS["redis"], result["parameters"]["versions"]
    titles = " | ".join(_LOADS[load] for load in loads)
    rows = [f"| kvgossip over HTTP, relative to | {titles} |", "|---" + "|--:" * len(loads) + "|"]
    for server, compared in _SUMMARY_LOADS.items():
        cells = [_paired_ratio(result, f"{load}_to_{server}") if load in compared else None for load in loads]
        if any(cells):
            rows.append(_row(_SERVERS[server].format_map(versions), cells))
    return "\n".join(rows) + "\n"


def _row(title: str, cells: list[str | None]) -> str:
    return f"| {title} | {' | '.join(cell or '–' for cell in cells)} |"


def _paired_ratio(result: Mapping[str, Any], key: str) -> str | None:
    ratios = [run[key] for run in result["runs"] if key in run]
    return f"**{result['median'][key]:.2f}** ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else None


def _rate(load: str, median: Mapping[str, float], server: str) -> str | None:
    per_s = median.get(f"{load}_per_s_{server}")
    return None if per_s is None else f"{round(per_s, -2):,.0f}"


def _rate_and_ratio(load: str, median: Mapping[str, float], server: str) -> str | None:
    ratio = median.get(f"{load}_to_{server}")
    return _rate(load, median, server) if ratio is None else f"{_rate(load, median, server)} ({ratio:.2f})"


def _figure(key: str, template: str, median: Mapping[str, float], server: str) -> str | None:
    figure = median.get(f"{key}_{server}")
    return None if figure is None else template.format(figure)


def _for_each_load(figure: str, template: str) -> dict[str, _Cell]:
    return {title: partial(_figure, f"{load}_{figure}", template) for load, title in _LOADS.items()}


_TABLES: dict[str, tuple[str, dict[str, _Cell]]] = {
    "peers-rates": (
        "requests per second",
        {title: partial(_rate_and_ratio, load) for load, title in _LOADS.items()},
    ),
    "peers-cpu": ("CPU time per request", _for_each_load("cpu_us", "{:.1f} µs")),
    "peers-generator": ("CPU use of the load generator", _for_each_load("generator_share", "{:.0%}")),
    "redis-rates": (
        "server",
        {
            "hot GETs per second": partial(_rate, "get"),
            "CPU time per GET": partial(_figure, "get_cpu_us", "{:.1f} µs"),
            "SETs per second": partial(_rate, "set"),
            "CPU time per SET": partial(_figure, "set_cpu_us", "{:.1f} µs"),
            "generator load, GETs": partial(_figure, "get_generator_share", "{:.0%}"),
            "generator load, SETs": partial(_figure, "set_generator_share", "{:.0%}"),
        },
    ),
    "cluster-rates": (
        "cluster",
        {
            "PUTs per second": partial(_rate_and_ratio, "put"),
            "PUT p99": partial(_figure, "put_p99_ms", "{:.1f} ms"),
            "CPU time per write and node": partial(_figure, "put_cpu_us", "{:.0f} µs"),
        },
    ),
}
"""The first heading and the columns of each view. A view's name starts with the name of its result."""
VIEWS = ("peers-summary", *_TABLES)
