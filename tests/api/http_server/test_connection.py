"""The connection state machine, driven directly over an in-memory transport."""

import asyncio
import gc
import socket
import struct
import weakref
from collections.abc import Callable, Coroutine
from typing import ClassVar

import pytest

from kvgossip.api.http.body_stream import UNREAD_BYTES_MAX, BodyStream
from kvgossip.api.http_server import connection
from kvgossip.api.http_server.connection import (
    HEAD_TIMEOUT_S,
    PIPELINED_BYTES_MAX,
    TRANSITIONS,
    ConnectionState,
)
from kvgossip.api.http_server.head_parser import HEAD_BYTES_MAX, TARGET_BYTES_MAX
from kvgossip.api.server import Connections
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.runtime.transport.websocket import BACKLOG
from tests.api.fast_path_fuzzing import IDLE_ITERATIONS, FakeTransport
from tests.api.server import RunningServer, memory_node, serving
from tests.kernel import needs_tcp_counters
from tests.waiting import DEADLINE_S

LIVEZ = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n"
GET = b"GET /v1/kv/a HTTP/1.1\r\nHost: n\r\n\r\n"


class Client:
    """One connection to a node without a network."""

    def __init__(self, connections: Connections) -> None:
        self._opened_s = asyncio.get_running_loop().time()
        self.transport = FakeTransport()
        self.connection = connections()
        self.connection.connection_made(self.transport)

    async def send(self, *pieces: bytes) -> bytes:
        """Send data, and return the output of the next few event loop iterations."""
        for piece in pieces:
            self.connection.data_received(piece)
        for _ in range(IDLE_ITERATIONS):
            await asyncio.sleep(0)
        return self._take_output()

    async def request(self, *pieces: bytes) -> bytes:
        """Send data, and wait until there is output."""
        for piece in pieces:
            self.connection.data_received(piece)
        async with asyncio.timeout(DEADLINE_S):
            while not self.transport.output:
                await asyncio.sleep(0)
        await asyncio.sleep(0)  # the connection looks for the next request
        return self._take_output()

    def _take_output(self) -> bytes:
        output = bytes(self.transport.output)
        self.transport.output.clear()
        return output

    @property
    def state(self) -> ConnectionState:
        return self.connection._state

    def has_timeout(self, timeout_s: float) -> bool:
        """True if the deadline is ``timeout_s`` after some moment in the life of the connection."""
        now_s = asyncio.get_running_loop().time()
        return self._opened_s + timeout_s <= self.connection._deadline_s <= now_s + timeout_s


def with_node(scenario: Callable[[Connections], Coroutine[object, object, None]]) -> None:
    async def run() -> None:
        node = memory_node()
        await node.start()
        try:
            await scenario(Connections(node))
        finally:
            await node.stop()

    asyncio.run(run())


def test_each_state_has_its_deadline() -> None:
    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        assert client.state is ConnectionState.IDLE
        assert client.has_timeout(client.connection.idle_timeout_s)
        assert await client.send(b"PUT /v1/kv/a?ttl=9 HTTP/1.1\r\n") == b""
        assert client.state is ConnectionState.READING_HEADERS
        assert client.has_timeout(HEAD_TIMEOUT_S)
        assert await client.send(b"Host: n\r\nContent-Length: 2\r\n\r\n") == b""
        assert client.state is ConnectionState.RESPONDING
        assert (await client.request(b"ok" + GET[:9])).startswith(b"HTTP/1.1 201 ")
        assert client.state is ConnectionState.READING_HEADERS
        assert client.has_timeout(HEAD_TIMEOUT_S)
        assert (await client.request(GET[9:])).startswith(b"HTTP/1.1 200 ")
        assert client.state is ConnectionState.IDLE
        half = b"DELETE /v1/kv/a HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\n\r\nx"
        assert (await client.request(half)).startswith(b"HTTP/1.1 204 ")
        assert client.state is ConnectionState.DISCARDING_BODY
        assert client.has_timeout(connection.LINGER_S)
        assert (await client.request(b"x" + GET)).startswith(b"HTTP/1.1 404 ")
        assert (await client.request(GET.replace(b"Host: n", b"Host: n\r\nConnection: close"))) != b""
        assert client.state is ConnectionState.CLOSING
        client.connection.connection_lost(None)
        assert client.state is ConnectionState.LOST
        assert not connections.opened

    with_node(scenario)


def test_watch_enters_stream_state_and_ends_on_client_eof() -> None:
    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        response = await client.request(b"GET /v1/kv?watch HTTP/1.1\r\nHost: n\r\n\r\n")
        while b'"event": "present"' not in response:  # on a busy machine, it follows the head separately
            response += await client.request()
        assert client.state is ConnectionState.STREAMING
        assert connections.count == 0, "it takes the place of no other client"
        assert not client.connection.eof_received()
        client.connection.connection_lost(None)
        await asyncio.sleep(0)

    with_node(scenario)


