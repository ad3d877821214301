"""A request leaves no large objects behind, and the watchers of a value share one copy of it."""

import gc
import json
import socket
import tracemalloc
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPResponse

import pytest

from kvgossip.api.keys import watch
from kvgossip.config import Tuning
from kvgossip.runtime.streams import stream_budget
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.kernel import needs_unsent_limit
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

MB = 1_000_000
LINE = b'{"key":"a","value":"' + b"x" * MB
FAILING = {
    "batch-cut-off": (b"POST /v1/batch", b"Content-Length: 3000000", LINE),
    "batch-in-session": (b"POST /v1/batch", b"Kv-Session: new\r\nContent-Length: 3000000", LINE),
    "batch-garbled": (b"POST /v1/batch", b"Transfer-Encoding: chunked", b"%x\r\n%bno" % (len(LINE), LINE)),
    "batch-bad-line": (b"POST /v1/batch", b"Content-Length: %d" % len(LINE), LINE),
    "put-cut-off": (b"PUT /v1/kv/a", b"Content-Length: 1040000", LINE),
    "put-too-large": (b"PUT /v1/kv/a", b"Transfer-Encoding: chunked", b"200000\r\n" + LINE + LINE[:50_000]),
    "put-refused": (b"PUT /v1/kv/a", b'If-Match: "00"\r\nContent-Length: %d' % len(LINE), LINE),
    "mv-put-refused": (b"PUT /v1/mv/a", b'If-Match: "00"\r\nContent-Length: %d' % len(LINE), LINE),
    "set-bad-body": (b"POST /v1/set/a", b"Content-Length: %d" % len(LINE), LINE),
    "map-cut-off": (b"PATCH /v1/map/a", b"Content-Length: 1040000", LINE),
}


@contextmanager
def tracing_without_gc() -> Iterator[None]:
    """Trace allocations, and free only what no reference cycle holds."""
    gc.disable()
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()
        gc.enable()


def connect(server: RunningServer, target: str, accept: str = "*/*") -> socket.socket:
    """Send a GET from a client with a small receive buffer."""
    client = socket.socket()
    client.settimeout(DEADLINE_S)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
    client.connect(("127.0.0.1", server.port))
    client.sendall(f"GET {target} HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n".encode())
    return client


def next_put(response: HTTPResponse) -> dict[str, object]:
    for line in response:
        if b'"put"' in line:
            document = json.loads(line.removeprefix(b"data: "))
            return dict(document["events"][0] if "events" in document else document)
    raise AssertionError("the response has ended")


def begin(client: socket.socket) -> HTTPResponse:
    response = HTTPResponse(client)
    response.begin()
    return response


@cases("is_reset", [False, True], ids=["closed", "reset"], quick=1)
@cases("name", FAILING, quick=3)
def test_a_failed_upload_releases_its_body(server: RunningServer, name: str, is_reset: bool) -> None:
    request = b"%b HTTP/1.1\r\nHost: localhost\r\n%b\r\n\r\n%b" % FAILING[name]
    with tracing_without_gc():
        for _ in range(10):
            with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as client:
                client.sendall(request)
                if is_reset:
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
                else:
                    client.shutdown(socket.SHUT_WR)
                    assert read_to_end(client).startswith(b"HTTP/1.1 ")
        assert server.get("/livez").status == 200
        until(lambda: not server.api.connection_count, "all connections are closed")
        until(lambda: tracemalloc.get_traced_memory()[0] < 1.5 * MB, "the bodies are freed")


@pytest.mark.slow
def test_watchers_of_every_format_share_one_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    encoded: list[bytes] = []
    encode = watch._encode_fields
    monkeypatch.setattr(watch, "_encode_fields", lambda fields: encoded.append(encode(fields)) or encoded[-1])
    monkeypatch.setattr(stream_budget, "SHARED_TTL_S", 3_600)
    variants = [("watch", "*/*"), ("watch", "text/event-stream"), ("watch&only-new&wait=60", "*/*")] * 10
    with serving(memory_node()) as server, ExitStack() as stack:
        clients = [
            stack.enter_context(connect(server, f"/v1/kv/a?{query}", accept)) for query, accept in variants
        ]
        until(lambda: server.node.key_feed.count == len(variants), "all watch")
        server.put("/v1/kv/a", b"x" * MB)
        for client in clients:
            assert MB < server.node.streams.reserved_bytes < 2 * MB or client is clients[0]
            assert next_put(begin(client))["value"] == "x" * MB
        until(lambda: not server.node.streams.reserved_bytes, "nothing is held")
    assert sum(len(buffer) > MB for buffer in encoded) == 1


@pytest.mark.parametrize(
    ("put", "renew", "target"),
    [
        ("/v1/kv/r?ttl=1h", "/v1/kv/r?ttl=2h", "/v1/kv/r?watch"),
        ("/v1/map/r?field=f", "/v1/map/r?ttl=2h", "/v1/map/r?watch"),
    ],
)
def test_a_shared_event_is_not_reused_after_a_renewal(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, put: str, renew: str, target: str
) -> None:
    def first_event() -> dict[str, object]:
        with connect(server, target) as client:
            return next_put(begin(client)) | {"token": ""}

    server.put(put, b"x" * 10_000)
    first_event()
    assert server.call("POST", renew).status == 204
    shared = first_event()
    monkeypatch.setattr(watch, "SHARED_BYTES_MIN", MB)
    assert shared == first_event()


@needs_unsent_limit
def test_stalled_watchers_are_evicted_for_active_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)  # as in some builds of Python
    monkeypatch.setattr(stream_budget, "STALLED_S", 0.0)
    node = memory_node(tuning=Tuning(stream_bytes_max=3 * MB))
    with serving(node) as server, ExitStack() as stack:
        for number in range(9):
            server.put(f"/v1/kv/{number}", b"x" * MB)
        for number in range(8):
            begin(stack.enter_context(connect(server, f"/v1/kv/{number}?watch")))
            assert node.streams.reserved_bytes < 4.1 * MB
        until(lambda: node.key_feed.count <= 3, "the others are disconnected")
        reader = stack.enter_context(connect(server, "/v1/kv/8?watch"))
        assert next_put(begin(reader))["value"] == "x" * MB
