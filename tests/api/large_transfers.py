"""Large uploads and responses over raw sockets, and the memory budgets for which they wait."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPResponse

from kvgossip.api.http import upload
from kvgossip.api.server import Connections
from tests.api.server import RunningServer
from tests.waiting import DEADLINE_S, until

VALUE = b"v" * 40_000
JSON_LINES = "Accept: application/x-ndjson\r\n"
LISTING = "/v1/kv?prefix=big/&values"


def get(target: str, headers: str = "") -> bytes:
    return f"GET {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode()


@contextmanager
def exhausted(server: RunningServer) -> Iterator[None]:
    budget, stack = server.node.streams, ExitStack()
    server.in_loop(
        lambda: stack.enter_context(budget.reserve((), lambda: None, copied_bytes=budget.bytes_max))
    )
    try:
        yield
    finally:
        server.in_loop(stack.close)


def wait_for_waiters(server: RunningServer, count: int) -> None:
    until(lambda: len(server.node.streams._waiters) == count)


def read(client: socket.socket) -> tuple[int, bytes]:
    with client, HTTPResponse(client) as response:
        response.begin()
        return response.status, response.read()


UPLOAD_VALUE = b"v" * 70_000
LINE = b'{"key": "big", "value": "%s"}\n' % UPLOAD_VALUE
PUT, BATCH = "PUT /v1/kv/big", "POST /v1/batch"


def head(line: str, length: int | None) -> bytes:
    framing = "Transfer-Encoding: chunked" if length is None else f"Content-Length: {length}"
    return f"{line} HTTP/1.1\r\nHost: localhost\r\n{framing}\r\n\r\n".encode()


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


UPLOADS = {
    "put": (head(PUT, len(UPLOAD_VALUE)), UPLOAD_VALUE),
    "chunked-put": (head(PUT, None) + chunk(UPLOAD_VALUE), chunk(b"")),
    "batch": (head(BATCH, len(LINE)), LINE),
    "chunked-batch": (head(BATCH, None) + chunk(LINE[:-1]), chunk(b"\n") + chunk(b"")),
}
"""What makes a request large, and the rest of it."""


def budget_of(server: RunningServer) -> upload.UploadBudget:
    connections = server.api._connections
    assert isinstance(connections, Connections)
    return connections.upload_budget


def start(server: RunningServer, data: bytes) -> socket.socket:
    client = server.open_with(data[:40])
    client.sendall(data[40:])
    return client


HUGE = b"h" * (1 << 20)


def request_huge(server: RunningServer, stack: ExitStack, headers: str = "") -> socket.socket:
    """Return a client whose response has been written, and which has read none of it."""
    client = stack.enter_context(socket.socket())
    client.settimeout(DEADLINE_S)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
    client.connect(("127.0.0.1", server.port))
    client.sendall(get("/v1/kv/huge", headers))
    client.recv(1, socket.MSG_PEEK)
    server.in_loop(lambda: None)
    return client
