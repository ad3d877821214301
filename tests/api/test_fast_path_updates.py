"""Which increments and touches take the fast path. ``fast_path_fuzzing.py`` compares their responses."""

import asyncio
from collections.abc import Iterator

import pytest

from kvgossip import Client
from kvgossip.api.router import Router
from kvgossip.model.ids import Kind, make_key
from kvgossip.runtime.writes import write_batcher
from tests.api.server import RunningServer, memory_node, serving
from tests.api.simultaneous_clients import SimultaneousClients, node_with_keys
from tests.waiting import until

PROXY_HEADERS = {"X-Forwarded-For": "192.0.2.1", "X-Request-ID": "7", "Via": "1.1 proxy"}


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Test only the fast path."""


@pytest.fixture
def routed_posts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    targets, handle = [], Router.handle

    async def record(router, request):
        if request.method == "POST":
            targets.append(request.raw_path)
        return await handle(router, request)

    monkeypatch.setattr(Router, "handle", record)
    return targets


@pytest.fixture
def server(routed_posts: list[str]) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        server.put("/v1/kv/text", b"x")
        server.put("/v1/set/s?member=m", b"")
        yield server


def test_increments_and_touches_avoid_the_router(server, routed_posts):
    for target, headers, status in (
        ("kv/n?add=1&ttl=1h", {}, 200),
        ("kv/%6e?add=1", {"Idempotency-Key": "a", "Kv-Session": "new"}, 200),
        ("kv/n?add=2", {"Idempotency-Key": "a"}, 422),
        ("kv/n?add=1&copies=majority", {}, 200),
        ("kv/text?add=1", {}, 409),
        ("kv/text?ttl=1h", {"If-Match": "*"}, 204),
        ("kv/text?ttl=1h", {"If-Match": '"a"'}, 412),
        ("kv/text?ttl=never", {}, 204),
        ("kv/absent?ttl=1h", {}, 404),
        ("map/m?field=f&add=1", {}, 200),
        ("set/s?ttl=1h", {}, 204),
    ):
        assert server.call("POST", f"/v1/{target}", headers=PROXY_HEADERS | headers).status == status, target
    assert routed_posts == []
    assert server.get("/v1/kv/n").body == b"3"


def test_a_post_that_is_invalid_or_must_catch_up_needs_the_router(server, routed_posts):
    for target, headers, status in (
        ("kv/n?add=x", {}, 400),
        ("kv/n?ttl=0", {}, 400),
        ("kv/n", {}, 405),
        ("mv/n?add=1", {}, 405),
        ("map/m?add=1", {}, 400),
        ("set/s?ttl=1h", {"If-Match": "*"}, 400),
        ("kv/text?ttl=1h", {"Idempotency-Key": "a"}, 400),
        ("kv/text?ttl=1h&copies=majority", {}, 204),
        ("kv/text?ttl=never&copies=1", {}, 204),
        ("kv/n?add=1&copies=all", {"If-None-Match": "*"}, 200),
        ("kv/n?add=1&copies=1", {"Idempotency-Key": "a"}, 200),
    ):
        assert server.call("POST", f"/v1/{target}", headers=headers).status == status, target
        assert routed_posts.pop() == f"/v1/{target}"


def test_the_python_client_and_its_keep_alive_avoid_the_router(server, routed_posts):
    renewals = server.node.measures.requests
    with Client(f"http://127.0.0.1:{server.port}") as client:
        with client.keep_alive("instance", "up", ttl=1):
            until(lambda: any(renewals["/v1/kv/", "POST", status] for status in (204, 404, 412)))
        assert client.counter("n").add(2, ttl=3_600, idempotency_key="a") == 2
        assert client.counter("n").add() == 3
        assert client.touch("text", 3_600)
    assert routed_posts == []


@pytest.mark.parametrize("query", [b"add=1", b"ttl=1h"])
def test_a_held_update_is_dropped_if_its_client_has_gone(monkeypatch, query):
    monkeypatch.setattr(write_batcher, "STAGED_WRITES_MAX", 1)

    async def run():
        node = await node_with_keys(3)
        try:
            keys = [make_key(Kind.KV, b"k%d" % number) for number in range(3)]
            before = [node.replica.rows.read(key) for key in keys]
            clients = SimultaneousClients(node, 3)
            await clients.request(
                b"POST /v1/kv/%b?" + query + b" HTTP/1.1\r\nHost: n\r\n\r\n", disconnecting=[1]
            )
            while not clients.transports[2].output:
                await asyncio.sleep(0)
            return [node.replica.rows.read(key) != old for key, old in zip(keys, before, strict=True)]
        finally:
            await node.stop()

    assert asyncio.run(run()) == [True, False, True]
