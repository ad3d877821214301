"""Reads TOML settings files, and formats values for them.

This module is imported only when a file is read or printed, so that other commands do not pay for the TOML
parser. ``configuration.py`` decides which keys are valid.
"""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from enum import Enum
from pathlib import Path

from kvgossip.decoding import DecodingError, decode_text
from kvgossip.terminal.exit_code import usage_error

FILE_BYTES_MAX = 1 << 20
_TYPOGRAPHIC_CHARS = "\u00a0\u2018\u2019\u201c\u201d\u201e"
"""No-break spaces and curly quotes, which look correct but are not TOML syntax."""


def read_config_file(file: Path) -> dict[tuple[str, ...], object]:
    """Return each value in the file, keyed by its table names and key.

    Raises ``CommandError`` if the file is unreadable, too large, or not valid TOML.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            raise usage_error(f"{file} exceeds the limit of {FILE_BYTES_MAX:,} bytes for a settings file")
        text = decode_text(content)
    except OSError as error:
        raise usage_error(f"{file} cannot be read: {error.strerror}") from None
    except DecodingError as error:
        raise usage_error(f"{file} {error}") from None
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise usage_error(f"{file} is not valid TOML: {error}{_typographic_hint(text)}") from None
    return dict(_flatten(document))


def format_toml_value(value: object) -> str:
    """Format a value in ASCII. Raises ``CommandError`` for text that is not Unicode."""
    match value:
        case Enum():
            return format_toml_value(value.value)
        case list([item]):  # other commands share the setting, and take no array
            return format_toml_value(item)
        case tuple() | list():
            return f"[{', '.join(map(format_toml_value, value))}]"
        case str() | Path():
            return re.sub("[^ -~]", _toml_escape, json.dumps(str(value), ensure_ascii=False))
        case float():
            return repr(value)  # JSON spells inf and nan differently
        case _:
            return json.dumps(value)


def _toml_escape(match: re.Match[str]) -> str:
    code = ord(match[0])
    if 0xD800 <= code <= 0xDFFF:
        raise usage_error("a setting is not valid UTF-8, so no settings file can hold it")
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


def _typographic_hint(text: str) -> str:
    """Name the first typographic character, as pasted from a word processor or a web page."""
    from unicodedata import name

    for number, line in enumerate(text.splitlines(), start=1):
        for character in line:
            if character in _TYPOGRAPHIC_CHARS:
                return f"; line {number} contains a {name(character)}, which should be its ASCII equivalent"
    return ""


def _flatten(
    document: Mapping[str, object], path: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], object]]:
    for name, value in document.items():
        if isinstance(value, dict):
            yield from _flatten(value, (*path, name))
        else:
            yield (*path, name), value
