"""How the names of keys are written: as they are for other programs, with escapes on a terminal.

A name may steer a terminal or hold a line break, and a terminal may not have its characters. So a terminal
gets escapes, and other programs get the bytes.
"""

import sys
from collections.abc import Iterable

from kvgossip.cli.terminal.output import print_array

_SURROGATE_BASE = 0xDC00
"""Python decodes a byte that is not UTF-8 to this and its value."""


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
    """``text`` on one line. No other text looks the same: ``printf %b`` in bash gives its bytes back.

    A backslash is always doubled. If stdout is not UTF-8, all characters beyond ASCII are escaped.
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
