"""The limits on large responses cost a slow client nothing, and a slow client delays no small response."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from kvgossip.api.http_server.connection import Connection
from kvgossip.config import Tuning
from kvgossip.runtime.listeners import lingering_close
from kvgossip.runtime.streams import stream_budget, write_buffers
from tests.api.large_transfers import (
    HUGE,
    JSON_LINES,
    VALUE,
    exhausted,
    get,
    read,
    request_huge,
    wait_for_waiters,
)
from tests.api.server import RunningServer, memory_node, serving
from tests.kernel import needs_tcp_counters, needs_unsent_limit
from tests.waiting import until


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    """A node whose kernel allowance has room for one response with ``HUGE``."""
    monkeypatch.setattr(stream_budget, "STALLED_S", 3_600.0)
    monkeypatch.setattr(stream_budget, "WAIT_S_MAX", 3_600.0)
    with serving(memory_node(tuning=Tuning(stream_bytes_max=5 << 20))) as server:
        server.put("/v1/kv/huge", HUGE)
        server.put("/v1/kv/small", b"s")
        yield server


@pytest.fixture
def stack(server: RunningServer) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def connections(monkeypatch: pytest.MonkeyPatch, server: RunningServer) -> list[Connection]:
    made, connection_made = [], Connection.connection_made

    def record(connection, transport):
        made.append(connection)
        connection_made(connection, transport)

    monkeypatch.setattr(Connection, "connection_made", record)
    return made


def skip(client: socket.socket, size: int) -> None:
    while size:
        data = client.recv(size)
        assert data, "the response was truncated"
        size -= len(data)


@needs_unsent_limit
def test_the_kernel_takes_responses_until_its_allowance_is_used_up(server, stack, connections):
    first = request_huge(server, stack)
    until(lambda: not connections[0].has_unsent)
    request_huge(server, stack)
    assert connections[1].has_unsent
    assert read(first.dup()) == (200, HUGE)
    request_huge(server, stack)
    until(lambda: not connections[2].has_unsent)


@needs_tcp_counters
def test_a_closed_socket_keeps_its_part_of_the_allowance(server, stack, connections):
    request_huge(server, stack)
    until(lambda: not connections[0].has_unsent)
    server.in_loop(connections[0].abort)
    until(lambda: connections[0].is_lost)
    request_huge(server, stack)
    assert connections[1]._writer.buffers.is_limited


@pytest.mark.linux
def test_a_write_behind_an_unread_response_is_served(server, stack):
    client = request_huge(server, stack)
    client.sendall(b"PUT /v1/kv/next HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nn")
    until(lambda: server.get("/v1/kv/next").status == 200)


@pytest.mark.linux
def test_a_stopping_node_hands_its_responses_to_the_kernel(server, stack, connections):
    clients = [request_huge(server, stack) for _ in range(2)]
    server.in_loop(connections[1]._listener.begin_shutdown)
    until(lambda: not connections[1].has_unsent)
    server.in_loop(connections[1].abort)
    assert read(clients[1]) == (200, HUGE)


@needs_unsent_limit
def test_the_write_timeout_credits_progress_if_the_kernel_is_limited(server, stack, connections):
    client = [request_huge(server, stack) for _ in range(2)][1]
    connection = connections[1]
    unsent_bytes = server.in_loop(connection._transport.get_write_buffer_size)
    skip(client, 400_000)
    until(lambda: server.in_loop(connection._transport.get_write_buffer_size) < unsent_bytes)
    server.in_loop(lambda: connection._writer.handle_timeout(connection._loop.time()))
    skip(client, len(HUGE) - 400_000)


@pytest.mark.parametrize("is_tls", [False, True])
def test_a_lingering_close_waits_until_the_client_makes_no_progress(monkeypatch, is_tls):
    class Fake:
        """Both the event loop and the transport."""

        unsent_bytes, now_s, is_aborted = 5, 0.0, False
        write_eof = close = lambda _: None

        def call_later(self, _delay_s, callback):
            self.callback = callback

        def call_soon(self, callback):
            self.callback = callback

        call_at = call_later

        def time(self):
            return self.now_s

        def can_write_eof(self):
            return not is_tls

        def get_write_buffer_size(self):
            return self.unsent_bytes

        def abort(self):
            self.is_aborted = True

    fake = Fake()
    with monkeypatch.context() as patch:
        patch.setattr(lingering_close.asyncio, "get_running_loop", lambda: fake)
        lingering_close.LingeringClose(fake, linger_s=0, credits_progress=True)
    for read_bytes in (0, 1, 1, 0):
        assert not fake.is_aborted
        fake.unsent_bytes -= read_bytes
        fake.callback()
        fake.now_s += lingering_close.UNREAD_TIMEOUT_S
    assert fake.is_aborted


@pytest.mark.linux
def test_a_client_that_reads_is_not_evicted(server, stack, monkeypatch):
    monkeypatch.setattr(write_buffers, "READ_CREDIT_S_MAX", 3_600.0, raising=False)
    monkeypatch.setattr(write_buffers, "READ_BYTES_PER_S_MIN", 1, raising=False)
    server.put("/v1/kv/large", VALUE)
    client = [request_huge(server, stack) for _ in range(2)][1]
    skip(client, 300_000)
    with exhausted(server):
        monkeypatch.setattr(stream_budget, "STALLED_S", 0.0)
        monkeypatch.setattr(stream_budget, "WAIT_S_MAX", 0.0)
        other = server.open_with(get("/v1/kv/large"))
        wait_for_waiters(server, 1)
        server.in_loop(lambda: None)
        skip(client, len(HUGE) - 300_000)
    assert read(other) == (200, VALUE)


@pytest.mark.parametrize(
    "request_bytes",
    [
        get("/v1/history/kv/small"),
        get("/v1/history/kv?prefix=small"),
        get("/v1/keys?prefix=small"),
        get("/v1/kv?prefix=small&values", JSON_LINES),
        get("/v1/kv?prefix=small&values", JSON_LINES + "Kv-Session: new\r\n"),
        get("/v1/kv/small?watch&wait=1"),
    ],
    ids=["history", "history-page", "browser", "lines", "lines-in-session", "watch"],
)
def test_a_small_result_does_not_wait_behind_large_ones(server, request_bytes):
    with exhausted(server):
        large = server.open_with(get("/v1/kv/huge"))
        wait_for_waiters(server, 1)
        assert read(server.open_with(request_bytes))[0] == 200
    assert read(large) == (200, HUGE)


@pytest.mark.parametrize("target", ["/v1/kv?prefix=m/&values", "/v1/map/m"])
def test_json_lines_lose_nothing_when_a_step_has_to_wait(server, target):
    for index in range(70):
        value = VALUE if index == 69 else b"s"
        server.put(f"/v1/kv/m/{index:02}" if "kv" in target else f"/v1/map/m?field={index:02}", value)
    for _ in range(3):  # steps are cached once they are requested often
        with exhausted(server):
            client = server.open_with(get(target, JSON_LINES))
            wait_for_waiters(server, 1)
        lines = read(client)[1].splitlines()
        assert (len(set(lines)), len(lines)) == (70, 70)
        assert json.loads(lines[-1])["value"] == VALUE.decode()
