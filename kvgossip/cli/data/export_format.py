"""Parses keys and values from JSON lines: exports, get results and listings with values.

A causal context in a line is ignored, because the importer reads each key before writing it.

Lines are parsed by the node's own batch parser, so that a line that is valid here is also valid there. A
*shorthand* line has no ``op`` field: it has a key and a value, like the result of a read, and stands for a
put.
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

_decode_shorthand: Callable[[bytes], ShorthandLine] = Decoder(ShorthandLine).decode


class InvalidLineError(Exception):
    """A line does not describe a key with a value. The message gives the reason."""


def read_values(file: IO[bytes], name: str, now_ms: int) -> Iterator[KeyValues]:
    """Yield the keys in file order, each with the values that have not expired at ``now_ms``.

    Consecutive lines for one ``mv`` key are its siblings. For a ``kv`` key the last line wins, as in a batch.
    Raises ``CommandError``. Call ``check_lines`` first to rule out invalid lines.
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
    """Validate every line. Report invalid ones on stderr, and then raise ``CommandError``.

    Return True if the keys are sorted, as in an export. All lines of a key are then consecutive.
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
    """Yield the lines that describe keys, skipping the session token that may end a listing."""
    for line in read_text_lines(file, name):
        if not (line.text.startswith(b'{"session"') and is_session_line(line.text)):
            yield line


def read_line(line: TextLine, now_ms: int) -> KeyValues:
    """Parse a key and its values. A ``ttl`` counts from ``now_ms``. Raises ``InvalidLineError``."""
    try:
        puts = _read_puts(line.text)
        key = puts[0].key()
        return key, tuple(value for put in puts if (value := to_write(put, key, now_ms).value) is not None)
    except PARSE_ERRORS:
        return _read_not_found(line)
    except (ProblemError, KvGossipError) as error:
        raise InvalidLineError(error) from None


def _read_puts(text: bytes) -> Sequence[Put]:
    """Return a put for each value. Raises ``InvalidLineError`` or one of ``PARSE_ERRORS``."""
    try:
        operation = parse_operation(text)
    except ValueError:  # unlike an operation, the line of an mv key can have several values
        line = _decode_shorthand(text)
        field = "siblings" if isinstance(line.siblings, list) else "values"
        puts = [as_put(replace(line, **{field: [sibling]})) for sibling in getattr(line, field) or ()]
        if not puts:
            raise
        return puts
    if isinstance(operation, Put):
        return [operation]
    raise InvalidLineError("it is not a put; use kvgossip batch for other operations")


def _read_not_found(line: TextLine) -> KeyValues:
    """Parse the 404 result of a get. Raises ``InvalidLineError`` for any other line."""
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
