"""Compares a fan-out of 2 with a writer that sends to all peers (``log``), on real and simulated nodes.

The latency, the duplicates and the heal are those of ``kvgossip bench partition``. The CPU time is measured
as in ``python -m bench cluster``, and summed over the nodes. The two settings take turns in every run.
"""

import json
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from bench.comparison.clients import KvgossipClient
from bench.comparison.cluster import IN_FLIGHT, wait_until_converged
from bench.comparison.command import parse_options, save_runs
from bench.comparison.measuring import fill_or_exit, in_turns, measurements
from bench.comparison.servers import Deployment, start_kvgossip
from bench.comparison.workload import Load
from bench.harness.environment import Figures
from kvgossip.cli.local_cluster import LocalCluster

FANOUT = 2
REAL_NODES = 5
CLUSTERS = {"real": (REAL_NODES, False), "simulated": (REAL_NODES, True), "large": (32, True)}
"""The number of nodes, and whether they are simulated."""
FLAGS = {"log": ("--mechanism", "log"), "rumors": ("--mechanism", "rumors", "--fanout", str(FANOUT))}
PARTITION_FIGURES = (
    "replication_p50_ms",
    "replication_p99_ms",
    "duplicates_per_write_per_node",
    "converged_s",
)
PARTITION_KEYS = 2_000
DIFFERENCES = 200
PARTITION_S = 3


def main(arguments: list[str]) -> None:
    options = parse_options("mechanisms", arguments, runs=3, seconds=2.0)
    runs = measure_cpu(options.keys, turns=options.runs, seconds=options.seconds)
    for seed, run in enumerate(runs, start=1):
        for cluster, (node_count, is_simulated) in CLUSTERS.items():
            for mechanism in FLAGS if seed % 2 else reversed(FLAGS):
                figures = _run_partition(mechanism, node_count, seed, is_simulated=is_simulated)
                run |= {f"{cluster}_{name}_{mechanism}": figures[name] for name in PARTITION_FIGURES}
    save_runs(
        "mechanisms", options, runs, [], fanout=FANOUT, differences=DIFFERENCES, partition_s=PARTITION_S
    )


def measure_cpu(keys: int, *, turns: int, seconds: float) -> list[Figures]:
    """Return the figures of each turn, for plain and for majority writes."""
    with ExitStack() as cleanup:
        plain = [_start_cluster(mechanism, keys, cleanup) for mechanism in FLAGS]
        majority = [replace(each, connect=partial(KvgossipClient, waits_for_majority=True)) for each in plain]
        runs: list[Figures] = [{} for _ in range(turns)]
        for name, clusters in (("put", plain), ("majority", majority)):
            load = Load(name, keys, reads=0.0)
            measured = in_turns(
                load, measurements(clusters, load, h2load=False), turns=turns, seconds=seconds
            )
            runs = [run | turn for run, turn in zip(runs, measured, strict=True)]
    return runs


def _start_cluster(mechanism: str, keys: int, cleanup: ExitStack) -> Deployment:
    nodes = cleanup.enter_context(LocalCluster(REAL_NODES, flags=FLAGS[mechanism])).nodes
    cluster = start_kvgossip(mechanism, nodes, None, is_pinned=False)
    wait = partial(wait_until_converged, cluster.addresses)
    fill_or_exit(cluster, keys)
    wait()
    return replace(cluster, in_flight=IN_FLIGHT, wait_until_replicated=wait)


def _run_partition(mechanism: str, node_count: int, seed: int, *, is_simulated: bool) -> Figures:
    flags = (
        f"--nodes {node_count} --keys {PARTITION_KEYS} --differences {DIFFERENCES} --duration {PARTITION_S}s"
    )
    command = [sys.executable, "-m", "kvgossip", "bench", "partition", *flags.split(), *FLAGS[mechanism]]
    command += ["--seed", str(seed), "-o", "json", *(["--simulate"] if is_simulated else [])]
    figures: Figures = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["runs"][
        0
    ]
    return figures
