"""The README's figures: the heal beside other stores, replication latency, and throughput.

Each block ends with the version and the host's load, because its results may come from different runs.
"""

import math
from collections.abc import Sequence

from bench.harness.environment import Result
from bench.reporting.comparisons import is_limited
from bench.reporting.heal import describe_writers, format_time


def render_heal_summary(heal: Result, catch_up: Result) -> str:
    """Render each store's median heal, and then the cases that kvgossip loses."""
    parameters = heal["parameters"]
    stores, timeout_s = list(parameters["versions"]), parameters["timeout_s"]
    sizes: dict[int, dict[str, Result]] = {}
    for point in heal["points"]:
        sizes.setdefault(point["parameters"]["keys"], {})[point["parameters"]["store"]] = point
    writers = [
        describe_writers([trial for points in sizes.values() for trial in points[store]["trials"]])
        for store in stores
    ]
    rows = [["median heal", *stores]]
    for keys, points in sizes.items():
        times = [format_time(points[store]["median"]["heal_s"], timeout_s) for store in stores]
        rows.append([f"{keys:,} keys", *times])
    rows.append(["accepts writes", *writers])
    largest = catch_up["points"][-1]
    first_copy = (
        f"Copying {largest['parameters']['keys']:,} keys to an empty node takes"
        f" {largest['median']['first_copy_s']:.0f} s, against {largest['median']['redis_s']:.0f} s in Redis"
    )
    return (
        f"{_table(rows)}\n{_describe_losses(sizes, timeout_s)} ({_conditions(heal)}).\n"
        f"{first_copy} ({_conditions(catch_up)}).\n"
    )


def render_latency(watch: Result) -> str:
    medians = watch["median"]
    ours, etcds = (
        f"{medians[f'{name}_p50_ms']:.1f} ms (p99: {medians[f'{name}_p99_ms']:.1f} ms)"
        for name in ("event", "etcd_event")
    )
    return (
        f"The median is {ours} with {watch['parameters']['nodes']} nodes, against {etcds} with 3 of etcd"
        f" ({_conditions(watch)}).\n"
    )


def render_throughput(peers: Result, workloads: Result) -> str:
    """Render the median rates of kvgossip over HTTP, and of the others over their own protocols."""
    versions = peers["parameters"]["versions"]
    rows = [["requests/s", "kvgossip (HTTP)", f"etcd {versions['etcd']}", f"Redis {versions['redis']}"]]
    for title, result, load, ours in (
        ("95% reads, 64 concurrent", workloads, "ycsb_b_64", "kvgossip_http"),
        ("only writes, 64 concurrent", peers, "put", "kvgossip"),
        ("50% reads, sequential", workloads, "ycsb_a_1", "kvgossip_http"),
    ):
        rows.append([title, *(_rate(result, load, server) for server in (ours, "etcd", "redis"))])
    return f"{_table(rows)}\nMedians ({_conditions(peers, workloads)}).\n"


def _describe_losses(sizes: dict[int, dict[str, Result]], timeout_s: float) -> str:
    """Count the partitions that another store healed sooner, and name the one with the widest margin."""
    losses, count = [], 0
    for keys, points in sizes.items():
        for trials in zip(*(point["trials"] for point in points.values()), strict=True):
            times = {store: each["heal_s"] or math.inf for store, each in zip(points, trials, strict=True)}
            ours_s, winner = times["kvgossip"], min(times, key=times.__getitem__)
            count += 1
            if times[winner] < ours_s:
                their_time = format_time(times[winner], timeout_s)
                our_time = format_time(None if ours_s == math.inf else ours_s, timeout_s)
                case = f"{winner} healed {keys:,} keys in {their_time}, against {our_time}"
                losses.append((ours_s / times[winner], case))
    if not losses:
        return f"kvgossip was the fastest in all {count} trials"
    return f"kvgossip was not the fastest in {len(losses)} of {count} trials: {max(losses)[1]}"


def _rate(result: Result, load: str, server: str) -> str:
    bound = "≥ " if is_limited(result, load, server) else ""
    return f"{bound}{round(result['median'][f'{load}_per_s_{server}'], -2):,.0f}"


def _conditions(*results: Result) -> str:
    hosts = [result["environment"] for result in results]
    versions = " and ".join(sorted({host["kvgossip"] for host in hosts}))
    busiest = max(hosts, key=lambda host: host["load_average"][0])
    return f"version {versions}, load average {busiest['load_average'][0]:.1f} on {busiest['cores']} cores"


def _table(rows: Sequence[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(row)} |\n" for row in rows)
    return "".join([head, "|---" + "|--:" * (len(rows[0]) - 1) + "|\n", *body])
