"""The read cache is invisible: a cached response always equals the one that the router would give."""

import asyncio
import json
import socket
from random import Random

import pytest

from kvgossip.api.server import Connections
from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.permissions import Action, Permission
from kvgossip.model.tokens.session_token import Session, encode_session
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.api.fake_authenticator import TrustingAuthenticator
from tests.api.fast_path_fuzzing import DATE, FakeTransport
from tests.api.server import memory_node, serving, serving_cluster
from tests.suites import cases
from tests.waiting import DEADLINE_S, until, until_async

NAMES = (b"a/1", b"a/2", b"b/1")


class RevokingAuthenticator(TrustingAuthenticator):
    """Grants no permissions while any permission is revoked."""

    def authenticate_cached(self, authorization, client_ip):
        return None if self.revoked else super().authenticate_cached(authorization, client_ip)

    async def authenticate(self, authorization, client_ip):
        return await super().authenticate("Bearer " if self.revoked else authorization, client_ip)


class Ports:
    """Two sets of connections to one node: the usual ones, and ones that reach only the router."""

    def __init__(self, node):
        self.cached, self.uncached = Connections(node), Connections(node)
        self.uncached.fast_path.begin = lambda *_: False

    async def send(self, connections, request):
        with pytest.MonkeyPatch.context() as patch:
            if connections is self.uncached:
                patch.setattr(connections.node.read_cache, "find", lambda _: None)
            return await self._round_trip(connections, request)

    async def _round_trip(self, connections, request):
        transport, connection = FakeTransport(), connections()
        connection.connection_made(transport)
        connection.data_received(request)
        while not transport.output:
            await asyncio.sleep(0)
        connection.connection_lost(None)
        return DATE.sub(b"", bytes(transport.output))


def draw_request(rng, tokens):
    headers = [rng.choice((b"Host: localhost",) * 9 + (b"Host: elsewhere",))]
    headers += rng.choice(([b"Authorization: Bearer read a/"], [b"Authorization: Bearer read"], []))
    headers += rng.choice(([], [], [b"Kv-Session: " + rng.choice(tokens)], [b"If-None-Match: *"]))
    method = rng.choice((b"GET",) * 9 + (b"HEAD",))
    return b"\r\n".join([b"%b /v1/kv/%b HTTP/1.1" % (method, rng.choice(NAMES)), *headers, b"", b""])


async def compare(seed):
    """Returns the number of hits."""
    rng, offset_ms = Random(seed), 0
    node = memory_node(allow_origin=("https://app.example",) * (seed % 3 == 0), open_peers=True)
    authenticator = node.guard = RevokingAuthenticator() if seed % 2 else None
    await node.start()
    other = memory_node("n2", seeds=(str(node.peer_bound),))
    await other.start()
    real_now = node.now
    node.now = lambda: Now(real_now().monotonic_ms, real_now().wall_ms + offset_ms)
    ports, tokens = Ports(node), [b"new", b"forged"]

    def gc_state():
        """On a slow host, GC can remove a tombstone between two reads."""
        return node.replica.horizon_state.effective, node.replica.status().root

    def is_converged():
        return node.is_ready and other.is_ready and node.replica.status().root == other.replica.status().root

    try:
        for _ in range(40):
            await until_async(is_converged)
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
                    Increment(key, 1, expires_ms),
                    Touch(key, expires_ms),
                )
            )
            await rng.choice((node, other)).change([change])
            await until_async(is_converged)
            offset_ms = rng.choice((0, 0, 0, 2 * 10**6))  # all values expire, and come back
            if authenticator is not None and rng.random() < 0.2:
                authenticator.revoked.clear() if authenticator.revoked else authenticator.revoke(
                    Permission(Action.READ, "")
                )
            for request in [draw_request(rng, tokens) for _ in range(4)] * 3:
                before = gc_state()
                got, expected = (
                    await ports.send(ports.cached, request),
                    await ports.send(ports.uncached, request),
                )
                assert got == expected or gc_state() != before, (seed, request)
                if b"Kv-Session: " in got:
                    tokens.append(got.partition(b"Kv-Session: ")[2].partition(b"\r")[0])
            node.read_cache.check_invariants()
        return node.read_cache.hit_count
    finally:
        await asyncio.gather(node.stop(), other.stop())


