"""The README's figures, beside etcd, Redis and Serf. docs/reference/benchmarks.md shows the same medians."""

from bench.harness.environment import Result, mechanism_note
from bench.reporting.comparisons import Row, rate_and_ratio, workload_beside_redis
from bench.reporting.heal import format_time
from bench.reporting.serf import serf_rows
from bench.reporting.visibility import format_ms, render_table

_LOADS = {"get": "cached reads", "put": "writes", "majority": "majority writes", "renew": "TTL renewals"}
_SERF_ROWS = ("median_ms", "update_cpu_ms", "resident_mib")


def render_summary(*, cluster: Result, sites: Result, heal: Result, serf: Result, workloads: Result) -> str:
    beside_serf = serf_rows(serf)
    return render_table(
        [
            ["measurement", "kvgossip", "comparison"],
            *throughput_rows(cluster),
            sessions_row(workloads),
            *network_rows(sites, heal),
            *_compared_with("Serf", [beside_serf[name] for name in _SERF_ROWS]),
        ]
    )


def throughput_rows(cluster: Result) -> list[list[str]]:
    """Show paired ratios. A reader who divided two median rates would get other ones."""
    rows = []
    for load, title in _LOADS.items():
        if f"{load}_to_etcd" in cluster["median"]:
            rate, ratio = rate_and_ratio(cluster, Row(title, load), "etcd")
            rows.append([f"{title} per second{mechanism_note(cluster)}", rate, f"{ratio} times etcd's rate"])
    return rows


def sessions_row(workloads: Result) -> list[str]:
    rate, ratio = workload_beside_redis(workloads, "sessions")
    return ["session requests per second", rate, f"{ratio} times Redis's rate"]


def network_rows(sites: Result, heal: Result) -> list[list[str]]:
    return _compared_with("etcd", [*_sites_rows(sites), *_heal_rows(heal)])


def _compared_with(store: str, rows: list[list[str]]) -> list[list[str]]:
    return [[title, ours, f"{store}: {theirs}"] for title, ours, theirs in rows]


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


def _heal_rows(heal: Result) -> list[list[str]]:
    """Show the largest heal, in which a quick reconnection helps kvgossip least.

    Its time is that of a sample. The time for all values includes reading them, so it is an upper bound.
    """
    parameters = heal["parameters"]
    lengths_s = parameters["partitions_s"]
    keys = max(point["parameters"]["keys"] for point in heal["points"])
    medians = {
        point["parameters"]["store"]: point["median"]
        for point in heal["points"]
        if point["parameters"]["keys"] == keys
    }

    def times(figure: str) -> list[str]:
        return [
            format_time(medians[store][figure], parameters["timeout_s"]) if store in medians else "–"
            for store in ("kvgossip", "etcd")
        ]

    title = f"healing {keys:,} keys after partitions of {min(lengths_s):.0f}–{max(lengths_s):.0f} s"
    return [
        [f"{title}{mechanism_note(heal)}: {parameters['sample_keys']} sampled keys", *times("heal_s")],
        ["the same heal: all values (upper bounds)", *times("verified_s")],
    ]
