"""Measures gets and durable puts per second through ``POST /v1/batch``, with uniformly chosen keys.

One node with a prefilled store is pinned to one core, and the client runs on another. The client sends large
batches back to back on a few connections, and checks the status of the response lines.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Callable
from random import Random

from bench.comparison.servers import GENERATOR_CORE, SERVER_CORE
from bench.harness.environment import Figures, write_result
from bench.harness.prefilled_store import KEY_BYTES, VALUE_BYTES, fill_directory, name_of
from bench.harness.proxy_headers import next_proxy_headers
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

CONNECTIONS = 4
LINES = 1_000
BODIES = 300
"""The number of pregenerated requests, which keeps their generation out of the measurement."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench batch")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement (default 3)")
    options = parser.parse_args(arguments)
    with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        fill_directory(node, options.keys)
        node.command[:0] = ["taskset", "-c", str(SERVER_CORE)]
        cluster.start()
        cluster.wait_ready()
        os.sched_setaffinity(0, {GENERATOR_CORE})
        runs = [measure(node, options.keys, options.seconds, seed) for seed in range(options.runs)]
    parameters: dict[str, object] = {
        "keys": options.keys,
        "key_bytes": KEY_BYTES,
        "value_bytes": VALUE_BYTES,
        "connections": CONNECTIONS,
        "lines_a_request": LINES,
        "seconds": options.seconds,
    }
    write_result("batch", parameters, runs)


def measure(node: NodeProcess, keys: int, seconds: float, seed: int) -> Figures:
    rng = Random(seed)
    value = "v" * VALUE_BYTES

    def get() -> str:
        return f'{{"op":"get","key":"{name_of(rng.randrange(keys))}"}}\n'

    def put() -> str:
        return f'{{"op":"put","key":"{name_of(rng.randrange(keys))}","value":"{value}"}}\n'

    get_per_s, get_cpu = asyncio.run(lines_per_s(node, build_requests(get), b"200", seconds))
    put_per_s, put_cpu = asyncio.run(lines_per_s(node, build_requests(put), b"204", seconds))
    return {
        "get_per_s": get_per_s,
        "put_per_s": put_per_s,
        "get_cpu_us": get_cpu * 1e6,
        "put_cpu_us": put_cpu * 1e6,
    }


def build_requests(line: Callable[[], str]) -> list[bytes]:
    """Requests of ``LINES`` lines each, from their last header on."""
    bodies = ["".join([line() for _ in range(LINES)]).encode() for _ in range(BODIES)]
    return [b"Content-Length: %d\r\n\r\n%b" % (len(body), body) for body in bodies]


async def lines_per_s(
    node: NodeProcess, requests: list[bytes], status: bytes, seconds: float
) -> tuple[float, float]:
    """Return the lines served per second, and the node's CPU seconds per line."""
    status_field = b'"status":' + status + b","
    lines = 0
    started_s, cpu_before_s = time.monotonic(), node.cpu_seconds

    async def work(number: int) -> None:
        nonlocal lines
        host, port = node.api.split(":")
        reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
        index = number
        while time.monotonic() < started_s + seconds:
            start = b"POST /v1/batch HTTP/1.1\r\nHost: n\r\n" + next_proxy_headers()
            writer.write(start + requests[index % len(requests)])
            head = await reader.readuntil(b"\r\n\r\n")
            response = await reader.readuntil(b"\r\n0\r\n\r\n")
            text = response.replace(b'": ', b'":')
            success_count = text.count(status_field)
            if not head.startswith(b"HTTP/1.1 200 ") or success_count < LINES * 0.97:
                raise RuntimeError(f"a batch was answered {head!r} {response[:300]!r} {success_count}")
            lines += LINES
            index += CONNECTIONS
        writer.close()

    await asyncio.gather(*[work(number) for number in range(CONNECTIONS)])
    return lines / (time.monotonic() - started_s), (node.cpu_seconds - cpu_before_s) / lines
