"""Fixtures that run each test with both ``Client`` and ``AsyncClient``, through one blocking interface."""

import asyncio
import threading

import pytest

import kvgossip
from kvgossip.client.following import node_health
from kvgossip.client.http import failover
from kvgossip.model.health import Verdict
from kvgossip.runtime.streams import watch_health
from kvgossip.service import watch
from tests.client.blocking_adapter import BlockingAdapter
from tests.lab.partition.nodes import running_cluster
from tests.node_fixtures import server_per_module
from tests.waiting import DEADLINE_S, until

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


@pytest.fixture
def findings(monkeypatch):
    """Maps a server to the finding that its watches report. Heartbeats come only because of it."""
    by_node = {}

    class Findings:
        def __setitem__(self, server, finding):
            by_node[server.node] = [finding] if finding else []

    monkeypatch.setattr(watch, "assess", lambda node: Verdict.of(by_node.get(node, ())))
    monkeypatch.setattr(watch, "HEARTBEAT_S", 3_600)
    for name, value in {"CACHE_S": 0, "POLL_INTERVAL_S": 0.01, "REPEAT_INTERVAL_S": 0.02}.items():
        monkeypatch.setattr(watch_health, name, value)
    monkeypatch.setattr(node_health, "SEARCH_INTERVAL_S", 0)
    monkeypatch.setattr(failover, "FAILOVER_TIMEOUT_S", DEADLINE_S)  # a slow node must not be skipped
    return Findings()


@pytest.fixture(scope="module")
def pair():
    with running_cluster(2) as cluster:
        until(lambda: len({server.node.cluster_id for server in cluster.nodes}) == 1)
        yield cluster.nodes


@pytest.fixture
def client(server):
    with kvgossip.Client(f"http://127.0.0.1:{server.port}") as client:
        yield client
