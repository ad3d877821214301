"""Long pollers count as watches between their polls, and do not crowd out other clients."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from math import inf

import pytest

from kvgossip.api import server as api_server
from tests.api.server import RunningServer, memory_node, serving
from tests.runtime.listeners.limits import limit_connections
from tests.waiting import DEADLINE_S

POLL = "/v1/kv?watch&prefix=flags/&wait=0"
Connect = Callable[[], HTTPConnection]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    limit_connections(monkeypatch, 1)
    monkeypatch.setattr(api_server, "RECLAIM_AFTER_S", 1e9)
    monkeypatch.setattr(api_server, "NEXT_POLL_S", inf)
    with serving(memory_node()) as running:
        yield running


@pytest.fixture
def connect(server: RunningServer) -> Iterator[Connect]:
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(HTTPConnection("127.0.0.1", server.port, DEADLINE_S)))


def get(client: HTTPConnection, target: str) -> int:
    client.request("GET", target)
    response = client.getresponse()
    response.read()
    return response.status


def test_pollers_leave_room_for_others_between_polls(connect: Connect) -> None:
    pollers = [connect() for _ in range(3)]
    for poller in pollers:
        assert (get(poller, POLL), get(poller, "/v1/kv/flags/a")) == (200, 404)
    assert get(connect(), "/livez") == 200
    assert [get(poller, POLL) for poller in pollers] == [200] * 3


def test_a_new_watch_takes_the_place_of_a_poller_between_polls(
    server: RunningServer, connect: Connect
) -> None:
    server.api._connections.watches_max = 1
    first, second = connect(), connect()
    assert [get(poller, POLL) for poller in (first, second, first)] == [200] * 3
    assert server.in_loop(lambda: (server.api.connection_count, server.api._connections.watch_count)) == (
        1,
        1,
    )


def test_a_client_that_has_stopped_polling_is_evicted(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = connect()
    assert get(former, POLL) == 200
    monkeypatch.setattr(api_server, "NEXT_POLL_S", 0.0)
    monkeypatch.setattr(api_server, "RECLAIM_AFTER_S", 0.0)
    assert get(connect(), "/livez") == 200
    assert former.sock.recv(1) == b""
