"""Compares one kvgossip node with Redis, etcd and Consul. Servers use one core, the load generator another.

All servers get the same keys and values from the same generator (``bench/comparison/``). They are measured in
alternating turns, so that a change in the speed of the host affects all alike. A ratio is taken within one
turn, and every figure is the median over the turns. ``docs/reference/benchmarks.md`` has the method.

The loads ``get``, ``put`` and ``mixed`` (90% GETs) use keys that fit in the read cache, and ``cold`` reads
far more. ``session`` repeats ``get`` on kvgossip alone, with an account and a session token.

``--before DIR`` adds the kvgossip of another checkout. ``--report`` also regenerates the tables of the README
and the docs.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from bench.comparison.clients import KvgossipClient
from bench.comparison.generator import IN_FLIGHT
from bench.comparison.measuring import (
    FILL_S_MAX,
    Measurement,
    fill,
    in_turns,
    measure,
    measurements,
    wait_until_idle,
    warm_caches,
)
from bench.comparison.servers import (
    GENERATOR_CORE,
    Deployment,
    choose_servers,
    running,
    start_kvgossip,
    versions,
)
from bench.comparison.session import record_headers
from bench.comparison.workload import Load, initial_value
from bench.harness.environment import Figures, write_result
from bench.harness.prefilled_store import VALUE_BYTES, fill_directory, name_of
from bench.reporting.report import main as write_tables
from kvgossip import Client
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

READ_SHARES = {"get": 1.0, "mixed": 0.9, "put": 0.0}
"""The loads on the hot keys, each with its share of GETs."""
LOADS = (*READ_SHARES, "session", "cold")


@dataclass(slots=True)
class Comparison:
    """The servers to compare, and the results of each turn so far."""

    checkouts: Mapping[str, Path | None]
    """The versions of kvgossip, by name."""
    servers: Sequence[str]
    seconds: float
    runs: list[Figures]

    def measure(self, load: Load, named: Mapping[str, Measurement]) -> None:
        turns = in_turns(load, named, turns=len(self.runs), seconds=self.seconds)
        self.runs = [run | turn for run, turn in zip(self.runs, turns, strict=True)]

    def start_nodes(self, cluster: LocalCluster) -> list[Deployment]:
        """Start one of the cluster's nodes, which are not connected, for each version."""
        named = zip(self.checkouts.items(), cluster.nodes, strict=True)
        return [start_kvgossip(name, [node], checkout, is_pinned=True) for (name, checkout), node in named]


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench peers")
    parser.add_argument("--keys", type=int, default=10_000, help="hot keys (default 10,000)")
    parser.add_argument("--cold-keys", type=int, default=1_000_000, help="default 1,000,000; 0 skips them")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS, help="default: all")
    parser.add_argument("--runs", type=int, default=7, help="turns (default 7)")
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement (default 3)")
    parser.add_argument("--only", default="", help="the other servers, with commas (default: all installed)")
    parser.add_argument("--before", type=Path, metavar="DIR", help="a checkout to compare with")
    parser.add_argument("--report", action="store_true", help="regenerate the tables of README and docs")
    options = parser.parse_args(arguments)
    # kvgossip runs right between the two whose ratios are closest to 1, and so most sensitive to noise.
    checkouts = ({"before": options.before} if options.before else {}) | {"kvgossip": None}
    runs: list[Figures] = [{} for _ in range(options.runs)]
    comparison = Comparison(checkouts, choose_servers(options.only), options.seconds, runs)
    os.sched_setaffinity(0, {GENERATOR_CORE})
    if hot_loads := [name for name in READ_SHARES if name in options.loads]:
        compare_hot_keys(comparison, options.keys, hot_loads)
    if "session" in options.loads:
        compare_sessions(comparison, options.keys)
    if "cold" in options.loads and options.cold_keys:
        compare_cold_keys(comparison, options.cold_keys)
    parameters: dict[str, object] = {
        "keys": options.keys,
        "cold_keys": options.cold_keys,
        "value_bytes": VALUE_BYTES,
        "requests_in_flight": IN_FLIGHT,
        "seconds": options.seconds,
        "versions": versions(comparison.servers),
    }
    write_result("peers", parameters, comparison.runs)
    if options.report:
        write_tables([])


