"""The text forms of counts, names and values. Most commands load this module, so it imports little."""

import sys
from collections.abc import Mapping

_SURROGATE_BASE = 0xDC00
"""``surrogateescape`` decodes an invalid UTF-8 byte to this code point plus the byte's value."""


def pluralize(count: int, singular: str, plural: str | None = None) -> str:
    """Return text such as ``1 key`` or ``1,200 keys``."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def value_json(body: bytes) -> dict[str, str]:
    """Return a ``value`` field for UTF-8 text, and ``value_base64`` otherwise, as in a batch."""
    from base64 import b64encode

    try:
        return {"value": body.decode()}
    except UnicodeDecodeError:
        return {"value_base64": b64encode(body).decode()}


def body_from_json(fields: Mapping[str, str]) -> bytes:
    """Invert ``value_json``. Raises ``KeyError`` or ``ValueError`` if there is no valid value."""
    from base64 import b64decode

    return fields["value"].encode() if "value" in fields else b64decode(fields["value_base64"])


def escape_fully(text: str) -> str:
    """Escape ``text`` reversibly onto one line, so that bash's ``printf %b`` restores its bytes.

    A backslash is always doubled. If stdout is not UTF-8, all non-ASCII characters are escaped.
    """
    is_utf_8 = (sys.stdout.encoding or "utf-8").lower() in ("utf-8", "utf8")
    return "".join(
        character
        if character.isprintable() and character != "\\" and (is_utf_8 or character.isascii())
        else _escape(character)
        for character in text
    )


def _escape(character: str) -> str:
    code = ord(character)
    if code < 0x80:
        return character.encode("unicode_escape").decode()
    if _SURROGATE_BASE + 0x80 <= code <= _SURROGATE_BASE + 0xFF:
        return f"\\x{code - _SURROGATE_BASE:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
