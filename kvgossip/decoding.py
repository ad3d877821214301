"""Turns the bytes of a file into text, for every file that a user may have written or edited.

``json.detect_encoding`` recognizes UTF-8, UTF-16 and UTF-32, with or without a byte-order mark, by the first
four bytes. Lines may end with LF, CRLF or CR, all of which become LF. A file that is stored as a value is
never decoded.
"""

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE, getincrementaldecoder
from collections.abc import Iterable, Iterator
from io import IncrementalNewlineDecoder
from itertools import chain
from json import detect_encoding

GZIP_MAGIC = b"\x1f\x8b"
_PEM_START = b"-----BEGIN "
_LINE_END = re.compile(r"\r(?:\r?\n)?")  # a file that was converted to CRLF twice has two CRs


class DecodingError(ValueError):
    """A file is not text. The message completes a sentence that starts with the file's name."""


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Return the text without its byte-order mark. Raises ``DecodingError`` if ``errors`` is ``strict``."""
    try:
        text = content.decode(detect_encoding(content), errors)
    except UnicodeDecodeError as error:
        _check_not_compressed(content)
        line = len(re.findall(r"\r?\n|\r", error.object[: error.start].decode(error.encoding))) + 1
        encoding = error.encoding.upper()
        raise DecodingError(f"is not valid {encoding} at line {line}; save it as UTF-8") from None
    return _LINE_END.sub("\n", text)


def decode_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Convert a stream to UTF-8, without waiting for its end. Raises ``DecodingError``.

    Invalid UTF-8 is passed on, so that the caller can reject just that line. No result is empty.
    """
    rest, head = iter(chunks), b""
    while len(head) < 4 and (chunk := next(rest, b"")):
        head += chunk
    _check_not_compressed(head)
    encoding = detect_encoding(head)
    errors = "surrogateescape" if encoding.startswith("utf-8") else "strict"
    decoder = IncrementalNewlineDecoder(getincrementaldecoder(encoding)(errors), translate=True)
    try:
        for chunk in chain([head], rest, [b""]):
            if text := decoder.decode(chunk, final=not chunk):
                yield text.encode(errors=errors)
    except UnicodeDecodeError as error:
        raise DecodingError(f"is not valid {error.encoding.upper()}; save it as UTF-8") from None


def secret_file_decodings(content: bytes) -> list[bytes]:
    """Return a secret file as it is, and converted from each byte order of UTF-16, with its line endings.

    The encoding is not detected, because these bytes define the keys of stored data and must never change.
    """
    marks = {"utf-16-le": BOM_UTF16_LE, "utf-16-be": BOM_UTF16_BE}
    return [content, *(content.removeprefix(marks[name]).decode(name, "ignore").encode() for name in marks)]


def decode_pem(content: bytes) -> bytes:
    """Convert a PEM file, whose comments may be in any encoding, to UTF-8. Return any other file as it is."""
    text = decode_text(content, "replace").encode()
    return text if _PEM_START in text else content


def needs_conversion_for_openssl(content: bytes) -> bool:
    """OpenSSL accepts a byte-order mark and CRLF in a PEM file, but neither UTF-16 nor lone CRs."""
    pem = decode_pem(content)
    return pem.count(_PEM_START) != content.count(_PEM_START) or pem.count(b"\n") != content.count(b"\n")


def _check_not_compressed(head: bytes) -> None:
    if head.startswith(GZIP_MAGIC):
        raise DecodingError("is compressed with gzip; decompress it first")
