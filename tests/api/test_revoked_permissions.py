"""Who loses a right loses the streams that use it, and sees that they are not complete."""

import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvgossip.api import access
from kvgossip.model.permissions import Permission
from kvgossip.security.auth import authenticator as guard
from tests.api.fake_authenticator import TrustingGuard, ask, header_of, trusting_node
from tests.api.server import TIMEOUT_S, Served, memory_node, read_to_end, serving
from tests.security.accounts import token, write_accounts

LAST_CHUNK = b"0\r\n\r\n"
MANY = 24
"""Values of 1 MiB: more than fits into the sockets between a node and a client that does not read."""


@pytest.fixture(scope="module", autouse=True)
def short_or_long() -> None:
    """Run once only: no stream takes the short path."""


@pytest.fixture
def served() -> Iterator[Served]:
    with serving(trusting_node()) as served:
        yield served


def begin(served: Served, rights: str, head: str, body: bytes = b"") -> socket.socket:
    """Send a request. ``head`` is its first line without the version, and further headers."""
    raw = socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S)
    method_and_target, _, fields = head.partition("\r\n")
    raw.sendall(
        f"{method_and_target} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {header_of(rights)}\r\n"
        f"{fields}\r\n".encode()
        + body
    )
    return raw


def take(served: Served, line: str) -> None:
    """Take a right away from everybody."""
    trusting = served.node.guard
    assert isinstance(trusting, TrustingGuard)
    served.api._listener.get_loop().call_soon_threadsafe(trusting.take, Permission.parse(line))


def fill(served: Served) -> None:
    for number in range(MANY):
        assert ask(served, "write", "PUT", f"/v1/kv/big/{number}", b"x" * (1 << 20)).status == 201


def test_a_stream_of_events_ends_with_the_reason(served: Served) -> None:
    with begin(served, "observe", "GET /v1/cluster/events") as raw:
        assert raw.recv(4_096).startswith(b"HTTP/1.1 200 ")
        take(served, "observe")
        assert b'event: end\ndata: {"kind": "end", "reason": "forbidden"}' in read_to_end(raw)


@pytest.mark.long
def test_a_listing_ends_with_the_right_that_is_missing(served: Served) -> None:
    fill(served)
    with begin(served, "read big/", "GET /v1/kv?values\r\nAccept: application/x-ndjson\r\n") as raw:
        assert raw.recv(4_096).startswith(b"HTTP/1.1 200 ")
        take(served, "read big/")
        said = read_to_end(raw)
    assert said.count(b'"value"') < MANY
    assert b'"status": 403, "detail": "read big/"}}\n' in said[-200:]
    assert not said.endswith(LAST_CHUNK)


def test_a_backup_ends_before_its_end(served: Served) -> None:
    fill(served)
    with begin(served, "operate,read", "GET /v1/backup") as raw:
        assert raw.recv(4_096).startswith(b"HTTP/1.1 200 ")
        take(served, "read")
        said = read_to_end(raw)
    assert len(said) < MANY << 20
    assert b"permission to take backups was revoked" in said[-200:]
    assert not said.endswith(LAST_CHUNK)


@pytest.mark.long
def test_a_client_that_does_not_read_is_cut_off(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "GRACE_S", 0.1)
    fill(served)
    with begin(served, "read big/", "GET /v1/kv?values\r\nAccept: application/x-ndjson\r\n") as raw:
        assert raw.recv(1).startswith(b"H")
        take(served, "read big/")
        until(lambda: not served.api.connection_count)
        assert not read_to_end(raw).endswith(LAST_CHUNK)


def test_a_batch_takes_no_further_line(served: Served) -> None:
    line = b'{"key": "a", "value": "x"}\n'
    with begin(
        served, "write a", "POST /v1/batch\r\nTransfer-Encoding: chunked\r\n", b"1b\r\n" + line + b"\r\n"
    ) as raw:
        while b'"status":201' not in (said := raw.recv(4_096)):
            assert said
        take(served, "write a")
        rest = read_to_end(raw)
    assert b'"status":403,"problem"' in rest
    assert b'"detail":"write a"' in rest


def test_a_put_that_is_still_coming_is_refused(served: Served) -> None:
    with begin(served, "write a", "PUT /v1/kv/a\r\nContent-Length: 2\r\nExpect: 100-continue\r\n") as raw:
        assert raw.recv(4_096).startswith(b"HTTP/1.1 100 ")
        raw.sendall(b"x")
        take(served, "write a")
        said = read_to_end(raw)
    assert said.startswith(b"HTTP/1.1 403 ")
    assert ask(served, "read", "GET", "/v1/kv/a").status == 404


@pytest.mark.long
def test_a_right_that_is_not_used_takes_nothing_with_it(served: Served) -> None:
    fill(served)
    with begin(
        served,
        "read big/,read other/,operate",
        "GET /v1/kv?prefix=big/&values\r\nAccept: application/x-ndjson\r\n",
    ) as raw:
        begun = raw.recv(4_096)  # the first lines may come with the headers
        assert begun.startswith(b"HTTP/1.1 200 ")
        take(served, "read other/")
        take(served, "operate")
        take(served, "read")
        assert (begun + read_to_end_of_chunks(raw)).count(b'"value"') == MANY


def read_to_end_of_chunks(raw: socket.socket) -> bytes:
    said = b""
    while not said.endswith(LAST_CHUNK):
        part = raw.recv(1 << 20)
        assert part
        said += part
    return said


def test_a_file_of_accounts_that_changes_counts_on_either_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guard, "LOOK_S", 0.01)
    monkeypatch.setattr(guard, "SETTLE_S", 0.01)
    accounts = write_accounts(tmp_path / "accounts", ada=[token("sesame"), "write a/"])
    named = {"Authorization": "Bearer sesame"}
    with serving(memory_node(accounts=accounts)) as served:
        raw = socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S)

        def status() -> bytes:
            raw.sendall(b"GET /v1/kv/a/1 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer sesame\r\n\r\n")
            return raw.recv(4_096).split()[1]

        assert served.call("PUT", "/v1/kv/a/1", b"x", named).status == 201
        assert {status() for _ in range(9)} == {b"200"}
        write_accounts(accounts, ada=[token("sesame"), "write b/"])
        until(lambda: status() == b"403")
        assert served.call("GET", "/v1/kv?keys", headers=named).json() == {"keys": [], "cursor": None}
        write_accounts(accounts, bob=[token("other"), "write"])
        until(lambda: status() == b"401")
        raw.close()


def until(claim: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not claim():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
