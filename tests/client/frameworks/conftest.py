"""A configured Django, an empty node, and a proxy that loses responses."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from kvgossip import Client
from kvgossip.lab.local_cluster import free_addresses
from tests.api.server import TRANSPORT_HEADERS, RunningServer


@pytest.fixture
def url(server) -> str:
    return f"http://127.0.0.1:{server.port}"


@pytest.fixture
def dead_url() -> str:
    return f"http://{free_addresses(1)[0]}"


@pytest.fixture
def store(url) -> Iterator[Client]:
    """A client of a node without keys."""
    with Client(url) as kv:
        for key in list(kv.list()):
            kv.delete(key)
        for key in list(kv.mv.list()):
            kv.mv.delete(key)
        yield kv


@pytest.fixture
def configure(store, url):
    """Points Django at the node. Calling it overrides further settings until the test ends."""
    from tests.client.frameworks.django_settings import overriding

    with overriding() as override:
        override(KVGOSSIP={"url": url})
        yield override


class LossyProxy(ThreadingHTTPServer):
    """Forwards requests to a node. ``lose(method)`` drops the response to the next such request.

    It marks ETags as weak, as nginx does when it compresses.
    """

    def __init__(self, upstream: RunningServer) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.upstream = upstream
        self.method_to_lose: str | None = None
        self.urls = f"http://127.0.0.1:{self.server_port},http://127.0.0.1:{upstream.port}"
        """The proxy first, then the node itself."""

    def lose(self, method: str) -> None:
        self.method_to_lose = method


class _Forwarder(BaseHTTPRequestHandler):
    server: LossyProxy

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        response = self.server.upstream.call(self.command, self.path, body or None, dict(self.headers))
        if self.command == self.server.method_to_lose:
            self.server.method_to_lose = None
            return
        self.send_response_only(response.status)
        for name, text in response.headers.items():
            if name == "content-type" or name not in TRANSPORT_HEADERS:
                self.send_header(name, f"W/{text}" if name == "etag" else text)
        self.send_header("Content-Length", str(len(response.body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(response.body)

    do_GET = do_PUT = do_POST = do_DELETE = forward  # noqa: N815


@pytest.fixture
def proxy(server) -> Iterator[LossyProxy]:
    with LossyProxy(server) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        yield proxy
        proxy.shutdown()
    assert proxy.method_to_lose is None, "no response was lost"
