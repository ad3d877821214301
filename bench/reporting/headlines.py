"""The README's figures: the heal beside other stores, replication latency, and throughput.

They are medians. The method, the hardware and the variation are in docs/reference/benchmarks.md.
"""

from bench.harness.environment import Result
from bench.reporting.comparisons import cluster_loads, format_rate, is_limited
from bench.reporting.heal import describe_writers, format_time
from bench.reporting.visibility import CASES, format_ms, render_table


def render_heal_summary(heal: Result, catch_up: Result) -> str:
    """Render each store's median heal, and the first copy beside that of Redis."""
    parameters = heal["parameters"]
    stores, timeout_s = list(parameters["versions"]), parameters["timeout_s"]
    sizes: dict[int, dict[str, Result]] = {}
    for point in heal["points"]:
        sizes.setdefault(point["parameters"]["keys"], {})[point["parameters"]["store"]] = point
    writers = [
        describe_writers(store, [trial for points in sizes.values() for trial in points[store]["trials"]])
        for store in stores
    ]
    rows = [["heal", *stores]]
    for keys, points in sizes.items():
        times = [format_time(points[store]["median"]["heal_s"], timeout_s) for store in stores]
        rows.append([f"{keys:,} keys", *times])
    rows.append(["accepts writes", *writers])
    largest = catch_up["points"][-1]
    return (
        f"{render_table(rows)}\nA new node copies {largest['parameters']['keys']:,} keys in"
        f" {largest['median']['first_copy_s']:.1f} s (Redis: {largest['median']['redis_s']:.1f} s).\n"
    )


def render_sites(sites: Result) -> str:
    medians = sites["points"][0]["median"]
    rows = [["write", "acknowledged", "visible at another site"]]
    for case, title in CASES.items():
        rows.append([title, *(format_ms(medians[f"{case}_{at}_p50_ms"]) for at in ("ack", "first"))])
    return render_table(rows)


def render_latency(real: Result, simulated: Result) -> str:
    """Render the time until a write is at all nodes, beside etcd's best case if it ran at that size."""

    def describe(point: Result) -> str:
        ours, etcds = point["median"]["kvgossip_last_p50_ms"], point["median"].get("etcd_leader_last_p50_ms")
        text = f"{format_ms(ours)} with {point['parameters']['nodes']} nodes"
        return text if etcds is None else f"{text} (etcd: {format_ms(etcds)})"

    return (
        f"* Measured: {', '.join(map(describe, real['points']))}.\n"
        f"* Simulated, without CPU time: {', '.join(map(describe, simulated['points']))}.\n"
    )


def render_throughput(peers: Result, workloads: Result) -> str:
    """Render the median rates of kvgossip over HTTP, and of the others over their own protocols."""
    rows = [["requests/s", "kvgossip", "etcd", "Redis"]]
    for title, result, load, ours in (
        ("95% reads, 64 concurrent", workloads, "ycsb_b_64", "kvgossip_http"),
        ("only writes, 64 concurrent", peers, "put", "kvgossip"),
        ("50% reads, sequential", workloads, "ycsb_a_1", "kvgossip_http"),
    ):
        rows.append([title, *(_rate(result, load, server) for server in (ours, "etcd", "redis"))])
    return render_table(rows)


def render_cluster_summary(cluster: Result) -> str:
    """Render the median rates of both clusters, and their CPU time per request."""
    servers, version = ("kvgossip", "etcd"), cluster["parameters"]["versions"]["etcd"]
    rows = [["requests/s (CPU time per request)", "kvgossip", f"etcd {version}"]]
    for load, title in cluster_loads(cluster).items():
        cpu_us = {server: cluster["median"][f"{load}_cpu_us_{server}"] for server in servers}
        rows.append([title, *(f"{_rate(cluster, load, each)} ({cpu_us[each]:,.0f} µs)" for each in servers)])
    return render_table(rows)


def _rate(result: Result, load: str, server: str) -> str:
    bound = "≥ " if is_limited(result, load, server) else ""
    return bound + format_rate(result["median"][f"{load}_per_s_{server}"])
