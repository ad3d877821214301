"""Measures the time to acknowledge a write, and until other nodes show it, beside as many members of etcd.

One write is in flight at a time, and a watch on every node reports it. All times begin when the write is
sent. The cases take turns in each run, and so do the nodes that they write to. Both stores sync every write,
and only kvgossip encrypts its peer links.

``python -m bench visibility`` runs clusters of several sizes on loopback. ``--rtt`` instead puts each node at
a site of its own (``bench/wide_area/sites.py``), which needs root. ``--simulate`` takes the replication
latency of ``kvgossip bench partition --simulate``, which begins at the acknowledgment and omits CPU time.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack
from functools import partial

from bench.clients.watch import watch_values
from bench.comparison import etcd_watch
from bench.comparison.servers import ETCD, versions
from bench.harness.environment import Figures, write_points
from bench.harness.http_load import REQUEST_TIMEOUT_S, Connection, HttpResponse, connections
from bench.wide_area.cluster import move_to_sites
from bench.wide_area.sites import Link, Loopback, Sites
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.lab.partition.load import percentile

ETCD_MEMBERS_MAX = 7
"""The largest cluster that etcd's FAQ recommends."""
LINK_MBIT = 100
PAUSE_S = 0.02
START_TIMEOUT_S = 300.0

Put = Callable[[Connection, str, str], Awaitable[HttpResponse]]
Watch = Callable[[str], AbstractAsyncContextManager[AsyncIterator[float]]]


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench visibility", description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3], help="cluster sizes (default 3)")
    parser.add_argument("--writes", type=int, default=100, help="of each case in a real run (default 100)")
    parser.add_argument("--runs", type=int, default=3)
    network = parser.add_mutually_exclusive_group()
    network.add_argument("--rtt", type=float, default=0, metavar="MS", help="the round trip between sites")
    network.add_argument("--simulate", action="store_true")
    options = parser.parse_args(arguments)
    if min(options.nodes) < 2 or min(options.writes, options.runs) < 1 or options.rtt < 0:
        parser.error("--nodes must be at least 2, --writes and --runs at least 1, and --rtt not negative")
    if options.rtt and os.geteuid() != 0:
        parser.error("--rtt creates network namespaces, so run it as root")
    if options.simulate:
        write_points(
            "visibility-simulated", [({"nodes": n}, simulate(n, options.runs)) for n in options.nodes]
        )
        return
    measured = {
        count: measure(count, rtt_ms=options.rtt, write_count=options.writes, run_count=options.runs)
        for count in options.nodes
    }
    fixed = {"rtt_ms": options.rtt, "writes": options.writes, "versions": versions([ETCD])}
    points = [({"nodes": count, **fixed}, runs) for count, runs in measured.items()]
    write_points("visibility-sites" if options.rtt else "visibility", points)


def simulate(node_count: int, run_count: int) -> list[Figures]:
    flags = f"--nodes {node_count} --runs {run_count} --keys 200 --differences 10 --duration 1s -o json"
    command = [sys.executable, "-m", "kvgossip", "bench", "partition", "--simulate", *flags.split()]
    runs = json.loads(subprocess.check_output(command))["runs"]
    return [{"kvgossip_last_p50_ms": run["replication_p50_ms"]} for run in runs]


def measure(node_count: int, *, rtt_ms: float, write_count: int, run_count: int) -> list[Figures]:
    """Return the figures of each run, with names such as ``etcd_leader_ack_p50_ms``."""
    with ExitStack() as cleanup:
        sites = Sites(node_count, Link(rtt_ms, LINK_MBIT, 0), cleanup) if rtt_ms else Loopback(node_count)
        has_etcd = node_count <= ETCD_MEMBERS_MAX
        members = cleanup.enter_context(etcd_watch.etcd_members(sites)) if has_etcd else []
        nodes = _start_nodes(sites, cleanup)
        asyncio.run(_run_cases(sites, nodes, members, 2 * node_count))  # opens the links between peers
        return [asyncio.run(_run_cases(sites, nodes, members, write_count)) for _ in range(run_count)]


