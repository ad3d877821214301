"""Parses keys and values from JSON lines: exports, get results and listings with values.

A causal context in a line is ignored, because the importer reads each key before writing it.

A line has one of these shapes (some fields are left out):

    {"op": "put", "key": "a", "value": "1"}                  a value; "op" is optional
    {"key": "a", "siblings": [{...}, {...}]}                 the concurrent values of an ``mv`` key
    {"kind": "set", "key": "s", "member": "m"}               an element of a collection
    {"op": "touch", "kind": "set", "expires_ms": 1700...}    the TTL of a whole collection, in an export
    {"key": "a", "status": 404}                              the result of reading a missing key

Lines are parsed by the node's own batch parser, so that a line that is valid here is also valid there.
"""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from io import SEEK_END
from itertools import groupby
from operator import itemgetter
from typing import IO, NamedTuple

from msgspec import UNSET, Struct
from msgspec.json import Decoder
from msgspec.structs import replace

from kvgossip.api.batches.line_parser import PARSE_ERRORS, diagnose_line, is_session_line, parse_operation
from kvgossip.api.batches.operation import Put, Touch, checked_expiry, to_write
from kvgossip.api.batches.shorthand_line import Expiries, ShorthandLine, as_put, has_text_siblings
from kvgossip.api.http.problem import ProblemError
from kvgossip.decoding import DecodingError
from kvgossip.errors import KvGossipError, LocalError
from kvgossip.formats.own_output import problem_detail
from kvgossip.formats.parsed import ImportFormatError
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, collection_of, is_collection_key, is_element, kind_of, make_key
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.data.key_writer import CollectionTtls, KeyValues, collection_expiry_ms
from kvgossip.tools.files.text_lines import TextLine, read_text_lines

REPORTED_ERRORS_MAX = 10


class _ElementLine(Struct):
    expiries: Expiries | None = None


_decode_expiries: Callable[[bytes], _ElementLine] = Decoder(_ElementLine).decode
_decode_shorthand: Callable[[bytes], ShorthandLine] = Decoder(ShorthandLine).decode


class InvalidLineError(Exception):
    """A line does not describe a key with a value. The message gives the reason."""


class ParsedLine(NamedTuple):
    key: Key
    """A key, an element, or the set or map of a touch."""
    values: tuple[Value, ...] = ()
    collection_expires_ms: int = 0


class FileSummary(NamedTuple):
    is_sorted: bool
    """True if the keys are sorted, as in an export. All lines of a key are then consecutive."""
    collection_ttls: CollectionTtls


def read_values(file: IO[bytes], name: str, now_ms: int, ttls: CollectionTtls) -> Iterator[KeyValues]:
    """Yield the keys in file order, each with the values that have not expired at ``now_ms``.

    Consecutive lines for one ``mv`` key are its siblings. For a ``kv`` key the last line wins, as in a batch.
    Raises ``CommandError``. Call ``check_lines`` first to rule out invalid lines and to get ``ttls``.

    A key that has expired, or whose line is a 404 result, is yielded without values.
    """
    parsed = (read_line(line, now_ms) for line in _lines(file, name))
    for key, group in groupby(parsed, key=itemgetter(0)):
        # This is a touch line, whose TTL is already in ``ttls``.
        if is_collection_key(key):
            continue
        if 0 < collection_expiry_ms(ttls, key) <= now_ms:
            yield key, ()
            continue
        values: list[Value] = []
        for _, line_values, _ in group:
            if line_values and kind_of(key) is Kind.KV:
                values.clear()
            values += line_values
        yield key, tuple(value for value in values if not value.is_expired(now_ms))


def check_lines(file: IO[bytes], name: str) -> FileSummary:
    """Validate every line. Report invalid ones on stderr, and then raise ``CommandError``."""
    ttls: dict[Key, int] = {}
    count = invalid_count = 0
    previous_key, is_sorted = Key(b""), True
    for count, line in enumerate(_lines(file, name), start=1):  # noqa: B007
        try:
            # The time is irrelevant: the values are discarded, and collections have absolute expiry times.
            key, _, collection_expires_ms = read_line(line, now_ms=0)
            if collection_expires_ms:
                ttls[collection_of(key) if is_element(key) else key] = collection_expires_ms
            if not is_collection_key(key):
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
    return FileSummary(is_sorted, ttls)


