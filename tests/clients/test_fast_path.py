"""The ordinary requests of real clients take the fast path, both directly and through nginx.

The tests count the calls of the router, which costs several times as much as the rest of a request.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import patch
from urllib.parse import quote, urlsplit
from uuid import uuid4

import aiohttp
import pytest

from kvgossip import AsyncClient, Client
from kvgossip.api.router import Router
from kvgossip.cli.main import main
from tests.api.server import memory_node, serving
from tests.clients.nginx import PASSWORD, SITE, USER, proxy
from tests.clients.senders import SENDERS, ClientResponse, Send, Target
from tests.faults.conftest import need
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

FORWARDING = """
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Host $host;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Request-ID $request_id;
"""
KEEPALIVE_SITE = SITE.replace("gzip off;", "gzip off;" + FORWARDING)
SITES = {
    "nginx-keepalive": KEEPALIVE_SITE,
    # The defaults of Debian 12's nginx, spelled out so that the test does not depend on its version.
    "nginx-default": KEEPALIVE_SITE.replace("proxy_http_version 1.1", "proxy_http_version 1.0")
    .replace('Connection ""', "Connection close")
    .replace("buffering off", "buffering on"),
}


def send_with_http_client(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    """It sends the head and the body in separate writes."""
    connection = HTTPConnection(urlsplit(target.url).netloc, timeout=DEADLINE_S)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        received = {name.lower(): text for name, text in response.getheaders()}
        return ClientResponse(response.status, received, response.read(), response.status < 400)
    finally:
        connection.close()


def send_with_aiohttp(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    async def send() -> ClientResponse:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(DEADLINE_S)) as session,
            session.request(method, target.url + path, headers=headers, data=body) as response,
        ):
            received = {name.lower(): text for name, text in response.headers.items()}
            return ClientResponse(response.status, received, await response.read(), response.ok)

    return asyncio.run(send())


DIRECT_SENDERS = {**SENDERS, "http.client": send_with_http_client, "aiohttp": send_with_aiohttp}


@pytest.fixture(scope="module")
def node() -> Iterator[tuple[str, list[str]]]:
    """The address of a node, and the heads of the requests that have reached its router."""
    heads, handle = [], Router.handle

    async def record(router, request):
        line = f"{request.method} {request.raw_path} HTTP/{request.version.major}.{request.version.minor}"
        heads.append("\n".join([line, *(f"{name}: {text}" for name, text in request.headers.items())]))
        return await handle(router, request)

    with patch.object(Router, "handle", record), serving(memory_node()) as server:
        yield f"127.0.0.1:{server.port}", heads


@pytest.fixture
def url(node) -> str:
    address, _ = node
    return f"http://{address}"


@pytest.fixture
def routed(node) -> list[str]:
    """The heads of this test's requests that have reached the router."""
    _, heads = node
    heads.clear()
    return heads


@pytest.fixture(scope="module")
def proxies(node, tmp_path_factory) -> Iterator[dict[str, Target]]:
    need("nginx", "openssl")
    address, _ = node
    targets = {}
    with ExitStack() as cleanup:
        for name, site in SITES.items():
            directory = tmp_path_factory.mktemp(name)
            url = cleanup.enter_context(proxy(directory, [address], site=site))
            targets[name] = Target(url, (USER, PASSWORD), directory / "kvgossip.crt")
        yield targets


@pytest.fixture(params=["plain", "user:1/café au lait"], ids=["plain", "encoded"])
def key(request) -> str:
    return f"{request.param}-{uuid4().hex}"


@pytest.fixture(params=["kv", "mv"])
def kind(request) -> str:
    return request.param


def check_none_routed(routed: list[str]) -> None:
    assert len(routed) == 0, "\n\n".join(routed)


