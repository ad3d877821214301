"""Measures what the renewals of ``keep_alive`` cost three nodes with data directories.

All instances run in this process, start evenly spread over a renewal period, and renew at the first node.
They know all three URLs, so each renewal is a request to ``/readyz`` and a touch. ``renewals_per_core_s`` is
the number of renewals for each second of that node's CPU time, and ``peer_renewals_per_core_s`` the same for
a node that only replicates them. Every key must still have its first version at the end.
"""

import argparse
import asyncio
import resource
from contextlib import AsyncExitStack

from bench.harness.environment import Figures, write_result
from kvgossip import AsyncClient
from kvgossip.client.keep_alive.keeper import RENEWALS_PER_TTL
from kvgossip.lab.local_cluster import LocalCluster


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench renewals")
    parser.add_argument("--instances", type=int, default=2_500)
    parser.add_argument("--ttl", type=float, default=15, help="in seconds")
    options = parser.parse_args(arguments)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_ready()
        figures = asyncio.run(measure(cluster, options.instances, options.ttl))
    write_result("renewals", {"instances": options.instances, "ttl_s": options.ttl}, [figures])


async def measure(cluster: LocalCluster, instance_count: int, ttl_s: float) -> Figures:
    urls = [node.url for node in cluster.nodes]
    period_s = ttl_s / RENEWALS_PER_TTL
    async with AsyncExitStack() as cleanup:

        async def register(number: int) -> None:
            await asyncio.sleep(period_s * number / instance_count)
            client = await cleanup.enter_async_context(AsyncClient(urls))  # a connection for each instance
            await cleanup.enter_async_context(client.keep_alive(f"services/{number}", "10.0.0.5", ttl=ttl_s))

        async def read_etags() -> list[str | None]:
            entries = [await observer.get_entry(f"services/{number}") for number in range(instance_count)]
            return [None if entry is None else entry.etag for entry in entries]

        observer = await cleanup.enter_async_context(AsyncClient(urls[-1]))
        await asyncio.gather(*map(register, range(instance_count)))
        await asyncio.sleep(period_s)
        etags = await read_etags()
        before_s = [node.cpu_seconds for node in cluster.nodes]
        await asyncio.sleep(ttl_s)
        first_s, *peers_s = (node.cpu_seconds - s for node, s in zip(cluster.nodes, before_s, strict=True))
        if await read_etags() != etags or None in etags:
            raise RuntimeError("some keys expired; use fewer instances or a longer TTL")
    renewal_count = instance_count * RENEWALS_PER_TTL
    return {
        "renewals_per_s": renewal_count / ttl_s,
        "node_cores": first_s / ttl_s,
        "renewals_per_core_s": renewal_count / first_s,
        "peer_renewals_per_core_s": renewal_count / max(peers_s),
    }