def _lines(file: IO[bytes], name: str) -> Iterator[TextLine]:
    """Yield the lines that describe keys, skipping the session token that may end a listing."""
    for line in text_lines(file, name):
        if not (line.text.startswith(b'{"session"') and is_session_line(line.text)):
            yield line


def text_lines(file: IO[bytes], name: str) -> Iterator[TextLine]:
    """Like ``read_text_lines``, but raises ``CommandError``."""
    with naming_file(name):
        yield from read_text_lines(file)


@contextmanager
def naming_file(name: str) -> Iterator[None]:
    """Convert the errors of a reader to a ``CommandError`` that names the file."""
    try:
        yield
    except (DecodingError, ImportFormatError) as error:
        raise CommandError(f"{name} {error}") from None


def read_line(line: TextLine, now_ms: int) -> ParsedLine:
    """Parse a key and its values. A ``ttl`` counts from ``now_ms``. Raises ``InvalidLineError``."""
    try:
        return _parse_line(line.text, now_ms)
    except PARSE_ERRORS:  # the only valid shape without a value or a TTL is a 404 result
        return _read_not_found(line)
    except (ProblemError, KvGossipError) as error:
        raise InvalidLineError(error) from None


def _parse_line(text: bytes, now_ms: int) -> ParsedLine:
    """Raises ``InvalidLineError``, one of ``PARSE_ERRORS``, or the error that a node would report."""
    try:
        operation = parse_operation(text)
    except ValueError:  # unlike an operation, the line of an mv key can have several values
        puts = _parse_siblings(text)
        if not puts:
            raise
        return _from_puts(puts, now_ms)
    if isinstance(operation, Touch) and is_collection_key(operation.key()) and operation.ttl is UNSET:
        return ParsedLine(operation.key(), (), checked_expiry(operation.expires_ms))
    if not isinstance(operation, Put):
        raise InvalidLineError("it is not a put; use kvgossip batch for other operations")
    if operation.kind in ("set", "map"):
        return _parse_element(operation, text, now_ms)
    return _from_puts([operation], now_ms)


def _parse_siblings(text: bytes) -> list[Put]:
    """Return a put for each sibling. A get lists them in ``siblings``, and a listing in ``values``."""
    line = _decode_shorthand(text)
    if isinstance(line.siblings, list):
        if has_text_siblings(line):
            return [as_put(replace(line, values=[sibling])) for sibling in line.siblings]
        return [as_put(replace(line, siblings=[sibling])) for sibling in line.siblings]
    return [as_put(replace(line, values=[sibling])) for sibling in line.values or ()]


def _parse_element(put: Put, text: bytes, now_ms: int) -> ParsedLine:
    """Separate an element's own TTL from its collection's.

    The result of a read has both in ``expiries``, and the earlier of the two in ``expires_ms``.
    """
    expiries = _decode_expiries(text).expiries
    if expiries is None or put.expires_ms is UNSET:
        return _from_puts([put], now_ms)
    put.expires_ms = expiries.element_ms or UNSET
    key, values, _ = _from_puts([put], now_ms)
    return ParsedLine(key, values, checked_expiry(expiries.collection_ms))


def _from_puts(puts: Sequence[Put], now_ms: int) -> ParsedLine:
    key = puts[0].key()
    values = [to_write(put, key, now_ms).value for put in puts]
    return ParsedLine(key, tuple(value for value in values if value is not None))


def _read_not_found(line: TextLine) -> ParsedLine:
    """Parse the 404 result of a get. Raises ``InvalidLineError`` for any other line."""
    try:
        fields = json.loads(line.text)
        if (detail := problem_detail(fields)) is not None:
            raise InvalidLineError(f"the node aborted this listing with {detail!r}; list the keys again")
        if fields["status"] == 404:
            return ParsedLine(make_key(Kind.KV, fields["key"].encode()))
    except json.JSONDecodeError as error:
        if not line.has_newline and line.text.startswith(b"{") and error.msg != "Extra data":
            raise InvalidLineError("it is truncated, so the file is incomplete") from None
    except ValueError, TypeError, LookupError, AttributeError, RecursionError, LocalError:
        pass
    raise InvalidLineError(diagnose_line(line.text)[1])
