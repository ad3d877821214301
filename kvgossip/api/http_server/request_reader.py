"""Splits the byte stream of a connection into requests, one at a time.

``next`` parses at most one head. Later input stays unparsed until the response has been sent, so thousands of
pipelined requests use no more memory than their raw bytes.

A head comes from the cache or from a fresh ``HeadParser``. A body is delimited by its length, or decoded by a
fresh ``ChunkedDecoder``. Parser state therefore never carries over between requests, which matters for the
``Upgrade: h2c`` that Java's client sends first (``head_parser.py``).

Sources: RFC 9112, sections 2.2 (empty lines before a request), 6 (bodies) and 11.2 (request smuggling).
"""

import re
from collections.abc import Iterator

from httptools import HttpParserError, HttpRequestParser

from kvgossip.api.http.body_stream import BodyError, BodyStream, TruncatedBodyError
from kvgossip.api.http.request import ClientConnection, Request, RequestHead
from kvgossip.api.http_server.head_cache import BLOCK_BYTES_MAX, HeadCache
from kvgossip.api.http_server.head_parser import HEAD_TERMINATOR, TARGET_BYTES_MAX, HeadParser

_COMMON_REQUEST_LINE = re.compile(
    rb"(GET|HEAD|PUT|DELETE|POST) (/[!-\"$-~]{0,%d}+) HTTP/1\." % (TARGET_BYTES_MAX - 1)
)
"""A request line, up to its minor version, that is so plain that it needs no validation by httptools."""
_TERMINATOR_BYTES = len(HEAD_TERMINATOR)
_NO_LINE_END = re.compile(rb"[^\r\n]")
_METHODS = {method.encode(): method for method in ("GET", "HEAD", "PUT", "DELETE", "POST")}


class RequestReader:
    __slots__ = (
        "_body_stream",
        "_chunked_decoder",
        "_head_cache",
        "_head_parser",
        "_offset",
        "_remaining_bytes",
        "buffer",
        "last_block",
        "last_head",
    )

    def __init__(self, head_cache: HeadCache) -> None:
        self._head_cache = head_cache
        self.buffer = b""
        """The received input. It is emptied as soon as all of it has been consumed."""
        self._offset = 0
        """Where the unconsumed input starts. Advancing it avoids copying the pipelined requests behind."""
        self._head_parser: HeadParser | None = None
        self._body_stream: BodyStream | None = None
        """The body being received, delimited by either ``_chunked_decoder`` or ``_remaining_bytes``."""
        self._chunked_decoder: ChunkedDecoder | None = None
        self._remaining_bytes = 0
        self.last_block = b""
        self.last_head: RequestHead | None = None
        """The latest result of ``find_head``. It need not be called again for ``last_block``."""

    @property
    def buffered_bytes(self) -> int:
        return len(self.buffer) - self._offset

    @property
    def is_in_body(self) -> bool:
        return self._body_stream is not None

    @property
    def has_failed(self) -> bool:
        return self._chunked_decoder is not None and self._chunked_decoder.has_failed

    def receive(self, data: bytes) -> None:
        """Pass incoming data to the current body, and buffer the rest."""
        content = self._body_stream
        if content is None:
            self.buffer = self.buffer[self._offset :] + data if self.buffer else data
            self._offset = 0
        elif self._chunked_decoder is not None:
            self.buffer = self._chunked_decoder.feed(data)
            if content.is_eof():
                self._body_stream = self._chunked_decoder = None
        else:
            body, self.buffer = data[: self._remaining_bytes], data[self._remaining_bytes :]
            self._remaining_bytes -= len(body)
            content.feed(body)
            if not self._remaining_bytes:
                self._body_stream = None
                content.feed_eof()

    def on_eof(self, error: Exception | None = None) -> None:
        """Handle the end of input. Reading an incomplete body then raises ``error``."""
        if self._body_stream is not None:
            self._body_stream.set_exception(
                error or TruncatedBodyError("the client has closed its sending side")
            )

    def next(self, connection: ClientConnection) -> Request | None:
        """Return the next request once its head is complete. Its body may still be arriving.

        Raises ``ProblemError`` for invalid input, after which the connection is unusable.
        """
        data = self.buffer
        line = _COMMON_REQUEST_LINE.match(data, self._offset)
        if line is None:
            return self._parse_uncached(connection, b"") if data else None
        start = line.end()
        body_offset = data.find(HEAD_TERMINATOR, start, start + BLOCK_BYTES_MAX) + _TERMINATOR_BYTES
        block = data[start:body_offset]  # empty if the end was not found
        head = self.last_head if block == self.last_block else self.find_head(block)
        if head is None:
            return self._parse_uncached(connection, block)
        self._head_parser = None
        method, target = line.groups()
        # A shortcut for the most common case: no body, and no pipelined request after this one.
        if body_offset == len(data) and not head.content_length and not head.is_chunked:
            self.buffer, self._offset = b"", 0
            return Request(connection, _METHODS[method], target, head, b"")
        return self._build_request(connection, _METHODS[method], target, head, body_offset)

    def find_head(self, block: bytes) -> RequestHead | None:
        """Look a block up in the head cache."""
        head = self._head_cache.find(block)
        if head is not None:
            self.last_block, self.last_head = block, head
        return head

    def _parse_uncached(self, connection: ClientConnection, block: bytes) -> Request | None:
        """Parse a head, and cache it under ``block`` unless that is empty."""
        data = self.buffer
        if self._head_parser is None:
            if data[self._offset] in b"\r\n":  # old clients send an empty line after a body
                self._skip_empty_lines()
                if not self.buffer:
                    return None
            self._head_parser = HeadParser()
        terminator_offset = data.find(HEAD_TERMINATOR, self._offset)
        body_offset = terminator_offset + _TERMINATOR_BYTES
        is_head_complete = terminator_offset >= 0
        raw = data[self._offset : body_offset] if is_head_complete else data[self._offset :]
        # A partial head stays in the buffer until it is complete. The parser skips what it has seen.
        parsed = self._head_parser.parse(raw)
        if parsed is None:
            return None
        self._head_parser = None
        method, target, head = parsed
        self._head_cache.store(block, head)
        return self._build_request(connection, method, target, head, body_offset)

    def _skip_empty_lines(self) -> None:
        first = _NO_LINE_END.search(self.buffer, self._offset)
        if first is None:
            self.buffer, self._offset = b"", 0
        else:
            self._offset = first.start()

    def _build_request(
        self, connection: ClientConnection, method: str, target: bytes, head: RequestHead, body_offset: int
    ) -> Request:
        """Create the request, and consume the buffered part of its body."""
        data = self.buffer
        length = head.content_length or 0
        end = body_offset + length
        if end <= len(data) and not head.is_chunked:
            if end == len(data):
                self.buffer, self._offset = b"", 0
            else:
                self._offset = end
            return Request(connection, method, target, head, data[body_offset:end])
        self._body_stream = content = BodyStream(connection)
        self._chunked_decoder = ChunkedDecoder(content) if head.is_chunked else None
        self.buffer, self._offset = b"", 0
        self._remaining_bytes = length
        if body_offset < len(data):
            self.receive(data[body_offset:])
        return Request(connection, method, target, head, None, content)


