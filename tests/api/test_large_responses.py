"""Large responses take turns and count against the stream budget, while small ones go ahead."""

import asyncio
import json
import socket
from collections.abc import Iterator
from http.client import IncompleteRead

import pytest

from kvgossip.config import Tuning
from kvgossip.runtime.streams import stream_budget, write_buffers
from kvgossip.service import ranges
from tests.api.large_transfers import JSON_LINES, LISTING, VALUE, exhausted, get, read, wait_for_waiters
from tests.api.server import RunningServer, memory_node, serving
from tests.kernel import needs_unsent_limit
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.waiting import DEADLINE_S, until


def batch_of(*keys: str) -> bytes:
    body = "".join(f'{{"op": "get", "key": "{key}"}}\n' for key in keys)
    return f"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


LARGE = {
    "value": get("/v1/kv/big/a"),
    "mv": get("/v1/mv/big"),
    "field": get("/v1/map/big?field=a"),
    "page": get(LISTING),
    "proxied-page": get(LISTING, "Connection: close\r\n"),
    "map": get("/v1/map/big"),
    "history": get("/v1/history/kv/big/a"),
    "lines": get(LISTING, JSON_LINES),
    "lines-in-session": get(LISTING, JSON_LINES + "Kv-Session: new\r\n"),
    "batch": batch_of("small", "big/a", "big/a"),
}
SMALL = [get("/v1/kv/small"), get("/v1/kv?prefix=small&values"), get("/v1/kv?prefix=big/"), batch_of("small")]


@pytest.fixture(autouse=True)
def no_eviction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_budget, "STALLED_S", 3_600.0)
    monkeypatch.setattr(stream_budget, "WAIT_S_MAX", 3_600.0)


@pytest.fixture
def filled() -> Iterator[RunningServer]:
    with serving(memory_node(tuning=Tuning(stream_bytes_max=1 << 20))) as server:
        for target in ("/v1/kv/big/a", "/v1/mv/big", "/v1/map/big?field=a"):
            assert server.put(target, VALUE).status < 300
        server.put("/v1/kv/small", b"s")
        yield server


@cases("name", LARGE, quick=2)
def test_a_large_response_waits_for_memory_and_small_ones_do_not(filled: RunningServer, name: str) -> None:
    for _ in range(3):  # so that it is cached, if it can be
        expected = read(filled.open_with(LARGE[name]))
    with exhausted(filled):
        client = filled.open_with(LARGE[name])
        wait_for_waiters(filled, 1)
        assert [read(filled.open_with(request))[0] for request in SMALL] == [200] * len(SMALL)
    status, body = read(client)
    assert (status, len(body)) == (200, len(expected[1]))
    until(lambda: filled.node.streams.reserved_bytes == 0)


def test_simultaneous_listings_share_a_scan_and_few_are_built_at_once(
    filled: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_page_steps, running, peaks = ranges.read_page_steps, [], []

    async def observe(*arguments, bytes_max=None, **keywords):
        if bytes_max is not None:
            return await read_page_steps(*arguments, bytes_max=bytes_max, **keywords)
        running.append(None)
        peaks.append(len(running))
        await asyncio.sleep(0)
        page = await read_page_steps(*arguments, **keywords)
        running.pop()
        return page

    def request_together(targets: list[str]) -> set[tuple[int, bytes]]:
        peaks.clear()
        clients = [filled.open_with(get("/livez")) for _ in targets]
        for client in clients:
            read(client.dup())
        filled.in_loop(lambda: [c.sendall(get(target)) for c, target in zip(clients, targets, strict=True)])
        return {read(client) for client in clients}

    monkeypatch.setattr(ranges, "read_page_steps", observe)
    different = request_together([f"{LISTING}&end=c{index}" for index in range(12)])
    assert (len(peaks), max(peaks) <= 2) == (12, True)
    assert request_together([LISTING] * 12) == different
    assert len(peaks) <= 3


def test_a_listing_that_has_waited_shows_the_writes_of_that_time(filled: RunningServer) -> None:
    for _ in range(3):
        read(filled.open_with(get(LISTING)))
    with exhausted(filled):
        clients = [filled.open_with(get(LISTING)) for _ in range(3)]
        wait_for_waiters(filled, 3)
        filled.put("/v1/kv/big/b", b"new")
    for client in clients:
        assert [item["key"] for item in json.loads(read(client)[1])["items"]] == ["big/a", "big/b"]


def test_a_shared_scan_shows_each_account_only_its_keys(tmp_path) -> None:
    accounts = write_accounts(
        tmp_path / "accounts", ada=[token("ada"), "read big/", "write big/"], bob=[token("bob"), "read big/b"]
    )
    with serving(memory_node(tuning=Tuning(stream_bytes_max=1 << 20), accounts=accounts)) as server:
        for name in "ab":
            assert server.put(f"/v1/kv/big/{name}", VALUE, Authorization="Bearer ada").status == 201
        clients = []
        with exhausted(server):
            for name in ("ada", "ada", "bob", "ada", "bob"):
                clients.append(server.open_with(get(LISTING, f"Authorization: Bearer {name}\r\n")))
                wait_for_waiters(server, len(clients))
        assert [len(json.loads(read(client)[1])["items"]) for client in clients] == [2, 2, 1, 2, 1]


@needs_unsent_limit
@pytest.mark.parametrize("target", ["/v1/kv/huge", "/v1/kv?prefix=huge&values"])
@pytest.mark.parametrize("is_stalled", [False, True])
def test_an_unread_response_is_counted_and_closed_only_once_it_has_stalled(
    filled: RunningServer, monkeypatch: pytest.MonkeyPatch, target: str, is_stalled: bool
) -> None:
    filled.put("/v1/kv/huge", b"h" * (1 << 20))
    with socket.socket() as slow:
        slow.settimeout(DEADLINE_S)
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        slow.connect(("127.0.0.1", filled.port))
        slow.sendall(get(target))
        until(lambda: not filled.node.streams.has_room)
        other = filled.open_with(LARGE["value"])
        wait_for_waiters(filled, 1)
        if is_stalled:
            monkeypatch.setattr(write_buffers, "READ_CREDIT_S_MAX", 0.0)
            monkeypatch.setattr(stream_budget, "STALLED_S", 0.0)
            assert read(other) == (200, VALUE)
            with pytest.raises((IncompleteRead, ConnectionResetError)):
                read(slow)
        else:
            assert len(read(slow)[1]) >= 1 << 20
            assert read(other) == (200, VALUE)
    until(lambda: filled.node.streams.reserved_bytes == 0)
