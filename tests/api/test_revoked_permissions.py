"""Revoking a permission aborts the requests that use it, in a way that clients can detect."""

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvgossip.api import access
from kvgossip.api.router import Router
from kvgossip.model.permissions import Permission
from kvgossip.security.auth import authenticator
from tests.api.fake_authenticator import TrustingAuthenticator, authorization_for, request_as, trusting_node
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until

LAST_CHUNK = b"0\r\n\r\n"
LARGE_VALUE_COUNT = 24
"""Enough values of 1 MiB to overflow the socket buffers."""


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once, because streams never take the fast path."""


@pytest.fixture
def server() -> Iterator[RunningServer]:
    with serving(trusting_node()) as server:
        yield server


def start_request(server: RunningServer, permissions: str, head: str, body: bytes = b"") -> socket.socket:
    """Send a request. ``head`` is its first line without the version, and further headers."""
    sock = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
    method_and_target, _, fields = head.partition("\r\n")
    sock.sendall(
        f"{method_and_target} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        f"Authorization: {authorization_for(permissions)}\r\n{fields}\r\n".encode()
        + body
    )
    return sock


def revoke(server: RunningServer, line: str) -> None:
    """Revoke a permission from all accounts."""
    authenticator = server.node.guard
    assert isinstance(authenticator, TrustingAuthenticator)
    server.api._acceptor.get_loop().call_soon_threadsafe(authenticator.revoke, Permission.parse(line))


def fill(server: RunningServer) -> None:
    for number in range(LARGE_VALUE_COUNT):
        assert request_as(server, "write", "PUT", f"/v1/kv/big/{number}", b"x" * (1 << 20)).status == 201


def test_a_stream_of_events_ends_with_the_reason(server: RunningServer) -> None:
    with start_request(server, "observe", "GET /v1/cluster/events") as sock:
        assert sock.recv(4_096).startswith(b"HTTP/1.1 200 ")
        revoke(server, "observe")
        assert b'event: end\ndata: {"kind": "end", "reason": "forbidden"}' in read_to_end(sock)


@pytest.mark.slow
def test_listing_ends_with_missing_permission_error(server: RunningServer) -> None:
    fill(server)
    with start_request(server, "read big/", "GET /v1/kv?values\r\nAccept: application/x-ndjson\r\n") as sock:
        assert sock.recv(4_096).startswith(b"HTTP/1.1 200 ")
        revoke(server, "read big/")
        output = read_to_end(sock)
    assert output.count(b'"value"') < LARGE_VALUE_COUNT
    assert b'"status": 403, "detail": "read big/"}}\n' in output[-200:]
    assert not output.endswith(LAST_CHUNK)


@pytest.mark.parametrize("permissions", ["backup", "operate,read"])
def test_backup_is_aborted(server: RunningServer, permissions: str) -> None:
    fill(server)
    with start_request(server, permissions, "GET /v1/backup") as sock:
        assert sock.recv(4_096).startswith(b"HTTP/1.1 200 ")
        revoke(server, "backup")
        output = read_to_end(sock)
    assert len(output) < LARGE_VALUE_COUNT << 20
    assert b"was revoked" in output[-200:]
    assert not output.endswith(LAST_CHUNK)


@pytest.mark.slow
def test_stalled_client_is_disconnected_after_grace_period(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access, "GRACE_S", 0.1)
    fill(server)
    with start_request(server, "read big/", "GET /v1/kv?values\r\nAccept: application/x-ndjson\r\n") as sock:
        assert sock.recv(1).startswith(b"H")
        revoke(server, "read big/")
        until(lambda: not server.api.connection_count)
        assert not read_to_end(sock).endswith(LAST_CHUNK)


def test_a_batch_takes_no_further_line(server: RunningServer) -> None:
    line = b'{"key": "a", "value": "x"}\n'
    with start_request(
        server, "write a", "POST /v1/batch\r\nTransfer-Encoding: chunked\r\n", b"1b\r\n" + line + b"\r\n"
    ) as sock:
        while b'"status":201' not in (output := sock.recv(4_096)):
            assert output
        revoke(server, "write a")
        rest = read_to_end(sock)
    assert b'"status":403,"problem"' in rest
    assert b'"detail":"write a"' in rest


def test_put_with_incomplete_body_is_rejected(server: RunningServer) -> None:
    with start_request(
        server, "write a", "PUT /v1/kv/a\r\nContent-Length: 2\r\nExpect: 100-continue\r\n"
    ) as sock:
        assert sock.recv(4_096).startswith(b"HTTP/1.1 100 ")
        sock.sendall(b"x")
        revoke(server, "write a")
        output = read_to_end(sock)
    assert output.startswith(b"HTTP/1.1 403 ")
    assert request_as(server, "read", "GET", "/v1/kv/a").status == 404


def test_permission_that_is_revoked_before_its_check_is_refused(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request has authenticated, but has not used the permission yet."""
    dispatch, guard = Router._dispatch, server.node.guard
    assert isinstance(guard, TrustingAuthenticator)

    def revoke_and_dispatch(*arguments: Any) -> object:
        guard.revoke(Permission.parse("observe"))
        return dispatch(*arguments)

    monkeypatch.setattr(Router, "_dispatch", revoke_and_dispatch)
    assert request_as(server, "observe", "GET", "/v1/status").problem == "missing-right"


@pytest.mark.slow
def test_revoking_unused_permission_has_no_effect(server: RunningServer) -> None:
    fill(server)
    with start_request(
        server,
        "read big/,read other/,operate",
        "GET /v1/kv?prefix=big/&values\r\nAccept: application/x-ndjson\r\n",
    ) as sock:
        first_bytes = sock.recv(4_096)  # the first lines may come with the headers
        assert first_bytes.startswith(b"HTTP/1.1 200 ")
        revoke(server, "read other/")
        revoke(server, "operate")
        revoke(server, "read")
        assert (first_bytes + read_to_end_of_chunks(sock)).count(b'"value"') == LARGE_VALUE_COUNT


def read_to_end_of_chunks(sock: socket.socket) -> bytes:
    output = b""
    while not output.endswith(LAST_CHUNK):
        part = sock.recv(1 << 20)
        assert part
        output += part
    return output


def test_accounts_reload_applies_to_fast_path_and_router(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authenticator, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(authenticator, "DEBOUNCE_S", 0.01)
    accounts = write_accounts(tmp_path / "accounts", ada=[token("sesame"), "write a/"])
    headers = {"Authorization": "Bearer sesame"}
    with serving(memory_node(accounts=accounts)) as server:
        sock = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)

        def status() -> bytes:
            sock.sendall(
                b"GET /v1/kv/a/1 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer sesame\r\n\r\n"
            )
            return sock.recv(4_096).split()[1]

        assert server.call("PUT", "/v1/kv/a/1", b"x", headers).status == 201
        assert {status() for _ in range(9)} == {b"200"}
        write_accounts(accounts, ada=[token("sesame"), "write b/"])
        until(lambda: status() == b"403")
        assert server.call("GET", "/v1/kv?keys", headers=headers).json() == {"keys": [], "cursor": None}
        write_accounts(accounts, bob=[token("other"), "write"])
        until(lambda: status() == b"401")
        sock.close()