def compare_hot_keys(comparison: Comparison, keys: int, loads: Sequence[str]) -> None:
    with ExitStack() as cleanup:
        cluster = cleanup.enter_context(LocalCluster(len(comparison.checkouts), joined=False))
        deployments = [node for node in comparison.start_nodes(cluster) if _try_to_fill(node, keys)]
        for node in deployments:
            warm_caches(node, keys)
        deployments += _start_filled(comparison.servers, keys, cleanup)
        for name in loads:
            load = Load(name, keys, READ_SHARES[name])
            comparison.measure(load, measurements(deployments, load, h2load=load.reads in (0.0, 1.0)))


def compare_sessions(comparison: Comparison, keys: int) -> None:
    """Hot GETs with the headers of a Python client that has an account and has read all the keys."""
    load = Load("session", keys, 1.0)
    flags = ("--accounts", "{dir}/accounts")
    with ExitStack() as cleanup:
        cluster = cleanup.enter_context(LocalCluster(len(comparison.checkouts), joined=False, flags=flags))
        token = _add_account(cluster.directory / "accounts")
        named: dict[str, Measurement] = {}
        for node in comparison.start_nodes(cluster):
            headers = f"Host: {node.addresses[0]}\r\nAuthorization: Bearer {token}\r\n".encode()
            authorized = replace(node, connect=partial(KvgossipClient, headers=headers))
            if _try_to_fill(authorized, keys):
                warm_caches(authorized, keys)
                client = cleanup.enter_context(Client(f"http://{node.addresses[0]}", token=token))
                dict(client.items("k/"))
                named[node.name] = partial(_measure_session, node, load, client, token)
        comparison.measure(load, named)


def compare_cold_keys(comparison: Comparison, keys: int) -> None:
    """GETs of far more keys than the read cache holds. kvgossip's directory is filled before it starts."""
    with ExitStack() as cleanup:
        cluster = cleanup.enter_context(LocalCluster(len(comparison.checkouts), joined=False))
        filling = get_context("fork").Process(target=_fill_directories, args=(cluster.nodes, keys))
        filling.start()
        cleanup.callback(filling.kill)
        others = _start_filled(comparison.servers, keys, cleanup)
        filling.join()
        if filling.exitcode:
            raise SystemExit("kvgossip's data directory could not be filled")
        nodes = comparison.start_nodes(cluster)
        for node in nodes:
            warm_caches(node, keys)
            wait_until_idle(node, window_s=0.3)
        load = Load("cold", keys, 1.0)
        comparison.measure(load, measurements([*nodes, *others], load, h2load=False))


def _fill_directories(nodes: Sequence[NodeProcess], keys: int) -> None:
    """Runs in another process, on the CPU time that filling the other servers leaves over."""
    os.nice(10)
    fill_directory(nodes[0], keys, lambda number, _: initial_value(number))
    for node in nodes[1:]:
        shutil.copytree(nodes[0].data_dir, node.data_dir)
    os.sync()  # or the kernel writes the copies back during a measurement


def _add_account(accounts: Path) -> str:
    """Return the token of an account that is limited to the benchmark's prefix."""
    add = ("account", "add", "bench", "--token", "--write", "k/", "--accounts", str(accounts))
    added = subprocess.run(
        [sys.executable, "-m", "kvgossip", *add], check=True, capture_output=True, text=True
    )
    return added.stdout.strip()


def _measure_session(node: Deployment, load: Load, client: Client, token: str, seconds: float) -> Figures:
    client.get(name_of(0))  # the token changes whenever the node advances its GC horizon
    headers = record_headers(node.addresses[0], token, client.session)
    return measure(replace(node, connect=partial(KvgossipClient, headers=headers)), load, seconds)


def _start_filled(servers: Sequence[str], keys: int, cleanup: ExitStack) -> list[Deployment]:
    """Start and fill the servers. One that is too slow to fill is stopped at once."""
    deployments = []
    for name in servers:
        with ExitStack() as unless_filled:
            deployment = unless_filled.enter_context(running(name, is_pinned=True))
            if _try_to_fill(deployment, keys):
                cleanup.push(unless_filled.pop_all())
                deployments.append(deployment)
    return deployments


def _try_to_fill(deployment: Deployment, keys: int) -> bool:
    is_filled = fill(deployment, keys)
    if not is_filled:
        reason = f"writing {keys:,} keys would take more than {FILL_S_MAX:.0f} s"
        print(f"{deployment.name} is left out, because {reason}", file=sys.stderr)
    return is_filled
