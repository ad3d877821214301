"""Measures watch latency, and the cost and benefit of session guarantees, on five nodes.

* Latency: the first node receives PUTs at a fixed rate, each with its send time as the value, and a
  client watches the last node. Five members of etcd then get the same load.
* Stale reads: one client writes to a node and immediately reads from the next, with and without a session.
* Session cost: GETs with and without a session alternate on one node.
* Watch cost: the CPU time of a PUT, with and without a matching watch.
"""

import argparse
import asyncio
import json
import resource
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

from bench.comparison.etcd_watch import etcd_members
from bench.comparison.etcd_watch import time_events as time_etcd_events
from bench.harness.environment import Figures, write_result
from bench.harness.http_load import (
    REQUEST_TIMEOUT_S,
    Connection,
    HttpResponse,
    connections,
    load_keys,
    time_writes,
)
from bench.wide_area.sites import Loopback
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.lab.partition.load import percentile

NODES = 5
TURNS = 300
GETS = 3_000
IDLE_WATCHES = 10_000
PUTS = 5_000


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench watch")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=10.0, help="of writes")
    parser.add_argument("--rate", type=float, default=50.0, help="writes a second (default 50)")
    options = parser.parse_args(arguments)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # for the idle watches
    with LocalCluster(NODES) as cluster:
        cluster.start()
        cluster.wait_ready()
        time.sleep(3.0)
        nodes = [node.api for node in cluster.nodes]
        runs = []
        with etcd_members(Loopback(NODES)) as members:
            for _ in range(options.runs):
                figures = asyncio.run(measure(nodes, options.rate, options.seconds))
                etcd_latencies = asyncio.run(time_etcd_events(members, options.rate, options.seconds))
                figures["etcd_event_p50_ms"] = percentile(etcd_latencies, 0.50)
                figures["etcd_event_p99_ms"] = percentile(etcd_latencies, 0.99)
                figures["watched_put_cpu_ratio"] = asyncio.run(compare_puts(cluster.nodes[0]))
                runs.append(figures)
    parameters: dict[str, object] = {
        "nodes": NODES,
        "rate_hz": options.rate,
        "seconds": options.seconds,
        "idle_watches": IDLE_WATCHES,
    }
    write_result("watch", parameters, runs)


async def measure(nodes: list[str], rate_hz: float, seconds: float) -> Figures:
    baseline = await time_events(nodes, rate_hz, seconds)
    idle = [await open_watch(nodes[-1], f"idle/{number}") for number in range(IDLE_WATCHES)]
    with_idle_watches = await time_events(nodes, rate_hz, seconds)
    for _, writer in idle:
        writer.close()
    lost, lost_with_session = await count_stale_reads(nodes, "old"), await count_stale_reads(nodes, "new")
    return {
        "event_p50_ms": percentile(baseline, 0.50),
        "event_p99_ms": percentile(baseline, 0.99),
        "event_beside_idle_p50_ms": percentile(with_idle_watches, 0.50),
        "event_beside_idle_p99_ms": percentile(with_idle_watches, 0.99),
        "lost_without_session": float(lost),
        "lost_with_session": float(lost_with_session),
        "session_get_ratio": await compare_gets(nodes[0]),
    }


async def open_watch(address: str, prefix: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a watch and wait until it has caught up."""
    host, port = address.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
    writer.write(f"GET /v1/kv?watch&prefix={prefix} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
    async with asyncio.timeout(REQUEST_TIMEOUT_S):
        while b'"event": "present"' not in await reader.readline():
            pass
    return reader, writer


@asynccontextmanager
async def watch_values(address: str) -> AsyncIterator[AsyncIterator[float]]:
    """Yield the numbers that are written under ``timed/`` from now on."""
    reader, writer = await open_watch(address, "timed/")

    async def values() -> AsyncIterator[float]:
        async for line in reader:
            if line.startswith(b"{") and (event := json.loads(line))["event"] == "put":
                yield float(event["value"])

    with closing(writer):
        yield values()


async def time_events(nodes: list[str], rate_hz: float, seconds: float) -> list[float]:
    """Return the milliseconds from sending each PUT to receiving its event."""

    async def put(connection: Connection, key: str, value: str) -> None:
        await connection.put(key, value.encode())

    async with watch_values(nodes[-1]) as values:
        return await time_writes(nodes[0], put, values, rate_hz=rate_hz, seconds=seconds)


async def count_stale_reads(nodes: list[str], session: str) -> int:
    """Write to one node and immediately read from the next. Return how many reads miss the write.

    Requests carry a session token only if ``session`` is ``"new"``.
    """
    lost, is_new = 0, session == "new"
    async with connections(nodes) as opened:
        for turn in range(TURNS):
            writer, reader = opened[turn % len(nodes)], opened[(turn + 1) % len(nodes)]
            value = b"%d %b" % (turn, session[-20:].encode())
            written = await send_request(writer, b"PUT", "turns", session if is_new else "", value)
            session = written.header("Kv-Session") if is_new else session
            read = await send_request(reader, b"GET", "turns", session if is_new else "")
            session = read.header("Kv-Session") if is_new else session
            lost += read.body != value
    return lost


async def compare_gets(address: str) -> float:
    """Return the ratio of the median GET latencies with and without a session, measured alternately."""
    elapsed: dict[str, list[float]] = {"": [], "new": []}
    async with connections([address]) as [opened]:
        written = await send_request(opened, b"PUT", "compared", "new", b"v" * 100)
        sessions = {"": "", "new": written.header("Kv-Session")}
        for _ in range(GETS):
            for kind, session in sessions.items():
                started_s = time.perf_counter()
                await send_request(opened, b"GET", "compared", session)
                elapsed[kind].append(time.perf_counter() - started_s)
    return percentile(elapsed["new"], 0.5) / percentile(elapsed[""], 0.5)


async def compare_puts(node: NodeProcess) -> float:
    """Return the ratio of the CPU times of a PUT with and without a matching watch."""
    elapsed: dict[str, float] = {"watched": 0.0, "alone": 0.0}
    _, writer = await open_watch(node.api, "watched/")
    for _ in range(2):
        for kind in elapsed:
            before_s = node.cpu_seconds
            await load_keys(node.api, [f"{kind}/{n}" for n in range(PUTS)], lambda name: b"v" * 100)
            elapsed[kind] += node.cpu_seconds - before_s
    writer.close()
    return elapsed["watched"] / elapsed["alone"]


async def send_request(
    connection: Connection, method: bytes, key: str, session: str, body: bytes | None = None
) -> HttpResponse:
    return await connection.request(method, f"/v1/kv/{key}".encode(), body, session=session)
