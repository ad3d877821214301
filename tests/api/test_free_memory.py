"""While memory is free, transfers do not wait for each other. Disconnected clients are logged."""

import asyncio
import io
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from kvgossip.api import fast_path
from kvgossip.api.collections import bulk
from kvgossip.api.http import body, upload
from kvgossip.api.http_server import connection, response_writer
from kvgossip.config import Tuning
from kvgossip.runtime import memory_limit
from kvgossip.runtime import node as node_module
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.streams import stream_budget
from kvgossip.service import ranges
from kvgossip.service.caller import Caller
from kvgossip.service.replica_wait import ReplicaWait
from tests.api.large_transfers import (
    BATCH,
    HUGE,
    LINE,
    LISTING,
    PUT,
    UPLOAD_VALUE,
    UPLOADS,
    budget_of,
    exhausted,
    get,
    head,
    read,
    request_huge,
    start,
    wait_for_waiters,
)
from tests.api.server import RunningServer, memory_node, serving
from tests.kernel import needs_unsent_limit
from tests.waiting import until

LIMIT_BYTES = 1 << 30


def set_resident(monkeypatch: pytest.MonkeyPatch, size_bytes: int) -> None:
    monkeypatch.setattr(memory_limit, "resident_bytes", lambda: size_bytes, raising=False)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    monkeypatch.setattr(node_module, "read_memory_limit", lambda: LIMIT_BYTES)
    monkeypatch.setattr(memory_limit, "MEASURE_INTERVAL_S", 0.0, raising=False)
    monkeypatch.setattr(body, "BODY_TIMEOUT_S", 3_600.0)
    set_resident(monkeypatch, 100 << 20)
    with serving(memory_node()) as running:
        running.put("/v1/kv/big/a", UPLOAD_VALUE)
        yield running


@pytest.mark.slow
@pytest.mark.parametrize("is_short", [False, True])
@pytest.mark.parametrize("name", UPLOADS)
def test_a_paused_upload_survives_and_delays_others_only_if_memory_is_short(
    server, monkeypatch, name, is_short
):
    monkeypatch.setattr(stream_budget, "STALLED_S", 0.0)
    set_resident(monkeypatch, LIMIT_BYTES * is_short)
    budget, (first, rest) = budget_of(server), UPLOADS[name]
    budget.bytes_max = 1
    paused = start(server, first)
    until(lambda: budget.reserved_bytes)
    other = start(server, first)
    server.get("/livez")
    if is_short:
        until(lambda: budget._waiters)
        set_resident(monkeypatch, 0)
    for client in (other, paused):
        client.sendall(rest)
        status, result = read(client)
        assert (status < 300, b"problem" in result) == (True, False)
    until(lambda: not budget.without_turn)


def test_a_read_waits_only_while_memory_is_short(server, monkeypatch):
    with exhausted(server):
        assert server.in_loop(lambda: server.node.streams.has_room)
        assert server.get("/v1/kv/big/a").body == UPLOAD_VALUE
        set_resident(monkeypatch, LIMIT_BYTES)
        client = server.open_with(get("/v1/kv/big/a"))
        wait_for_waiters(server, 1)
    assert read(client) == (200, UPLOAD_VALUE)


def test_responses_that_fitted_in_free_memory_are_no_overdraft():
    budget, closed = stream_budget.StreamBudget(100, lambda _: True), []
    budget.add(stream_budget.BufferReservation((), lambda: closed.append(True), LIMIT_BYTES, -1.0))
    budget.has_free = lambda _: False
    budget.add(stream_budget.BufferReservation((), print, 1))
    assert not closed


def test_concurrent_pages_are_read_once(server, monkeypatch):
    read_page_steps, limits, all_started = ranges.read_page_steps, [], asyncio.Event()

    async def observe(*arguments, bytes_max=None, **keywords):
        limits.append(bytes_max)
        if len(limits) == 16:
            all_started.set()
        await all_started.wait()
        return await read_page_steps(*arguments, bytes_max=bytes_max, **keywords)

    monkeypatch.setattr(ranges, "read_page_steps", observe)
    clients = [server.open_with(get(f"{LISTING}&end=c{index}")) for index in range(16)]
    assert {read(client)[0] for client in clients} == {200}
    assert limits == [None] * 16


@pytest.mark.parametrize("name", ["put", "batch"])
def test_a_burst_of_uploads_waits_for_the_disk(monkeypatch, name):
    monkeypatch.setattr(body, "BODY_TIMEOUT_S", 3_600.0)
    first, rest = UPLOADS[name]
    with serving(memory_node(tuning=Tuning(staged_bytes_max=2 << 20))) as server:
        clients = [start(server, first + rest[:-1]) for _ in range(60)]
        until(lambda: budget_of(server).reserved_bytes == 60 * len(rest))
        server.in_loop(lambda: [client.sendall(rest[-1:]) for client in clients])
        assert not [result for status, result in map(read, clients) if status >= 300 or b"problem" in result]


