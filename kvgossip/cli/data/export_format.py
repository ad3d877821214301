"""Keys with their values in lines of JSON: the puts of an export, or what a node answered to a get.

The items of a listing with values are read, too. A context in a line is ignored, because whoever writes the
values reads the key first.
"""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from io import SEEK_END
from itertools import groupby
from operator import itemgetter
from typing import IO

from msgspec.json import Decoder
from msgspec.structs import replace

from kvgossip.api.batches.line_parser import PARSE_ERRORS, diagnose_line, is_session_line, parse_operation
from kvgossip.api.batches.operation import Put, to_write
from kvgossip.api.batches.shorthand_line import ShorthandLine, as_put
from kvgossip.api.http.problem import ProblemError
from kvgossip.cli.data.key_writer import KeyValues
from kvgossip.cli.files.text_lines import TextLine, read_text_lines
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.errors import KvGossipError, LocalError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_key

REPORTED_ERRORS_MAX = 10

_decode_returned: Callable[[bytes], ShorthandLine] = Decoder(ShorthandLine).decode


class InvalidLineError(Exception):
    """A line has no key with a value. The message says why."""


def read_values(file: IO[bytes], name: str, now_ms: int) -> Iterator[KeyValues]:
    """The keys of a file, in its order, each with the values that have not expired at ``now_ms``.

    Lines of one ``mv`` key that follow each other are its siblings. Of a ``kv`` key the last one counts, as
    in a batch. Raises ``CommandError``; a file that has passed ``check_lines`` has no wrong line.
    """
    parsed = (read_line(line, now_ms) for line in _lines(file, name))
    for key, group in groupby(parsed, key=itemgetter(0)):
        values: list[Value] = []
        for _, line_values in group:
            if line_values and kind_of(key) is Kind.KV:
                values.clear()
            values += line_values
        yield key, tuple(value for value in values if not value.is_expired(now_ms))


def check_lines(file: IO[bytes], name: str) -> bool:
    """Raise ``CommandError`` unless every line has a key with a value. Wrong ones are named on stderr.

    True if the keys are in order, as those of an export are: then all lines of a key follow each other.
    """
    count = invalid_count = 0
    previous_key, is_sorted = Key(b""), True
    for count, line in enumerate(_lines(file, name), start=1):  # noqa: B007
        try:
            key, _ = read_line(line, now_ms=0)
            is_sorted = is_sorted and previous_key <= key
            previous_key = key
        except InvalidLineError as error:
            invalid_count += 1
            if invalid_count <= REPORTED_ERRORS_MAX:
                print(f"kvgossip: {name}: line {line.number}: {error}", file=sys.stderr)
    if invalid_count:
        raise CommandError(
            f"{name}: {invalid_count:,} of {pluralize(count, 'line')} {'is' if invalid_count == 1 else 'are'}"
            " invalid, so nothing was written"
        )
    if not count and not file.seek(0, SEEK_END):
        raise CommandError(
            f"{name} is empty, so the export may have failed: even an export without keys contains one blank"
            " line"
        )
    return is_sorted


def _lines(file: IO[bytes], name: str) -> Iterator[TextLine]:
    """The lines that speak of keys. What a node wrote for a session may end with another one."""
    for line in read_text_lines(file, name):
        if not (line.text.startswith(b'{"session"') and is_session_line(line.text)):
            yield line


def read_line(line: TextLine, now_ms: int) -> KeyValues:
    """The key of a line and its values; a ``ttl`` begins at ``now_ms``. Raises ``WrongLineError``."""
    try:
        puts = _read_puts(line.text)
        key = puts[0].key()
        return key, tuple(value for put in puts if (value := to_write(put, key, now_ms).value) is not None)
    except PARSE_ERRORS:
        return _read_not_found(line)
    except (ProblemError, KvGossipError) as error:
        raise InvalidLineError(error) from None


def _read_puts(text: bytes) -> Sequence[Put]:
    """A put for each value of the line. Raises ``WrongLineError`` or one of ``UNREADABLE``."""
    try:
        operation = parse_operation(text)
    except ValueError:  # the line of an mv key has several values, which no operation has
        line = _decode_returned(text)
        field = "siblings" if isinstance(line.siblings, list) else "values"
        puts = [as_put(replace(line, **{field: [sibling]})) for sibling in getattr(line, field) or ()]
        if not puts:
            raise
        return puts
    if isinstance(operation, Put):
        return [operation]
    raise InvalidLineError("it is not a put; use kvgossip batch for other operations")


def _read_not_found(line: TextLine) -> KeyValues:
    """Read the answer to a get that found nothing. Raises ``WrongLineError`` for every other line."""
    try:
        fields = json.loads(line.text)
        if fields["status"] == 404:
            return make_key(Kind.KV, fields["key"].encode()), ()
    except json.JSONDecodeError as error:
        if not line.has_newline and line.text.startswith(b"{") and error.msg != "Extra data":
            raise InvalidLineError("it is truncated, so the file is incomplete") from None
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, LocalError):
        pass
    raise InvalidLineError(diagnose_line(line.text)[1])
