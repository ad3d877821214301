"""A sans-I/O parser for one HTTP/1.x response, shared by the synchronous and ``asyncio`` connections.

The parser is fed the bytes of a connection in pieces of any size, and returns the body as it arrives. It
buffers at most ``HEAD_BYTES_MAX`` between two calls. Input that is not HTTP is rejected by its first bytes,
so a client does not wait for a server that will never finish a response.

A response whose end is ambiguous is an error, because the next response on the connection would be misread.
So is a compressed body, which the client never requests and would mistake for the value. Bare line feeds and
folded header lines are accepted, since old proxies send them.

Most responses are small and arrive in one piece. ``parse_simple_response`` reads those with a single regular
expression, and leaves all others to ``ResponseParser``. A fuzz test checks that the two agree.

Sources: RFC 9112, sections 2.2 (line ends), 4 (the status line), 5.2 (folding), 6.3 (the length of a body),
7.1 (chunks) and 9.3 (persistence).
"""

import re
from collections.abc import Callable
from io import BytesIO

from kvgossip.client.http.request import PROBLEM_TYPE, Headers, HttpResponse, Request

HEAD_BYTES_MAX = 256 << 10
"""The limit on the status line and the headers. A session token can take 65 KiB of it."""
INTERIM_RESPONSES_MAX = 16
"""The limit on the 1xx responses, such as ``103 Early Hints``, that precede the final one."""
CHUNK_LINE_BYTES_MAX = 4 << 10
"""The limit on the line before a chunk, and on each trailer."""
TRAILERS_MAX = 100

_TEXT = rb"[^\0\r\n]*+"
_STATUS_LINE = rb"HTTP/1\.([0-9]) +([1-9][0-9][0-9])(?:[ \t]%b)?\r?\n" % _TEXT
_HEAD = re.compile(_STATUS_LINE + rb"(?:[!-9;-~]++:%b\r?\n)*\r?\n" % _TEXT)
_HEAD_START = re.compile(_STATUS_LINE)
_HEAD_END = re.compile(rb"\n\r?\n")
_FOLD = re.compile(rb"\r?\n[ \t]+")
_FRAMING = re.compile(r"\n(content-length|content-encoding|transfer-encoding|connection):(.*)")
_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]{1,16})[ \t]*(?:;.*|\r?)")
_LENGTH_DIGITS_MAX = 19
_VERSION_START = b"HTTP/1."

_SIMPLE_FIELDS = (
    rb"(?:[ABD-SU-Zabd-su-z][!-9;-~]*+:[ -~]*+\r\n"
    rb"|Content-(?:Security-Policy|Type):[ -~]*+\r\n|Cache-Control:[ -~]*+\r\n|Connection: keep-alive\r\n)*"
)
"""Headers that do not frame or encode the body, or close the connection.

The headers that do (Content-Length, Content-Encoding, Connection, Transfer-Encoding) all begin with C or T.
The pattern therefore accepts any other initial letter, and lists the harmless C headers explicitly.
"""
_SIMPLE_HEAD = re.compile(
    rb"HTTP/1\.1 ([2-5][0-9][0-9]) [ -~]*+\r\n%b(?:Content-Length: ([0-9]{1,9})\r\n%b)?\r\n"
    % (_SIMPLE_FIELDS, _SIMPLE_FIELDS)
)


class ResponseError(Exception):
    """The server did not send a valid response. The connection cannot be used again."""


class NotHttp(ResponseError):
    """The status line or the headers are malformed, or exceed a limit."""


class BrokenResponse(ResponseError):
    """The response ended too early, or its chunks are malformed."""


class EncodedResponse(ResponseError):
    """The body has a content coding, or a transfer coding other than ``chunked``."""

    def __init__(self, header: str, codings: list[str]) -> None:
        super().__init__(f"{header} {', '.join(codings)[:80]!r}")


def parse_simple_response(method: str, data: bytes) -> HttpResponse | None:
    """Parse ``data`` if it is exactly one complete, unchunked keep-alive response. Otherwise return None."""
    head = _SIMPLE_HEAD.match(data, 0, HEAD_BYTES_MAX)
    if head is None:
        return None
    status, body = int(head[1]), data[head.end() :]
    length = 0 if method == "HEAD" or status in (204, 304) else head[2]
    if length is None or int(length) != len(body):
        return None
    return HttpResponse(status, Headers(head[0].decode("latin-1")), body)


