"""Compare the packet loss that ``kvgossip bench partition --loss`` emulates with real TCP.

The same work is timed on both kinds of link: on that of ``python -m bench wan``, where the kernel's TCP
recovers from dropped packets, and through the relays of ``kvgossip/lab/partition/link.py``, whose
``REAL_TCP_SLOWDOWN`` quotes the result. The work is a transfer on an open connection, which shows the link
alone, or with ``--heal`` the heal of two nodes, which also depends on their timers and CPU time. Needs root.
"""

import argparse
import asyncio
import os
import signal
import socket
import time
from contextlib import ExitStack
from dataclasses import replace
from random import Random
from statistics import median

from bench.harness.prefilled_store import name_of
from bench.wide_area.cases import ALGORITHMS, LINK, Scenario, WanCase
from bench.wide_area.cluster import POLL_S, make_record, site_cluster
from bench.wide_area.command import check_can_create_sites
from bench.wide_area.scenarios import OUTAGE_JITTER_S, SETTLE_S, measure_runs
from bench.wide_area.sites import Link, Sites
from kvgossip.lab.partition.link import SOURCE_HOSTS, EmulatedLink, LinkShape
from kvgossip.lab.partition.local_nodes import LocalTarget
from kvgossip.lab.partition.node_client import statuses_of
from kvgossip.lab.partition.tasks import progress_display
from kvgossip.lab.partition.workload import TypedKey
from kvgossip.model.ids import Kind

CASE = WanCase("heal 2,000 of 4,000 keys", Scenario.HEAL, keys=4_000, writes=2_000, timeout_s=60, outage_s=3)
TRANSFER_BYTES = 250_000
LOSS_PERCENTS = (0.0, 1.0, 5.0, 10.0)


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench emulated-loss", description=__doc__)
    parser.add_argument("percents", nargs="*", type=float, metavar="PERCENT", help="default: 0, 1, 5 and 10")
    parser.add_argument("--tcp", choices=ALGORITHMS, default="bbr", help="the congestion control")
    parser.add_argument("--heal", action="store_true", help=f"{CASE.title}, instead of a transfer")
    parser.add_argument("--runs", type=int, default=15)
    options = parser.parse_args(arguments)
    if options.runs < 1 or not all(0 <= percent <= 10 for percent in options.percents):
        parser.error("--runs must be at least 1, and each loss from 0 to 10")
    check_can_create_sites()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the nodes, as after Ctrl-C
    for percent in options.percents or LOSS_PERCENTS:
        case = replace(CASE, link=replace(LINK, loss=percent / 100), runs=options.runs)
        if options.heal:
            real_s, emulated_s = _real_heals_s(case, options.tcp), asyncio.run(_emulated_heals_s(case))
        else:
            real_s, emulated_s = (
                _real_transfers_s(case, options.tcp),
                asyncio.run(_emulated_transfers_s(case)),
            )
        print(
            f"{percent:g}% loss: real {_describe(real_s)}, emulated {_describe(emulated_s)},"
            f" ratio {median(real_s) / median(emulated_s):.1f}, load average {os.getloadavg()[0]:.1f}",
            flush=True,
        )


def _real_transfers_s(case: WanCase, algorithm: str) -> list[float]:
    with ExitStack() as cleanup:
        sites = Sites(2, case.link, cleanup)
        sites.force_congestion_control(algorithm)
        with sites.inside(1):
            listener = cleanup.enter_context(socket.create_server((sites.hosts[1], 0)))
        with sites.inside(0):
            client = cleanup.enter_context(socket.create_connection(listener.getsockname()))
        return asyncio.run(_transfers_s(client, listener, case.runs))


async def _emulated_transfers_s(case: WanCase) -> list[float]:
    link = EmulatedLink(_shape_of(case.link))
    link.start_shaping()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = (await link.add_relay(f"127.0.0.1:{listener.getsockname()[1]}", side=1)).split(":")
        try:
            with socket.create_connection((host, int(port)), source_address=(SOURCE_HOSTS[0], 0)) as client:
                return await _transfers_s(client, listener, case.runs)
        finally:
            await link.close()


async def _transfers_s(client: socket.socket, listener: socket.socket, count: int) -> list[float]:
    """Time each transfer until its receiver's reply arrives. A first one warms up the connection."""
    listener.setblocking(False)
    server, _ = await asyncio.get_running_loop().sock_accept(listener)
    replies, sender = await asyncio.open_connection(sock=client.dup())
    received, replier = await asyncio.open_connection(sock=server)
    transfers_s = []
    for _ in range(1 + count):
        started_s = time.monotonic()
        sender.write(bytes(TRANSFER_BYTES))
        await received.readexactly(TRANSFER_BYTES)
        replier.write(b".")
        await replies.readexactly(1)
        transfers_s.append(time.monotonic() - started_s)
    sender.close()
    replier.close()
    return transfers_s[1:]


def _real_heals_s(case: WanCase, algorithm: str) -> list[float]:
    with site_cluster(case, None, None) as cluster:
        if algorithm != "bbr":
            cluster.sites.force_congestion_control(algorithm)
        return [figures["converged_s"] for figures in measure_runs(case, cluster, algorithm)]


async def _emulated_heals_s(case: WanCase) -> list[float]:
    shape, rng, heals_s = _shape_of(case.link), Random(0), []
    with progress_display() as progress:
        async with LocalTarget(2, shape, case.timeout_s, zone_count=2).open(progress) as cluster:

            async def converge() -> None:
                async with asyncio.timeout(case.timeout_s):
                    while len({status.root for status in await statuses_of(cluster.nodes)}) > 1:
                        await asyncio.sleep(POLL_S)

            async def write(node: int, numbers: list[int]) -> None:
                for start in range(0, len(numbers), 1_000):
                    names = [TypedKey(Kind.KV, name_of(number)) for number in numbers[start : start + 1_000]]
                    await cluster.nodes[node].put_all([(name, make_record(rng)) for name in names])

            await write(0, list(range(case.keys)))
            await converge()
            assert cluster.link is not None
            cluster.link.start_shaping()
            for _ in range(case.runs):
                await asyncio.sleep(SETTLE_S)
                await cluster.partition.cut(cluster.sides)
                heal_at_s = time.monotonic() + case.outage_s + rng.uniform(-OUTAGE_JITTER_S, OUTAGE_JITTER_S)
                changed = rng.sample(range(case.keys), case.writes)
                for node in (0, 1):
                    await write(node, changed[node::2])
                await asyncio.sleep(heal_at_s - time.monotonic())
                healed_at_s = await cluster.partition.heal()
                await converge()
                heals_s.append(time.monotonic() - healed_at_s)
    return heals_s


def _shape_of(link: Link) -> LinkShape:
    return LinkShape(link.rtt_ms / 1_000, round(link.bytes_per_s), link.loss)


def _describe(times_s: list[float]) -> str:
    return f"{median(times_s):.2f} s ({min(times_s):.2f} to {max(times_s):.2f})"
