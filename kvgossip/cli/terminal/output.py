"""What a command prints: a table for people, JSON for programs, or plain lines for other commands.

Names, keys and values come from others, and could steer a terminal or break a line. Such characters are
therefore printed as escapes (``\\n``, ``\\x1b``), except in JSON and in a value that goes to a file or a
pipe.
"""

import json
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence

LAST_WIDTH_MIN = 8
"""The last column of a table is folded only if this much is left for it."""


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
    """None if the output goes to a file or a pipe, where lines may be long."""
    if not sys.stdout.isatty():
        return None
    from shutil import get_terminal_size

    return get_terminal_size().columns


def table_lines(header: Sequence[str], rows: Sequence[Sequence[str]], width: int | None) -> list[str]:
    """Aligned columns, with every cell escaped and none cut.

    If they are wider than ``width``, the last column is folded between its words. If the others leave no room
    for it, each row becomes a block with a line for each cell.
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
    """True if a person reads both streams, so that a hint is worth extra requests."""
    return sys.stdout.isatty() and sys.stderr.isatty()


def prompt_for_stdin(description: str) -> None:
    """Tell a person at a terminal that the command reads from there, and how to end that."""
    if sys.stdin.buffer.isatty():
        print(f"type {description}, then press Ctrl-D on an empty line", file=sys.stderr)


def confirm(question: str) -> bool:
    """Ask the person at the terminal a question. Only a yes counts."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def write_value(body: bytes) -> None:
    """Write a value unchanged to a file or a pipe, and with escapes to a terminal."""
    if sys.stdout.isatty():
        text = body.decode("utf-8", "surrogateescape")
        print("\n".join(escape(line) for line in text.split("\n")).removesuffix("\n"))
    else:
        sys.stdout.buffer.write(body)


def escape(text: str) -> str:
    """``text`` on one line, with escapes. A backslash is doubled only if there is something to escape."""
    if text.isprintable():
        return text
    return "".join(map(_escaped, text))


def value_json(body: bytes) -> dict[str, str]:
    """``value`` if it is text, else ``value_base64``, as in a batch."""
    from base64 import b64encode

    try:
        return {"value": body.decode()}
    except UnicodeDecodeError:
        return {"value_base64": b64encode(body).decode()}


def body_from_json(fields: Mapping[str, str]) -> bytes:
    """The value that ``value_json`` or a node shows. Raises ``KeyError`` or ``ValueError`` without one."""
    from base64 import b64decode

    return fields["value"].encode() if "value" in fields else b64decode(fields["value_base64"])


def _escaped(character: str) -> str:
    if "\udc80" <= character <= "\udcff":  # a byte that is not UTF-8
        return f"\\x{ord(character) - 0xDC00:02x}"
    if character.isprintable() and character != "\\":
        return character
    return character.encode("unicode_escape").decode()


def display_width(text: str) -> int:
    """How many columns of a terminal a text takes."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width

    return sum(0 if combining(c) else 2 if east_asian_width(c) in "WF" else 1 for c in text)


def _aligned(row: Sequence[str], widths: Sequence[int]) -> str:
    padded = (cell + " " * (width - display_width(cell)) for cell, width in zip(row, widths, strict=True))
    return "  ".join(padded).rstrip()


def _folded(row: Sequence[str], widths: Sequence[int], last_width: int) -> Iterator[str]:
    """The lines of a row whose last cell gets ``left`` columns."""
    from textwrap import wrap

    *others, last = row
    for part in wrap(last, last_width, break_long_words=False, break_on_hyphens=False) or [""]:
        yield _aligned([*others, part], [*widths[:-1], 0])
        others = [""] * len(others)


def _block(header: Sequence[str], row: Sequence[str]) -> Iterator[str]:
    """A line for each cell, and an empty one."""
    width = max(map(len, header))
    yield from (f"{name:<{width}}  {cell}" for name, cell in zip(header, row, strict=True))
    yield ""