@pytest.mark.parametrize(
    ("line", "data", "owner", "step"),
    [
        (BATCH, LINE, stream_budget.TimeSlices, "take"),
        (BATCH, LINE[:-1], stream_budget.TimeSlices, "take"),
        (
            BATCH,
            b'{"key": "k", "value": "%s"}\n' % UPLOAD_VALUE[:5_000] * 16,
            stream_budget.TimeSlices,
            "take",
        ),
        ("PATCH /v1/map/m", b'{"field": "%s"}' % UPLOAD_VALUE, bulk, "_yield_if_large"),
        (f"{PUT}?copies=1", UPLOAD_VALUE, ReplicaWait, "prepare_write"),
    ],
    ids=["batch", "batch without a newline", "batch of short lines", "map", "put with copies"],
)
def test_uploads_that_resume_together_wait_for_the_disk(monkeypatch, line, data, owner, step):
    """Each is suspended in ``step`` while the disk is idle, as on a busy host, and all resume at once."""
    suspended, all_suspended = [], asyncio.Event()

    async def suspend(*_):
        suspended.append(None)
        if len(suspended) == 20:
            all_suspended.set()
        await all_suspended.wait()

    monkeypatch.setattr(body, "BODY_TIMEOUT_S", 3_600.0)
    with serving(memory_node(tuning=Tuning(staged_bytes_max=512 << 10))) as server:
        monkeypatch.setattr(owner, step, suspend)
        clients = [start(server, head(line, len(data))) for _ in range(20)]
        until(lambda: budget_of(server).reserved_bytes == 20 * len(data))
        for client in clients:
            client.sendall(data)
        assert not [result for status, result in map(read, clients) if status >= 300 or b"problem" in result]
        assert all_suspended.is_set()


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_large_put_that_arrives_with_its_headers_waits_only_for_a_busy_disk(server, monkeypatch, is_behind):
    monkeypatch.setattr(upload, "DISK_WAIT_S_MAX", 3_600.0)
    monkeypatch.setattr(Engine, "backlog_bytes", Tuning().staged_bytes_max * is_behind)
    for module in (body, upload, fast_path):  # the kernel might split a body that is really large
        monkeypatch.setattr(module, "SMALL_BODY_BYTES_MAX", 4)
    client = server.open_with(head(PUT, 5) + b"large")
    if is_behind:
        until(lambda: budget_of(server).disk_queue.locked() or server.get("/v1/kv/big").status == 200)
        assert server.get("/v1/kv/big").status == 404
        monkeypatch.setattr(Engine, "backlog_bytes", 0)
    assert read(client)[0] < 300


@pytest.mark.parametrize(
    ("line", "data"),
    [
        (f"{PUT}?ttl=60s", UPLOAD_VALUE),
        (BATCH, b'{"key": "big", "ttl": 60, "value": "%s"}\n' % UPLOAD_VALUE),
        (BATCH, b'{"key": "big", "ttl": 60, "value": "v"}\n' + b"\n" * 70_000),
    ],
    ids=["put", "batch", "short line of a large batch"],
)
def test_a_ttl_starts_after_the_wait_for_the_disk(server, monkeypatch, line, data):
    monkeypatch.setattr(upload, "DISK_WAIT_S_MAX", 3_600.0)
    budget, wall_ms = budget_of(server), Caller.wall_ms
    budget.is_disk_behind = lambda: True
    # To the request, the wait seems to begin an hour ago.
    monkeypatch.setattr(
        Caller, "wall_ms", lambda caller: wall_ms(caller) - 3_600_000 * budget.is_disk_behind()
    )
    client = start(server, head(line, len(data)))
    server.get("/livez")  # the body must not arrive with the headers
    client.sendall(data)
    until(budget.disk_queue.locked)
    budget.is_disk_behind = lambda: False
    assert read(client)[0] < 300
    assert server.get("/v1/kv/big").status == 200


@pytest.mark.parametrize(
    ("line", "data"),
    [
        (PUT, b"v"),
        (BATCH, b'{"key": "k", "value": "v"}\n'),
        (BATCH, b'{"op": "get", "key": "big/a"}%s\n' % (b" " * 70_000)),
    ],
    ids=["small put", "small batch", "large batch that only reads"],
)
def test_only_the_writes_of_a_large_body_wait_for_the_disk(server, monkeypatch, line, data):
    monkeypatch.setattr(upload, "DISK_WAIT_S_MAX", 3_600.0)
    budget_of(server).is_disk_behind = lambda: True
    client = start(server, head(line, len(data)))
    server.get("/livez")  # the body must not arrive with the headers
    client.sendall(data)
    status, result = read(client)
    assert (status < 300, b"problem" in result) == (True, False)


@pytest.mark.linux
@pytest.mark.parametrize(
    ("module", "timeout", "data", "reason"),
    [
        (body, "BODY_TIMEOUT_S", head(PUT, len(UPLOAD_VALUE)), "arrived too slowly"),
        (connection, "HEAD_TIMEOUT_S", b"GET /", "arrived too slowly"),
        pytest.param(response_writer, "WRITE_TIMEOUT_S", b"", "did not read", marks=needs_unsent_limit),
        pytest.param(
            stream_budget, "STALLED_S", get("/v1/kv/huge"), "memory was short", marks=needs_unsent_limit
        ),
    ],
    ids=["body", "headers", "response", "eviction"],
)
def test_a_disconnected_client_is_logged(monkeypatch, module, timeout, data, reason):
    log = io.StringIO()
    monkeypatch.setattr("kvgossip.runtime.streams.write_buffers.READ_CREDIT_S_MAX", 0.0)
    with (
        serving(memory_node(tuning=Tuning(stream_bytes_max=1 << 20), log_to=log)) as server,
        ExitStack() as stack,
    ):
        server.put("/v1/kv/huge", HUGE)
        monkeypatch.setattr(module, timeout, 0.0)
        request_huge(server, stack)
        stack.enter_context(server.open_with(data))
        until(lambda: reason in log.getvalue())
    assert '"warning", "event": "client-disconnected"' in log.getvalue()
