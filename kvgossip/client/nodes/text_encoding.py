"""Text files as people save them: an editor may have put a byte-order mark first, or written UTF-16."""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from os import PathLike

from kvgossip.client.errors import SettingError

GZIP_MAGIC = b"\x1f\x8b"
HEAD_BYTES = 4
"""As many bytes of a file show how it was saved."""


def utf8_start_offset(name: str | PathLike[str], head: bytes) -> int:
    """Where the text of a file begins: behind its byte-order mark, if it has one.

    Raises ``SettingError`` if ``head``, its first bytes, shows that it is no UTF-8.
    """
    if head.startswith(GZIP_MAGIC):
        raise SettingError(f"{name} is compressed with gzip; decompress it first")
    if head.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) or 0 in head[:HEAD_BYTES]:
        raise SettingError(f"{name} is UTF-16: save it as UTF-8")
    return len(BOM_UTF8) if head.startswith(BOM_UTF8) else 0