class ResponseParser:
    """An incremental parser for the response to one request."""

    __slots__ = (
        "_interim_count",
        "_is_head",
        "_pending",
        "_remaining",
        "_step",
        "headers",
        "is_complete",
        "is_reusable",
        "status",
    )
    headers: Headers
    """Available once ``status`` is."""

    def __init__(self, method: str) -> None:
        self.status = 0
        """0 until the headers of the final response have arrived."""
        self.is_complete = False
        self.is_reusable = False
        """Whether the connection may carry another request once this response is complete."""
        self._is_head = method == "HEAD"
        self._interim_count = 0
        self._pending = bytearray()
        """The start of a head, or of a line of a chunked body."""
        self._remaining = 0
        """The bytes that remain of the body or the chunk, or the number of trailers that may still follow."""
        self._step: _ParserStep = ResponseParser._read_head

    def feed(self, data: bytes) -> bytes:
        """Take the next bytes of the connection, and return the part of the body that they contain.

        Empty ``data`` means that the server has closed the connection. Raises ``ResponseError``, or
        ``ConnectionResetError`` if it did so without sending anything.
        """
        if not data:
            self._handle_eof()
        parts: list[bytes] = []
        offset, end = 0, len(data)
        while offset < end:
            if self.is_complete:  # the rest is not a response to any request
                self.is_reusable = False
                break
            offset = self._step(self, data, offset, parts)
        return b"".join(parts)

    def _handle_eof(self) -> None:
        self.is_reusable = False
        if self.is_complete or self._step is ResponseParser._read_until_closed:
            self.is_complete = True
        elif self.status or _HEAD_START.match(self._pending):
            raise BrokenResponse
        else:
            raise NotHttp if self._pending else ConnectionResetError

    # Each step consumes some of ``data``, starting at ``offset``, and returns the offset of the rest.

    def _read_head(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        head, offset = self._collect_head(data, offset)
        if head is None:
            return offset
        status = int(head[2])
        if status >= 200:
            self.status, self.headers = status, Headers(head[0].decode("latin-1"))
            self._begin_body(is_http_1_0=head[1] == b"0")
            return offset
        self._interim_count += 1
        if status == 101 or self._interim_count > INTERIM_RESPONSES_MAX:  # 101 switches to another protocol
            raise NotHttp
        return offset

    def _collect_head(self, data: bytes, offset: int) -> tuple[re.Match[bytes] | None, int]:
        """Return the unfolded head, or None until it ends, and the index of the rest."""
        pending = self._pending
        buffered = len(pending)
        pending += data[offset : offset + HEAD_BYTES_MAX - buffered]
        if not _VERSION_START.startswith(pending[: len(_VERSION_START)]):
            raise NotHttp
        # Search only the new bytes, and the two before them in which the terminator may have begun.
        end = _HEAD_END.search(pending, max(buffered - 2, 0))
        if end is None:
            # Validate the status line once, as soon as it is complete.
            ends_first_line = pending.find(b"\n", buffered) >= 0 and pending.find(b"\n", 0, buffered) < 0
            if len(pending) >= HEAD_BYTES_MAX or (ends_first_line and not _HEAD_START.match(pending)):
                raise NotHttp
            return None, len(data)
        size = end.end()
        head = _HEAD.fullmatch(_FOLD.sub(b" ", pending[:size])) if _HEAD_START.match(pending) else None
        if head is None:
            raise NotHttp
        pending.clear()
        return head, offset + size - buffered

    def _begin_body(self, *, is_http_1_0: bool) -> None:
        length = None
        transfer_codings: list[str] = []
        content_codings: list[str] = []
        options = ""
        for name, value in _FRAMING.findall(self.headers.text.lower()):
            if name == "connection":
                options += value
            elif name == "transfer-encoding":
                transfer_codings += _codings_of(value)
            elif name == "content-encoding":
                content_codings += _codings_of(value)
            elif length is None:
                length = value.strip()
            elif length != value.strip():
                raise NotHttp
        self.is_reusable = "close" not in options and (not is_http_1_0 or "keep-alive" in options)
        if self._is_head or self.status in (204, 304) or (length == "0" and not transfer_codings):
            self.is_complete = True
        elif transfer_codings not in ([], ["chunked"]):
            raise EncodedResponse("Transfer-Encoding", transfer_codings)
        elif any(content_codings) and not self._is_error_page():
            raise EncodedResponse("Content-Encoding", content_codings)
        elif transfer_codings:
            self._step = ResponseParser._read_chunk_size
        elif length is None:
            self._step = ResponseParser._read_until_closed
        elif length.isdecimal() and len(length) <= _LENGTH_DIGITS_MAX:
            self._remaining, self._step = int(length), ResponseParser._read_fixed_length
            self.is_complete = not self._remaining
        else:
            raise NotHttp

    def _is_error_page(self) -> bool:
        """Whether this is a proxy's own error or redirect, of which callers use only status and headers."""
        # 300 is excluded because a node uses it for the siblings of a multi-value key.
        return self.status > 300 and self.headers.media_type != PROBLEM_TYPE

    def _read_fixed_length(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        part = data[offset : offset + self._remaining]
        parts.append(part)
        self._remaining -= len(part)
        self.is_complete = not self._remaining
        return offset + len(part)

    def _read_until_closed(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        parts.append(data[offset:])
        return len(data)

    def _read_chunk_size(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        line, offset = self._collect_line(data, offset)
        if line is not None:
            size = _CHUNK_SIZE.fullmatch(line)
            if size is None:
                raise BrokenResponse
            self._remaining, self._step = int(size[1], 16), ResponseParser._read_chunk
            if not self._remaining:
                self._remaining, self._step = TRAILERS_MAX, ResponseParser._read_trailer
        return offset

    def _read_chunk(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        part = data[offset : offset + self._remaining]
        parts.append(part)
        self._remaining -= len(part)
        if not self._remaining:
            self._step = ResponseParser._read_chunk_end
        return offset + len(part)

    def _read_chunk_end(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        line, offset = self._collect_line(data, offset)
        if (self._pending if line is None else line) not in (b"", b"\r"):
            raise BrokenResponse
        if line is not None:
            self._step = ResponseParser._read_chunk_size
        return offset

    def _read_trailer(self, data: bytes, offset: int, parts: list[bytes]) -> int:
        line, offset = self._collect_line(data, offset)
        if line in (b"", b"\r"):
            self.is_complete = True
        elif line is not None:
            self._remaining -= 1
            if self._remaining < 0:
                raise BrokenResponse
        return offset

    def _collect_line(self, data: bytes, offset: int) -> tuple[bytes | None, int]:
        """Return a line without its line feed, or None until that arrives, and the index of the rest."""
        pending = self._pending
        end = data.find(b"\n", offset)
        if len(pending) + (len(data) if end < 0 else end) - offset > CHUNK_LINE_BYTES_MAX:
            raise BrokenResponse
        if end < 0:
            pending += data[offset:]
            return None, len(data)
        line = bytes(pending) + data[offset:end]
        pending.clear()
        return line, end + 1


def _codings_of(value: str) -> list[str]:
    return [coding for coding in map(str.strip, value.split(",")) if coding != "identity"]


type _ParserStep = Callable[[ResponseParser, bytes, int, list[bytes]], int]
"""An unbound method, because a bound one would make every parser a reference cycle."""


# -- streamed responses

STREAM_TIMEOUT_S = 30.0
"""The minimum idle timeout of a streamed response, such as a backup."""
WATCH_TIMEOUT_S = 20.0
"""The idle timeout of a watch. A node sends a heartbeat every 15 seconds."""


def stream_timeout_s(request: Request, timeout_s: float) -> float:
    """Return the idle timeout for the body of a streamed response.

    A streamed request with ``fail_fast`` is a watch, whose heartbeats allow a fixed timeout.
    """
    return WATCH_TIMEOUT_S if request.fail_fast else max(timeout_s, STREAM_TIMEOUT_S)


def take_lines(pending: bytearray, chunk: bytes) -> list[bytes]:
    """Return the lines that ``chunk`` completes, with their line feeds. ``pending`` keeps the rest."""
    end = chunk.rfind(b"\n") + 1
    if not end:
        pending += chunk
        return []
    lines = BytesIO(pending + chunk[:end]).readlines()
    pending[:] = chunk[end:]
    return lines
