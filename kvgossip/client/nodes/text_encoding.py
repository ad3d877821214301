"""Detects byte-order marks, UTF-16 and gzip in user-supplied files that should be UTF-8 text."""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from os import PathLike

from kvgossip.client.errors import SettingError

GZIP_MAGIC = b"\x1f\x8b"
HEAD_BYTES = 4
"""The number of leading bytes that are needed to detect the encoding."""


def utf8_start_offset(name: str | PathLike[str], head: bytes) -> int:
    """Return the offset at which a file's text starts, skipping a UTF-8 byte-order mark.

    Raises ``SettingError`` if ``head``, the first bytes of the file, shows that it is not UTF-8.
    """
    if head.startswith(GZIP_MAGIC):
        raise SettingError(f"{name} is compressed with gzip; decompress it first")
    # Without a byte-order mark, UTF-16 shows by the zero byte in each ASCII character.
    if head.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) or 0 in head[:HEAD_BYTES]:
        raise SettingError(f"{name} is UTF-16: save it as UTF-8")
    return len(BOM_UTF8) if head.startswith(BOM_UTF8) else 0
