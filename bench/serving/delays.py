"""Measures the delays that an operator sees: a slow disk, a graceful stop, a move and the health check.

Each run uses a new cluster of three nodes. The figures are:

* ``blocked_get_*``: GETs on a node during a PUT whose sync is blocked for two seconds. strace injects the
  delay. It also slows down the node's other system calls, so these figures are upper bounds.
* ``health_check_s``: the command of the image's ``HEALTHCHECK``, without the cost of ``docker exec``.
* ``stop_s``: from SIGTERM until the process exits, under a write load.
* ``stalled_stop_s``: the same, with clients and peers that have stopped reading or sending.
* ``rejoin_after_*_s``: from the start of a process at a new peer address, without seeds, until all nodes list
  all members as alive at their current addresses. The previous process was stopped or killed.

The median of each figure over the runs is printed and saved with all runs. The maximum is printed as well.
"""

import argparse
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from statistics import median

from bench.harness.environment import Figures, write_result
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess, free_addresses
from tests.faults.calls import ACKNOWLEDGED, Client, WriteLoad, members, put
from tests.faults.strace import injecting_into_commits
from tests.waiting import DEADLINE_S, until

SYNC_S = 2.0
PAUSE_S = 0.005
"""The pause between two GETs, two PUTs of a thread, or two polls of the member lists."""
LARGE_BYTES = 1 << 20
STALLED_CONNECTIONS = 3
"""The number of connections for each way to stall."""
HEALTH_CHECK = ("status", "--local", "-o", "plain")


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench delays")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(arguments)
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    runs = [measure() for _ in range(options.runs)]
    for name in runs[0]:
        print(f"delays: maximum of {name} = {max(run[name] for run in runs):.6g}")
    write_result("delays", {"sync_s": SYNC_S}, runs)


def measure() -> Figures:
    """Measure every figure once. Raises ``RuntimeError`` if a node misbehaves or a fault has no effect."""
    with LocalCluster(3) as cluster:
        nodes, node = cluster.nodes, cluster.nodes[0]
        cluster.start()
        _wait_until_joined(nodes)
        figures = _gets_during_sync(node)
        figures["health_check_s"] = _time_health_check(node)

        figures["stop_s"] = _time_stop(node)
        figures["rejoin_after_stop_s"] = _time_rejoin(node, nodes)
        node.kill()
        figures["rejoin_after_kill_s"] = _time_rejoin(node, nodes)

        with ExitStack() as connections:
            _stall_connections(node, connections)
            figures["stalled_stop_s"] = _time_stop(node)
    return figures


def _gets_during_sync(node: NodeProcess) -> Figures:
    _store(node, "read", "v")
    latencies_ms = []
    with (
        ThreadPoolExecutor(1) as pool,
        closing(Client(node)) as client,
        injecting_into_commits(node, f"delay_enter={SYNC_S * 1e6:.0f}"),
    ):
        write = pool.submit(_store, node, "blocked", "v")
        while not write.done():
            started_s = time.monotonic()
            response = client.get("read")
            latencies_ms.append((time.monotonic() - started_s) * 1_000)
            if response.body != b"v":
                raise RuntimeError(f"a GET during the sync failed: {response}")
            time.sleep(PAUSE_S)
    if write.result() < SYNC_S:
        raise RuntimeError("the PUT did not wait for a blocked sync")
    latencies_ms.sort()
    return {
        "blocked_get_p50_ms": median(latencies_ms),
        "blocked_get_p99_ms": latencies_ms[len(latencies_ms) * 99 // 100],
        "blocked_get_max_ms": latencies_ms[-1],
    }


def _time_health_check(node: NodeProcess) -> float:
    command = [sys.executable, "-m", "kvgossip", *HEALTH_CHECK, "--url", node.url]
    started_s = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - started_s


def _time_stop(node: NodeProcess) -> float:
    with WriteLoad(node, "stop", pause_s=PAUSE_S) as load:
        until(lambda: len(load.acknowledged) >= 20, "writes are acknowledged")
        started_s = time.monotonic()
        if code := node.stop():
            raise RuntimeError(f"{node.name} exited with code {code}")
        return time.monotonic() - started_s


def _time_rejoin(node: NodeProcess, nodes: Sequence[NodeProcess]) -> float:
    """Start a node that is not running at a new peer address, with only its stored member table."""
    [node.peer] = free_addresses(1)
    node.command[node.command.index("--peer-listen") + 1] = node.peer
    if "--seeds" in node.command:
        index = node.command.index("--seeds")
        del node.command[index : index + 2]
    started_s = time.monotonic()
    node.start()
    _wait_until_joined(nodes)
    return time.monotonic() - started_s


def _wait_until_joined(nodes: Sequence[NodeProcess]) -> None:
    expected = {node.name: ("alive", node.peer) for node in nodes}

    def lists_all(node: NodeProcess) -> bool:
        return {name: (row["state"], row["peer"]) for name, row in members(node).items()} == expected

    for node in nodes:
        node.wait_ready(DEADLINE_S)
    until(lambda: all(map(lists_all, nodes)), "all members are alive", pause_s=PAUSE_S)


def _stall_connections(node: NodeProcess, connections: ExitStack) -> None:
    """Open connections that never read their responses, never finish a request, or never send anything."""

    def connect(address: str, data: bytes) -> socket.socket:
        host, _, port = address.rpartition(":")
        connection = connections.enter_context(socket.create_connection((host, int(port)), DEADLINE_S))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        connection.sendall(data)
        return connection

    _store(node, "large", "x" * LARGE_BYTES)
    gets = b"GET /v1/kv/large HTTP/1.1\r\nHost: n\r\n\r\n" * 20
    put_head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"
    for _ in range(STALLED_CONNECTIONS):
        for request, status in ((gets, b"200"), (put_head, b"100")):
            if not (start := connect(node.api, request).recv(12)).endswith(status):
                raise RuntimeError(f"a request that should stall was answered with {start!r}")
        connect(node.api, b"")
        connect(node.peer, b"")
        connect(node.peer, b"GET /v1/peer HTTP/1.1\r\nHo")


def _store(node: NodeProcess, key: str, value: str) -> float:
    """PUT a value, and return the seconds until it was acknowledged."""
    started_s = time.monotonic()
    response = put(node, key, value)
    if response.status not in ACKNOWLEDGED:
        raise RuntimeError(f"PUT {key} failed: {response}")
    return time.monotonic() - started_s
