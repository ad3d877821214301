"""The API over TLS on both event loops: no response is lost, and all limits still apply."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator
from hashlib import sha256
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import uvloop

from kvgossip.api.http_server import connection, response_writer
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.runtime.listeners import lingering_close
from kvgossip.runtime.listeners.connection_limits import ConnectionLimits
from kvgossip.runtime.listeners.lingering_close import LingeringClose
from kvgossip.runtime.transport.tcp import Progress
from kvgossip.security.tls import contexts
from tests.api.fast_path_fuzzing import FakeTransport
from tests.api.http_server.shutdown import begin_blocked_shutdown
from tests.api.server import RunningServer, memory_node, read_to_end, round_trip, serving
from tests.other_host import from_another_host
from tests.runtime.listeners.limits import limit_connections
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S, until

LIVEZ = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
LOOPS = {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}


@pytest.fixture(scope="module", params=LOOPS)
def make_loop(request: pytest.FixtureRequest) -> Callable[[], asyncio.AbstractEventLoop]:
    return LOOPS[request.param]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("tls")
    write_authority(directory)
    write_certificate(directory / "node.pem")
    return directory


@pytest.fixture(scope="module")
def secured(directory: Path, make_loop: Callable[[], asyncio.AbstractEventLoop]) -> Iterator[RunningServer]:
    with serving(memory_node(tls_cert=directory / "node.pem"), make_loop) as server:
        yield server


@pytest.fixture
def context(directory: Path) -> ssl.SSLContext:
    """A client context with full certificate verification."""
    return ssl.create_default_context(cafile=directory / "one-ca.pem")


def dial(server: RunningServer, context: ssl.SSLContext) -> ssl.SSLSocket:
    raw = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
    return context.wrap_socket(raw, server_hostname="localhost")


def test_values_are_written_and_read_over_a_kept_connection(
    secured: RunningServer, context: ssl.SSLContext
) -> None:
    client = HTTPSConnection("localhost", secured.port, timeout=DEADLINE_S, context=context)
    big = bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    for key, value in (("small", b"a"), ("big", big)):
        client.request("PUT", f"/v1/kv/{key}", value)
        written = client.getresponse()
        assert written.status in (201, 204)
        assert written.read() == b""
        client.request("GET", f"/v1/kv/{key}")
        assert client.getresponse().read() == value
    client.close()


def test_plaintext_is_served_to_the_own_host(secured: RunningServer) -> None:
    assert secured.call("PUT", "/v1/kv/tunneled", b"x").status in (201, 204)


def test_plaintext_request_error_suggests_https(secured: RunningServer) -> None:
    with from_another_host():
        response = secured.call("PUT", "/v1/kv/plain", b"x" * 100_000)
    assert response.status == 400
    assert "https://" in str(response.json()["detail"])


def test_allow_mode_serves_tls_and_plaintext(directory: Path, context: ssl.SSLContext) -> None:
    node = memory_node(tls="allow", tls_cert=directory / "node.pem")
    with from_another_host(), serving(node) as server, dial(server, context) as secured:
        assert server.get("/livez").status == 200
        assert round_trip(secured, LIVEZ).startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize("size", [VALUE_BYTES_MAX + 1, 20 * VALUE_BYTES_MAX])
def test_response_to_oversized_body_is_delivered(
    secured: RunningServer, context: ssl.SSLContext, size: int
) -> None:
    head = f"PUT /v1/kv/large HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n".encode()
    with dial(secured, context) as sock:
        sock.sendall(head + b"x" * (VALUE_BYTES_MAX + 1))
        assert read_to_end(sock).startswith(b"HTTP/1.1 413 ")


def test_close_shuts_down_tls_without_reset(secured: RunningServer, context: ssl.SSLContext) -> None:
    with dial(secured, context) as sock:
        last = round_trip(sock, LIVEZ.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
        assert last.endswith(b"ok\n")
        sock.sendall(LIVEZ)  # races with the close
        assert sock.recv(100) == b""
        sock.unwrap()  # raises if the other side has not ended TLS too


def test_half_sent_headers_are_closed(
    secured: RunningServer, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.2)
    with dial(secured, context) as sock:
        assert round_trip(sock, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n") == b""


def test_shutdown_lets_slow_reader_finish_response(
    directory: Path,
    context: ssl.SSLContext,
    make_loop: Callable[[], asyncio.AbstractEventLoop],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = memory_node(tls_cert=directory / "node.pem")
    with serving(node, make_loop) as server, dial(server, context) as other, dial(server, context) as slow:
        head = b"PUT /v1/kv/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % VALUE_BYTES_MAX
        assert round_trip(other, head + b"x" * VALUE_BYTES_MAX).startswith(b"HTTP/1.1 201 ")
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        for opened in server.api._connections.opened:  # keep the response out of kernel buffers
            assert opened._transport is not None
            opened._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)
        slow.sendall(b"GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n\r\n")
        requests = node.measures.requests
        until(lambda: requests["/v1/kv/", "GET", 200] == 1)
        stopping = begin_blocked_shutdown(server, monkeypatch)
        response = read_to_end(slow)
        stopping.result(DEADLINE_S)
    assert response.endswith(b"\r\n\r\n" + b"x" * VALUE_BYTES_MAX)


def test_client_connected_before_listener_closes_gets_response(
    directory: Path,
    context: ssl.SSLContext,
    make_loop: Callable[[], asyncio.AbstractEventLoop],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client has not started its handshake when the listener closes."""
    for name in ("SHUTDOWN_LINGER_S", "SHUTDOWN_TIMEOUT_S"):  # on a busy host, a handshake takes longer
        monkeypatch.setattr(f"kvgossip.runtime.listeners.listener.{name}", DEADLINE_S)

    def handshake_and_request(raw: socket.socket) -> bytes:
        with context.wrap_socket(raw, server_hostname="localhost") as client:
            return round_trip(client, LIVEZ)

    async def connect_and_stop() -> bytes:
        raw = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
        _, response = await asyncio.gather(server.api.close(), asyncio.to_thread(handshake_and_request, raw))
        return response

    node = memory_node(tls_cert=directory / "node.pem")
    with serving(node, make_loop) as server:
        loop = server.loop
        response = asyncio.run_coroutine_threadsafe(connect_and_stop(), loop).result(DEADLINE_S)
        assert response.startswith(b"HTTP/1.1 200 ")


