"""Slow and malformed HTTP clients get a response or are disconnected, with bounded memory."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import NamedTuple

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import get, put
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

MEMORY_BYTES_MAX = 64 << 20
IDLE_CONNECTIONS = 2_000
CONNECTIONS_PER_KIND = 20

HEAD = b"PUT /v1/kv/hostile HTTP/1.1\r\nHost: n\r\n"


def connect(node: NodeProcess) -> socket.socket:
    host, port = node.api.rsplit(":", 1)
    return socket.create_connection((host, int(port)), timeout=DEADLINE_S)


class BadClient(NamedTuple):
    """Sends ``first``, and then ``then`` repeatedly.

    It expects ``response_count`` responses, of which the first starts with ``response``.
    """

    first: bytes
    then: bytes
    response: bytes
    pause_s: float = 0.5
    response_count: int = 1


CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"
CHUNK = b"4000\r\n" + b"x" * 0x4000 + b"\r\n"
BOTH_LENGTHS = HEAD + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n"
SMUGGLED = b"0\r\n\r\nGET /livez HTTP/1.1\r\nHost: n\r\n\r\n"
PIPELINED = b"GET /v1/kv/big HTTP/1.1\r\nHost: n\r\n\r\n" * 50

BAD_CLIENTS = {
    "silent": BadClient(b"", b"", b"", response_count=0),
    "slow headers": BadClient(HEAD, b"A: b\r\n", b"", response_count=0),
    "headers without an end": BadClient(
        HEAD, b"A: " + b"a" * 5_000 + b"\r\n", b"HTTP/1.1 431 ", pause_s=0.01
    ),
    "slow body": BadClient(HEAD + b"Content-Length: 1000\r\n\r\n", b"x", b"HTTP/1.1 408 "),
    "body that stops": BadClient(HEAD + b"Content-Length: 1000\r\n\r\nx", b"", b"HTTP/1.1 408 "),
    "body too large": BadClient(HEAD + b"Content-Length: 99999999999\r\n\r\n", CHUNK, b"HTTP/1.1 413 ", 0.01),
    "endless chunks": BadClient(CHUNKED, CHUNK, b"HTTP/1.1 413 ", pause_s=0.01),
    "slow chunks": BadClient(CHUNKED, b"1\r\nx\r\n", b"HTTP/1.1 408 "),
    "both lengths": BadClient(BOTH_LENGTHS + SMUGGLED, b"", b"HTTP/1.1 400 "),
    "two lengths": BadClient(
        HEAD + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello!", b"", b"HTTP/1.1 400 "
    ),
    "no HTTP": BadClient(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n", b"", b"HTTP/1.1 400 "),
    "pipelining": BadClient(PIPELINED, b"", b"HTTP/1.1 200 ", response_count=50),
}


def run_until_closed(node: NodeProcess, client: BadClient) -> bytes:
    """Return the bytes that the node sent before it closed the connection."""
    received = bytearray()

    def step() -> bool:
        try:
            part = raw.recv(1 << 20)
        except TimeoutError:
            with suppress(ConnectionError, TimeoutError):  # it may have answered and hung up
                raw.sendall(client.then)
            return False
        received.extend(part)
        return not part

    with connect(node) as raw, suppress(ConnectionError):
        raw.sendall(client.first)
        raw.settimeout(client.pause_s)
        until(step, "the node closes the connection", pause_s=0.0)
    return bytes(received)


@pytest.fixture
def node(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> NodeProcess:
    monkeypatch.setenv(
        "KVGOSSIP_TUNING_CONNECTION_IDLE_MS", "5000"
    )  # else silent clients stay for two minutes
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    assert put(node, "k", "v").status == 201
    assert put(node, "big", "v" * 100_000).status == 201
    return node


class NodeMonitor:
    """Checks that a normal read succeeds, and tracks the node's memory growth."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self.initial_bytes = node.resident_bytes
        self.grown_bytes = 0

    def sample(self) -> None:
        assert get(self._node, "k").body == b"v"
        self.grown_bytes = max(self.grown_bytes, self._node.resident_bytes - self.initial_bytes)


def test_bad_clients_get_a_response_or_are_closed_with_bounded_memory(node: NodeProcess) -> None:
    """All kinds run at once, each on ``CONNECTIONS_PER_KIND`` connections."""
    monitor = NodeMonitor(node)
    with ThreadPoolExecutor(len(BAD_CLIENTS) * CONNECTIONS_PER_KIND) as pool:
        runs = {
            kind: [pool.submit(run_until_closed, node, client) for _ in range(CONNECTIONS_PER_KIND)]
            for kind, client in BAD_CLIENTS.items()
        }

        def have_all_ended() -> bool:
            monitor.sample()
            return all(run.done() for kind in runs for run in runs[kind])

        monitor.sample()
        assert not all(run.done() for run in runs["slow headers"]), "the read has waited for slow clients"
        until(have_all_ended, "all connections are closed", pause_s=0.2)
    for kind, client in BAD_CLIENTS.items():
        for received in (run.result() for run in runs[kind]):
            assert received.startswith(client.response), f"{kind}: {received[:80]!r}"
            assert len(re.findall(rb"HTTP/1\.1 \d", received)) == client.response_count, (
                f"{kind}: {received[:300]!r}"
            )
    assert get(node, "hostile").status == 404  # nothing of it was stored
    print(f"memory {monitor.grown_bytes / (1 << 20):.1f} MB")
    assert monitor.grown_bytes < MEMORY_BYTES_MAX


def test_two_thousand_idle_connections_are_closed_and_memory_is_bounded(node: NodeProcess) -> None:
    monitor = NodeMonitor(node)
    with ExitStack() as stack:
        sockets = [stack.enter_context(connect(node)) for _ in range(IDLE_CONNECTIONS)]
        for number, raw in enumerate(sockets):  # half of them send a partial request
            with suppress(ConnectionError):
                if number % 2:
                    raw.sendall(b"GET /livez HTTP/1.1\r\nHo")

        def are_all_closed() -> bool:
            monitor.grown_bytes = max(monitor.grown_bytes, node.resident_bytes - monitor.initial_bytes)
            sockets[:] = [raw for raw in sockets if not is_closed(raw)]
            return not sockets

        until(are_all_closed, "all connections are closed", pause_s=0.2)
        print(f"memory {monitor.grown_bytes / (1 << 20):.1f} MB")
    monitor.sample()
    assert monitor.grown_bytes < MEMORY_BYTES_MAX


def is_closed(raw: socket.socket) -> bool:
    raw.setblocking(False)
    try:
        while raw.recv(65_536):
            pass
    except BlockingIOError:
        return False
    except ConnectionError:
        pass
    return True
