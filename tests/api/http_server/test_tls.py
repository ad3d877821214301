"""The API under TLS, on both event loops: no answer is lost, and every limit holds as without it."""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from hashlib import sha256
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import uvloop

from kvgossip.api.http_server import connection
from kvgossip.config import VALUE_BYTES_MAX, Tuning
from kvgossip.runtime.listeners import lingering_close as closing_module
from kvgossip.runtime.listeners.lingering_close import Closing
from kvgossip.runtime.transport.tcp import Progress
from kvgossip.security.tls import contexts as port_tls
from tests.api.fast_path_fuzzing import Wire
from tests.api.server import TIMEOUT_S, Served, memory_node, read_to_end, serving
from tests.runtime.peers import until
from tests.security.certificates import write_authority, write_certificate

LIVEZ = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
LOOPS = {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}


@pytest.fixture(scope="module", params=LOOPS)
def make_loop(request: pytest.FixtureRequest) -> Callable[[], asyncio.AbstractEventLoop]:
    return LOOPS[request.param]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("tls")
    write_authority(folder)
    write_certificate(folder / "node.pem")
    return folder


@pytest.fixture(scope="module")
def secured(folder: Path, make_loop: Callable[[], asyncio.AbstractEventLoop]) -> Iterator[Served]:
    with serving(memory_node(tls_cert=folder / "node.pem"), make_loop) as served:
        yield served


@pytest.fixture
def context(folder: Path) -> ssl.SSLContext:
    """That of a client which checks everything."""
    return ssl.create_default_context(cafile=folder / "one-ca.pem")


def dial(served: Served, context: ssl.SSLContext) -> ssl.SSLSocket:
    raw = socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S)
    return context.wrap_socket(raw, server_hostname="localhost")


def ask(sock: socket.socket, request: bytes) -> bytes:
    sock.sendall(request)
    return sock.recv(65_536)


def test_values_are_written_and_read_over_a_kept_connection(secured: Served, context: ssl.SSLContext) -> None:
    client = HTTPSConnection("localhost", secured.port, timeout=TIMEOUT_S, context=context)
    big = bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    for key, value in (("small", b"a"), ("big", big)):
        client.request("PUT", f"/v1/kv/{key}", value)
        written = client.getresponse()
        assert written.status in (201, 204)
        assert written.read() == b""
        client.request("GET", f"/v1/kv/{key}")
        assert client.getresponse().read() == value
    client.close()


def test_a_request_without_tls_is_told_to_write_https(secured: Served) -> None:
    answer = secured.call("PUT", "/v1/kv/plain", b"x" * 100_000)
    assert answer.status == 400
    assert "https://" in str(answer.json()["detail"])


def test_while_a_cluster_changes_over_both_are_served(folder: Path, context: ssl.SSLContext) -> None:
    node = memory_node(tls="allow", tls_cert=folder / "node.pem")
    with serving(node) as served, dial(served, context) as secured:
        assert served.get("/livez").status == 200
        assert ask(secured, LIVEZ).startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize("size", [VALUE_BYTES_MAX + 1, 20 * VALUE_BYTES_MAX])
def test_the_answer_to_a_body_that_is_too_large_is_not_lost(
    secured: Served, context: ssl.SSLContext, size: int
) -> None:
    head = f"PUT /v1/kv/large HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n".encode()
    with dial(secured, context) as sock:
        sock.sendall(head + b"x" * (VALUE_BYTES_MAX + 1))
        assert read_to_end(sock).startswith(b"HTTP/1.1 413 ")