def test_close_waits_until_all_data_is_acknowledged(monkeypatch: pytest.MonkeyPatch) -> None:
    samples = iter([(10, True), (20, True), (30, False)])

    def read_progress(sock: object) -> Progress:
        acked, has_unacked_data = next(samples)
        return Progress(bytes_received=1, bytes_acked=acked, has_unacked_data=has_unacked_data)

    class Encrypted(FakeTransport):
        def can_write_eof(self) -> bool:
            return False

    async def main() -> None:
        closing = LingeringClose(Encrypted(), linger_s=5.0)
        assert [closing.poll_unsent() for _ in range(3)] == [True, True, False]
        closing.stop()

    monkeypatch.setattr(lingering_close.tcp, "read_progress", read_progress)
    asyncio.run(main())


@pytest.mark.slow
def test_a_client_that_does_not_read_loses_the_connection(
    directory: Path,
    context: ssl.SSLContext,
    monkeypatch: pytest.MonkeyPatch,
    make_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    monkeypatch.setattr(response_writer, "WRITE_TIMEOUT_S", 0.2)
    node = memory_node(tls_cert=directory / "node.pem")
    with serving(node, make_loop) as server, dial(server, context) as sock:
        head = b"PUT /v1/kv/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % VALUE_BYTES_MAX
        assert round_trip(sock, head + b"x" * VALUE_BYTES_MAX).startswith(b"HTTP/1.1 201 ")
        sock.sendall(b"GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n\r\n" * 40)
        until(lambda: server.api.connection_count == 0)
        assert node.measures.requests["/v1/kv/", "GET", 200] < 40


def test_connections_over_the_limit_are_503(
    directory: Path, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_connections(monkeypatch, 2)
    with serving(memory_node(tls_cert=directory / "node.pem")) as server:
        sockets = [dial(server, context) for _ in range(2)]
        assert all(round_trip(sock, LIVEZ).startswith(b"HTTP/1.1 200 ") for sock in sockets)
        with dial(server, context) as third:
            assert read_to_end(third).startswith(b"HTTP/1.1 503 ")
        for sock in sockets:
            sock.close()


def test_more_clients_than_the_minimum_may_wait_for_a_handshake(
    directory: Path, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.runtime.listeners.listener.HANDSHAKES_MIN", 1)
    monkeypatch.setattr("kvgossip.runtime.listeners.listener.HEAD_TIMEOUT_S", 2 * DEADLINE_S)
    monkeypatch.setattr(ConnectionLimits, "has_room", lambda _: True)
    with (
        serving(memory_node(tls_cert=directory / "node.pem")) as server,
        socket.create_connection(("127.0.0.1", server.port), DEADLINE_S) as waiting,
        dial(server, context) as later,
    ):
        assert round_trip(later, LIVEZ).startswith(b"HTTP/1.1 200 ")
        with context.wrap_socket(waiting, server_hostname="localhost") as earlier:
            assert round_trip(earlier, LIVEZ).startswith(b"HTTP/1.1 200 ")


def test_idle_connection_is_closed_cleanly(directory: Path, context: ssl.SSLContext) -> None:
    with serving(memory_node(tls_cert=directory / "node.pem")) as server, dial(server, context) as sock:
        assert round_trip(sock, LIVEZ).startswith(b"HTTP/1.1 200 ")
        (opened,) = server.api._connections.opened
        until(lambda: server.in_loop(lambda: opened._state is connection.IDLE), "the connection is idle")
        opened._deadline_s = 0.0
        server.in_loop(opened._on_timer)
        assert sock.recv(100) == b""


@pytest.mark.slow
def test_renewed_certificate_is_served_without_dropping_connections(
    directory: Path, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(contexts, "POLL_INTERVAL_S", 0.05)
    path = write_certificate(directory / "renewed.pem")
    with serving(memory_node(tls_cert=path)) as server, dial(server, context) as old:
        before = fingerprint(old)
        write_certificate(path)

        def is_renewed() -> bool:
            with dial(server, context) as new:
                return fingerprint(new) != before

        until(is_renewed)
        assert round_trip(old, LIVEZ).startswith(b"HTTP/1.1 200 ")


def fingerprint(sock: ssl.SSLSocket) -> bytes:
    certificate = sock.getpeercert(binary_form=True)
    assert certificate is not None
    return sha256(certificate).digest()
