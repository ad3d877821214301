"""A body that comes in chunks, taken apart by a parser of its own.

The parser does not say where in its bytes a body ends. But every body in chunks ends with an empty line, so
the bytes are cut behind each empty line, and nothing of the next request ever reaches this parser.

A body may be followed by headers (trailers). They change nothing: a trailer must not set what the head has
not said.

Sources: RFC 9112, section 7.1 (chunks, their extensions, trailers); CVE-2024-22019 (endless extensions).
"""

import re
from collections.abc import Iterator

from httptools import HttpParserError, HttpRequestParser

from kvgossip.api.http.body_stream import BodyError, BodyStream

OVERHEAD_BYTES_MAX = 64 << 10
OVERHEAD_PER_BYTE = 16
"""How much may come beside a body: this much, and so much more for each of its bytes. A chunk of one byte
takes five: its size and two line ends."""
_DUMMY_HEAD = b"POST / HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n"
_EMPTY_LINE = re.compile(rb"\r\n\r\n(?<!\n\r\n\r\n)")
"""An empty line, unless it follows another one: a body would have ended with the first."""


class ChunkedDecoder:
    """Feeds ``content`` with the chunks of one body."""

    __slots__ = ("_consumed_bytes", "_content", "_parser", "has_failed")

    def __init__(self, content: BodyStream) -> None:
        self._content = content
        self._consumed_bytes = 0
        self._parser = HttpRequestParser(_ParserCallbacks(content))
        self._parser.feed_data(_DUMMY_HEAD)
        self.has_failed = False
        """True once the body is garbled. Nothing can be found behind it."""

    def feed(self, data: bytes) -> bytes:
        """Take what belongs to the body. Returns what came behind its end."""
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
    """What the parser calls."""

    __slots__ = ("on_body", "on_message_complete")

    def __init__(self, content: BodyStream) -> None:
        self.on_body = content.feed
        self.on_message_complete = content.feed_eof


def _split_offsets(data: bytes) -> Iterator[int]:
    """Where to cut: behind each empty line, and at the end.

    An empty line may have begun in earlier bytes, so the first three come one by one.
    """
    yield from range(1, min(len(data), 4))
    for match in _EMPTY_LINE.finditer(data):
        if match.end() < len(data):
            yield match.end()
    if data:
        yield len(data)
