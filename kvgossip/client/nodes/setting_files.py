"""Reads the files that settings name."""

from pathlib import Path

from kvgossip.client.errors import SettingError
from kvgossip.decoding import DecodingError, decode_text
from kvgossip.inline_secrets import explain_inline_secret, is_inline_secret

FILE_BYTES_MAX = 1 << 20


def read_setting_file(file: Path, setting: str, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return up to ``bytes_max`` bytes of the file that ``setting`` names. Raises ``SettingError``."""
    if is_inline_secret(file):
        raise SettingError(explain_inline_secret(setting))
    try:
        with file.open("rb") as stream:
            return stream.read(bytes_max)
    except OSError as error:
        raise SettingError(f"{setting} {file} cannot be read: {error.strerror}") from None


def read_setting_text(file: Path, setting: str) -> str:
    """Like ``read_setting_file``, for a text file."""
    try:
        return decode_text(read_setting_file(file, setting))
    except DecodingError as error:
        raise SettingError(f"{file} {error}") from None
