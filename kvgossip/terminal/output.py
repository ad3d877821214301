r"""Output formats: tables for people, JSON for programs, and plain lines for shell pipelines.

Names, keys and values are untrusted, and may contain terminal control sequences or line breaks. Such
characters are escaped (``\n``, ``\x1b``), except in JSON and in a value that goes to a file or a pipe.
"""

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
lazy from shutil import get_terminal_size
lazy from textwrap import wrap
lazy from unicodedata import combining, east_asian_width

from kvgossip.terminal.exit_code import CommandError, usage_error

TYPE_WIDTH = 25
"""The column for the content type in a listing of keys."""
LAST_WIDTH_MIN = 8
"""The last column of a table is wrapped only if at least this width remains for it."""


class Listing:
    """A list that is printed as it grows: as lines, or as one JSON array with an item per line.

    The array is complete only after ``close``, so a command that fails halfway prints no valid JSON.
    """

    def __init__(self, output: str | None) -> None:
        self._is_json = output == "json"
        self._is_empty = True

    def add(self, line: str, document: object) -> None:
        if self._is_json:
            print(f"{'[' if self._is_empty else ','}\n{json.dumps(document)}", end="")
        else:
            print(line)
        self._is_empty = False

    def close(self) -> None:
        if self._is_json:
            print("[]" if self._is_empty else "\n]")


def print_rows(output: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print rows as a ``table`` that fits the terminal, or ``plain`` with tabs and no header.

    A table without a header has rows of a name and a value.
    """
    if output == "plain":
        for row in rows:
            print("\t".join(map(escape, row)))
        return
    for line in table_lines(header, rows, terminal_width()):
        print(line)


def terminal_width() -> int | None:
    """Return the number of columns, or None if stdout is a file or a pipe."""
    if not sys.stdout.isatty():
        return None
    return get_terminal_size().columns


def table_lines(header: Sequence[str], rows: Sequence[Sequence[str]], width: int | None) -> list[str]:
    """Format rows as aligned columns. Cells are escaped, and never truncated.

    If the table is wider than ``width``, the last column is word-wrapped. If the other columns leave no room
    for that, each row becomes a block with one line per cell.
    """
    cells = [[escape(cell) for cell in row] for row in ([header] if header else []) + list(rows)]
    if not cells:
        return []
    widths = [max(map(display_width, column)) for column in zip(*cells, strict=True)]
    if width is None or sum(widths) + 2 * len(widths) - 2 <= width:
        return [_aligned(row, widths) for row in cells]
    last_width = width - sum(widths[:-1]) - 2 * len(widths) + 2
    if last_width >= LAST_WIDTH_MIN or not header:
        return [line for row in cells for line in _folded(row, widths, max(last_width, LAST_WIDTH_MIN))]
    return [line for row in cells[1:] for line in _block(header, row)][:-1]


def print_json(document: object) -> None:
    print(json.dumps(document, indent=2))


def print_array(items: Iterable[object]) -> int:
    """Print one JSON array as its items come, with one item per line. Returns how many there were."""
    listing, count = Listing("json"), 0
    for item in items:
        listing.add("", item)
        count += 1
    listing.close()
    return count


def print_note(message: str) -> None:
    """Print a hint or a warning on stderr, after what has been printed on stdout."""
    sys.stdout.flush()
    print(f"kvgossip: {escape(message)}", file=sys.stderr)


def is_interactive() -> bool:
    """Return whether stdout and stderr are both terminals, where a hint is worth extra requests."""
    return sys.stdout.isatty() and sys.stderr.isatty()


def prompt_for_stdin(description: str) -> None:
    """If stdin is a terminal, tell the user what to type and how to end the input."""
    if sys.stdin.buffer.isatty():
        print(f"type {description}, then press Ctrl-D on an empty line", file=sys.stderr)


def confirm(question: str) -> bool:
    """Ask a yes-or-no question on the terminal. The default is no."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def require_confirmation(action: str) -> None:
    """Raise ``CommandError`` unless the user agrees on a terminal to ``action``, such as "delete 3 keys"."""
    if not sys.stdin.isatty():
        raise usage_error(f"this would {action}; nothing was changed. Add --yes to confirm")
    if not confirm(f"{escape(action)}?"):
        raise CommandError("nothing was changed")


def write_value(body: bytes) -> None:
    """Write a value unchanged to a file or a pipe, and with escapes to a terminal."""
    if sys.stdout.isatty():
        text = body.decode("utf-8", "surrogateescape")
        print("\n".join(escape(line) for line in text.split("\n")).removesuffix("\n"))
    else:
        sys.stdout.buffer.write(body)


def escape(text: str) -> str:
    """Escape unprintable characters, so that ``text`` is safe to print on one line.

    Backslashes are doubled only if something else needs escaping. Use ``escape_fully`` if the result must be
    reversible.
    """
    if text.isprintable():
        return text
    return "".join(map(_escaped, text))


def _escaped(character: str) -> str:
    if "\udc80" <= character <= "\udcff":  # a byte that is not UTF-8
        return f"\\x{ord(character) - 0xDC00:02x}"
    if character.isprintable() and character != "\\":
        return character
    return character.encode("unicode_escape").decode()


def display_width(text: str) -> int:
    if text.isascii():
        return len(text)
    return sum(0 if combining(c) else 2 if east_asian_width(c) in "WF" else 1 for c in text)


def _aligned(row: Sequence[str], widths: Sequence[int]) -> str:
    padded = (cell + " " * (width - display_width(cell)) for cell, width in zip(row, widths, strict=True))
    return "  ".join(padded).rstrip()


def _folded(row: Sequence[str], widths: Sequence[int], last_width: int) -> Iterator[str]:
    """Yield the lines of a row whose last cell is wrapped to ``last_width`` columns."""
    *others, last = row
    for part in wrap(last, last_width, break_long_words=False, break_on_hyphens=False) or [""]:
        yield _aligned([*others, part], [*widths[:-1], 0])
        others = [""] * len(others)


def _block(header: Sequence[str], row: Sequence[str]) -> Iterator[str]:
    """Yield a row in vertical layout: one line per cell, then a blank line."""
    width = max(map(len, header))
    yield from (f"{name:<{width}}  {cell}" for name, cell in zip(header, row, strict=True))
    yield ""
