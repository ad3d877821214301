"""The read cache is invisible: a cached response always equals the one that the router would give."""

import asyncio
import json
import socket
from random import Random

import pytest

from kvgossip.api.connections import Connections
from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.permissions import Act, Permission
from kvgossip.model.tokens.session_token import Session, encode_session
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.operations import Add, Touch, Write
from tests.api.fake_authenticator import TrustingGuard
from tests.api.fast_path_fuzzing import DATE, Wire
from tests.api.server import TIMEOUT_S, memory_node, serving
from tests.faults.calls import until
from tests.runtime.peers import until as soon

NAMES = (b"a/1", b"a/2", b"b/1")


class Revoking(TrustingGuard):
    """Its accounts lose a permission that was taken."""

    def recognise(self, authorization, client):
        return None if self.taken else super().recognise(authorization, client)

    async def identify(self, authorization, client):
        return await super().identify("Bearer " if self.taken else authorization, client)


class Ports:
    """Two sets of connections to one node: the usual ones, and ones that reach only the router."""

    def __init__(self, node):
        self.usual, self.uncached = Connections(node), Connections(node)
        self.uncached.short_path.begin = lambda *_: False
        self.uncached.short_path.answer_cached = lambda *_: None

    async def ask(self, connections, request):
        wire, connection = Wire(), connections()
        connection.connection_made(wire)
        connection.data_received(request)
        while not wire.said:
            await asyncio.sleep(0)
        connection.connection_lost(None)
        return DATE.sub(b"", bytes(wire.said))


def draw_request(rng, tokens):
    headers = [rng.choice((b"Host: localhost",) * 9 + (b"Host: elsewhere",))]
    headers += rng.choice(([b"Authorization: Bearer read a/"], [b"Authorization: Bearer read"], []))
    headers += rng.choice(([], [], [b"Kv-Session: " + rng.choice(tokens)], [b"If-None-Match: *"]))
    method = rng.choice((b"GET",) * 9 + (b"HEAD",))
    return b"\r\n".join([b"%b /v1/kv/%b HTTP/1.1" % (method, rng.choice(NAMES)), *headers, b"", b""])


async def compare(seed):
    """Returns the number of hits."""
    rng, offset_ms = Random(seed), 0
    node = memory_node(allow_origin=("https://app.example",) * (seed % 3 == 0))
    guard = node.guard = Revoking() if seed % 2 else None
    await node.start()
    other = memory_node("n2", seeds=(str(node.peer_bound),))
    await other.start()
    real_now = node.now
    node.now = lambda: Now(real_now().monotonic_ms, real_now().wall_ms + offset_ms)
    ports, tokens = Ports(node), [b"new", b"forged"]

    def is_settled():
        return node.is_ready and other.is_ready and node.replica.status().root == other.replica.status().root

    try:
        for _ in range(40):
            await soon(is_settled)
            key, expires_ms = (
                make_key(Kind.KV, rng.choice(NAMES)),
                rng.choice((0, 0, real_now().wall_ms + 10**6)),
            )
            value = Value(b"%d" % rng.randrange(9), rng.choice(("", "text/plain")), expires_ms)
            change = rng.choice(
                (
                    Write(key, value),
                    Write(key, value),
                    Write(key, None),
                    Add(key, 1, expires_ms),
                    Touch(key, expires_ms),
                )
            )
            await rng.choice((node, other)).change([change])
            await soon(is_settled)
            offset_ms = rng.choice((0, 0, 0, 2 * 10**6))  # all values expire, and come back
            if guard is not None and rng.random() < 0.2:
                guard.taken.clear() if guard.taken else guard.take(Permission(Act.READ, ""))
            for request in [draw_request(rng, tokens) for _ in range(4)] * 3:
                before = node.replica.frontier
                got, expected = (
                    await ports.ask(ports.usual, request),
                    await ports.ask(ports.uncached, request),
                )
                assert got == expected or node.replica.frontier is not before, (seed, request)
                if b"Kv-Session: " in got:
                    tokens.append(got.partition(b"Kv-Session: ")[2].partition(b"\r")[0])
            node.read_cache.check_invariants()
        return node.read_cache.hit_count
    finally:
        await asyncio.gather(node.stop(), other.stop())


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 12))])
def test_cached_responses_equal_uncached_ones(seed):
    assert asyncio.run(compare(seed)) > 10


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "mutant"),
    [
        ("kvgossip.runtime.read_cache.ReadCache.invalidate", lambda *_: None),
        ("kvgossip.api.cached_gets.take_hit", lambda *_: True),
        ("kvgossip.api.cached_gets.is_cacheable", lambda *_: True),
    ],
)
def test_that_comparison_catches_a_wrong_cache(monkeypatch, name, mutant):
    monkeypatch.setattr(name, mutant)

    async def main():
        for seed in range(6):
            await compare(seed)

    with pytest.raises(AssertionError, match="/v1/kv/"):
        asyncio.run(main())


