"""The README's figures: heals, latency between sites, and the throughput of a cluster.

They are medians. The method, the hardware and the variation are in docs/reference/benchmarks.md.
"""

from bench.harness.environment import Result, mechanism_of
from bench.reporting.comparisons import cluster_loads, format_rate, is_limited, three_nodes
from bench.reporting.heal import describe_writers, format_time, median_time
from bench.reporting.visibility import CASES, format_ms, render_table

_OMITTED_LOADS = ("mixed", "majority_sequential", "list_changed")
"""Only the benchmark page has these."""


def render_heal_summary(heal: Result, short: Result) -> str:
    """Render each store's median heal after the longest of the short partitions, and after long ones."""
    parameters = heal["parameters"]
    stores, timeout_s = list(parameters["versions"]), parameters["timeout_s"]
    sizes: dict[int, dict[str, Result]] = {}
    for point in heal["points"]:
        sizes.setdefault(point["parameters"]["keys"], {})[point["parameters"]["store"]] = point
    writers = [
        describe_writers(store, [trial for points in sizes.values() for trial in points[store]["trials"]])
        for store in stores
    ]
    short_s, long_s = max(short["parameters"]["partitions_s"]), parameters["partitions_s"]
    short_heals = {
        point["parameters"]["store"]: median_time(
            [trial["heal_s"] for trial in point["trials"] if trial["planned_s"] == short_s]
        )
        for point in short["points"]
    }
    short_times = [
        format_time(short_heals[store], timeout_s) if store in short_heals else "–" for store in stores
    ]
    note = "" if mechanism_of(short) == mechanism_of(heal) else f" ({mechanism_of(short)})"
    rows = [
        [three_nodes(heal), *stores],
        [f"{short_s:g} s partition, {short['points'][0]['parameters']['keys']:,} keys{note}", *short_times],
    ]
    for keys, points in sizes.items():
        times = [format_time(points[store]["median"]["heal_s"], timeout_s) for store in stores]
        rows.append([f"{min(long_s):.0f}–{max(long_s):.0f} s partition, {keys:,} keys", *times])
    rows.append(["accepts writes", *writers])
    return render_table(rows)


def render_sites(sites: Result) -> str:
    medians = sites["points"][0]["median"]
    rows = [[three_nodes(sites), "acknowledged", "visible at another site"]]
    for case, title in CASES.items():
        rows.append([title, *(format_ms(medians[f"{case}_{at}_p50_ms"]) for at in ("ack", "first"))])
    return render_table(rows)


def render_cluster_summary(cluster: Result) -> str:
    """Render the median rates of both clusters, and their CPU time per request."""
    servers, version = ("kvgossip", "etcd"), cluster["parameters"]["versions"]["etcd"]
    rows = [[f"{three_nodes(cluster)} unless stated", "kvgossip", f"etcd {version}"]]
    for load, title in cluster_loads(cluster).items():
        if load in _OMITTED_LOADS:
            continue
        cpu_us = {server: cluster["median"][f"{load}_cpu_us_{server}"] for server in servers}
        rows.append([title, *(f"{_rate(cluster, load, each)} ({cpu_us[each]:,.0f} µs)" for each in servers)])
    return render_table(rows)


def _rate(result: Result, load: str, server: str) -> str:
    bound = "≥ " if is_limited(result, load, server) else ""
    return bound + format_rate(result["median"][f"{load}_per_s_{server}"])
