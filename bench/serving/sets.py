"""Compares operations on a set of a million members with the same operations on Redis.

Two nodes run on loopback next to a Redis that syncs every write. Over one connection each, the benchmark
alternately adds members, reads a page of 1,000, and counts the set. The wire cost of an add is the first
node's peer traffic during the adds. Members have 20 bytes.
"""

import argparse
import json
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from bench.harness.environment import Figures, write_result
from bench.harness.proxy_headers import next_proxy_header_fields
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess, free_addresses

FILL_BATCH = 1_000
SMALL_SET_MEMBERS = 1_000
"""The size of a second set, to check that the cost of an add does not depend on the size."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench sets")
    parser.add_argument("--members", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--adds", type=int, default=500, help="of each run")
    options = parser.parse_args(arguments)
    with LocalCluster(2) as cluster, redis(cluster.directory / "redis") as (redis_client, aof):
        cluster.start()
        cluster.wait_ready()
        node = NodeClient(cluster.nodes[0])
        for name, count in (("small", SMALL_SET_MEMBERS), ("large", options.members)):
            for start in range(0, count, FILL_BATCH):
                members = [member_of(number) for number in range(start, min(start + FILL_BATCH, count))]
                node.request("POST", f"/v1/set/{name}", json.dumps({"add": members}).encode())
                redis_client.request("SADD", name, *members)
        wait_until_converged(cluster)
        disk = size_of(cluster.nodes[0].data_dir) / (options.members + SMALL_SET_MEMBERS)
        aof_size = size_of(aof) / (options.members + SMALL_SET_MEMBERS)
        runs = [
            measure(node, redis_client, options.members + turn * options.adds, options.adds)
            | {"disk_bytes": disk, "redis_disk_bytes": aof_size}
            for turn in range(options.runs)
        ]
    write_result("sets", {"members": options.members, "adds": options.adds, "member_bytes": 20}, runs)


def measure(node: NodeClient, redis_client: Redis, first: int, adds: int) -> Figures:
    """Measure one run. ``first`` is the number of the first member to add."""
    names = [member_of(number) for number in range(first, first + adds)]
    sent = node.sent_bytes()
    figures = {
        "add_ms": median_ms(lambda name: node.request("PUT", f"/v1/set/large?member={name}"), names),
        "redis_add_ms": median_ms(lambda name: redis_client.request("SADD", "large", name), names),
    }
    wire = (node.sent_bytes() - sent) / adds
    tail, repeats = names[: adds // 5], range(15)
    return figures | {
        "add_to_small_ms": median_ms(lambda name: node.request("PUT", f"/v1/set/small?member=x{name}"), tail),
        "page_ms": median_ms(lambda _: node.request("GET", "/v1/set/large?limit=1000"), repeats),
        "redis_page_ms": median_ms(
            lambda _: redis_client.request("SSCAN", "large", "0", "COUNT", "1000"), repeats
        ),
        "count_ms": median_ms(lambda _: node.request("GET", "/v1/set/large?count"), range(1)),
        "redis_count_ms": median_ms(lambda _: redis_client.request("SCARD", "large"), repeats),
        "wire_bytes": wire,
    }


def median_ms(request: Callable[[Any], object], items: Iterable[object]) -> float:
    times = []
    for item in items:
        started_s = time.perf_counter()
        request(item)
        times.append(time.perf_counter() - started_s)
    return statistics.median(times) * 1_000


def member_of(number: int) -> str:
    return f"member/{number:013}"


def size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def wait_until_converged(cluster: LocalCluster) -> None:
    clients = [NodeClient(node) for node in cluster.nodes]
    while len({str(client.request("GET", "/v1/status")["root"]) for client in clients}) > 1:
        time.sleep(0.5)


class NodeClient:
    """One connection to a node."""

    def __init__(self, node: NodeProcess) -> None:
        host, _, port = node.api.partition(":")
        self._connection = HTTPConnection(host, int(port), timeout=300)

    def request(self, method: str, target: str, body: bytes | None = None) -> dict[str, object]:
        response = self.text(method, target, body)
        return json.loads(response) if response else {}

    def text(self, method: str, target: str, body: bytes | None = None) -> bytes:
        self._connection.request(method, target, body, next_proxy_header_fields())
        response = self._connection.getresponse()
        text = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{target}: {response.status} {text[:300]!r}")
        return text

    def sent_bytes(self) -> float:
        """Return the total bytes that the node has sent to its peers."""
        lines = self.text("GET", "/metrics").decode().splitlines()
        return sum(
            float(line.split()[-1])
            for line in lines
            if line.startswith("kvgossip_peer_bytes_total{") and "sent" in line
        )


class Redis:
    """One connection to Redis, in its own protocol."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._responses = self._socket.makefile("rb")

    def request(self, *words: str) -> object:
        parts = [f"*{len(words)}\r\n".encode()]
        for word in words:
            parts.append(f"${len(word.encode())}\r\n{word}\r\n".encode())
        self._socket.sendall(b"".join(parts))
        return self._read()

    def _read(self) -> object:
        line = self._responses.readline().rstrip()
        kind, rest = line[:1], line[1:]
        if kind == b"-":
            raise RuntimeError(rest.decode())
        if kind == b"*":
            return [self._read() for _ in range(int(rest))]
        return self._responses.read(int(rest) + 2)[:-2] if kind == b"$" else rest


@contextmanager
def redis(directory: Path) -> Iterator[tuple[Redis, Path]]:
    """Run a Redis that syncs every write. Yields a client and the data directory."""
    directory.mkdir()
    port = int(free_addresses(1)[0].rpartition(":")[2])
    flags = ("--appendonly", "yes", "--appendfsync", "always", "--save", "", "--bind", "127.0.0.1")
    command = ["redis-server", "--port", str(port), "--dir", str(directory), *flags]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    try:
        while True:
            try:
                yield Redis(port), directory
                return
            except ConnectionRefusedError:
                time.sleep(0.05)
    finally:
        process.terminate()
        process.wait()
