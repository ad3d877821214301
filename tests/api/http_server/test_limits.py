"""Connections: deadlines and limits that hold against broken and hostile clients."""

import select
import socket

import pytest

from kvgossip.api.http.body import BODY_TIMEOUT_S
from kvgossip.api.http_server import connection, head_parser, response_writer
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.runtime.listeners.limits import limit_connections
from tests.waiting import DEADLINE_S, until


def test_a_half_sent_request_has_at_most_15_seconds() -> None:
    assert connection.HEAD_TIMEOUT_S <= 15
    assert BODY_TIMEOUT_S + connection.LINGER_S <= 15


@pytest.mark.slow
@pytest.mark.parametrize(
    "part", [b"G", b"GET /v1/kv/a HTTP/1.1\r\nHost: n\r\n", b"GET /livez HTTP/1.1\r\nHo"]
)
def test_half_sent_headers_are_closed(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, part: bytes
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.2)
    assert server.send_raw(part) == b""


def test_partial_head_after_complete_request_times_out(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.2)
    response = server.send_raw(b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\nGET /livez HT")
    assert response.startswith(b"HTTP/1.1 200 ")
    assert response.endswith(b"ok\n")


def test_a_trickle_does_not_extend_the_deadline(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.3)

    def is_closed() -> bool:
        try:
            sock.sendall(b"b")
            if not select.select([sock], [], [], 0.05)[0]:
                return False
            assert sock.recv(100) == b"", "the deadline ends the request, not a limit on its size"
        except ConnectionError:
            pass
        return True

    with server.open_with(b"GET /livez HTTP/1.1\r\nA: ") as sock:
        until(is_closed, "the node closes the connection", pause_s=0)


def test_pipelined_responses_are_in_order(server: RunningServer) -> None:
    for number in range(3):
        server.put(f"/v1/kv/pipeline{number}", b"<%d>" % number)
    requests = [b"GET /v1/kv/pipeline%d HTTP/1.1\r\nHost: n\r\n\r\n" % (i % 3) for i in range(60)]
    last = b"GET /livez HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n"
    response = server.send_raw(b"".join(requests) + last)
    counts = [response.count(b"<%d>" % number) for number in range(3)]
    assert counts == [20, 20, 20]
    assert response.index(b"<0>") < response.index(b"<1>") < response.index(b"<2>")


def test_a_target_over_the_limit_is_414(server: RunningServer) -> None:
    response = server.send_raw(
        b"GET /v1/kv/" + b"a" * head_parser.TARGET_BYTES_MAX + b" HTTP/1.1\r\nHost: n\r\n\r\n"
    )
    assert b" 414 " in response.split(b"\r\n")[0]
    assert b"/problems/target-too-long" in response


@pytest.mark.parametrize(
    "headers",
    [
        b"A: " + b"a" * (head_parser.HEADER_BYTES_MAX + 1),
        b"A: a\r\n" * 200,
        b"\r\n".join(b"A%d: " % i + b"a" * 60_000 for i in range(3)),
        b"a" * head_parser.HEADER_BYTES_MAX + b": a",
    ],
)
def test_headers_over_the_limit_are_431(server: RunningServer, headers: bytes) -> None:
    response = server.send_raw(b"GET /v1/kv/a HTTP/1.1\r\nHost: n\r\n" + headers)
    assert b" 431 " in response.split(b"\r\n")[0]
    assert b"/problems/headers-too-large" in response


@pytest.mark.parametrize(
    "request_line",
    [b"\x16\x03\x01", b"GET / HTTP/9.9", b"\r\n\r\n\x00"],
)
def test_non_http_input_is_400_and_closed(server: RunningServer, request_line: bytes) -> None:
    response = server.send_raw(request_line + b"\r\nHost: n\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 400 ")
    assert b"application/problem+json" in response


@pytest.mark.parametrize("request_line", [b"GET /livez HTTP/2.0", b"GET /livez"])
def test_another_http_version_is_505(server: RunningServer, request_line: bytes) -> None:
    response = server.send_raw(request_line + b"\r\nHost: n\r\n\r\n")
    assert b" 505 " in response.split(b"\r\n")[0]


def test_tunnels_and_upgrades_are_not_opened(server: RunningServer) -> None:
    assert b" 404 " in server.send_raw(b"CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\nabc").split(b"\r\n")[0]
    upgrade = b"GET /livez HTTP/1.1\r\nHost: n\r\nConnection: upgrade, close\r\nUpgrade: websocket\r\n\r\n"
    assert server.send_raw(upgrade).startswith(b"HTTP/1.1 200 ")


def test_connections_over_the_limit_are_503(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_connections(monkeypatch, 3)
    with serving(memory_node()) as server:
        sockets = [socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) for _ in range(3)]
        for sock in sockets:  # a response proves that the connection is counted
            sock.sendall(b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n")
            assert sock.recv(12) == b"HTTP/1.1 200"
        response = server.send_raw(b"")
        assert response.startswith(b"HTTP/1.1 503 ")
        assert b"/problems/too-many-connections" in response
        for sock in sockets:
            sock.close()
        last = b"GET /livez HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n"
        until(lambda: server.send_raw(last).startswith(b"HTTP/1.1 200"))


@pytest.mark.slow
def test_client_that_never_reads_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_writer, "WRITE_TIMEOUT_S", 0.3)
    with serving(memory_node()) as server:
        server.put("/v1/kv/big", b"x" * (1 << 20))
        with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            sock.sendall(b"GET /v1/kv/big HTTP/1.1\r\nHost: n\r\n\r\n" * 20)
            until(lambda: server.node.measures.requests["/v1/kv/", "GET", 200], "the node responds")
            until(lambda: server.api.connection_count == 0, "the client is disconnected")


def test_closing_lets_a_request_in_flight_finish() -> None:
    node = memory_node()
    with serving(node) as server:
        sock = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
        sock.sendall(
            b"PUT /v1/kv/last HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        assert sock.recv(100).startswith(b"HTTP/1.1 100 ")
        sock.sendall(b"ok")
    with sock:
        assert read_to_end(sock).startswith(b"HTTP/1.1 201 ")


def test_a_bug_in_a_handler_is_a_problem_document(monkeypatch: pytest.MonkeyPatch) -> None:
    node = memory_node()
    with serving(node) as server:
        server.put("/v1/kv/a", b"x")
        monkeypatch.setattr(node.replica.rows, "read", None)
        monkeypatch.setattr(node.replica.rows, "read_many", None)
        response = server.get("/v1/kv/a")
        assert (response.status, response.problem) == (500, "internal-error")
        assert server.get("/livez").status == 200
