"""Idle connections: kept, announced, reclaimed, and closed so that no request is answered by a reset."""

import asyncio
import json
import re
import socket
import time
from collections.abc import Callable, Iterator

import pytest

from kvgossip.api import connections
from kvgossip.api.http import keep_alive
from kvgossip.api.http_server import connection
from kvgossip.api.http_server.connection import Connection
from kvgossip.config import VALUE_BYTES_MAX, Tuning
from kvgossip.runtime.event_loop import _loop_factory
from kvgossip.runtime.listeners.listener import SHUTDOWN_TIMEOUT_S
from tests.api.server import TIMEOUT_S, Served, memory_node, read_to_end, serving

GET = b"GET /v1/kv/missing HTTP/1.1\r\nHost: n\r\n\r\n"
LIVEZ = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n"
PUT = b"PUT /v1/kv/%b HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\n\r\n"
LOAD_BALANCER_S = 75


@pytest.fixture(scope="module", autouse=True)
def loop_of_a_real_node() -> Iterator[None]:
    """The other tests run on asyncio's own loop, which closes connections a little differently."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "new_event_loop", _loop_factory())
        yield


def dial(served: Served) -> socket.socket:
    return socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S)


def ask(raw: socket.socket, request: bytes = GET) -> bytes:
    raw.sendall(request)
    return raw.recv(65_536)


def in_loop(served: Served, step: Callable[[], object]) -> None:
    """Do something while the node reads nothing."""

    async def do() -> None:
        step()

    asyncio.run_coroutine_threadsafe(do(), served.api._listener.get_loop()).result(TIMEOUT_S)


def only_connection(served: Served) -> Connection:
    """Once the node has noticed that earlier clients are gone."""
    open_now = served.api._connections._served
    deadline_s = time.monotonic() + TIMEOUT_S
    while len(open_now) != 1:
        assert time.monotonic() < deadline_s
    return next(iter(open_now))


# -- what answers announce


@pytest.mark.parametrize(
    "request_line", [b"GET /v1/kv/a", b"PUT /v1/kv/a", b"GET /livez", b"GET /nowhere", b"GET /v1/backup"]
)
def test_every_answer_announces_more_time_than_load_balancers_take(
    served: Served, request_line: bytes
) -> None:
    length = b"Content-Length: 0\r\n" if request_line.startswith(b"PUT") else b""
    with dial(served) as raw:
        answer = ask(raw, request_line + b" HTTP/1.1\r\nHost: n\r\n" + length + b"\r\n")
    found = re.search(rb"\r\nConnection: keep-alive\r\nKeep-Alive: timeout=(\d+)\r\n", answer)
    assert found is not None
    assert int(found[1]) == Tuning().connection_idle_ms // 1_000 > LOAD_BALANCER_S


def test_a_last_answer_announces_nothing(served: Served) -> None:
    for target in (b"/v1/kv/a", b"/v1/backup"):
        answer = served.send_raw(b"GET " + target + b" HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n")
        assert b"\r\nConnection: close\r\n" in answer
        assert b"Keep-Alive" not in answer


def test_a_stream_without_chunks_ends_with_its_connection(served: Served) -> None:
    request = b"GET /v1/backup HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"
    assert b"Keep-Alive" not in served.send_raw(request)


# -- when they are closed


@pytest.fixture
def short_lived(monkeypatch: pytest.MonkeyPatch) -> Iterator[Served]:
    monkeypatch.setattr(keep_alive, "GRACE_S", 0.2)
    with serving(memory_node(tuning=Tuning(connection_idle_ms=1))) as served:
        yield served


@pytest.mark.parametrize("before", [b"", GET, LIVEZ, PUT % b"a" + b"ok"])
def test_an_idle_connection_is_closed_after_its_time(short_lived: Served, before: bytes) -> None:
    with dial(short_lived) as raw:
        raw.sendall(before)
        assert read_to_end(raw).count(b"HTTP/1.1 ") == bool(before)


def test_an_idle_connection_outlives_the_time_for_headers(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEAD_TIMEOUT_S", 0.1)
    with dial(served) as unused, dial(served) as used:
        assert ask(used).startswith(b"HTTP/1.1 ")
        assert served.send_raw(GET + b"GET /v1/kv/a HT").count(b"HTTP/1.1 ") == 1  # made later, and closed
        assert ask(unused).startswith(b"HTTP/1.1 ")
        assert ask(used).startswith(b"HTTP/1.1 ")


def test_a_request_that_has_come_when_the_time_is_over_is_answered(served: Served) -> None:
    with dial(served) as raw:
        ask(raw)

        def expire() -> None:
            opened = only_connection(served)
            opened._deadline_s = 0.0
            raw.sendall(GET)
            opened._look()

        in_loop(served, expire)
        assert raw.recv(12).startswith(b"HTTP/1.1 ")


def test_a_request_that_crosses_the_end_of_a_connection_is_not_reset(served: Served) -> None:
    with dial(served) as raw:
        ask(raw)

        def close() -> None:
            raw.sendall(GET)
            only_connection(served).force_close()

        in_loop(served, close)
        assert raw.recv(1) == b""
        raw.sendall(GET)
        assert raw.recv(1) == b""


# -- when connections run short


def test_the_longest_idle_connection_makes_room_for_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "CONNECTIONS_MAX", 3)
    monkeypatch.setattr(connections, "RECLAIM_AFTER_S", 0.0)
    with serving(memory_node()) as served, dial(served) as busy, dial(served) as old, dial(served) as young:
        busy.sendall(PUT % b"a" + b"o")
        assert ask(old).startswith(b"HTTP/1.1 404 ")
        used_s = time.monotonic()
        while time.monotonic() < used_s + 0.002:  # the clock of the loop counts milliseconds
            assert ask(young).startswith(b"HTTP/1.1 404 ")
        with dial(served) as new:
            assert ask(new).startswith(b"HTTP/1.1 404 ")
            assert old.recv(1) == b""
            assert ask(young).startswith(b"HTTP/1.1 404 ")
            busy.sendall(b"k")
            assert busy.recv(12) == b"HTTP/1.1 201"


# -- when the node stops


def test_what_has_come_when_the_node_stops_is_answered_and_the_rest_of_a_body_awaited() -> None:
    with (
        serving(memory_node()) as served,
        dial(served) as idle,
        dial(served) as asking,
        dial(served) as sending,
    ):
        for raw in (idle, asking, sending):
            ask(raw, LIVEZ)
        sending.sendall(PUT % b"a" + b"o")
        while served.node.measures.requests["/livez", "GET", 200] < 3:
            pass
        loop = served.api._listener.get_loop()

        async def stop() -> None:
            asking.sendall(LIVEZ)
            closing = asyncio.create_task(served.api.close())
            await asyncio.sleep(0)
            sending.sendall(b"k")
            await closing

        asyncio.run_coroutine_threadsafe(stop(), loop).result(TIMEOUT_S)
        assert idle.recv(1) == b""
        for raw, status in ((asking, b"200"), (sending, b"201")):
            answer = read_to_end(raw)
            assert answer.startswith(b"HTTP/1.1 " + status)
            assert b"\r\nConnection: close\r\n" in answer


def test_an_answer_that_a_client_still_reads_when_the_node_stops_comes_whole(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connections, "LAST_LINGER_S", 0.0)
    with serving(memory_node()) as served, dial(served) as slow:
        served.put("/v1/kv/big", b"x" * VALUE_BYTES_MAX)
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        ask(slow, LIVEZ)
        opened = only_connection(served)
        requests, count, loop = served.node.measures.requests, 0, served.api._listener.get_loop()

        async def read_unsent() -> bool:
            return opened.has_unsent

        def has_unsent() -> bool:
            """Asked in the thread of the node, which changes it."""
            return asyncio.run_coroutine_threadsafe(read_unsent(), loop).result(TIMEOUT_S)

        while not has_unsent():
            slow.sendall(GET.replace(b"missing", b"big"))
            count += 1
            while requests["/v1/kv/", "GET", 200] < count and not has_unsent():
                pass
        stopping = asyncio.run_coroutine_threadsafe(served.api.close(), loop)
        began_s = time.monotonic()
        while time.monotonic() < began_s + 0.1:  # the client is slow, and the node must not lose patience
            assert not stopping.done()
        said = read_to_end(slow)
        began_s = time.monotonic()
        stopping.result(TIMEOUT_S)
        assert time.monotonic() < began_s + SHUTDOWN_TIMEOUT_S / 2
    answers = said.split(b"HTTP/1.1 200 ")[1:]
    assert answers
    assert all(answer.endswith(b"\r\n\r\n" + b"x" * VALUE_BYTES_MAX) for answer in answers)


# -- clients that close their sending side


def send_all(served: Served, data: bytes) -> bytes:
    """What comes back if the client closes its sending side at once."""
    with dial(served) as raw:
        raw.sendall(data)
        raw.shutdown(socket.SHUT_WR)
        return read_to_end(raw)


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
def test_a_client_that_closes_its_sending_side_gets_all_its_answers(
    served: Served, sent: bytes, statuses: list[str]
) -> None:
    served.call("DELETE", "/v1/kv/half-closed")
    said = send_all(served, sent).decode()
    assert re.findall(r"HTTP/1.1 (\d+)", said) == statuses


def test_a_batch_is_answered_to_its_end_behind_a_closed_sending_side(served: Served) -> None:
    lines = b"".join(json.dumps({"op": "get", "key": f"k{number}"}).encode() + b"\n" for number in range(500))
    said = send_all(
        served, b"POST /v1/batch HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n%b" % (len(lines), lines)
    )
    assert said.count(b'"status":404') >= 500


def test_a_body_that_ends_too_early_is_400_and_stores_nothing(served: Served) -> None:
    said = send_all(served, PUT % b"cut-off" + b"o")
    assert said.startswith(b"HTTP/1.1 400 ")
    assert b"before its body was complete" in said
    assert served.get("/v1/kv/cut-off").status == 404


def test_a_body_that_nobody_reads_may_end_too_early(served: Served, caplog: pytest.LogCaptureFixture) -> None:
    said = send_all(served, (PUT % b"cut-off" + b"o").replace(b"PUT", b"DELETE"))
    assert said.startswith(b"HTTP/1.1 204 ")
    assert not caplog.records


def test_a_stream_of_events_ends_when_its_client_has_gone(served: Served) -> None:
    assert b"text/event-stream" in send_all(served, b"GET /v1/cluster/events HTTP/1.1\r\nHost: n\r\n\r\n")
    while served.api.connection_count:
        pass
