"""Measures the CPU use and network traffic of nodes without clients.

Each node has its own network namespace, so the kernel counts its traffic, including headers and TCP
acknowledgments. With ``--before DIR``, half of the nodes run another checkout, so that both versions are
measured at the same time. Needs root, iproute2 and iptables.
"""

import argparse
import time
from collections.abc import Sequence
from pathlib import Path

from bench.harness.checkout import use_checkout
from bench.harness.environment import Figures, write_result
from bench.harness.namespaces import Network, network
from kvgossip.lab.local_cluster import ClusterError, LocalCluster, NodeProcess

START_BATCH = 2
"""The number of nodes started at once, which keeps the startup load low."""
IDLE_CORES = 1.0
"""The cluster counts as idle when all nodes together use less than this many of the two cores."""
SEEDS = 3
START_TIMEOUT_S = 300.0


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench idle")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--settle", type=float, default=30.0, help="seconds from the start that do not count")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--before", type=Path, metavar="DIR", help="a checkout to compare with")
    options = parser.parse_args(arguments)
    if options.before is None:
        runs = measure_runs(options.nodes, options.settle, options.seconds, options.runs)
    else:
        runs = compare(options.nodes, options.settle, options.seconds, options.runs, options.before)
    parameters = {"nodes": options.nodes, "settle_s": options.settle, "seconds": options.seconds}
    write_result(f"idle-{options.nodes}-nodes", parameters, runs)


def measure_runs(count: int, settle_s: float, seconds: float, run_count: int) -> list[Figures]:
    """Return the runs in which the cluster became idle, each with the number of runs that failed to."""
    runs = []
    for number in range(1, run_count + 1):
        try:
            runs.append(measure(count, settle_s, seconds))
        except ClusterError as error:
            print(f"run {number}: {error}", flush=True)
        else:
            print(f"run {number}: {runs[-1]}", flush=True)
    return [figures | {"runs_without_rest": run_count - len(runs)} for figures in runs or [{}]]


def measure(count: int, settle_s: float, seconds: float) -> Figures:
    with LocalCluster(count) as cluster, network(cluster.nodes) as net:
        started_s = time.monotonic()
        start(cluster.nodes)
        time_to_idle_s = time.monotonic() - started_s
        time.sleep(settle_s)
        figures = measure_idle(cluster.nodes, net, seconds)
        suspicions = sum(node.log.read_text().count('"member-suspect"') for node in cluster.nodes)
        return figures | {"at_rest_s": time_to_idle_s, "suspicions": suspicions}


def compare(count: int, settle_s: float, seconds: float, turns: int, before: Path) -> list[Figures]:
    """Measure one cluster repeatedly, with half of its nodes running the code in ``before``."""
    with LocalCluster(count) as cluster, network(cluster.nodes):
        halves = cluster.nodes[::2], cluster.nodes[1::2]
        for node in halves[1]:
            use_checkout(node, before)
        start(cluster.nodes)
        time.sleep(settle_s)
        runs = []
        for _ in range(turns):
            first = [sum(node.cpu_seconds for node in half) for half in halves]
            time.sleep(seconds)
            current, baseline = (
                (sum(node.cpu_seconds for node in half) - used) / len(half) / seconds
                for half, used in zip(halves, first, strict=True)
            )
            runs.append(
                {
                    "idle_cpu_share": current,
                    "idle_cpu_share_before": baseline,
                    "cpu_to_before": current / baseline,
                }
            )
        return runs


def start(nodes: Sequence[NodeProcess]) -> None:
    """Start the nodes in small batches, each with three seeds, and let every batch become idle."""
    seeds = [node.peer for node in nodes[: SEEDS + 1]]
    for node in nodes:
        others = [seed for seed in seeds if seed != node.peer][:SEEDS]
        node.command[node.command.index("--seeds") + 1] = ",".join(others)
    for node in nodes[:START_BATCH]:
        node.command += ["--serve-incomplete"]  # some of their seeds start in the next batch
    for number in range(0, len(nodes), START_BATCH):
        batch = nodes[number : number + START_BATCH]
        for node in batch:
            node.start()
        for node in batch:
            node.wait_ready(START_TIMEOUT_S)
        wait_until_idle(nodes[: number + START_BATCH])


def wait_until_idle(nodes: Sequence[NodeProcess]) -> None:
    """Wait until ``nodes`` together use less than ``IDLE_CORES`` for a second. Raises ``ClusterError``."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline_s:
        before, before_s = sum(node.cpu_seconds for node in nodes), time.monotonic()
        time.sleep(1.0)
        if sum(node.cpu_seconds for node in nodes) - before < IDLE_CORES * (time.monotonic() - before_s):
            return
    raise ClusterError(f"{len(nodes)} nodes found no rest within {START_TIMEOUT_S:.0f} s")


def measure_idle(nodes: Sequence[NodeProcess], net: Network, seconds: float) -> Figures:
    """Measure the traffic, CPU use and memory per node over ``seconds``."""
    before, before_s = net.sent_bytes(), time.monotonic()
    cpu_before, cpu_before_s = [node.cpu_seconds for node in nodes], time.monotonic()
    time.sleep(seconds)
    cpu = [node.cpu_seconds - first for node, first in zip(nodes, cpu_before, strict=True)]
    cpu_elapsed_s = time.monotonic() - cpu_before_s
    sent = [after - first for after, first in zip(net.sent_bytes(), before, strict=True)]
    elapsed_s = time.monotonic() - before_s  # querying many namespaces is slow
    return {
        "idle_bytes_per_s": sum(sent) / len(nodes) / elapsed_s,
        "idle_bytes_per_s_max": max(sent) / elapsed_s,
        "idle_cpu_share": sum(cpu) / len(nodes) / cpu_elapsed_s,
        "idle_cpu_share_max": max(cpu) / cpu_elapsed_s,
        "resident_mib": sum(node.resident_bytes for node in nodes) / len(nodes) / 2**20,
    }
