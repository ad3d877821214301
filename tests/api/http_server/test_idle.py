"""Keep-alive, idle timeouts, eviction and half-close, none of which may reset a request."""

import asyncio
import json
import re
import socket
from collections.abc import Iterator

import pytest

from kvgossip.api import server as api_server
from kvgossip.api.http import response as keep_alive
from kvgossip.api.http_server import connection
from kvgossip.api.http_server.connection import Connection
from kvgossip.config import VALUE_BYTES_MAX, Tuning
from kvgossip.runtime.event_loop import _loop_factory
from tests.api.http_server.shutdown import begin_blocked_shutdown
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.runtime.listeners.limits import limit_connections
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

GET = b"GET /v1/kv/missing HTTP/1.1\r\nHost: n\r\n\r\n"
LIVEZ = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n"
PUT = b"PUT /v1/kv/%b HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\n\r\n"
LOAD_BALANCER_S = 75


@pytest.fixture(scope="module", autouse=True)
def production_event_loop() -> Iterator[None]:
    """The other tests run on asyncio's own loop, which closes connections a little differently."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "new_event_loop", _loop_factory())
        yield


def dial(server: RunningServer) -> socket.socket:
    return socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)


def round_trip(sock: socket.socket, request: bytes = GET) -> bytes:
    sock.sendall(request)
    return sock.recv(65_536)


def only_connection(server: RunningServer) -> Connection:
    """Wait until exactly one connection is left, and return it."""
    open_now = server.api._connections._active
    until(lambda: len(open_now) == 1)
    return next(iter(open_now))


# -- Keep-Alive headers


@pytest.mark.parametrize(
    "request_line", [b"GET /v1/kv/a", b"PUT /v1/kv/a", b"GET /livez", b"GET /nowhere", b"GET /v1/backup"]
)
def test_advertised_idle_timeout_exceeds_load_balancer_timeout(
    server: RunningServer, request_line: bytes
) -> None:
    length = b"Content-Length: 0\r\n" if request_line.startswith(b"PUT") else b""
    with dial(server) as sock:
        response = round_trip(sock, request_line + b" HTTP/1.1\r\nHost: n\r\n" + length + b"\r\n")
    match = re.search(rb"\r\nConnection: keep-alive\r\nKeep-Alive: timeout=(\d+)\r\n", response)
    assert match is not None
    assert int(match[1]) == Tuning().connection_idle_ms // 1_000 > LOAD_BALANCER_S


def test_final_response_has_no_keep_alive(server: RunningServer) -> None:
    for target in (b"/v1/kv/a", b"/v1/backup"):
        response = server.send_raw(b"GET " + target + b" HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n")
        assert b"\r\nConnection: close\r\n" in response
        assert b"Keep-Alive" not in response


def test_a_stream_without_chunks_ends_with_its_connection(server: RunningServer) -> None:
    request = b"GET /v1/backup HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"
    assert b"Keep-Alive" not in server.send_raw(request)


# -- idle timeout


@pytest.fixture
def short_lived(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    monkeypatch.setattr(keep_alive, "GRACE_S", 0.2)
    with serving(memory_node(tuning=Tuning(connection_idle_ms=1))) as server:
        yield server


@cases("before", [b"", GET, LIVEZ, PUT % b"a" + b"ok"], quick=2)
def test_idle_connection_is_closed_after_timeout(short_lived: RunningServer, before: bytes) -> None:
    with short_lived.open_with(before) as sock:
        assert read_to_end(sock).count(b"HTTP/1.1 ") == bool(before)


def test_header_timeout_does_not_apply_to_idle_connection(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.1)
    with dial(server) as unused, dial(server) as used:
        assert round_trip(used).startswith(b"HTTP/1.1 ")
        assert server.send_raw(GET + b"GET /v1/kv/a HT").count(b"HTTP/1.1 ") == 1  # made later, and closed
        assert round_trip(unused).startswith(b"HTTP/1.1 ")
        assert round_trip(used).startswith(b"HTTP/1.1 ")


def test_request_received_at_idle_deadline_is_served(server: RunningServer) -> None:
    with dial(server) as sock:
        round_trip(sock)

        def expire() -> None:
            opened = only_connection(server)
            opened._deadline_s = 0.0
            sock.sendall(GET)
            opened._on_timer()

        server.in_loop(expire)
        assert sock.recv(12).startswith(b"HTTP/1.1 ")


def test_request_racing_with_close_causes_no_reset(server: RunningServer) -> None:
    with dial(server) as sock:
        round_trip(sock)

        def close() -> None:
            sock.sendall(GET)
            only_connection(server).begin_lingering_close()

        server.in_loop(close)
        assert sock.recv(1) == b""
        sock.sendall(GET)
        assert sock.recv(1) == b""


# -- eviction at the connection limit


def test_longest_idle_connection_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_connections(monkeypatch, 3)
    monkeypatch.setattr(api_server, "RECLAIM_AFTER_S", 0.0)
    with serving(memory_node()) as server, dial(server) as busy, dial(server) as old, dial(server) as young:
        busy.sendall(PUT % b"a" + b"o")
        assert round_trip(old).startswith(b"HTTP/1.1 404 ")
        used_s = server.in_loop(server.loop.time)
        until(lambda: server.in_loop(server.loop.time) > used_s, "the clock of the loop has advanced")
        assert round_trip(young).startswith(b"HTTP/1.1 404 ")
        with dial(server) as new:
            assert round_trip(new).startswith(b"HTTP/1.1 404 ")
            assert old.recv(1) == b""
            assert round_trip(young).startswith(b"HTTP/1.1 404 ")
            busy.sendall(b"k")
            assert busy.recv(12) == b"HTTP/1.1 201"


# -- when the node stops


def test_shutdown_serves_received_requests_and_awaits_partial_body() -> None:
    with (
        serving(memory_node()) as server,
        dial(server) as idle,
        dial(server) as requesting,
        dial(server) as sending,
    ):
        for sock in (idle, requesting, sending):
            round_trip(sock, LIVEZ)
        sending.sendall(PUT % b"a" + b"o")
        until(lambda: server.node.measures.requests["/livez", "GET", 200] >= 3)
        loop = server.api._acceptor.get_loop()

        async def stop() -> None:
            requesting.sendall(LIVEZ)
            closing = asyncio.create_task(server.api.close())
            await asyncio.sleep(0)
            sending.sendall(b"k")
            await closing

        asyncio.run_coroutine_threadsafe(stop(), loop).result(DEADLINE_S)
        assert idle.recv(1) == b""
        for sock, status in ((requesting, b"200"), (sending, b"201")):
            response = read_to_end(sock)
            assert response.startswith(b"HTTP/1.1 " + status)
            assert b"\r\nConnection: close\r\n" in response


def test_shutdown_lets_slow_reader_finish_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with serving(memory_node()) as server, dial(server) as slow:
        server.put("/v1/kv/big", b"x" * VALUE_BYTES_MAX)
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        round_trip(slow, LIVEZ)
        opened = only_connection(server)
        requests, count = server.node.measures.requests, 0

        def has_unsent() -> bool:
            return server.in_loop(lambda: opened.has_unsent)

        while not has_unsent():
            slow.sendall(GET.replace(b"missing", b"big"))
            count += 1
            until(lambda count=count: requests["/v1/kv/", "GET", 200] >= count or has_unsent())
        stopping = begin_blocked_shutdown(server, monkeypatch)
        output = read_to_end(slow)
        stopping.result(DEADLINE_S)
    responses = output.split(b"HTTP/1.1 200 ")[1:]
    assert responses
    assert all(response.endswith(b"\r\n\r\n" + b"x" * VALUE_BYTES_MAX) for response in responses)


# -- clients that close their sending side


def send_and_half_close(server: RunningServer, data: bytes) -> bytes:
    """Send ``data``, half-close the connection, and return all output."""
    with dial(server) as sock:
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)
        return read_to_end(sock)


@pytest.mark.parametrize(
    ("sent", "statuses"),
    [
        (GET, ["404"]),
        (LIVEZ, ["200"]),
        (PUT % b"half-closed" + b"ok", ["201"]),
        (LIVEZ + GET + LIVEZ, ["200", "404", "200"]),
        (LIVEZ + b"GET /livez HT", ["200"]),
        (b"", []),
        (b"GET /livez HT", []),
    ],
)
def test_half_closed_client_receives_all_responses(
    server: RunningServer, sent: bytes, statuses: list[str]
) -> None:
    server.call("DELETE", "/v1/kv/half-closed")
    output = send_and_half_close(server, sent).decode()
    assert re.findall(r"HTTP/1.1 (\d+)", output) == statuses


def test_half_closed_client_receives_complete_batch_response(server: RunningServer) -> None:
    lines = b"".join(json.dumps({"op": "get", "key": f"k{number}"}).encode() + b"\n" for number in range(500))
    output = send_and_half_close(
        server, b"POST /v1/batch HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n%b" % (len(lines), lines)
    )
    assert output.count(b'"status":404') >= 500


def test_a_body_that_ends_too_early_is_400_and_stores_nothing(server: RunningServer) -> None:
    output = send_and_half_close(server, PUT % b"cut-off" + b"o")
    assert output.startswith(b"HTTP/1.1 400 ")
    assert b"body was complete" in output
    assert server.get("/v1/kv/cut-off").status == 404


def test_truncation_of_unused_body_is_harmless(
    server: RunningServer, caplog: pytest.LogCaptureFixture
) -> None:
    output = send_and_half_close(server, (PUT % b"cut-off" + b"o").replace(b"PUT", b"DELETE"))
    assert output.startswith(b"HTTP/1.1 204 ")
    assert not caplog.records


def test_event_stream_ends_on_disconnect(server: RunningServer) -> None:
    assert b"text/event-stream" in send_and_half_close(
        server, b"GET /v1/cluster/events HTTP/1.1\r\nHost: n\r\n\r\n"
    )
    until(lambda: not server.api.connection_count)
