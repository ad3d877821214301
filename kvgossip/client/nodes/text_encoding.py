"""Reads the files that settings name, and detects byte-order marks, UTF-16 and gzip in such text files."""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from os import PathLike
from pathlib import Path

from kvgossip.client.errors import SettingError
from kvgossip.inline_secrets import explain_inline_secret, is_inline_secret

FILE_BYTES_MAX = 1 << 20
GZIP_MAGIC = b"\x1f\x8b"
HEAD_BYTES = 4
"""The number of leading bytes that are needed to detect the encoding."""


def read_setting_file(file: Path, setting: str, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return up to ``bytes_max`` bytes of the file that ``setting`` names. Raises ``SettingError``."""
    if is_inline_secret(file):
        raise SettingError(explain_inline_secret(setting))
    try:
        with file.open("rb") as stream:
            return stream.read(bytes_max)
    except OSError as error:
        raise SettingError(f"{setting} {file} cannot be read: {error.strerror}") from None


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
