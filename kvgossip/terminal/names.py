"""Prints key names: escaped on a terminal, and as raw bytes to files and pipes.

A name may contain control sequences, line breaks, or characters that the terminal cannot display.
"""

import sys
from collections.abc import Iterable

from kvgossip.formats.text import escape_fully
from kvgossip.terminal.output import print_array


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
