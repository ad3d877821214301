"""A timeout ends a request that stands still, but neither a job that advances nor a wait for other nodes."""

import asyncio
import json
from itertools import count
from threading import Event
from types import SimpleNamespace

import pytest

from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.client import calls, element_calls
from kvgossip.client.http import async_pool, connection, timeouts, transport
from kvgossip.client.http.failover import FAILOVER_TIMEOUT_S
from kvgossip.client.replicas import ReplicaGoal
from tests.api.server import url_of
from tests.api.stub_server import respond_with, stub_server
from tests.waiting import DEADLINE_S

HEAD = b"HTTP/1.1 200 OK\r\nKv-Session: s\r\nConnection: close\r\n\r\n"
BATCH_RESPONSE = (HEAD, *(b'{"line":%d,"status":404}\n' % line for line in (1, 2, 3)), b"")


@pytest.mark.parametrize(("wait_s", "added_s", "failover_s"), [(None, 1.5, 2), (0, 0, 2), (5, 5, 5.5)])
def test_a_write_outlasts_the_wait_of_its_node(wait_s, added_s, failover_s):
    goal = ReplicaGoal("majority", wait_s)
    write, read = goal.apply(calls.put("k", 1)).request, goal.apply(calls.get("k", None)).request
    assert ("max-wait" in write.target) == (wait_s is not None)
    assert timeouts.peer_wait_s(write) == added_s
    assert timeouts.fail_fast_timeout_s(write, FAILOVER_TIMEOUT_S) == failover_s
    assert timeouts.fail_fast_timeout_s(read, FAILOVER_TIMEOUT_S) == FAILOVER_TIMEOUT_S
    assert timeouts.peer_wait_s(calls.put("k", 1).request) == 0


def test_a_job_has_time_to_catch_up_and_then_to_be_confirmed():
    assert timeouts.peer_wait_s(ReplicaGoal(2, 30).apply(calls.delete_prefix("kv", "p")).request) == 60


# -- batches


def test_a_batch_that_can_fail_over_has_no_deadline(server, monkeypatch):
    parts = iter(BATCH_RESPONSE)

    def receive(self, *_):
        self._wait_s()  # raises after the deadline
        return next(parts)

    monkeypatch.setattr(transport, "time", SimpleNamespace(monotonic=lambda: 1e12))
    monkeypatch.setattr(transport.Transport, "round_trip", receive)
    monkeypatch.setattr(transport.Transport, "receive", receive)
    with stub_server(respond_with(500)) as other, Client([url_of(server), other.url]) as kv:
        assert kv.batch().get("a").get("b").get("c").run() == [None] * 3
        assert kv._pool.node_order.first.port == server.port


@pytest.mark.parametrize("silence_s", [600, 1_100])
def test_only_a_silence_ends_an_async_batch(server, monkeypatch, silence_s):
    parts, loop = iter(BATCH_RESPONSE), asyncio.SelectorEventLoop()
    now_s = 0
    loop.time = lambda: now_s

    async def read(*_):
        nonlocal now_s
        now_s += silence_s
        for _ in range(3):  # lets a timer that is due cancel the task
            await asyncio.sleep(0)
        return next(parts)

    async def scenario():
        async with AsyncClient(url_of(server), timeout=1_000) as kv:
            return await kv.batch().get("a").get("b").get("c").run()

    monkeypatch.setattr(async_pool._CountingReader, "read", read)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        if silence_s < 1_000:
            assert runner.run(scenario()) == [None] * 3
        else:
            with pytest.raises(UnreachableError):
                runner.run(scenario())


# -- range deletes


@pytest.fixture
def patient_probes(monkeypatch):
    """Apply the short timeout only to the delete, so that a busy machine cannot fail anything else."""
    for owner in (connection.Connection, async_pool.AsyncConnection):

        def send(self, request, *, connect_timeout_s, original=owner.send):
            self._timeout_s = 0.02 if request.method == "DELETE" else DEADLINE_S
            return original(self, request, connect_timeout_s=DEADLINE_S)

        monkeypatch.setattr(owner, "send", send)


def deleting_node(counts, finished):
    """Report ``counts`` in turn, and finish the delete once 0 has been reported."""

    def respond(handler):
        document = {}
        if handler.command == "DELETE":
            finished.wait(DEADLINE_S)
            handler.wfile.write(
                b'HTTP/1.1 200 OK\r\nKv-Session: s\r\nContent-Length: 13\r\n\r\n{"deleted":9}'
            )
            return
        if handler.path == "/v1/kv?prefix=p%2F&count":
            document = {"count": next(counts)}
            if document["count"] == 0:
                finished.set()
        respond_with(200, json.dumps(document).encode(), Connection="close")(handler)

    return stub_server(respond)


@pytest.mark.usefixtures("patient_probes")
def test_a_prefix_delete_may_take_as_long_as_it_advances(connect):
    with deleting_node(count(3, -1), Event()) as node:
        assert connect(node.url).delete_prefix("p/", types="kv") == 9


@pytest.mark.usefixtures("patient_probes")
@pytest.mark.parametrize("counts", [(5, 4, 4), (None,)])
def test_a_prefix_delete_times_out_without_evidence_of_progress(connect, counts):
    remaining, finished = iter(counts), Event()
    with deleting_node(remaining, finished) as node:
        with pytest.raises(UnreachableError) as caught:
            connect(node.url).delete_prefix("p/", types="kv")
        finished.set()
    assert caught.value.maybe_applied
    assert not list(remaining)


def test_a_node_counts_each_kind_of_range_without_its_peers(server):
    deletes = [calls.delete_prefix(kind, "a&b") for kind in ("kv", "mv")]
    with Client(url_of(server)) as kv:
        for call in (*deletes, element_calls.clear("set", "s"), element_calls.clear("map", "m")):
            progress = timeouts.DeleteProgress(ReplicaGoal(2, 5).apply(call).request)
            assert progress.has_advanced(kv._pool.send(progress.probes[-1]))
