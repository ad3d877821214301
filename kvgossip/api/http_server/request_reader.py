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

from kvgossip.api.http.body_stream import Content, CutOffError
from kvgossip.api.http.head import HTTP_1_1, Head
from kvgossip.api.http.request import Carrier, Request
from kvgossip.api.http_server.chunked_body import Chunks
from kvgossip.api.http_server.head_parser import END, TARGET_BYTES_MAX, HeadParser
from kvgossip.api.http_server.header_validation import KEPT_BYTES_MAX, Heads
from kvgossip.model.ids import Key, Kind

_NAME = rb"[A-Za-z0-9._~!$&'()*+,;=:@/-]{1,1024}"
_USUAL_LINE = re.compile(
    rb"(GET|HEAD|PUT|DELETE|POST) (/v1/(kv|mv)/(%b)|/[!-\"$-~]{0,%d}) HTTP/1\.1\r\n"
    % (_NAME, TARGET_BYTES_MAX - 1)
)
"""A request line that every parser accepts. The last two groups are a valid key that needs no decoding."""
_KINDS = {b"kv": bytes([Kind.KV]), b"mv": bytes([Kind.MV])}
_NO_LINE_END = re.compile(rb"[^\r\n]")
_METHODS = {method.encode(): method for method in ("GET", "HEAD", "PUT", "DELETE", "POST")}


class Reader:
    """The requests that come on one connection. ``heads`` is the memory of its node."""

    __slots__ = (
        "_at",
        "_chunks",
        "_content",
        "_heads",
        "_left_bytes",
        "_parser",
        "waiting",
    )

    def __init__(self, heads: Heads) -> None:
        self._heads = heads
        self.waiting = b""
        """What came behind the last request and its body, from ``_at`` on. Empty if that is nothing."""
        self._at = 0
        self._parser: HeadParser | None = None
        """That of the next head, if half of it has come."""
        self._content: Content | None = None
        """The body that is coming, in ``_chunks`` or until none of ``_left_bytes`` are left."""
        self._chunks: Chunks | None = None
        self._left_bytes = 0

    @property
    def waiting_bytes(self) -> int:
        """How much is ``waiting``."""
        return len(self.waiting) - self._at

    @property
    def is_in_body(self) -> bool:
        """True while some of a body is still to come."""
        return self._content is not None

    @property
    def has_failed(self) -> bool:
        """True if a body is garbled, so that nothing can be found behind it."""
        return self._chunks is not None and self._chunks.has_failed

    def receive(self, data: bytes) -> None:
        """Take what has come."""
        content = self._content
        if content is None:
            self.waiting = self.waiting[self._at :] + data if self.waiting else data
            self._at = 0
        elif self._chunks is not None:
            self.waiting = self._chunks.feed(data)
            if content.is_eof():
                self._content = self._chunks = None
        else:
            body, self.waiting = data[: self._left_bytes], data[self._left_bytes :]
            self._left_bytes -= len(body)
            content.feed(body)
            if not self._left_bytes:
                self._content = None
                content.end()

    def cut_off(self, error: Exception | None = None) -> None:
        """Nothing more will come. Whoever reads a body that is not whole gets ``error``."""
        if self._content is not None:
            self._content.set_exception(error or CutOffError("the client has closed its sending side"))

    def next(self, connection: Carrier) -> Request | None:
        """The next request, once its head is whole. Its body may still be coming.

        ``connection``: the one that it came on.

        Raises ``ProblemError`` if there is none: nothing can be found behind that.
        """
        data = self.waiting
        line = _USUAL_LINE.match(data, self._at)
        if line is None:
            return self._parse(connection, None) if data else None
        headers_at = line.end()
        end = data.find(END, headers_at, headers_at + KEPT_BYTES_MAX)
        head = self._heads.find(data[headers_at:end]) if end > 0 else None
        if head is None:
            return self._parse(connection, line)
        self._parser = None
        method, target, kind, name = line.groups()
        key = None if name is None else Key(_KINDS[kind] + name)
        if end + len(END) == len(data) and not head.has_body:
            self.waiting, self._at = b"", 0
            return Request(connection, _METHODS[method], target, head, key, b"")
        return self._take(connection, _METHODS[method], target, head, key, end + len(END))

    def _parse(self, connection: Carrier, line: re.Match[bytes] | None) -> Request | None:
        """The next request, if its headers are not in the memory. ``line``: the first one, if usual."""
        data = self.waiting
        if self._parser is None:
            if data[self._at] in b"\r\n":  # old clients send an empty line behind a body
                first = _NO_LINE_END.search(data, self._at)
                if first is None:
                    self.waiting, self._at = b"", 0
                    return None
                self._at = first.start()
            self._parser = HeadParser()
        end = data.find(END, self._at) + len(END)
        raw = data[self._at : end] if end >= len(END) else data[self._at :]
        found = self._parser.parse(raw)
        if found is None:
            return None
        self._parser = None
        method, target, head, headers_at = found
        headers = raw[headers_at : -len(END)]
        if head.version == HTTP_1_1 and method != "CONNECT" and len(headers) <= KEPT_BYTES_MAX:
            self._heads.keep(headers, head)
        key = None if line is None or line[4] is None else Key(_KINDS[line[3]] + line[4])
        return self._take(connection, method, target, head, key, end)

    def _take(
        self, connection: Carrier, method: str, target: bytes, head: Head, key: Key | None, body_at: int
    ) -> Request:
        """Make the request, and take what has come of its body."""
        data = self.waiting
        length = head.content_length or 0
        end = body_at + length
        if end <= len(data) and not head.is_chunked:
            if end == len(data):
                self.waiting, self._at = b"", 0
            else:
                self._at = end
            return Request(connection, method, target, head, key, data[body_at:end])
        self._content = content = Content(connection)
        self._chunks = Chunks(content) if head.is_chunked else None
        self.waiting, self._at, self._left_bytes = b"", 0, length
        if body_at < len(data):
            self.receive(data[body_at:])
        return Request(connection, method, target, head, key, content=content)
