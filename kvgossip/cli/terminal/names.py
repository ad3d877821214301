"""Prints key names: escaped on a terminal, and as raw bytes to files and pipes.

A name may contain control sequences, line breaks, or characters that the terminal cannot display.
"""

import sys
from collections.abc import Iterable

from kvgossip.cli.terminal.output import print_array

_SURROGATE_BASE = 0xDC00
"""``surrogateescape`` decodes an invalid UTF-8 byte to this code point plus the byte's value."""


def write_names(names: Iterable[str], *, end: str = "\n") -> int:
    """Write each name and ``end`` to stdout. Returns how many there were."""
    count = 0
    if sys.stdout.isatty():
        for count, name in enumerate(names, start=1):  # noqa: B007
            print(escape_fully(name), end=end)
    else:
        sys.stdout.flush()
        for count, name in enumerate(names, start=1):  # noqa: B007
            sys.stdout.buffer.write(f"{name}{end}".encode())
    return count


def print_names(names: Iterable[str], output: str | None) -> int:
    """Print the names one per line, or as an array if ``output`` is ``json``. Returns how many there were."""
    return print_array(names) if output == "json" else write_names(names)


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