async def time_case(
    put: Put, writers: Sequence[tuple[int, Connection]], watches: Sequence[AsyncIterator[float]], count: int
) -> Figures:
    """Time the acknowledgment, the first other node and the last node. A writer comes with its index.

    Raises ``RuntimeError`` if a write fails or a watch reports another value, and ``TimeoutError`` if none.
    """

    async def acknowledged(connection: Connection, key: str, sent_s: float) -> float:
        response = await put(connection, key, repr(sent_s))
        if response.status not in (200, 201, 204):
            raise RuntimeError(f"a write got {response.status}: {response.body[:200]!r}")
        return (time.monotonic() - sent_s) * 1e3

    async def shown(values: AsyncIterator[float], sent_s: float) -> float:
        if await anext(values, None) != sent_s:
            raise RuntimeError("a watch has ended, or has reported another value")
        return (time.monotonic() - sent_s) * 1e3

    times_ms: dict[str, list[float]] = {"ack": [], "first": [], "last": []}
    for number in range(count):
        await asyncio.sleep(PAUSE_S)
        index, connection = writers[number % len(writers)]
        sent_s = time.monotonic()
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            ack_ms, *shown_ms = await asyncio.gather(
                acknowledged(connection, f"timed/{number}", sent_s),
                *(shown(each, sent_s) for each in watches),
            )
        times_ms["ack"].append(ack_ms)
        times_ms["first"].append(min(shown_ms[:index] + shown_ms[index + 1 :]))
        times_ms["last"].append(max(shown_ms))
    ranks = (50, 99) if count >= 100 else (50,)
    return {f"{name}_p{p}_ms": percentile(each, p / 100) for name, each in times_ms.items() for p in ranks}


def _start_nodes(sites: Sites | Loopback, cleanup: ExitStack) -> list[str]:
    cluster = cleanup.enter_context(LocalCluster(len(sites.hosts)))
    cleanup.callback(cluster.kill)
    if isinstance(sites, Sites):
        move_to_sites(cluster.nodes, sites)
    for site, node in enumerate(cluster.nodes):
        with sites.inside(site):
            node.start()
    for site, node in enumerate(cluster.nodes):
        with sites.inside(site):
            node.wait_ready(START_TIMEOUT_S)
    check = f"check --url {cluster.nodes[0].url} --members {len(cluster.nodes)} --wait {START_TIMEOUT_S:.0f}"
    with sites.inside(0):
        subprocess.check_output([sys.executable, "-m", "kvgossip", *check.split()])
    return [node.api for node in cluster.nodes]


async def _run_cases(sites: Sites | Loopback, nodes: list[str], members: list[str], count: int) -> Figures:
    async def run(addresses: list[str], watch: Watch, put: Put, *, at_leader: bool | None = None) -> Figures:
        async with AsyncExitStack() as cleanup:
            writers, watches = [], []
            for site, address in enumerate(addresses):
                with sites.inside(site):
                    watches.append(await cleanup.enter_async_context(watch(address)))
                    (connection,) = await cleanup.enter_async_context(connections([address]))
                if at_leader is None or at_leader == await etcd_watch.is_leader(connection):
                    writers.append((site, connection))
            return await time_case(put, writers, watches, count)

    cases = {
        "kvgossip": await run(nodes, watch_values, partial(_put, "")),
        "kvgossip_majority": await run(nodes, watch_values, partial(_put, "?copies=majority&max-wait=10")),
    }
    if members:
        cases["etcd_leader"] = await run(members, etcd_watch.watch_values, etcd_watch.put, at_leader=True)
        cases["etcd_follower"] = await run(members, etcd_watch.watch_values, etcd_watch.put, at_leader=False)
    return {f"{case}_{name}": value for case, figures in cases.items() for name, value in figures.items()}


async def _put(query: str, connection: Connection, key: str, value: str) -> HttpResponse:
    return await connection.put(key + query, value.encode())
