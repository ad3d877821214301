"""The README's figures, beside etcd and Serf. docs/reference/benchmarks.md shows the same medians."""

from bench.harness.environment import Result, mechanism_note
from bench.reporting.comparisons import Row, rate_and_ratio, three_nodes
from bench.reporting.heal import format_time
from bench.reporting.serf import serf_rows
from bench.reporting.visibility import format_ms, render_table

_LOADS = {"get": "cached reads", "put": "writes", "majority": "majority writes", "renew": "TTL renewals"}
_SERF_ROWS = ("heading", "median_ms", "update_bytes", "update_cpu_ms", "resident_mib")


def render_cluster_summary(cluster: Result) -> str:
    """Render paired ratios. A reader who divided two median rates would get other ones."""
    rows = [
        [three_nodes(cluster), "requests/s", f"ratio to etcd {cluster['parameters']['versions']['etcd']}"]
    ]
    for load, title in _LOADS.items():
        if f"{load}_to_etcd" in cluster["median"]:
            rows.append([title, *rate_and_ratio(cluster, Row(title, load), "etcd")])
    return render_table(rows)


def render_network_summary(sites: Result, heal: Result) -> str:
    return render_table([["three nodes", "kvgossip", "etcd"], *_sites_rows(sites), _heal_row(heal)])


def render_serf_summary(result: Result) -> str:
    rows = serf_rows(result)
    return render_table([rows[name] for name in _SERF_ROWS])


def _sites_rows(sites: Result) -> list[list[str]]:
    """Compare with etcd's best case, a write at its leader."""
    point = sites["points"][0]
    setting = f"with {point['parameters']['rtt_ms']:g} ms round trips{mechanism_note(sites)}"
    return [
        [
            f"{title}, {setting}",
            *(format_ms(point["median"][f"{each}_ack_p50_ms"]) for each in (case, "etcd_leader")),
        ]
        for case, title in (("kvgossip", "write latency"), ("kvgossip_majority", "majority write latency"))
    ]


def _heal_row(heal: Result) -> list[str]:
    """Show the largest heal, in which a quick reconnection helps kvgossip least."""
    lengths_s, timeout_s = heal["parameters"]["partitions_s"], heal["parameters"]["timeout_s"]
    keys = max(point["parameters"]["keys"] for point in heal["points"])
    times = {
        point["parameters"]["store"]: format_time(point["median"]["heal_s"], timeout_s)
        for point in heal["points"]
        if point["parameters"]["keys"] == keys
    }
    title = f"healing {keys:,} keys after partitions of {min(lengths_s):.0f}–{max(lengths_s):.0f} s"
    return [title + mechanism_note(heal), *(times.get(store, "–") for store in ("kvgossip", "etcd"))]
