"""Decodes a chunked request body with a dedicated parser.

httptools does not report the offset at which a body ends. Every chunked body ends with an empty line,
however, so the input is split after each empty line, and no byte of the next request reaches this parser.

Trailers are ignored, so that they cannot add headers to the request.

Sources: RFC 9112, section 7.1 (chunks, extensions, trailers); CVE-2024-22019 (unbounded extensions).
"""

import re
from collections.abc import Iterator

from httptools import HttpParserError, HttpRequestParser

from kvgossip.api.http.body_stream import BodyError, BodyStream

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
    """Feeds ``content`` with the chunks of one body."""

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
