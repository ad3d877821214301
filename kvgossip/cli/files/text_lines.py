"""The text of a file as people save it: with a byte-order mark, as UTF-16, with CRLF or CR, or by gzip."""

from codecs import BOM_UTF8
from collections.abc import Iterator
from gzip import BadGzipFile, GzipFile
from io import TextIOWrapper
from typing import IO, NamedTuple, cast
from zlib import error as ZlibError  # noqa: N812

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.client.nodes.text_encoding import GZIP_MAGIC
from kvgossip.store.backup_format import COMPRESSION_MAGIC, SIGNATURE

LINE_BYTES_MAX = 8 << 20
"""The longest answer of a batch has siblings of 4 MiB in base64."""
TEXT_BYTES_MAX = 256 << 20
"""A file that is read as a whole takes several times its size in memory."""

_UTF_16 = {b"\xff\xfe": "utf-16", b"\xfe\xff": "utf-16"}
"""How such files begin that have a byte-order mark."""
_BLANK = b" \t\r\n"


class TextLine(NamedTuple):
    number: int
    """Counted from 1, with blank lines."""
    text: bytes
    """In UTF-8, without white space around it."""
    has_newline: bool
    """False for a last line without a line end: it may be cut off."""


def read_text_lines(file: IO[bytes], name: str) -> Iterator[TextLine]:
    """The lines that are not blank, from the start of a seekable file. ``name`` is for messages.

    Raises ``CommandError`` if it is no text.
    """
    for number, line in enumerate(_read_pieces(file, name), start=1):
        has_newline = line.endswith((b"\n", b"\r"))
        if len(line) >= LINE_BYTES_MAX and not has_newline:
            raise CommandError(f"{name}: line {number} exceeds the limit of {LINE_BYTES_MAX:,} bytes")
        if text := _trim(line):
            yield TextLine(number, text, has_newline)


def read_first_two_lines(file: IO[bytes], name: str) -> tuple[bytes, bytes]:
    """The first two lines that are not blank, cut at the limit of a line. Raises like the above."""
    lines = filter(None, map(_trim, _read_pieces(file, name)))
    return next(lines, b""), next(lines, b"")


def read_text(file: IO[bytes], name: str) -> str:
    """The whole text, for formats that no line explains alone. Raises like the above."""
    text = bytearray()
    for piece in _read_pieces(file, name):
        text += piece
        if len(text) > TEXT_BYTES_MAX:
            raise CommandError(f"{name} exceeds the limit of {TEXT_BYTES_MAX:,} bytes; import it in parts")
    try:
        decoded = text.removeprefix(BOM_UTF8).decode()
    except UnicodeDecodeError as error:
        if 0 in text:
            raise CommandError(f"{name} is not a text file") from None
        number = len((text[: error.start] + b".").splitlines())
        raise CommandError(f"{name}: line {number} is not valid UTF-8; save the file as UTF-8") from None
    return decoded if "\n" in decoded else decoded.replace("\r", "\n")  # the line ends of old Macs


def _trim(line: bytes) -> bytes:
    return line.strip(_BLANK).removeprefix(BOM_UTF8)


def _read_pieces(file: IO[bytes], name: str) -> Iterator[bytes]:
    """The lines in UTF-8, those that are too long in pieces. Raises ``CommandError``."""
    number = 0
    try:
        for number, piece in enumerate(_read(file, name), start=1):  # noqa: B007
            yield piece
    except EOFError:
        raise CommandError(f"{name} is truncated after line {number}") from None
    except (BadGzipFile, ZlibError):
        raise CommandError(f"{name} has corrupt gzip data after line {number}") from None
    except UnicodeError:
        raise CommandError(f"{name} is not valid UTF-16 after line {number}; save it as UTF-8") from None


def _read(file: IO[bytes], name: str) -> Iterator[bytes]:
    head = _peek(file)
    if head.startswith(GZIP_MAGIC):
        file = cast(IO[bytes], GzipFile(fileobj=file))
        head = _peek(file)
    if head == SIGNATURE:
        raise CommandError(f"{name} is a backup; use `kvgossip restore`")
    for signature, program in COMPRESSION_MAGIC.items():
        if head.startswith(signature):
            raise CommandError(f"{name} is compressed with {program}; decompress it first")
    if encoding := _UTF_16.get(head[:2]) or _unmarked_utf_16(head[:2]):
        return _read_lines(file, encoding, "utf-8")
    return _read_lines(file, "latin-1", "latin-1")  # leaves every byte as it is


def _unmarked_utf_16(head: bytes) -> str | None:
    """The encoding of a text in UTF-16 without a mark, if it begins with an ASCII character."""
    if len(head) == 2 and 0 in head and any(0 < byte < 0x80 for byte in head):
        return "utf-16-be" if head[0] == 0 else "utf-16-le"
    return None


def _read_lines(file: IO[bytes], encoding: str, new_encoding: str) -> Iterator[bytes]:
    """The lines with their ends, which may be LF, CRLF or CR."""
    text = TextIOWrapper(file, encoding, newline="")
    try:
        while line := text.readline(LINE_BYTES_MAX):
            yield line.encode(new_encoding)
    finally:
        if not text.closed:
            text.detach()  # else the file would be closed with it


def _peek(file: IO[bytes]) -> bytes:
    file.seek(0)
    head = file.read(len(SIGNATURE))
    file.seek(0)
    return head
