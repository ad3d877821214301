"""A redirect to the merged path is answered with the escaped key, and no write is applied twice."""

import asyncio
import re
from contextlib import contextmanager

import pytest

from kvgossip import AsyncClient, Client
from kvgossip.client.errors import SettingError
from kvgossip.client.http.redirects import may_repeat_escaped
from kvgossip.client.http.request import Headers, HttpResponse, Request
from kvgossip.client.nodes.node_url import parse_urls
from tests.api.server import memory_node, serving
from tests.api.stub_server import Handler, hang_up, respond_with, stub_server
from tests.suites import cases


@pytest.fixture(autouse=True)
def proxies_accept_head(monkeypatch):
    monkeypatch.setattr(Handler, "do_HEAD", Handler.handle_any, raising=False)


@pytest.fixture(params=["sync", "async"])
def increment(request):
    async def add_async(url):
        async with AsyncClient(url) as kv:
            return await kv.counter("/a").add()

    def add(url):
        with Client(url) as kv:
            return kv.counter("/a").add()

    return add if request.param == "sync" else lambda url: asyncio.run(add_async(url))


@contextmanager
def redirecting_proxy(status, *, forwards_first=False, head=None, **headers):
    """Yield the URLs of a proxy and of its node, and a function that reads the counter ``/a``."""

    def respond(handler):
        if handler.command == "HEAD" and head:
            return head(handler)
        if forwards_first or "//" not in handler.path:
            reply = node.call(handler.command, handler.path)
        if "//" in handler.path:
            return respond_with(status, Location=re.sub("/+", "/", handler.path), **headers)(handler)
        return respond_with(reply.status, reply.body, Kv_Dot=reply.headers["kv-dot"])(handler)

    with serving(memory_node()) as node, stub_server(respond) as proxy:
        yield f"{proxy.url},http://127.0.0.1:{node.port}", lambda: node.get("/v1/kv//a").body
        assert node.get("/v1/kv/a").status == 404


@cases("status", [301, 302, 307, 308], quick=2)
def test_a_redirected_write_is_applied_once(increment, status):
    with redirecting_proxy(status) as (urls, stored):
        assert (increment(urls.partition(",")[0]), stored()) == (1, b"1")


@cases(
    ("status", "options"),
    [
        (303, {}),
        (302, {"head": respond_with(200)}),
        (302, {"head": hang_up}),
        (302, {"Kv_Dot": "1-1"}),
        (301, {"Kv_Dot": "1-1"}),
    ],
    quick=2,
)
def test_a_write_that_was_forwarded_before_the_redirect_is_not_repeated(increment, status, options):
    with redirecting_proxy(status, forwards_first=True, **options) as (urls, stored):
        with pytest.raises(SettingError, match=r"may .* applied"):
            increment(urls)
        assert stored() == b"1"


def test_a_write_moves_on_from_a_proxy_that_redirects_to_a_maintenance_page(increment):
    with serving(memory_node()) as node, stub_server(respond_with(302, Location="/maintenance")) as proxy:
        assert increment(f"{proxy.url},http://127.0.0.1:{node.port}") == 1
        assert len(proxy.requests) == 1


@pytest.mark.parametrize(
    ("url", "path", "location", "is_repeated"),
    [
        ("http://a:81", "//x", "/v1/kv/x", True),
        ("http://a:81", "//x?ttl=1", "http://A:81/v1/kv/x?ttl=1", True),
        ("https://a:81", "//x", "http://a/v1/kv/x", True),
        ("http://a", "//x//y", "/v1/kv//x/y", True),
        ("http://a", "//%C3%A9%20%3F", "/v1/kv/%c3%a9%20%3f", True),
        ("http://a", "//%C3%A9%20%3F%2541?ttl=1", "/v1/kv/é ?%41?ttl=1", True),
        ("http://a/kv", "//x", "/kv/v1/kv/x", True),
        ("http://a/kv", "//x", "/v1/kv/x", True),
        ("http://a/kv", "//x", "/other/v1/kv/x", False),
        ("http://a/kv", "//x", "/v1/kv//x", False),
        ("http://a", "//x", "/login?next=/v1/kv/x", False),
        ("http://a", "//x", "/v1/kv/xy", False),
        ("http://a", "//x", "http://b/v1/kv/x", False),
        ("http://a", "//x", "//b/v1/kv/x", False),
        ("http://a", "//x", "http://a:82/v1/kv/x", False),
        ("http://a", "//x", "http://a:port/v1/kv/x", False),
        ("http://a", "//x", "https://a/v1/kv/x", False),
        ("http://a", "/x", "/v1/kv/x", False),
    ],
)
def test_only_a_redirect_to_the_merged_path_is_repeated(url, path, location, is_repeated):
    response = HttpResponse(301, Headers(f"\nLocation: {location.encode().decode('latin-1')}\n"), b"")
    assert may_repeat_escaped(parse_urls(url)[0], Request("PUT", f"/v1/kv{path}"), response) == is_repeated
