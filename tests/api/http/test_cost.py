"""Budgets for function calls per request, which unlike timings do not depend on machine or load.

If a change exceeds a budget, decide whether it is worth its cost on every request. If so, raise the budget.
"""

import asyncio
import re
from functools import partial
from pathlib import Path

import pytest

from kvgossip.api.server import Connections
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from tests.api.fast_path_fuzzing import FakeTransport
from tests.api.http.call_counts import count_calls
from tests.api.server import memory_node
from tests.security.accounts import basic, password, token, write_accounts
from tests.suites import cases

GET = b"GET /v1/kv/k/%018d HTTP/1.1\r\nHost: n\r\n\r\n"
PUT = b"PUT /v1/kv/k/%018d HTTP/1.1\r\nHost: n\r\nContent-Length: 100\r\n\r\n" + b"v" * 100

CONNECTIONS = 16
REQUESTS = {"GET": (GET, 62), "PUT": (PUT, 108)}
"""Each request with its budget, about 5% above the actual count. A PUT is counted up to its commit."""
ACCOUNT_CALLS_MAX = 8
"""The extra calls allowed for a request with cached credentials."""
VARIANTS = {
    "GET if-match": (GET, b"If-Match: *", 3),
    "GET if-none-match": (GET, b"If-None-Match: *", 3),
    "GET session": (GET, b"Kv-Session: new", 28),
    "GET mv": (GET.replace(b"/kv/", b"/mv/"), b"Accept: */*", 80),
    "PUT if-match": (PUT, b"If-Match: *", 25),
    "PUT ttl": (PUT.replace(b" HTTP", b"?ttl=3600 HTTP"), b"Accept: */*", 25),
    "PUT field": (PUT.replace(b"/kv/", b"/map/m?field="), b"Accept: */*", 83),
    "PUT session": (PUT, b"Kv-Session: new", 35),
}
"""Request variants, each with its additional header and the extra calls allowed.

Most of the extra calls for an ``mv`` key decode its entry. The token of a session changes with each PUT, so
it is extracted from every head.
"""
_TOKEN = re.compile(rb"(?<=Kv-Session: )[^\r]+")


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Measure only the fast path."""


@pytest.mark.parametrize("method", REQUESTS)
def test_simple_request_stays_within_call_budget(method: str) -> None:
    request, calls_max = REQUESTS[method]
    calls = asyncio.run(count_request(request % 1))
    print(f"{method}: {calls} calls")
    assert 30 < calls <= calls_max


@pytest.mark.parametrize("secret", ["password", "token"])
@pytest.mark.parametrize("method", REQUESTS)
def test_cached_credentials_add_few_calls(tmp_path: Path, method: str, secret: str) -> None:
    lines = [password("sesame"), token("sesame"), "write k/"]
    accounts = write_accounts(tmp_path / "accounts", ada=lines)
    authorization = basic("ada", "sesame") if secret == "password" else "Bearer sesame"
    request, calls_max = REQUESTS[method]
    request = (request % 1).replace(b"Host: n", f"Host: localhost\r\nAuthorization: {authorization}".encode())
    calls = asyncio.run(count_request(request, accounts, authorization))
    print(f"{method} with a {secret}: {calls} calls")
    assert calls <= calls_max + ACCOUNT_CALLS_MAX


@cases("kind", VARIANTS, quick=2)
def test_a_condition_a_session_a_ttl_or_an_mv_key_costs_little(kind: str) -> None:
    request, header, extra_calls_max = VARIANTS[kind]
    request = (request % 1).replace(b"Host: n", b"Host: n\r\n" + header)
    calls = asyncio.run(count_request(request))
    _, calls_max = REQUESTS[kind.partition(" ")[0]]
    print(f"{kind}: {calls} calls")
    assert calls <= calls_max + extra_calls_max


async def count_request(request: bytes, accounts: Path | None = None, authorization: str = "") -> float:
    """Return the mean calls per request over many connections, after warming the caches.

    The cheapest of three rounds counts, because a round occasionally includes a few unrelated calls.
    A session continues with the token from each response.
    """
    node = memory_node(accounts=accounts)
    node.read_cache.record_misses = lambda keys: ()  # these are the costs of a miss
    if node.guard is not None:
        await node.guard.authenticate(authorization, "127.0.0.1")
    await node.start()
    try:
        for kind in Kind:
            await node.put(make_key(kind, b"k/%018d" % 1), Value(b"v" * 100))
        await node.put(make_key(Kind.MAP, b"m\0k/%018d" % 1), Value(b"v" * 100))
        transports, connections = [FakeTransport() for _ in range(CONNECTIONS)], Connections(node)
        opened = [connections() for _ in transports]
        for transport, connection in zip(transports, opened, strict=True):
            connection.connection_made(transport)
        await asyncio.sleep(0)
        totals = []
        for _ in range(5):
            calls = sum(count_calls(partial(c.data_received, request)) for c in opened)
            calls += count_calls(connections.fast_path._serve_pending_reads)
            if node._engine is not None and node._engine._batcher.queue:
                calls += count_calls(node._engine._batcher.stage_queued)
            totals.append(calls)
            for transport in transports:
                while not transport.output:
                    await asyncio.sleep(0)
                assert transport.output.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 204 ", b"HTTP/1.1 304 "))
                for session in _TOKEN.findall(transport.output):
                    request = _TOKEN.sub(session, request)
                transport.output.clear()
        for connection in opened:
            connection.connection_lost(None)
        return min(totals[2:]) / CONNECTIONS
    finally:
        await node.stop()
