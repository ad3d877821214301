"""Reads an import file, which may be compressed with gzip, as a whole or line by line.

The file must be seekable. The functions raise ``ImportFormatError`` or ``DecodingError``.
"""

import gzip
import zlib
from codecs import BOM_UTF8
from collections.abc import Iterator
from typing import IO, NamedTuple

from kvgossip.decoding import GZIP_MAGIC, decode_chunks
from kvgossip.formats import limits
from kvgossip.formats.parsed import ImportFormatError, ReadOptions
from kvgossip.store.backup_format import COMPRESSION_MAGIC, SIGNATURE

LINE_BYTES_MAX = 8 << 20
"""Fits the longest batch result, which has 4 MiB of siblings in base64."""
TEXT_BYTES_MAX = 256 << 20
"""The limit for a file that is parsed in one piece, even with ``--allow-large``."""
_CHUNK_BYTES = 128 << 10


class TextLine(NamedTuple):
    number: int
    text: bytes
    """The line in UTF-8, stripped of surrounding whitespace."""
    has_newline: bool
    """False for an unterminated last line, which may be truncated."""


def read_text_lines(file: IO[bytes], *, splits_long_lines: bool = False) -> Iterator[TextLine]:
    """Yield the lines that are not blank."""
    number, line = 1, b""
    for chunk in decode_chunks(_read_chunks(file)):
        for part in chunk.splitlines(keepends=True):
            line += part
            if len(line) > LINE_BYTES_MAX and not splits_long_lines:
                raise ImportFormatError(f"exceeds the limit of {LINE_BYTES_MAX:,} bytes in line {number}")
            if line.endswith(b"\n") or len(line) > LINE_BYTES_MAX:
                if text := line.strip().removeprefix(BOM_UTF8):  # files may have been concatenated
                    yield TextLine(number, text, has_newline=True)
                number, line = number + 1, b""
    if text := line.strip().removeprefix(BOM_UTF8):
        yield TextLine(number, text, has_newline=False)


def read_content(file: IO[bytes], options: ReadOptions) -> bytes:
    content = bytearray()
    for chunk in _read_chunks(file):
        content += chunk
        limits.SIZE.check(len(content), options)
        if len(content) > TEXT_BYTES_MAX:
            raise ImportFormatError(f"exceeds the limit of {TEXT_BYTES_MAX:,} bytes; import it in parts")
    return bytes(content)


def _read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    read = gzip.GzipFile(fileobj=file).read if file.read(2) == GZIP_MAGIC else file.read
    file.seek(0)
    try:
        chunk = read(_CHUNK_BYTES)
        if chunk.startswith(SIGNATURE):
            raise ImportFormatError("is a backup; use `kvgossip restore`")
        for signature, program in COMPRESSION_MAGIC.items():
            if chunk.startswith(signature):
                raise ImportFormatError(f"is compressed with {program}; decompress it first")
        while chunk:
            yield chunk
            chunk = read(_CHUNK_BYTES)
    except EOFError:
        raise ImportFormatError("is truncated") from None
    except gzip.BadGzipFile, zlib.error:
        raise ImportFormatError("has corrupt gzip data") from None
