"""A node that stops sends its clients on only after its peers have their writes."""

import asyncio
import socket

import pytest

from kvgossip.resp.failover import discoveries
from kvgossip.runtime import node as runtime_node
from tests.api.server import read_to_end
from tests.resp.port import cluster, encode
from tests.waiting import DEADLINE_S, until


@pytest.fixture
def may_leave(monkeypatch):
    """Hold the handover back until this event is set."""
    event, leave_cluster = asyncio.Event(), runtime_node.leave_cluster

    async def leave_when_allowed(*arguments, **options):
        if not event.is_set():
            await event.wait()
        return await leave_cluster(*arguments, **options)

    monkeypatch.setattr(runtime_node, "leave_cluster", leave_when_allowed)
    return event


def test_clients_get_no_error_and_no_close_before_the_handoff(may_leave, monkeypatch):
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", 1e6)
    with cluster(2, redis_master="self") as (port, other):  # a shared master takes no client for a plain one
        plain = port.connect()
        assert plain("incr visits") == 1
        assert port.connect()("sentinel get-master-addr-by-name mymaster")
        diverted = port.connect()
        drained = asyncio.run_coroutine_threadsafe(port.node.drain(), port.http.loop)
        try:
            until(lambda: port.node.resource_meter.is_stopping)
            assert diverted("get visits") == plain("get visits") == b"1"
            assert port.connect()("sentinel masters")
            assert port.http.get("/v1/kv/visits").body == b"1"

            plain.sock.sendall(encode("incr", "visits"))
            diverted.sock.sendall(encode("incr", "visits"))
            http = port.clients.enter_context(
                socket.create_connection(("127.0.0.1", port.http.port), DEADLINE_S)
            )
            http.sendall(b"PUT /v1/kv/late HTTP/1.0\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
            until(lambda: len(port.node._held_replies) == 3)
        finally:
            port.http.in_loop(may_leave.set)
        assert plain.read().startswith("LOADING ")
        assert diverted.is_closed()
        assert read_to_end(http).split()[1] == b"503"
        assert other.connect()("get visits") == b"1"
        drained.result(DEADLINE_S)
        assert port.http.get("/readyz").status == 503
