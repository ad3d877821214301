"""Reads text files in UTF-8 or UTF-16, with or without a BOM or gzip, and with any line ending."""

from codecs import BOM_UTF8
from collections.abc import Iterator
from gzip import BadGzipFile, GzipFile
from io import TextIOWrapper
from typing import IO, NamedTuple, cast
from zlib import error as ZlibError  # noqa: N812

from kvgossip.formats.parsed import LINE_LIMIT, SIZE_LIMIT, ReadOptions
from kvgossip.store.backup_format import COMPRESSION_MAGIC, SIGNATURE

LINE_BYTES_MAX = 8 << 20
"""Fits the longest batch result, which has 4 MiB of siblings in base64."""
TEXT_BYTES_MAX = 256 << 20
"""The limit for a file that is parsed in one piece, even with ``--allow-large``."""

_GZIP_MAGIC = b"\x1f\x8b"
_UTF_16 = {b"\xff\xfe": "utf-16", b"\xfe\xff": "utf-16"}
_BLANK = b" \t\r\n"


class TextFileError(Exception):
    """A file cannot be read as text. The message names the file."""


class NotUtf8Error(TextFileError):
    """A text file has another encoding. A caller that knows which one can decode ``content``."""

    def __init__(self, name: str, line: int, content: bytes) -> None:
        super().__init__(f"{name}: line {line} is not valid UTF-8; save the file as UTF-8")
        self.content = content


class TextLine(NamedTuple):
    number: int
    """The line number, starting at 1 and counting blank lines."""
    text: bytes
    """The line in UTF-8, stripped of surrounding whitespace."""
    has_newline: bool
    """False for an unterminated last line, which may be truncated."""


def read_text_lines(file: IO[bytes], name: str) -> Iterator[TextLine]:
    """Yield the non-blank lines from the start of a seekable file. ``name`` is used in messages.

    Raises ``TextFileError`` if the file is not text.
    """
    for number, line in enumerate(_read_pieces(file, name), start=1):
        has_newline = line.endswith((b"\n", b"\r"))
        if len(line) >= LINE_BYTES_MAX and not has_newline:
            raise TextFileError(f"{name}: line {number} exceeds the limit of {LINE_BYTES_MAX:,} bytes")
        if text := _trim(line):
            yield TextLine(number, text, has_newline)


def read_first_two_lines(file: IO[bytes], name: str) -> tuple[bytes, bytes]:
    """Return the first two non-blank lines, truncated if too long. Raises ``TextFileError``."""
    lines = filter(None, map(_trim, _read_pieces(file, name)))
    return next(lines, b""), next(lines, b"")


def read_text(file: IO[bytes], name: str, options: ReadOptions | None = None) -> str:
    """Return the entire text, for formats that are not line-based. Raises ``TextFileError``.

    With ``options``, the limits of a foreign file apply too, which raise ``ImportFormatError``.
    """
    text = bytearray()
    for line_count, piece in enumerate(_read_pieces(file, name), start=1):
        text += piece
        if options is not None:
            SIZE_LIMIT.check(len(text), options)
            LINE_LIMIT.check(line_count, options)
        if len(text) > TEXT_BYTES_MAX:
            raise TextFileError(f"{name} exceeds the limit of {TEXT_BYTES_MAX:,} bytes; import it in parts")
    try:
        decoded = text.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        if 0 in text:
            raise TextFileError(f"{name} is not a text file") from None
        # The dot stands for the invalid byte, so that its line counts even if the byte starts that line.
        number = len((error.object[: error.start] + b".").splitlines())
        raise NotUtf8Error(name, number, bytes(text)) from None
    return decoded if "\n" in decoded else decoded.replace("\r", "\n")  # classic Mac OS line endings


def _trim(line: bytes) -> bytes:
    return line.strip(_BLANK).removeprefix(BOM_UTF8)


def _read_pieces(file: IO[bytes], name: str) -> Iterator[bytes]:
    """Yield the lines in UTF-8, splitting those that are too long. Raises ``TextFileError``."""
    number = 0
    try:
        for number, piece in enumerate(_read(file, name), start=1):  # noqa: B007
            yield piece
    except EOFError:
        raise TextFileError(f"{name} is truncated after line {number}") from None
    except (BadGzipFile, ZlibError):
        raise TextFileError(f"{name} has corrupt gzip data after line {number}") from None
    except UnicodeError:
        raise TextFileError(f"{name} is not valid UTF-16 after line {number}; save it as UTF-8") from None


def _read(file: IO[bytes], name: str) -> Iterator[bytes]:
    head = _peek(file)
    if head.startswith(_GZIP_MAGIC):
        file = cast(IO[bytes], GzipFile(fileobj=file))
        head = _peek(file)
    if head == SIGNATURE:
        raise TextFileError(f"{name} is a backup; use `kvgossip restore`")
    for signature, program in COMPRESSION_MAGIC.items():
        if head.startswith(signature):
            raise TextFileError(f"{name} is compressed with {program}; decompress it first")
    if encoding := _UTF_16.get(head[:2]) or _unmarked_utf_16(head[:2]):
        return _read_lines(file, encoding, "utf-8")
    return _read_lines(file, "latin-1", "latin-1")  # leaves every byte as it is


def _unmarked_utf_16(head: bytes) -> str | None:
    """Detect UTF-16 without a byte-order mark, provided that the first character is ASCII."""
    if len(head) == 2 and 0 in head and any(0 < byte < 0x80 for byte in head):
        return "utf-16-be" if head[0] == 0 else "utf-16-le"
    return None


def _read_lines(file: IO[bytes], encoding: str, new_encoding: str) -> Iterator[bytes]:
    """Yield the lines including their terminators, which may be LF, CRLF or CR."""
    text = TextIOWrapper(file, encoding, newline="")
    try:
        while line := text.readline(LINE_BYTES_MAX):
            yield line.encode(new_encoding)
    finally:
        if not text.closed:
            text.detach()  # keep the wrapper from closing the file


def _peek(file: IO[bytes]) -> bytes:
    file.seek(0)
    head = file.read(len(SIGNATURE))
    file.seek(0)
    return head
