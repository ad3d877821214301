"""Fixtures that run each test with both ``Client`` and ``AsyncClient``, through one blocking interface."""

import asyncio
import threading

import pytest

import kvgossip
from tests.client.blocking_adapter import BlockingAdapter
from tests.node_fixtures import server_per_module
from tests.waiting import DEADLINE_S

server = server_per_module


@pytest.fixture(scope="module")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join(DEADLINE_S)
    loop.close()


@pytest.fixture(params=["Client", "AsyncClient"])
def connect(request, loop):
    """A factory for clients of the parametrized class, which are closed after the test."""
    clients = []

    def connect(*args, **kwargs):
        client_class = getattr(kvgossip, request.param)
        client = client_class(*args, **kwargs)
        clients.append(client if request.param == "Client" else BlockingAdapter(client, loop))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def kv(connect, server):
    return connect(f"http://127.0.0.1:{server.port}")
