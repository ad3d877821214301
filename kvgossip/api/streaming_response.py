"""An answer whose length is not known when it begins.

It comes in chunks. A client of HTTP/1.0 knows none, so there the end of the connection ends the answer. A
stream of events never ends by itself, so it ends with its client.

Large writes are sent in pieces, and count against the budget of all streams until the client has taken them
(``runtime/stream_budget.py``). So a connection never has its own copy of more than one piece.

Each has ``X-Accel-Buffering: no``, so that nginx passes it on as it comes, and not when it ends or a buffer
is full.

The ``EventSource`` of a browser comes back whenever a stream ends, but never after another status than 200.
So what passes by itself, such as a restart, is told to it by a stream that ends at once (``coming_back``).

Sources: RFC 9112, section 7.1 (chunks); the documentation of ngx_http_proxy_module, ``proxy_buffering``;
WHATWG HTML, "Server-sent events".
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from math import inf
from time import monotonic

from kvgossip.api.http.cors import cors_headers
from kvgossip.api.http.errors import problem_of
from kvgossip.api.http.keep_alive import keep_alive_lines
from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import (
    CONNECTION_CLOSE,
    NO_CACHE_HEADERS,
    RESPONSE_PREFIXES,
    BufferedResponse,
    Response,
    format_headers,
    http_date,
)
from kvgossip.api.session import SESSION
from kvgossip.runtime.node import Node
from kvgossip.service.errors import OperationError

EVENT_STREAM_TYPE = "text/event-stream"
SSE_RETRY = b"retry: 1000\n\n"
"""How many milliseconds a browser waits before it comes back."""
CHUNK_BYTES = 128 << 10
UNCOUNTED_BYTES_MAX = 2 << 10
"""The usual event of a watch. It takes less memory than its connection, so the budget leaves it out."""


def accepts_event_stream(request: Request) -> bool:
    """True if the client names server-sent events, as browsers do for an ``EventSource``."""
    return EVENT_STREAM_TYPE in ",".join(request.headers.getall("Accept", ())).lower()


@contextmanager
def sse_retry_on_503(request: Request) -> Iterator[None]:
    """Let a client of server-sent events come back after a problem with status 503."""
    try:
        yield
    except (ProblemError, OperationError) as cause:
        error = problem_of(cause)
        if error.problem.status != 503 or request.method != "GET" or not accepts_event_stream(request):
            raise
        raise _SseRetryError(error) from None


class _SseRetryError(ProblemError):
    """Its answer is a stream whose only event is the end, with the problem."""

    def __init__(self, error: ProblemError) -> None:
        super().__init__(error.problem, str(error), must_close=True)

    def to_response(self) -> BufferedResponse:
        end_event = json.dumps({"event": "end", "problem": self.document})
        headers = {"Content-Type": EVENT_STREAM_TYPE, "Cache-Control": "no-store"}
        return BufferedResponse(
            200, headers, SSE_RETRY + f"event: end\ndata: {end_event}\n\n".encode(), must_close=True
        )


class StreamingResponse(Response):
    """Status and headers; the body follows by ``write``, and ends with ``write_eof``."""

    __slots__ = ("_has_ended", "_headers", "_is_chunked", "_node", "_request")

    def __init__(self, node: Node, status: int, headers: Mapping[str, str]) -> None:
        self.status = status
        self.must_close = False
        self._node = node
        self._headers = headers
        self._request: Request | None = None
        """Set once the headers were sent."""
        self._is_chunked = False
        self._has_ended = False

    async def prepare(self, request: Request) -> None:
        """Send status and headers. Raises ``ConnectionResetError`` if the client has gone."""
        if self._request is not None:
            return
        self._request = request
        has_body, connection = request.method != "HEAD", request.connection
        self._is_chunked = has_body and request.version.minor > 0
        self._has_ended = not has_body
        if not self._is_chunked and has_body:
            self.force_close()
        if self._headers["Content-Type"] == EVENT_STREAM_TYPE and has_body:
            connection.close_on_client_eof()
        request.is_response_started = True
        connection.write(f"{RESPONSE_PREFIXES[self.status]}{self._header_lines(request)}\r\n".encode())
        await connection.drain()

    async def write(self, data: bytes) -> None:
        """Send a part of the body, and wait while the client is slow to read it."""
        if len(data) > CHUNK_BYTES:
            await self.write_buffers((data,), CHUNK_BYTES)
        elif data and not self._has_ended:
            self._write_chunk((data,))
            await self._drain()

    async def write_buffers(self, buffers: Sequence[bytes], chunk_bytes: int) -> None:
        """Send buffers, which other streams may share, in pieces of at most ``piece_bytes``.

        Raises ``ConnectionResetError`` if the client has gone, or was disconnected to make room for others.
        """
        assert self._request is not None  # ``prepare`` comes first
        if self._has_ended:
            return
        if 0 < sum(map(len, buffers)) <= UNCOUNTED_BYTES_MAX:
            self._write_chunk(buffers)
            await self._drain()
            return
        budget = self._node.streams
        with budget.reserve(buffers, self._request.connection.abort) as reservation:
            for index, chunk in enumerate(_rechunk(buffers, chunk_bytes)):
                if index:
                    await budget.time_slices.take()
                self._write_chunk(chunk)
                reservation.blocked_since_s = monotonic()
                await self._drain()
                reservation.blocked_since_s = inf

    async def write_eof(self) -> None:
        """Send the end. Without it, the client knows that the body is not whole."""
        if not self._has_ended:
            self._has_ended = True
            if self._is_chunked:
                self._write_chunk(())
                await self._drain()

    async def finish(self, request: Request) -> None:
        await self.prepare(request)
        await self.write_eof()

    def _write_chunk(self, parts: Sequence[bytes | memoryview]) -> None:
        """A chunk without parts is the last one."""
        assert self._request is not None  # ``prepare`` comes first
        if self._is_chunked:
            parts = (b"%x\r\n" % sum(map(len, parts)), *parts, b"\r\n")
        self._request.connection.write(b"".join(parts))

    async def _drain(self) -> None:
        assert self._request is not None  # ``prepare`` comes first
        await self._request.connection.drain()

    def _header_lines(self, request: Request) -> str:
        """All header lines. Several may have one name."""
        lines = format_headers({**NO_CACHE_HEADERS, **self._headers, "X-Accel-Buffering": "no"})
        correction_ms = self._node.replica.clock_correction_ms
        if correction_ms:
            lines += f"Kv-Clock-Correction: {correction_ms}\r\n"
        if SESSION in request:
            lines += format_headers(request[SESSION].headers())
        if self._is_chunked:
            lines += "Transfer-Encoding: chunked\r\n"
        if request.head.keep_alive and not self.must_close:
            lines += keep_alive_lines(request.connection.idle_timeout_s)
        else:
            lines += CONNECTION_CLOSE
        return f"{lines}{format_headers(cors_headers(request.headers, self._node.allowed_origins))}Date: {http_date()}\r\n"


def _rechunk(buffers: Sequence[bytes], chunk_bytes: int) -> Iterator[list[memoryview]]:
    """Cut and group ``buffers`` into pieces of ``piece_bytes``, without copying. The last may be shorter."""
    chunk: list[memoryview] = []
    free_bytes = chunk_bytes
    for buffer in buffers:
        rest = memoryview(buffer)
        while len(rest) >= free_bytes:
            yield [*chunk, rest[:free_bytes]]
            chunk, free_bytes, rest = [], chunk_bytes, rest[free_bytes:]
        if rest:
            chunk.append(rest)
            free_bytes -= len(rest)
    if chunk:
        yield chunk