@pytest.mark.slow
@cases("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 12))], ci=2)
def test_cached_responses_equal_uncached_ones(seed):
    assert asyncio.run(compare(seed)) > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mutant"),
    [
        ("kvgossip.runtime.read_cache.ReadCache.invalidate", lambda *_: None),
        ("kvgossip.api.cached_gets.accept_hit", lambda *_: True),
        ("kvgossip.service.read_recorder.ReadRecorder._record_expiry", lambda *_: None),
    ],
)
def test_that_comparison_catches_a_wrong_cache(monkeypatch, name, mutant):
    monkeypatch.setattr(name, mutant)

    async def main():
        for seed in range(6):
            await compare(seed)

    with pytest.raises(AssertionError, match="/v1/kv/"):
        asyncio.run(main())


def warm(server, target, **headers):
    """Read until the response comes from the cache, and return it."""
    cache = server.node.read_cache
    for _ in range(20):
        hits, response = cache.hit_count, server.call("GET", target, headers=headers)
        if cache.hit_count > hits:
            return response
    raise AssertionError(f"the response is not cached: {response}")


@pytest.mark.slow
def test_a_read_right_after_any_change_returns_that_change():
    tuning = Tuning(expired_kept_ms=1_000, frontier_interval_ms=100, clock_drift_ms_max=200)
    with serving_cluster("ab", tuning=tuning) as (node_a, other):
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
        for writer in (node_a, other):
            for method, target, body, expected in changes:
                warm(node_a, path)
                written = writer.call(method, target, body, {"Kv-Session": "new"})
                token = (
                    written.headers["kv-session"]
                    if target != "/v1/batch"
                    else json.loads(written.body.splitlines()[-1])["session"]
                )
                read = node_a.call("GET", path, headers={"Kv-Session": token} if writer is other else {})
                assert (read.status, read.body, "kv-expires" in read.headers)[: len(expected)] == expected

        until(
            lambda: node_a.node.replica.rows.get(b"\1k") is None or not warm(node_a, path), "it is collected"
        )
        assert "kv-deleted" not in node_a.get(path).headers  # the tombstone was garbage-collected

        assert node_a.call("POST", "/v1/faults", b'{"drop_to": ["b"], "drop_from": ["b"]}').status == 200
        other.put(path, b"repaired")
        assert warm(node_a, path).status == 404
        node_a.call("DELETE", "/v1/faults")
        until(lambda: node_a.node.replica.rows.get(b"\1k") is not None, "it is repaired")
        assert warm(node_a, path).body == b"repaired"

        lost = encode_session(node_a.node.secret, Session(NodeClock({7: ((1, 1),)})), INITIAL_HORIZON)
        assert {node_a.call("GET", path, headers={"Kv-Session": lost}).problem for _ in range(2)} == {
            "behind"
        }

        asyncio.run_coroutine_threadsafe(node_a.node.drain(), node_a.loop).result(DEADLINE_S)
        assert node_a.get(path).problem == "not-ready"


def test_hits_count_in_the_metrics_and_keep_the_order_of_a_pipeline():
    with serving(memory_node()) as server:
        server.put("/v1/kv/k", b"old")
        get = b"GET /v1/kv/k HTTP/1.1\r\nHost: n\r\n\r\n"
        with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as sock:
            for _ in range(5):
                sock.sendall(get)
                assert sock.recv(4_096).endswith(b"old")
            metrics = server.get("/metrics").body.decode()
            sock.sendall(b"PUT /v1/kv/k HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\n\r\nnew")
            sock.sendall(get)
            output = b""
            while output.count(b"HTTP/1.1") < 2 or not output.endswith((b"old", b"new")):
                output += sock.recv(4_096)
        assert output.endswith(b"new")
        assert "kvgossip_read_cache_hits_total 3.0" in metrics
        assert 'kvgossip_requests_total{method="GET",path="/v1/kv/",status="200"} 5.0' in metrics


@pytest.mark.parametrize("change", ["correction", "seed"])
def test_the_cache_is_emptied_when_all_responses_change(monkeypatch, change):
    with serving(memory_node()) as server:
        node = server.node
        server.put("/v1/kv/k", b"v")
        warm(server, "/v1/kv/k")
        if change == "seed":
            server.loop.call_soon_threadsafe(
                lambda: (node._store.reseed(4_711), node.replica.group_commit.handle_reseeded())
            )
        else:
            monkeypatch.setattr(
                type(node.replica.wall_clock.offsets),
                "correction_ms",
                property(lambda _: 5, lambda *_: None),
                raising=False,
            )
        server.put("/v1/kv/other", b"v")
        for _ in range(3):
            assert (
                server.get("/v1/kv/k").headers.keys() ^ server.get("/v1/kv/k?max-wait=1").headers.keys()
                == set()
            )
            assert server.get("/v1/kv/k").headers["etag"] == server.get("/v1/kv/k?max-wait=1").headers["etag"]
