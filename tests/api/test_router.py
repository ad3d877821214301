"""Function call budgets for reads through the router, counted as in ``http/test_cost.py``."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp import HttpVersion11
from aiohttp.streams import EMPTY_PAYLOAD
from multidict import CIMultiDict

from kvgossip.api.http.response import BufferedResponse
from kvgossip.api.router import Router
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.runtime.admission import NO_RESTRICTIONS
from kvgossip.service.access import UNRESTRICTED
from kvgossip.service.service import Service
from tests.api.http.call_counts import count_calls
from tests.api.server import memory_node
from tests.security.accounts import token, write_accounts

CALLS_MAX = {
    "plain": 68,
    "condition": 76,
    "session": 103,
    "account": 109,
    "mv": 149,
    "mv with its context": 149,
}
"""Each budget is about 5% above the actual count."""


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """No server is involved."""


class FakeRequest:
    """A GET as handlers see it."""

    method, version, content, remote = "GET", HttpVersion11, EMPTY_PAYLOAD, "127.0.0.1"
    permit, session, recorder, replicas = UNRESTRICTED, None, None, None
    started_s, is_watch = 0.0, False
    head = SimpleNamespace(fast_path_headers=(), content_length=None, is_chunked=False)
    connection = SimpleNamespace(
        restrictions=NO_RESTRICTIONS, origin=SimpleNamespace(record_wait=lambda duration_s: None)
    )

    def __init__(self, path, **headers):
        self.raw_path = path
        self.key = make_key(Kind[path[4:6].upper()], path[7:].encode())
        self.headers = CIMultiDict({name.replace("_", "-"): text for name, text in headers.items()}, Host="n")


def handle_synchronously(router: Router, request: FakeRequest) -> BufferedResponse:
    """Run the router without an event loop. The request must not need to wait."""
    try:
        router.handle(request).send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the request waits")


def headers_of(response: BufferedResponse) -> dict[str, str]:
    return dict(line.split(": ", 1) for line in response._lines().splitlines())


@pytest.mark.parametrize("kind", CALLS_MAX)
def test_routed_read_stays_within_call_budget(tmp_path: Path, kind: str) -> None:
    calls = asyncio.run(count(kind, tmp_path))
    print(f"{kind}: {calls} calls")
    assert 30 < calls <= CALLS_MAX[kind]


async def count(kind: str, directory: Path) -> int:
    accounts = None
    if kind == "account":
        accounts = write_accounts(directory / "accounts", ada=[token("sesame"), "write k/"])
    node = memory_node(accounts=accounts, allow_host=("n",))
    await node.start()
    try:
        if node.guard is not None:
            await node.guard.authenticate("Bearer sesame", FakeRequest.remote)
        for stored in (Kind.KV, Kind.MV):
            await node.put(make_key(stored, b"k/1"), Value(b"v" * 100))
        router = Router(Service(node))
        path, headers = "/v1/mv/k/1" if "mv" in kind else "/v1/kv/k/1", {}
        if kind == "account":
            headers = {"Authorization": "Bearer sesame"}
        first = headers_of(handle_synchronously(router, FakeRequest(path, Kv_Session="new", **headers)))
        headers |= {
            "condition": {"If_None_Match": first["ETag"]},
            "session": {"Kv_Session": first["Kv-Session"]},
            "mv with its context": {"Kv_Context": first.get("Kv-Context", "")},
        }.get(kind, {})
        responses = []
        calls = 0
        for _ in range(2):  # the first one fills the caches
            request = FakeRequest(path, **headers)
            calls = count_calls(
                lambda request=request: responses.append(handle_synchronously(router, request))
            )
        assert responses[-1].status == (304 if kind == "condition" else 200)
        return calls
    finally:
        await node.stop()