def write_read_and_delete(send: Send, target: Target, kind: str, key: str) -> None:
    """Send the latest causal context of an ``mv`` key with each request, as the manual advises."""
    context = {}

    def call(method: str, status: int, body: bytes | None = None, etag: str = "") -> ClientResponse:
        headers = context | ({"If-None-Match": etag} if etag else {})
        response = send(target, method, f"/v1/{kind}/{quote(key, safe='')}", headers, body)
        assert response.status == status, response
        if "kv-context" in response.headers:
            context["Kv-Context"] = response.headers["kv-context"]
        return response

    call("PUT", 201, b"first")
    call("PUT", 204, b"second")
    read = call("GET", 200)
    assert read.body == b"second"
    call("GET", 304, etag=read.headers["etag"])
    call("DELETE", 204)
    call("GET", 404)


def test_a_request_that_needs_the_router_is_counted(url, routed):
    assert send_with_http_client(Target(url), "GET", "/v1/cluster/members", {}, None).status == 200
    assert len(routed) == 1


@pytest.mark.parametrize(("site", "version"), [("nginx-default", "1.0"), ("nginx-keepalive", "1.1")])
def test_nginx_adds_forwarding_headers_and_a_new_request_id(site, version, tmp_path):
    """A node drops these headers, so another server takes its place."""
    need("nginx", "openssl")
    heads = []

    class Recorder(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            heads.append(f"{self.requestline}\n{self.headers}")
            self.send_response_only(204)
            self.end_headers()

    with (
        HTTPServer(("127.0.0.1", 0), Recorder) as upstream,
        proxy(tmp_path, [f"127.0.0.1:{upstream.server_port}"], site=SITES[site]) as url,
        ThreadPoolExecutor(1) as threads,
    ):
        upstream.timeout = DEADLINE_S
        target = Target(url, (USER, PASSWORD), tmp_path / "kvgossip.crt")
        for _ in range(2):
            threads.submit(upstream.handle_request)
            assert SENDERS["requests"](target, "GET", "/v1/kv/k", {}, None).status == 204
    first, second = (set(head.lower().splitlines()) for head in heads)
    assert {f"get /v1/kv/k http/{version}", "x-forwarded-for: 127.0.0.1"} <= first
    assert ("connection: close" in first) == (version == "1.0")
    assert [line.partition(":")[0] for line in first - second] == ["x-request-id"]


@pytest.mark.parametrize("client", DIRECT_SENDERS)
def test_direct_requests_avoid_the_router(client, kind, key, url, routed):
    write_read_and_delete(DIRECT_SENDERS[client], Target(url), kind, key)
    check_none_routed(routed)


@pytest.mark.parametrize("site", SITES)
def test_requests_through_nginx_avoid_the_router(site, kind, key, proxies, routed):
    write_read_and_delete(SENDERS["requests"], proxies[site], kind, key)
    check_none_routed(routed)


def test_the_python_client_avoids_the_router(key, url, routed):
    with Client(url) as client:
        client.set(key, "value")
        assert client.get(key) == "value"
        client.delete(key)
        assert client.get(key) is None

        client.mv.set(key, "first")
        client.mv.set(key, "second", context=client.mv.get(key).context)
        siblings = client.mv.get(key)
        assert siblings.values == ("second",)
        client.mv.delete(key, context=siblings.context)
        assert client.mv.get(key).values == ()
    check_none_routed(routed)


def test_the_asynchronous_python_client_avoids_the_router(key, url, routed):
    async def run() -> None:
        async with AsyncClient(url) as client:
            await client.set(key, "value")
            assert await client.get(key) == "value"
            await client.delete(key)
            assert await client.get(key) is None

            await client.mv.set(key, "first")
            await client.mv.set(key, "second", context=(await client.mv.get(key)).context)
            siblings = await client.mv.get(key)
            assert siblings.values == ("second",)
            await client.mv.delete(key, context=siblings.context)
            assert (await client.mv.get(key)).values == ()

    asyncio.run(run())
    check_none_routed(routed)


def test_the_command_line_avoids_the_router(kind, key, url, routed, capfd):
    flags = ["--url", url, *(["--mv"] if kind == "mv" else [])]
    assert main(["set", key, "milk", *flags]) == 0
    assert main(["get", key, *flags]) == 0
    assert "milk" in capfd.readouterr().out
    assert main(["delete", key, "--types", kind, *flags]) == 0
    check_none_routed(routed)