def test_the_end_of_a_connection_is_the_end_of_tls_and_no_reset(
    secured: Served, context: ssl.SSLContext
) -> None:
    with dial(secured, context) as sock:
        last = ask(sock, LIVEZ.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
        assert last.endswith(b"ok\n")
        sock.sendall(LIVEZ)  # it crosses the end
        assert sock.recv(100) == b""
        sock.unwrap()  # raises if the other side has not ended TLS too


def test_half_sent_headers_are_closed(
    secured: Served, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.2)
    with dial(secured, context) as sock:
        assert ask(sock, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n") == b""


def test_an_answer_that_a_client_still_reads_when_the_node_stops_comes_whole(
    folder: Path, context: ssl.SSLContext, make_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    node = memory_node(tls_cert=folder / "node.pem")
    with serving(node, make_loop) as served, dial(served, context) as other, dial(served, context) as slow:
        head = b"PUT /v1/kv/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % VALUE_BYTES_MAX
        assert ask(other, head + b"x" * VALUE_BYTES_MAX).startswith(b"HTTP/1.1 201 ")
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        for opened in served.api._connections.opened:  # so that the kernels do not hold all of it
            assert opened._transport is not None
            opened._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)
        slow.sendall(b"GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n\r\n")
        requests = node.measures.requests
        asyncio.run(until(lambda: requests["/v1/kv/", "GET", 200] == 1))
        loop = served.loop
        stopping = asyncio.run_coroutine_threadsafe(served.api.close(), loop)
        time.sleep(0.4)  # longer than the node waits for clients that have read everything
        assert not stopping.done()
        answer = read_to_end(slow)
        stopping.result(TIMEOUT_S)
    assert answer.endswith(b"\r\n\r\n" + b"x" * VALUE_BYTES_MAX)


def test_a_client_that_was_connected_when_the_listener_closes_is_answered(
    folder: Path, context: ssl.SSLContext, make_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    """It has not begun its handshake then."""

    def speak(raw: socket.socket) -> bytes:
        with context.wrap_socket(raw, server_hostname="localhost") as client:
            return ask(client, LIVEZ)

    async def connect_and_stop() -> bytes:
        raw = socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S)
        _, answer = await asyncio.gather(served.api.close(), asyncio.to_thread(speak, raw))
        return answer

    node = memory_node(tls_cert=folder / "node.pem")
    with serving(node, make_loop) as served:
        loop = served.loop
        answer = asyncio.run_coroutine_threadsafe(connect_and_stop(), loop).result(TIMEOUT_S)
        assert answer.startswith(b"HTTP/1.1 200 ")


def test_a_connection_is_cut_only_if_two_looks_show_that_the_client_has_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Between them the loop would have sent what the transport below TLS may still hold."""
    looks = iter([(10, True), (20, False), (30, False), (30, False)])

    def look(sock: object) -> Progress:
        acked, is_backlogged = next(looks)
        return Progress(bytes_received=1, bytes_acked=acked, is_backlogged=is_backlogged)

    class Encrypted(Wire):
        def can_write_eof(self) -> bool:
            return False

    async def main() -> None:
        closing = Closing(Encrypted(), linger_s=5.0)
        assert [closing.has_unsent() for _ in range(4)] == [True, True, True, False]
        closing.stop()

    monkeypatch.setattr(closing_module.tcp, "read_progress", look)
    asyncio.run(main())


def test_a_client_that_does_not_read_loses_the_connection(
    folder: Path,
    context: ssl.SSLContext,
    monkeypatch: pytest.MonkeyPatch,
    make_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    monkeypatch.setattr(connection, "ANSWER_TIMEOUT_S", 0.2)
    node = memory_node(tls_cert=folder / "node.pem")
    with serving(node, make_loop) as served, dial(served, context) as sock:
        head = b"PUT /v1/kv/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % VALUE_BYTES_MAX
        assert ask(sock, head + b"x" * VALUE_BYTES_MAX).startswith(b"HTTP/1.1 201 ")
        sock.sendall(b"GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n\r\n" * 40)
        asyncio.run(until(lambda: served.api.connection_count == 0))
        assert node.measures.requests["/v1/kv/", "GET", 200] < 40


def test_connections_over_the_limit_are_503(
    folder: Path, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "CONNECTIONS_MAX", 2)
    with serving(memory_node(tls_cert=folder / "node.pem")) as served:
        held = [dial(served, context) for _ in range(2)]
        assert all(ask(sock, LIVEZ).startswith(b"HTTP/1.1 200 ") for sock in held)
        with dial(served, context) as third:
            assert read_to_end(third).startswith(b"HTTP/1.1 503 ")
        for sock in held:
            sock.close()


@pytest.mark.long
def test_an_idle_connection_is_closed_in_order(folder: Path, context: ssl.SSLContext) -> None:
    node = memory_node(tls_cert=folder / "node.pem", tuning=Tuning(connection_idle_ms=1))
    with serving(node) as served, dial(served, context) as sock:
        assert ask(sock, LIVEZ).startswith(b"HTTP/1.1 200 ")
        assert sock.recv(100) == b""


@pytest.mark.long
def test_a_renewed_certificate_is_shown_to_new_clients_and_old_connections_go_on(
    folder: Path, context: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port_tls, "LOOK_EVERY_S", 0.05)
    path = write_certificate(folder / "renewed.pem")
    with serving(memory_node(tls_cert=path)) as served, dial(served, context) as old:
        before = fingerprint(old)
        write_certificate(path)

        def is_renewed() -> bool:
            with dial(served, context) as new:
                return fingerprint(new) != before

        asyncio.run(until(is_renewed))
        assert ask(old, LIVEZ).startswith(b"HTTP/1.1 200 ")


def fingerprint(sock: ssl.SSLSocket) -> bytes:
    shown = sock.getpeercert(binary_form=True)
    assert shown is not None
    return sha256(shown).digest()
