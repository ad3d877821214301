"""A draining node reports that it is not ready, and still responds on existing connections."""

import asyncio
import socket

import pytest

from kvgossip.api.http_server import connection
from kvgossip.runtime.listeners import listener
from tests.api.server import memory_node, read_to_end, serving
from tests.waiting import DEADLINE_S

REQUEST = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n"


def test_draining_node_is_live_but_rejects_requests() -> None:
    with serving(memory_node()) as server:
        assert server.get("/readyz").status == 200
        loop = server.api._acceptor.get_loop()
        asyncio.run_coroutine_threadsafe(server.node.drain(), loop).result(DEADLINE_S)
        assert server.get("/readyz").status == 503
        assert server.get("/readyz").problem == "not-ready"
        assert server.put("/v1/kv/a", b"1").status == 503
        assert server.get("/v1/kv/a").status == 503
        assert server.get("/livez").status == 200


@pytest.mark.parametrize("is_late", [False, True], ids=["before", "after"])
def test_request_racing_with_listener_close_gets_response(
    monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    """After a reset, a connected client could not tell whether its request had been applied."""
    monkeypatch.setattr(connection, "FIRST_REQUEST_S", 3_600.0)
    monkeypatch.setattr(listener, "SHUTDOWN_TIMEOUT_S", 3_600.0)

    async def connect_and_stop() -> socket.socket:
        client = socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S)
        if not is_late:
            client.sendall(REQUEST)
        stopping = asyncio.create_task(server.api.close())  # the connection is not accepted yet
        while is_late and not server.api._connections.is_shutting_down:
            await asyncio.sleep(0)
        if is_late:
            client.sendall(REQUEST)
        await stopping
        return client

    with serving(memory_node()) as server:
        loop = server.api._acceptor.get_loop()
        with asyncio.run_coroutine_threadsafe(connect_and_stop(), loop).result(DEADLINE_S) as client:
            assert read_to_end(client).startswith(b"HTTP/1.1 200 ")
