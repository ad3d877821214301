"""A file as lines of an export, whichever program wrote it.

So ``import`` has one way for all files: the same checks, and the same answers for keys that the node has.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from io import SEEK_END
from tempfile import TemporaryFile
from typing import IO

from kvgossip.cli.client.batches import encode
from kvgossip.cli.data.export_format import WRONG_LINES_SHOWN, WrongLineError, read_line
from kvgossip.cli.data.formats.detect import recognise
from kvgossip.cli.data.formats.kubernetes import ConflictOptions
from kvgossip.cli.data.formats.parsed import HALF_A_PAIR, Found, FoundKey, UnreadableError
from kvgossip.cli.files.text_lines import TextLine, read_text_lines
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.humanize import counted


@contextmanager
def translated(file: IO[bytes], name: str, prefix: str, options: ConflictOptions) -> Iterator[IO[bytes]]:
    """The lines of a seekable file, with ``prefix`` before each key.

    What another program wrote is named on stderr. Raises ``CommandError`` if it cannot be imported whole.
    """
    found = _recognised(file, name, options)
    if found is None and not prefix:
        yield file
        return
    with TemporaryFile() as lines:
        if found is None:
            _add_prefix(file, name, prefix, lines)
        else:
            print(f"kvgossip: {name} is {found.what}", file=sys.stderr)
            _write(found, name, prefix, lines)
            for notice in found.notices:
                print(f"kvgossip: {notice}", file=sys.stderr)
        yield lines


def check_is_own(file: IO[bytes], name: str) -> None:
    """Raise ``CommandError`` if another program wrote a seekable file."""
    found = _recognised(file, name, None)
    if found is not None:
        raise CommandError(f"{name} is {found.what}: compare it with kvgossip import --dry-run")


def _recognised(file: IO[bytes], name: str, options: ConflictOptions | None) -> Found | None:
    """``recognise``, for a command. Raises ``CommandError``."""
    try:
        return recognise(file, name, options)
    except UnreadableError as error:
        raise CommandError(f"{name} {error}") from None


def _write(found: Found, name: str, prefix: str, lines: IO[bytes]) -> None:
    """Write a line for each key. Raises ``CommandError`` if one of them is wrong."""
    count = wrong_count = 0
    for count, key in enumerate(found.keys, start=1):  # noqa: B007
        line, problem = _encode(key, prefix)
        lines.write(line)
        if problem:
            wrong_count += 1
            if wrong_count <= WRONG_LINES_SHOWN:
                print(f"kvgossip: {name}: {key.place}: {problem}", file=sys.stderr)
    if wrong_count:
        raise CommandError(
            f"{name}: {wrong_count:,} of {counted(count, 'key')} {'is' if wrong_count == 1 else 'are'}"
            " invalid, so nothing was written"
        )
    if not count:
        lines.write(b"\n")  # as in an export without keys


def _encode(key: FoundKey, prefix: str) -> tuple[bytes, str]:
    """The line of a key, and what is wrong with it."""
    if key.problem:
        return b"", key.problem
    try:
        line = encode({**key.fields, "key": prefix + key.fields["key"]})
        read_line(TextLine(1, line.rstrip(), has_end=True), now_ms=0)
    except UnicodeEncodeError:
        return b"", HALF_A_PAIR
    except WrongLineError as error:
        return b"", str(error)
    return line, ""


def _add_prefix(file: IO[bytes], name: str, prefix: str, lines: IO[bytes]) -> None:
    """Write our own lines again, each with its number. What is wrong with them is found later."""
    last = 0
    for line in read_text_lines(file, name):
        lines.write(b"\n" * (line.number - last - 1))
        last = line.number
        try:
            fields = json.loads(line.text)
            text = (
                encode({**fields, "key": prefix + fields["key"]}).rstrip() if "key" in fields else line.text
            )
        except (ValueError, TypeError, RecursionError):
            text = line.text
        lines.write(text + b"\n" * line.has_end)
    if not last and file.seek(0, SEEK_END):  # blank lines, as in an export without keys
        lines.write(b"\n")
