"""Measures how long an empty node takes to bootstrap, and the GET latency of its source meanwhile.

The source's data directory is prefilled (``bench/harness/prefilled_store.py``).
"""

import argparse
import asyncio
import json
import shutil
import time
from contextlib import suppress
from pathlib import Path

from bench.harness.checkout import use_checkout
from bench.harness.environment import Figures, write_result
from bench.harness.http_load import Connection, at_rate, connections
from bench.harness.prefilled_store import fill_directory, name_of
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.lab.partition.load import percentile

COMPARED = ("complete_s", "source_get_p99_ms")
"""The figures that ``--before`` records for the other checkout."""
GET_RATE_HZ = 200.0
COMPLETE_TIMEOUT_S = 300.0


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench join")
    parser.add_argument("--entries", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--before", type=Path, metavar="DIR", help="a checkout to compare with, in turns")
    options = parser.parse_args(arguments)
    runs = []
    with LocalCluster(2) as cluster:
        source, joiner = cluster.nodes
        fill_directory(source, options.entries)
        filled = source.data_dir.rename(cluster.directory / "filled")

        def run(checkout: Path | None) -> Figures:
            shutil.copytree(filled, source.data_dir)
            commands = [node.command for node in cluster.nodes]
            for node in cluster.nodes:
                use_checkout(node, checkout)
            figures = asyncio.run(measure(source, joiner, options.entries))
            for node, command in zip(cluster.nodes, commands, strict=True):
                node.kill()
                node.command = command
                shutil.rmtree(node.data_dir)
            return figures

        for _ in range(options.runs):
            figures = run(None)
            if options.before is not None:
                baseline = run(options.before)
                figures |= {f"{name}_before": baseline[name] for name in COMPARED}
                figures["complete_to_before"] = figures["complete_s"] / figures["complete_s_before"]
            runs.append(figures)
    write_result("join", {"entries": options.entries, "value_bytes": 100}, runs)


async def measure(source: NodeProcess, joiner: NodeProcess, entries: int) -> Figures:
    source.start()
    source.wait_ready()
    quiet_ms = await _gets_during(source, entries, asyncio.sleep(2.0))
    started_s = time.monotonic()
    joiner.start()
    busy_ms = await _gets_during(source, entries, wait_equal(source, joiner))
    complete_s = time.monotonic() - started_s
    await asyncio.to_thread(joiner.wait_ready)
    await verify_sample(source, joiner, entries)
    return {
        "complete_s": complete_s,
        "joiner_cpu_s": joiner.cpu_seconds,
        "source_cpu_s": source.cpu_seconds,
        "source_get_p50_ms": percentile(busy_ms, 0.50),
        "source_get_p99_ms": percentile(busy_ms, 0.99),
        "source_get_max_ms": max(busy_ms),
        "source_get_p99_before_ms": percentile(quiet_ms, 0.99),
        "joiner_peak_mib": joiner.resident_bytes_peak / 2**20,
        "source_peak_mib": source.resident_bytes_peak / 2**20,
    }


async def wait_equal(first: NodeProcess, second: NodeProcess) -> None:
    """Wait until both nodes have the same Merkle root. Raises ``TimeoutError``."""
    async with asyncio.timeout(COMPLETE_TIMEOUT_S):
        while True:
            with suppress(ConnectionRefusedError):  # it has just been started
                async with connections([first.api, second.api]) as opened:
                    if len({await read_root(connection) for connection in opened}) == 1:
                        return
            await asyncio.sleep(0.1)


async def read_root(connection: Connection) -> tuple[str, int]:
    status = json.loads((await connection.request(b"GET", b"/v1/status")).body)
    return status["root"], status["entries"]


async def verify_sample(source: NodeProcess, joiner: NodeProcess, entries: int) -> None:
    async with connections([source.api, joiner.api]) as opened:
        for index in range(0, entries, max(1, entries // 500)):
            at_source, at_joiner = [await connection.get(name_of(index)) for connection in opened]
            assert at_source.status == at_joiner.status == 200, name_of(index)
            assert at_source.body == at_joiner.body, name_of(index)


async def _gets_during(node: NodeProcess, entries: int, work: object) -> list[float]:
    """Send GETs at a fixed rate until ``work`` is done, and return their open-loop latencies in ms."""
    latencies: list[float] = []
    task = asyncio.ensure_future(work)  # type: ignore[call-overload]
    async with connections([node.api] * 16) as opened:
        idle: asyncio.Queue[Connection] = asyncio.Queue()
        for connection in opened:
            idle.put_nowait(connection)

        async def get(index: int) -> None:
            intended_s = time.monotonic()
            connection = await idle.get()
            await connection.get(name_of(index * 7919 % entries))
            idle.put_nowait(connection)
            latencies.append((time.monotonic() - intended_s) * 1e3)

        while not task.done():
            await at_rate(GET_RATE_HZ, 0.25, get)
    await task
    return latencies
