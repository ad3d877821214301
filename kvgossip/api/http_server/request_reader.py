"""Requests out of the bytes of one connection, one at a time.

``next`` looks at no more than one head. What came behind it waits as bytes until the connection has answered,
so a client that sends thousands of requests at once claims no more memory than its bytes.

    head      from the memory (``heads.py``), or by a parser that reads this head alone (``head_parser.py``)
    body      counted, or taken apart by a parser that reads this body alone (``chunks.py``)

So nothing that a parser has seen of one request reaches the next one. That matters if a request asks for
another protocol, as the first one of Java's client does with ``Upgrade: h2c``. The parser then takes the body
for bytes of that protocol. Whoever goes on with such a parser reads the body as the next request.

Sources: RFC 9112, sections 2.2 (empty lines before a request), 6 (bodies) and 11.2 (request smuggling).
"""

import re

from kvgossip.api.http.body_stream import BodyStream, TruncatedBodyError
from kvgossip.api.http.head import HTTP_1_1, RequestHead
from kvgossip.api.http.request import ClientConnection, Request
from kvgossip.api.http_server.chunked_body import ChunkedDecoder
from kvgossip.api.http_server.head_parser import HEAD_TERMINATOR, TARGET_BYTES_MAX, HeadParser
from kvgossip.api.http_server.header_validation import CACHED_HEAD_BYTES_MAX, HeadCache
from kvgossip.model.ids import Key, Kind

_NAME = rb"[A-Za-z0-9._~!$&'()*+,;=:@/-]{1,1024}"
_COMMON_REQUEST_LINE = re.compile(
    rb"(GET|HEAD|PUT|DELETE|POST) (/v1/(kv|mv)/(%b)|/[!-\"$-~]{0,%d}) HTTP/1\.1\r\n"
    % (_NAME, TARGET_BYTES_MAX - 1)
)
"""A request line that every parser accepts. The last two groups are a valid key that needs no decoding."""
_KINDS = {b"kv": bytes([Kind.KV]), b"mv": bytes([Kind.MV])}
_NO_LINE_END = re.compile(rb"[^\r\n]")
_METHODS = {method.encode(): method for method in ("GET", "HEAD", "PUT", "DELETE", "POST")}


class RequestReader:
    """The requests that come on one connection. ``heads`` is the memory of its node."""

    __slots__ = (
        "_content",
        "_decoder",
        "_head_cache",
        "_offset",
        "_parser",
        "_remaining_bytes",
        "buffer",
    )

    def __init__(self, head_cache: HeadCache) -> None:
        self._head_cache = head_cache
        self.buffer = b""
        """What came behind the last request and its body, from ``_at`` on. Empty if that is nothing."""
        self._offset = 0
        self._parser: HeadParser | None = None
        """That of the next head, if half of it has come."""
        self._content: BodyStream | None = None
        """The body that is coming, in ``_chunks`` or until none of ``_left_bytes`` are left."""
        self._decoder: ChunkedDecoder | None = None
        self._remaining_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """How much is ``waiting``."""
        return len(self.buffer) - self._offset

    @property
    def is_in_body(self) -> bool:
        """True while some of a body is still to come."""
        return self._content is not None

    @property
    def has_failed(self) -> bool:
        """True if a body is garbled, so that nothing can be found behind it."""
        return self._decoder is not None and self._decoder.has_failed

    def receive(self, data: bytes) -> None:
        """Take what has come."""
        content = self._content
        if content is None:
            self.buffer = self.buffer[self._offset :] + data if self.buffer else data
            self._offset = 0
        elif self._decoder is not None:
            self.buffer = self._decoder.feed(data)
            if content.is_eof():
                self._content = self._decoder = None
        else:
            body, self.buffer = data[: self._remaining_bytes], data[self._remaining_bytes :]
            self._remaining_bytes -= len(body)
            content.feed(body)
            if not self._remaining_bytes:
                self._content = None
                content.feed_eof()

    def on_eof(self, error: Exception | None = None) -> None:
        """Nothing more will come. Whoever reads a body that is not whole gets ``error``."""
        if self._content is not None:
            self._content.set_exception(error or TruncatedBodyError("the client has closed its sending side"))

    def next(self, connection: ClientConnection) -> Request | None:
        """The next request, once its head is whole. Its body may still be coming.

        ``connection``: the one that it came on.

        Raises ``ProblemError`` if there is none: nothing can be found behind that.
        """
        data = self.buffer
        line = _COMMON_REQUEST_LINE.match(data, self._offset)
        if line is None:
            return self._parse(connection, None) if data else None
        headers_offset = line.end()
        end = data.find(HEAD_TERMINATOR, headers_offset, headers_offset + CACHED_HEAD_BYTES_MAX)
        head = self._head_cache.find(data[headers_offset:end]) if end > 0 else None
        if head is None:
            return self._parse(connection, line)
        self._parser = None
        method, target, kind, name = line.groups()
        key = None if name is None else Key(_KINDS[kind] + name)
        if end + len(HEAD_TERMINATOR) == len(data) and not head.has_body:
            self.buffer, self._offset = b"", 0
            return Request(connection, _METHODS[method], target, head, key, b"")
        return self._build_request(
            connection, _METHODS[method], target, head, key, end + len(HEAD_TERMINATOR)
        )

    def _parse(self, connection: ClientConnection, line: re.Match[bytes] | None) -> Request | None:
        """The next request, if its headers are not in the memory. ``line``: the first one, if usual."""
        data = self.buffer
        if self._parser is None:
            if data[self._offset] in b"\r\n":  # old clients send an empty line behind a body
                first = _NO_LINE_END.search(data, self._offset)
                if first is None:
                    self.buffer, self._offset = b"", 0
                    return None
                self._offset = first.start()
            self._parser = HeadParser()
        end = data.find(HEAD_TERMINATOR, self._offset) + len(HEAD_TERMINATOR)
        raw = data[self._offset : end] if end >= len(HEAD_TERMINATOR) else data[self._offset :]
        parsed = self._parser.parse(raw)
        if parsed is None:
            return None
        self._parser = None
        method, target, head, headers_offset = parsed
        headers = raw[headers_offset : -len(HEAD_TERMINATOR)]
        if head.version == HTTP_1_1 and method != "CONNECT" and len(headers) <= CACHED_HEAD_BYTES_MAX:
            self._head_cache.store(headers, head)
        key = None if line is None or line[4] is None else Key(_KINDS[line[3]] + line[4])
        return self._build_request(connection, method, target, head, key, end)

    def _build_request(
        self,
        connection: ClientConnection,
        method: str,
        target: bytes,
        head: RequestHead,
        key: Key | None,
        body_offset: int,
    ) -> Request:
        """Make the request, and take what has come of its body."""
        data = self.buffer
        length = head.content_length or 0
        end = body_offset + length
        if end <= len(data) and not head.is_chunked:
            if end == len(data):
                self.buffer, self._offset = b"", 0
            else:
                self._offset = end
            return Request(connection, method, target, head, key, data[body_offset:end])
        self._content = content = BodyStream(connection)
        self._decoder = ChunkedDecoder(content) if head.is_chunked else None
        self.buffer, self._offset, self._remaining_bytes = b"", 0, length
        if body_offset < len(data):
            self.receive(data[body_offset:])
        return Request(connection, method, target, head, key, content=content)