# -- chunked bodies


OVERHEAD_BYTES_MAX = 64 << 10
OVERHEAD_PER_BYTE = 16
"""The limit on framing overhead is a fixed allowance plus this much per body byte.

A one-byte chunk needs five bytes for its size and two line endings.
"""
_DUMMY_HEAD = b"POST / HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n"
"""Puts a fresh parser into the state in which it expects a chunked body."""
_EMPTY_LINE = re.compile(rb"\r\n\r\n(?<!\n\r\n\r\n)")
"""Matches only the first of consecutive empty lines, since a body would have ended there."""


class ChunkedDecoder:
    """Feeds ``content`` with the chunks of one body.

    httptools does not report the offset at which a body ends. Every chunked body ends with an empty line,
    however, so the input is split after each empty line, and no byte of the next request reaches this parser.
    Trailers are ignored, so that they cannot add headers to the request.

    Sources: RFC 9112, section 7.1 (chunks, extensions, trailers); CVE-2024-22019 (unbounded extensions).
    """

    __slots__ = ("_consumed_bytes", "_content", "_parser", "has_failed")

    def __init__(self, content: BodyStream) -> None:
        self._content = content
        self._consumed_bytes = 0
        self._parser = HttpRequestParser(_ParserCallbacks(content))
        self._parser.feed_data(_DUMMY_HEAD)
        self.has_failed = False
        """True after a framing error, which makes it impossible to locate the next request."""

    def feed(self, data: bytes) -> bytes:
        """Consume body data, and return any bytes that follow the end of the body."""
        content, start = self._content, 0
        for end in _split_offsets(data):
            try:
                self._parser.feed_data(data[start:end])
            except HttpParserError as error:
                self._fail(str(error))
                return b""
            if content.is_eof():
                return data[end:]
            self._consumed_bytes += end - start
            if self._consumed_bytes > OVERHEAD_BYTES_MAX + (OVERHEAD_PER_BYTE + 1) * content.fed_bytes:
                self._fail("the chunk extensions or trailers are too long")
                return b""
            start = end
        return b""

    def _fail(self, reason: str) -> None:
        self.has_failed = True
        self._content.set_exception(BodyError(reason))


class _ParserCallbacks:
    __slots__ = ("on_body", "on_message_complete")

    def __init__(self, content: BodyStream) -> None:
        self.on_body = content.feed
        self.on_message_complete = content.feed_eof


def _split_offsets(data: bytes) -> Iterator[int]:
    """Yield the offset after each empty line, and the end of ``data``.

    An empty line may have started in the previous read, so the first three bytes are fed one at a time.
    """
    yield from range(1, min(len(data), 4))
    for match in _EMPTY_LINE.finditer(data):
        if match.end() < len(data):
            yield match.end()
    if data:
        yield len(data)
