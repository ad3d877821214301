"""A node in a memory cgroup of 256 MB survives watchers, broken uploads and large Redis commands."""

import json
import os
import resource
import selectors
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from secrets import token_hex

import pytest

from kvgossip.lab.local_cluster import NodeProcess, free_addresses
from kvgossip.runtime.memory_limit import memory_groups, read_memory_limit
from tests.faults.conftest import MakeCluster, cannot_run, need
from tests.faults.forked_nodes import start_and_wait
from tests.resp.port import Client
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.root]

LIMIT_BYTES = 256_000_000
MB = 1_000_000
WATCHERS = 1_000
WARM_VALUES, WARM_VALUE_BYTES = 1_600, 100_000
"""More than the largest block cache that a node chooses."""


@pytest.fixture
def cgroup() -> Iterator[Path]:
    """A new cgroup with the limit and without swap, as close below the one of this process as possible."""
    need(root=True)
    for parent, limit_file in memory_groups():
        if limit_file == "memory.max" and "memory" not in (parent / "cgroup.subtree_control").read_text():
            continue
        group = parent / f"kvgossip-test-{token_hex(4)}"
        try:
            group.mkdir()
        except OSError as error:
            cannot_run(f"no cgroup can be made in {parent}: {error.strerror}")
        try:
            (group / limit_file).write_text(str(LIMIT_BYTES))
            for name in ("memory.swappiness", "memory.swap.max"):
                if (group / name).exists():
                    (group / name).write_text("0")
            yield group
        finally:
            group.rmdir()
        return
    cannot_run("no cgroup has the memory controller")


@pytest.fixture
def many_files() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def send_request(node: NodeProcess, method: str, target: str, body: bytes | None = None) -> bytes:
    with closing(HTTPConnection(node.api, timeout=DEADLINE_S)) as connection:
        connection.request(method, target, body)
        response = connection.getresponse()
        assert response.status < 300
        return response.read()


def send(node: NodeProcess, request_line: str, rest: bytes = b"\r\n") -> socket.socket:
    host, _, port = node.api.rpartition(":")
    client = socket.create_connection((host, int(port)), timeout=DEADLINE_S)
    client.sendall(f"{request_line} HTTP/1.1\r\nHost: {node.api}\r\n".encode() + rest)
    return client


def break_uploads(node: NodeProcess) -> None:
    for request_line, size in [("POST /v1/batch", 2 * MB), ("PUT /v1/kv/broken", MB)] * 100:
        rest = b'Content-Length: %d\r\n\r\n{"key":"a","value":"%b' % (size + 100, b"x" * size)
        with send(node, request_line, rest) as client:
            client.shutdown(socket.SHUT_WR)
            assert client.recv(1_000)


def read_values(clients: list[socket.socket]) -> None:
    """Read from all at once, until each has had the end of a value."""
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client, selectors.EVENT_READ, [0])
        while selector.get_map():
            ready = selector.select(DEADLINE_S)
            assert ready, "the watchers get nothing more"
            for key, _ in ready:
                data = os.read(key.fd, 1 << 20)
                assert data, "a watcher was disconnected"
                key.data[0] += data.count(b"#")
                if key.data[0] == MB:
                    selector.unregister(key.fileobj)


def test_a_node_of_256_mb_survives_a_thousand_watchers_and_broken_uploads(
    cgroup: Path, many_files: None, make_cluster: MakeCluster
) -> None:
    (node,) = make_cluster(1).nodes
    node.command[:0] = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]
    start_and_wait(node)
    assert read_memory_limit(Path(f"/proc/{node.process.pid}")) == pytest.approx(LIMIT_BYTES, abs=1 << 16)
    for number in range(WARM_VALUES):
        send_request(node, "PUT", f"/v1/kv/warm/{number}", os.urandom(WARM_VALUE_BYTES))
    for number in range(WARM_VALUES):
        send_request(node, "HEAD", f"/v1/kv/warm/{number}")
    with ExitStack() as stack:
        watchers = [stack.enter_context(send(node, "GET /v1/kv/conf?watch")) for _ in range(WATCHERS)]
        for watcher in watchers:
            assert watcher.recv(12) == b"HTTP/1.1 200"
        send_request(node, "PUT", "/v1/kv/conf", b"#" * MB)
        break_uploads(node)  # while no watcher reads
        read_values(watchers)
    node.check_alive()
    assert json.loads(send_request(node, "GET", "/v1/kv?prefix=warm/&count")) == {"count": WARM_VALUES}
    print(f"the node's peak: {node.resident_bytes_peak / MB:.0f} MB")


def test_a_node_of_256_mb_serves_large_redis_reads_and_transactions(
    cgroup: Path, make_cluster: MakeCluster
) -> None:
    (node,) = make_cluster(1).nodes
    (address,) = free_addresses(1)
    host, port = address.split(":")
    node.command[:0] = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]
    node.command += ["--redis-listen", address]
    start_and_wait(node)

    def last_reply(commands: list) -> list:
        with closing(Client(socket.create_connection((host, int(port)), timeout=DEADLINE_S))) as client:
            return client.pipeline(*commands)[-1]

    for first in range(0, 500, 20):
        last_reply([("hset", "pages", field, os.urandom(100_000)) for field in range(first, first + 20)])
    transaction = ["multi", *[("set", number, os.urandom(MB)) for number in range(14)], "exec"]
    with ThreadPoolExecutor(24) as pool:
        assert list(pool.map(lambda _: len(last_reply(["hgetall pages"])), range(24))) == [1_000] * 24
        print(f"the node's peak after the reads: {node.resident_bytes_peak / MB:.0f} MB")
        assert list(pool.map(last_reply, [transaction] * 4)) == [["OK"] * 14] * 4
    node.check_alive()
    print(f"the node's peak: {node.resident_bytes_peak / MB:.0f} MB")


def test_a_node_of_256_mb_keeps_headroom_while_many_clients_write_the_largest_values(
    cgroup: Path, make_cluster: MakeCluster
) -> None:
    (node,) = make_cluster(1).nodes
    node.command[:0] = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs")]
    start_and_wait(node)
    value = os.urandom(1 << 20)
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: send_request(node, "PUT", f"/v1/kv/large/{number}", value), range(128)))
    assert node.resident_bytes_peak < 0.75 * LIMIT_BYTES
