"""An incremental parser for Redis commands, sent as arrays of bulk strings or in the inline format.

A well-formed command that exceeds a limit is rejected immediately, and the rest of it is discarded without
buffering, so the connection stays usable. After a malformed frame, nothing more can be read.

Source: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

import re
from collections import deque

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.resp.replies import CommandError

INLINE_BYTES_MAX = 64 << 10
ARGUMENTS_MAX = 200_000
COMMAND_BYTES_MAX = 16 << 20
ANONYMOUS_ARGUMENTS_MAX = 10
ANONYMOUS_BYTES_MAX = 16 << 10
"""The limits before a client has authenticated."""
DECLARED_COUNT_MAX = (1 << 31) - 1
DECLARED_BYTES_MAX = 512 << 20
"""The largest count and length that a header may declare. As in Redis, more is a malformed frame."""
ARGUMENT_OVERHEAD_BYTES = 48
"""The memory charged for each argument besides its bytes, so that many tiny arguments also hit the limit."""
NOAUTH = "NOAUTH Authentication required."

_HEADER_BYTES_MAX = 24
_STAR, _DOLLAR = b"*$"
_HTTP = re.compile(rb"(?i)(?:post|host:)(?:\s|$)|[a-z]+ \S+ HTTP/[0-9]\.[0-9]$")
_WORD = re.compile(rb"""([^\s"']*+)(?:"((?:\\.|[^"\\])*+)"|'((?:\\'|[^'])*+)')?(?:\s++|$)""", re.DOTALL)
"""One inline argument: unquoted text, then optionally a double-quoted or a single-quoted part."""
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class ProtocolError(CommandError):
    """The connection must be closed after this reply."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"ERR Protocol error: {cause}")


class CommandParser:
    def __init__(self, *, needs_auth: bool = False) -> None:
        self.needs_auth = needs_auth
        self.clear()

    def clear(self) -> None:
        # ``_data`` is the buffer being parsed. Later input waits in ``_chunks`` until it is needed.
        self._chunks: deque[bytes] = deque()
        self._chunk_bytes = 0
        self._data = b""
        self._offset = 0
        self._needed_bytes = 1
        """The number of bytes after ``_offset`` that the parser needs to make progress."""
        self._arguments: list[bytes] | None = []
        """The arguments of the current command so far, or None if it was rejected."""
        self._arguments_left = 0
        self._size = 0
        self._bytes_to_skip = 0
        """The bytes of a rejected argument that are still to come."""

    @property
    def buffered_bytes(self) -> int:
        return self._chunk_bytes + len(self._data) - self._offset + self._size

    @property
    def is_empty(self) -> bool:
        """True between commands, if nothing of the next one has arrived."""
        return self._offset == len(self._data) and not (
            self._chunks or self._arguments_left or self._bytes_to_skip
        )

    def feed(self, data: bytes) -> None:
        if self._offset == len(self._data) and not (self._chunks or self._bytes_to_skip):
            self._data, self._offset = data, 0
        else:
            self._chunks.append(data)
            self._chunk_bytes += len(data)

    def next(self) -> list[bytes] | None:
        """Return the next command, or None if more input is needed. Raises ``CommandError``.

        An empty list means that the call completed no command, for example because it read a blank line. The
        caller should call again. Returning early bounds the time that one call takes.
        """
        if (
            self._bytes_to_skip or len(self._data) - self._offset < self._needed_bytes
        ) and not self._refill():
            return None
        self._needed_bytes = 1
        if not self._arguments_left:
            if self._data[self._offset] != _STAR:
                return self._read_inline()
            self._read_count()
        if not (self._arguments_left and self._read_arguments()) or self._arguments is None:
            return []
        arguments, self._arguments, self._size = self._arguments, None, 0
        return arguments

    def _refill(self) -> bool:
        """Discard skipped bytes, and return True if enough input has arrived to continue parsing.

        Chunks are joined only then, so that each is copied only once.
        """
        while self._bytes_to_skip:
            dropped = min(self._bytes_to_skip, len(self._data) - self._offset)
            self._offset, self._bytes_to_skip = self._offset + dropped, self._bytes_to_skip - dropped
            if not (self._bytes_to_skip and self._chunks):
                break
            self._data, self._offset = self._chunks.popleft(), 0
            self._chunk_bytes -= len(self._data)
        size = len(self._data) - self._offset
        if self._bytes_to_skip or size + self._chunk_bytes < self._needed_bytes:
            if not size:
                self._data, self._offset = b"", 0
            return False
        parts = [self._data[self._offset :]]
        while size < self._needed_bytes:
            parts.append(self._chunks.popleft())
            size, self._chunk_bytes = size + len(parts[-1]), self._chunk_bytes - len(parts[-1])
        self._data, self._offset = b"".join(parts), 0
        return True

    def _read_count(self) -> None:
        data, offset = self._data, self._offset
        end = data.find(b"\r\n", offset, offset + _HEADER_BYTES_MAX)
        if end < 0:
            self._await_header("invalid multibulk length")
            return
        digits, self._offset = data[offset + 1 : end], end + 2
        if not digits.isdigit() or (count := int(digits)) > DECLARED_COUNT_MAX:
            if digits[:1] == b"-" and digits[1:].isdigit():
                return  # an empty command
            raise ProtocolError("invalid multibulk length")
        self._arguments_left, self._arguments = count, []
        if count > (ANONYMOUS_ARGUMENTS_MAX if self.needs_auth else ARGUMENTS_MAX):
            raise self._reject(
                f"the command has {count} arguments, but the limit is {ARGUMENTS_MAX}; split it"
            )

    def _read_arguments(self) -> bool:
        """Parse the buffered arguments. Return True if the command is complete."""
        data, offset, arguments, remaining, size = (
            self._data,
            self._offset,
            self._arguments,
            self._arguments_left,
            self._size,
        )
        size_max = ANONYMOUS_BYTES_MAX if self.needs_auth else COMMAND_BYTES_MAX
        while remaining:
            end = data.find(b"\r\n", offset, offset + _HEADER_BYTES_MAX)
            if end < 0 or data[offset] != _DOLLAR or not (digits := data[offset + 1 : end]).isdigit():
                break
            length = int(digits)
            stop = end + 2 + length
            if length > VALUE_BYTES_MAX or size + length > size_max or arguments is None:
                self._offset, self._arguments_left = end + 2, remaining - 1
                self._skip(length)
                return False
            if data[stop : stop + 2] != b"\r\n":
                if stop + 2 <= len(data):
                    raise ProtocolError("a bulk string is longer than its declared length")
                self._offset, self._arguments_left, self._size, self._needed_bytes = (
                    offset,
                    remaining,
                    size,
                    stop + 2 - offset,
                )
                return False
            arguments.append(data[end + 2 : stop])
            offset, remaining, size = stop + 2, remaining - 1, size + length + ARGUMENT_OVERHEAD_BYTES
        self._offset, self._arguments_left, self._size = offset, remaining, size
        if remaining and offset < len(data):
            if data[offset] != _DOLLAR:
                raise ProtocolError(f"expected '$', got {chr(data[offset])!a}")
            if end >= 0:
                raise ProtocolError("invalid bulk length")
            self._await_header("invalid bulk length")
        return not remaining

    def _skip(self, length: int) -> None:
        """Discard an argument of ``length`` bytes and its CRLF. Raises ``CommandError`` once per command."""
        if length > DECLARED_BYTES_MAX:
            raise ProtocolError("invalid bulk length")
        self._bytes_to_skip = length + 2
        if self._arguments is None:
            return
        if length > VALUE_BYTES_MAX:
            raise self._reject(
                f"string exceeds maximum allowed size: an argument is {length} bytes long, but the limit is"
                f" {VALUE_BYTES_MAX}; compress the value or split it"
            )
        raise self._reject(f"the command is larger than the limit of {COMMAND_BYTES_MAX >> 20} MiB; split it")

    def _reject(self, cause: str) -> CommandError:
        self._arguments, self._size = None, 0
        return CommandError(NOAUTH if self.needs_auth else f"ERR {cause}")

    def _await_header(self, cause: str) -> None:
        """Wait for the rest of a length header. Raise ``ProtocolError`` if it is already too long."""
        self._needed_bytes = len(self._data) - self._offset + 1
        if self._needed_bytes > _HEADER_BYTES_MAX:
            raise ProtocolError(cause)

    def _read_inline(self) -> list[bytes]:
        data, offset = self._data, self._offset
        end = data.find(b"\n", offset, offset + INLINE_BYTES_MAX)
        if end < 0:
            self._needed_bytes = len(data) - offset + 1
            if self._needed_bytes > INLINE_BYTES_MAX:
                raise ProtocolError(f"too big inline request: the limit is {INLINE_BYTES_MAX} bytes")
            return []
        line, self._offset = data[offset:end].strip(), end + 1
        if _HTTP.match(line):  # otherwise any web page could send commands in the body of a request
            raise ProtocolError("this port speaks the Redis protocol; send HTTP requests to the API port")
        return _split_quoted(line) if b'"' in line or b"'" in line else line.split()


def _split_quoted(line: bytes) -> list[bytes]:
    arguments, offset = [], 0
    while offset < len(line):
        match = _WORD.match(line, offset)
        if match is None:
            raise ProtocolError("unbalanced quotes in request")
        unquoted, double_quoted, single_quoted = match.groups(b"")
        arguments.append(
            unquoted + _ESCAPE.sub(_unescape, double_quoted) + single_quoted.replace(b"\\'", b"'")
        )
        offset = match.end()
    return arguments


def _unescape(match: re.Match[bytes]) -> bytes:
    code = match[1]
    return bytes([int(code[1:], 16)]) if len(code) == 3 else _ESCAPED.get(code, code)