def test_every_state_can_reach_lost_which_is_final() -> None:
    assert set(TRANSITIONS) == set(ConnectionState)
    assert [state for state, following in TRANSITIONS.items() if ConnectionState.LOST not in following] == [
        ConnectionState.LOST
    ]


def test_partial_first_request_has_deadline() -> None:
    """The deadline must be set before any task has run."""

    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        client.connection.data_received(b"GET /livez HT")
        assert client.state is ConnectionState.READING_HEADERS
        assert client.has_timeout(HEAD_TIMEOUT_S)
        client.connection._deadline_s = 0.0
        client.connection._on_timer()
        assert client.transport.is_closed
        assert client.transport.output == b""
        client.connection.connection_lost(None)

    with_node(scenario)


@pytest.mark.parametrize("part_bytes", [16 << 10, 250_000])
@pytest.mark.parametrize("target", [b"/v1/kv/a", b"/v1/kv/a?ttl=9"])
def test_a_body_never_counts_as_headers(target: bytes, part_bytes: int) -> None:
    """This holds however the body is split, even if no task has run since its head arrived."""
    head = b"PUT %b HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n" % (target, VALUE_BYTES_MAX)
    assert VALUE_BYTES_MAX > HEAD_BYTES_MAX

    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        body = b"v" * VALUE_BYTES_MAX
        parts = [body[at : at + part_bytes] for at in range(0, len(body), part_bytes)]
        assert (await client.request(head, *parts)).startswith(b"HTTP/1.1 201 ")
        client.connection.connection_lost(None)

    with_node(scenario)


def test_excess_pipelining_pauses_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading resumes after the responses are sent, however large the last request was."""
    reading = [True]
    monkeypatch.setattr(FakeTransport, "pause_reading", lambda _: reading.append(False))
    monkeypatch.setattr(FakeTransport, "resume_reading", lambda _: reading.append(True))
    put = b"PUT /v1/kv/b?ttl=9 HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n%b"
    large = put % (2 * PIPELINED_BYTES_MAX, b"v" * 2 * PIPELINED_BYTES_MAX)
    half = b"GET /livez HTTP/1.1\r\nHost: n\r\nKv-Context: " + b"a" * (PIPELINED_BYTES_MAX - 1)

    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        client.connection.data_received(GET)
        client.connection.data_received(GET * 10 + large + half)
        assert reading == [True, False]
        response_count = 0
        while response_count < 12:
            response_count += (await client.request()).count(b"HTTP/1.1 ")
        assert client.state is ConnectionState.READING_HEADERS
        assert reading[-1]
        assert (await client.request(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
        client.connection.connection_lost(None)

    with_node(scenario)


def test_unconsumed_body_pauses_reading() -> None:
    class Source:
        calls: ClassVar[list[str]] = []

        def pause_reading(self) -> None:
            self.calls.append("pause")

        def resume_reading(self) -> None:
            self.calls.append("resume")

    async def read() -> None:
        content = BodyStream(Source())
        content.feed(b"v" * UNREAD_BYTES_MAX)
        assert Source.calls == []
        content.feed(b"v")
        assert Source.calls == ["pause"]
        assert len(await content.readany()) == UNREAD_BYTES_MAX + 1
        assert Source.calls == ["pause", "resume"]

    asyncio.run(read())


def test_a_lost_connection_is_freed_without_the_collector() -> None:
    async def scenario(connections: Connections) -> None:
        client = Client(connections)
        assert await client.request(LIVEZ)
        assert await client.request(GET)
        client.connection.connection_lost(None)
        lost = weakref.ref(client.connection)
        del client
        await asyncio.sleep(0)
        assert lost() is None

    gc.disable()
    try:
        with_node(scenario)
    finally:
        gc.enable()


# -- over a real socket


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"hello\r\n\r\n", 400),
        (b"GET /" + b"a" * TARGET_BYTES_MAX + b" HTTP/1.1\r\nHost: n\r\n\r\n", 414),
        (b"GET / HTTP/1.1\r\n" + b"A: a\r\n" * 200, 431),
        (b"LIST /v1/kv HTTP/1.1\r\nHost: n\r\n\r\n", 501),
    ],
)
def test_parse_error_response_has_cors_headers(
    caplog: pytest.LogCaptureFixture, sent: bytes, status: int
) -> None:
    with serving(memory_node(allow_origin=("https://app.example",))) as server:
        response = server.send_raw(sent)
    assert response.startswith(b"HTTP/1.1 %d " % status)
    assert b"\r\nVary: Origin\r\n" in response
    assert not caplog.records


@needs_tcp_counters
def test_listen_backlog_is_configured(server: RunningServer) -> None:
    """For a listening socket, Linux reports the backlog in the SACK field of TCP_INFO."""
    listening = server.api._listen_socket
    info = listening.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
    with open("/proc/sys/net/core/somaxconn") as file:
        assert struct.unpack_from("=I", info, 28)[0] == min(BACKLOG, int(file.read()))
