"""An incremental parser for Redis commands, sent as arrays of bulk strings or in the inline format.

A well-formed command that exceeds a limit is rejected immediately, and the rest of it is discarded without
buffering, so the connection stays usable. After a malformed frame, nothing more can be read.

hiredis is no substitute: it rejects inline commands, and cannot skip an oversized argument in bounded memory.
"""

import re
from collections import deque
from typing import Final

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
CALL_AGAIN: Final[list[bytes]] = []
"""A command without arguments, which the caller skips. ``next`` returns it to bound the time of one call."""

_SOLE_COMMAND_BYTES_MAX = 2_048
"""The limit of the fast path. Only an anonymous client can exceed a limit with so short a command."""
_HEADER_BYTES_MAX = 24
_CRLF_BYTES = 2
_STAR = ord("*")
_DOLLAR = ord("$")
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
    def __init__(self) -> None:
        self.needs_auth = False
        self.last_command_bytes = 0
        """The memory use of the last complete command that was sent as an array."""
        self.clear()

    def clear(self) -> None:
        self.is_drained = False
        """True from a call of ``next`` that consumed all input as one short command, until more arrives."""
        # ``_data`` is the buffer being parsed. Later input waits in ``_chunks`` until it is needed.
        self._chunks: deque[bytes] = deque()
        self._chunk_bytes = 0
        self._data = b""
        self._offset = 0
        self._needed_bytes = 1
        """The number of bytes after ``_offset`` that the parser needs to make progress."""
        self._arguments: list[bytes] = []
        self._is_rejected = False
        """True if the current command has exceeded a limit, so that its remaining arguments are skipped."""
        self._arguments_left = 0
        self._command_bytes = 0
        self._bytes_to_skip = 0
        """The bytes of a rejected argument that are still to come."""

    @property
    def buffered_bytes(self) -> int:
        return self._chunk_bytes + len(self._data) - self._offset + self._command_bytes

    @property
    def is_empty(self) -> bool:
        """True between commands, if nothing of the next one has arrived."""
        if self.is_drained:
            return True
        return self._offset == len(self._data) and not (
            self._chunks or self._arguments_left or self._bytes_to_skip
        )

    def feed(self, data: bytes) -> None:
        self.is_drained = False
        if self._offset == len(self._data) and not (self._chunks or self._bytes_to_skip):
            self._data, self._offset = data, 0
        else:
            self._chunks.append(data)
            self._chunk_bytes += len(data)

    def next(self) -> list[bytes] | None:
        """Return the next command, or None if more input is needed. Raises ``CommandError``.

        Return ``CALL_AGAIN`` after reading only a blank line or a part of a command.
        """
        needs_refill = self._bytes_to_skip > 0 or len(self._data) - self._offset < self._needed_bytes
        if needs_refill and not self._refill():
            return None
        self._needed_bytes = 1
        if not self._arguments_left:
            if self._data[self._offset] != _STAR:
                return self._read_inline()
            if self._offset == 0 and (sole_command := self._read_sole_command()):
                return sole_command
            self._read_count()
            if not self._arguments_left:  # an empty array, or an incomplete header
                return CALL_AGAIN
        is_complete = self._read_arguments()
        if not is_complete or self._is_rejected:
            return CALL_AGAIN
        self.last_command_bytes = self._command_bytes
        self._command_bytes = 0
        arguments, self._arguments = self._arguments, []
        return arguments

    def _refill(self) -> bool:
        """Discard skipped bytes, and return True if enough input has arrived to continue parsing.

        Chunks are joined only then, so that each is copied only once.
        """
        while self._bytes_to_skip:
            dropped = min(self._bytes_to_skip, len(self._data) - self._offset)
            self._offset += dropped
            self._bytes_to_skip -= dropped
            if not (self._bytes_to_skip and self._chunks):
                break
            self._data = self._chunks.popleft()
            self._offset = 0
            self._chunk_bytes -= len(self._data)
        size = len(self._data) - self._offset
        if self._bytes_to_skip or size + self._chunk_bytes < self._needed_bytes:
            if not size:
                self._data, self._offset = b"", 0
            return False
        parts = [self._data[self._offset :]]
        while size < self._needed_bytes:
            chunk = self._chunks.popleft()
            parts.append(chunk)
            size += len(chunk)
            self._chunk_bytes -= len(chunk)
        self._data = b"".join(parts)
        self._offset = 0
        return True

    def _read_sole_command(self) -> list[bytes] | None:
        """The fast path for clients that do not pipeline: consume the input if it is exactly one command.

        Unless an argument contains a CRLF, the lines after the first alternate between a length and an
        argument. Return None and consume nothing if the headers do not match that reading.
        """
        data = self._data
        if len(data) > _SOLE_COMMAND_BYTES_MAX or self._chunks or self.needs_auth:
            return None
        lines = data.split(b"\r\n")
        unterminated = lines.pop()
        length_headers, arguments = lines[1::2], lines[2::2]
        if unterminated or not arguments or lines[0] != b"*%d" % len(arguments):
            return None
        if length_headers != [b"$%d" % len(argument) for argument in arguments]:
            return None
        self._data, self.is_drained = b"", True
        self.last_command_bytes = sum(map(len, arguments)) + len(arguments) * ARGUMENT_OVERHEAD_BYTES
        return arguments

    def _read_count(self) -> None:
        data, offset = self._data, self._offset
        end = data.find(b"\r\n", offset, offset + _HEADER_BYTES_MAX)
        if end < 0:
            self._await_header("invalid multibulk length")
            return
        digits = data[offset + 1 : end]
        self._offset = end + _CRLF_BYTES
        if not digits.isdigit() or (count := int(digits)) > DECLARED_COUNT_MAX:
            if digits[:1] == b"-" and digits[1:].isdigit():
                return  # an empty command
            raise ProtocolError("invalid multibulk length")
        self._arguments_left, self._is_rejected = count, False
        if count > (ANONYMOUS_ARGUMENTS_MAX if self.needs_auth else ARGUMENTS_MAX):
            raise self._reject(
                f"the command has {count} arguments, but the limit is {ARGUMENTS_MAX}; split it"
            )

    def _read_arguments(self) -> bool:
        """Parse the buffered arguments. Return True if the command is complete."""
        data, arguments = self._data, self._arguments
        command_bytes_max = ANONYMOUS_BYTES_MAX if self.needs_auth else COMMAND_BYTES_MAX
        while self._arguments_left:
            offset = self._offset
            header_end = data.find(b"\r\n", offset, offset + _HEADER_BYTES_MAX)
            has_header = header_end >= 0
            digits = data[offset + 1 : header_end] if has_header else b""
            if not digits.isdigit() or data[offset] != _DOLLAR:
                self._handle_unreadable_length(is_header_complete=has_header)
                return False
            length = int(digits)
            body_start = header_end + _CRLF_BYTES
            body_end = body_start + length
            next_offset = body_end + _CRLF_BYTES

            is_too_large = length > VALUE_BYTES_MAX or self._command_bytes + length > command_bytes_max
            if is_too_large or self._is_rejected:
                self._offset = body_start
                self._arguments_left -= 1
                self._skip(length)
                return False
            if data[body_end:next_offset] != b"\r\n":
                if next_offset <= len(data):
                    raise ProtocolError("a bulk string is longer than its declared length")
                self._needed_bytes = next_offset - offset
                return False

            arguments.append(data[body_start:body_end])
            self._offset = next_offset
            self._arguments_left -= 1
            self._command_bytes += length + ARGUMENT_OVERHEAD_BYTES
        return True

    def _handle_unreadable_length(self, *, is_header_complete: bool) -> None:
        """Raise ``ProtocolError`` if the next ``$`` header is malformed, or else wait for the rest of it."""
        if self._offset >= len(self._data):
            return
        first_byte = self._data[self._offset]
        if first_byte != _DOLLAR:
            raise ProtocolError(f"expected '$', got {chr(first_byte)!a}")
        if is_header_complete:
            raise ProtocolError("invalid bulk length")
        self._await_header("invalid bulk length")

    def _skip(self, length: int) -> None:
        """Discard an argument of ``length`` bytes and its CRLF. Raises ``CommandError`` once per command."""
        if length > DECLARED_BYTES_MAX:
            raise ProtocolError("invalid bulk length")
        self._bytes_to_skip = length + _CRLF_BYTES
        if self._is_rejected:
            return
        if length > VALUE_BYTES_MAX:
            raise self._reject(
                f"string exceeds maximum allowed size: an argument is {length} bytes long, but the limit is"
                f" {VALUE_BYTES_MAX}; compress the value or split it"
            )
        raise self._reject(f"the command is larger than the limit of {COMMAND_BYTES_MAX >> 20} MiB; split it")

    def _reject(self, cause: str) -> CommandError:
        self._is_rejected = True
        self._arguments, self._command_bytes = [], 0
        return CommandError(NOAUTH if self.needs_auth else f"ERR {cause}")

    def _await_header(self, cause: str) -> None:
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
            return CALL_AGAIN
        line = data[offset:end].strip()
        self._offset = end + 1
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