def warm(served, target, **headers):
    """Read until the response comes from the cache, and return it."""
    cache = served.node.read_cache
    for _ in range(20):
        hits, answer = cache.hit_count, served.call("GET", target, headers=headers)
        if cache.hit_count > hits:
            return answer
    raise AssertionError(f"the response is not cached: {answer}")


def test_a_read_right_after_any_change_returns_that_change():
    tuning = Tuning(expired_kept_ms=1_000, frontier_interval_ms=100, clock_drift_ms_max=200)
    with (
        serving(memory_node("a", allow_faults=True, tuning=tuning)) as one,
        serving(memory_node("b", seeds=(str(one.node.peer_bound),), tuning=tuning)) as other,
    ):
        until(
            lambda: len(one.node.replica.members(one.node.now())) == 2 and other.node.is_ready,
            "they have met",
        )
        path = "/v1/kv/k"
        changes = [
            ("PUT", path, b"x", (200, b"x", False)),
            ("POST", f"{path}?ttl=600", None, (200, b"x", True)),
            ("POST", f"{path}?ttl=never", None, (200, b"x", False)),
            ("DELETE", path, None, (404,)),
            ("POST", "/v1/batch", json.dumps({"key": "k", "value": "2"}).encode(), (200, b"2", False)),
            ("POST", f"{path}?add=3", None, (200, b"5", False)),
            ("DELETE", "/v1/kv?prefix=k", None, (404,)),
        ]
        for writer in (one, other):
            for method, target, body, expected in changes:
                warm(one, path)
                written = writer.call(method, target, body, {"Kv-Session": "new"})
                token = (
                    written.headers["kv-session"]
                    if target != "/v1/batch"
                    else json.loads(written.body.splitlines()[-1])["session"]
                )
                read = one.call("GET", path, headers={"Kv-Session": token} if writer is other else {})
                assert (read.status, read.body, "kv-expires" in read.headers)[: len(expected)] == expected

        until(lambda: one.node.replica.get(b"\1k") is None or not warm(one, path), "it is collected", 60)
        assert "kv-deleted" not in one.get(path).headers  # the tombstone was garbage-collected

        assert one.call("POST", "/v1/faults", b'{"drop_to": ["b"], "drop_from": ["b"]}').status == 200
        other.put(path, b"repaired")
        assert warm(one, path).status == 404
        one.call("DELETE", "/v1/faults")
        until(lambda: one.node.replica.get(b"\1k") is not None, "it is repaired", 60)
        assert warm(one, path).body == b"repaired"

        lost = encode_session(one.node.secret, Session(NodeClock({7: ((1, 1),)})), FIRST)
        assert {one.call("GET", path, headers={"Kv-Session": lost}).problem for _ in range(2)} == {"behind"}

        asyncio.run_coroutine_threadsafe(one.node.drain(), one.loop).result(TIMEOUT_S)
        assert one.get(path).problem == "not-ready"


def test_hits_count_in_the_metrics_and_keep_the_order_of_a_pipeline():
    with serving(memory_node()) as served:
        served.put("/v1/kv/k", b"old")
        get = b"GET /v1/kv/k HTTP/1.1\r\nHost: n\r\n\r\n"
        with socket.create_connection(("127.0.0.1", served.port), timeout=TIMEOUT_S) as raw:
            for _ in range(5):
                raw.sendall(get)
                assert raw.recv(4_096).endswith(b"old")
            metrics = served.get("/metrics").body.decode()
            raw.sendall(b"PUT /v1/kv/k HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\n\r\nnew")
            raw.sendall(get)
            said = b""
            while said.count(b"HTTP/1.1") < 2 or not said.endswith((b"old", b"new")):
                said += raw.recv(4_096)
        assert said.endswith(b"new")
        assert "kvgossip_read_cache_hits_total 3.0" in metrics
        assert 'kvgossip_requests_total{method="GET",path="/v1/kv/",status="200"} 5.0' in metrics


@pytest.mark.parametrize("change", ["correction", "seed"])
def test_the_cache_is_emptied_when_all_responses_change(monkeypatch, change):
    with serving(memory_node()) as served:
        node = served.node
        served.put("/v1/kv/k", b"v")
        warm(served, "/v1/kv/k")
        if change == "seed":
            served.loop.call_soon_threadsafe(
                lambda: (node._store.reseed(4_711), node.replica._staging.handle_reseeded())
            )
        else:
            monkeypatch.setattr(type(node.replica), "clock_correction_ms", 5)
        served.put("/v1/kv/other", b"v")
        for _ in range(3):
            assert (
                served.get("/v1/kv/k").headers.keys() ^ served.get("/v1/kv/k?max-wait=1").headers.keys()
                == set()
            )
            assert served.get("/v1/kv/k").headers["etag"] == served.get("/v1/kv/k?max-wait=1").headers["etag"]
