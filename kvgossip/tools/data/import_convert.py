"""Converts any supported import file into native export lines.

This gives ``import`` a single code path, with the same validation and the same handling of existing keys for
every format. ``diff`` compares the same lines, and ``apply`` gets them as keys from ``read_file_keys``.
"""

import json
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from io import SEEK_END
from typing import IO, NamedTuple

from kvgossip.formats.detect import is_native, parse_foreign
from kvgossip.formats.own_output import READ_AS_ONE_KEY, describes_one_key, may_be_settings
from kvgossip.formats.parsed import LONE_SURROGATE, ParsedFile, ParsedKey, ReadOptions, format_of_name
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import Value
from kvgossip.model.database_names import prepend_prefix
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import print_note
from kvgossip.tools.data.export_format import (
    REPORTED_ERRORS_MAX,
    InvalidLineError,
    naming_file,
    read_line,
    text_lines,
)
from kvgossip.tools.files.temporary import temporary_copy
from kvgossip.tools.files.text_lines import TextLine, read_content, read_text_lines
from kvgossip.tools.remote.batches import encode_operation


class FileKey(NamedTuple):
    key: Key
    values: tuple[Value, ...]
    location: str


class FileKeys(NamedTuple):
    format_name: str
    keys: list[FileKey]
    """Distinct keys, in sorted order."""
    notices: Sequence[str]


def read_file_keys(file: IO[bytes], name: str, prefix: str, options: ReadOptions) -> FileKeys | None:
    """Read a seekable file into memory, adding ``prefix`` to each key.

    Returns None if the file is a kvgossip export or blank. Raises ``CommandError`` if any part is invalid.
    """
    parsed = _parse_foreign(file, name, options)
    if parsed is None:
        return None
    keys: dict[Key, FileKey] = {}
    for _, file_key in _validated_keys(parsed, name, prefix):
        key = file_key.key
        siblings = keys[key].values if key in keys and kind_of(key) is Kind.MV else ()
        if file_key.values:
            keys[key] = file_key._replace(values=siblings + file_key.values)
    return FileKeys(parsed.format_name, [keys[key] for key in sorted(keys)], parsed.notices)


@contextmanager
def as_export_lines(file: IO[bytes], name: str, prefix: str, options: ReadOptions) -> Iterator[IO[bytes]]:
    """Convert a seekable file to export lines, adding ``prefix`` to each key.

    A foreign format is reported on stderr. Raises ``CommandError`` if any part cannot be imported.
    """
    parsed = _parse_foreign(file, name, options)
    if parsed is None and not prefix:
        yield file
        return
    lines = _add_prefix(file, name, prefix) if parsed is None else _convert(parsed, name, prefix, sort=False)
    with temporary_copy(lines) as copy:
        yield copy


@contextmanager
def as_sorted_export(file: IO[bytes], name: str, prefix: str, options: ReadOptions) -> Iterator[IO[bytes]]:
    """Like ``as_export_lines``, but sorts the converted keys, and leaves a kvgossip export as it is."""
    parsed = _parse_foreign(file, name, options)
    if parsed is None:
        yield file
        return
    with temporary_copy(_convert(parsed, name, prefix, sort=True)) as copy:
        yield copy


def _parse_foreign(file: IO[bytes], name: str, options: ReadOptions) -> ParsedFile | None:
    """Parse a foreign file, or return None for a native one. Raises ``CommandError``."""
    has_format = bool(options.explicit_format or format_of_name(name))
    with suppress(MemoryError), naming_file(name):  # the traceback holds the parser's data until this ends
        lines = (line.text for line in read_text_lines(file, splits_long_lines=True))
        first, second = next(lines, b""), next(lines, b"")
        if not first and (file.seek(0, SEEK_END) or not has_format):
            return None  # an export without keys is one blank line, and its reader rejects zero bytes
        if not is_native(first, second, options):
            return parse_foreign(read_content(file, options), name, options)
        if has_format and not second:
            with suppress(ValueError, RecursionError):
                if describes_one_key(fields := json.loads(first)) and may_be_settings(fields):
                    print_note(f"{name}: {READ_AS_ONE_KEY}")
        return None
    raise CommandError(f"{name} needs more memory than this process may use: split it")


def _convert(parsed: ParsedFile, name: str, prefix: str, *, sort: bool) -> Iterator[bytes]:
    """Yield a line for each key, and print the format and the notices. Raises ``CommandError``."""
    print_note(f"{name} is {parsed.format_name}")
    keys = _validated_keys(parsed, name, prefix)
    if sort:
        keys = sorted(keys, key=lambda encoded: encoded.file_key.key)
    lines = (encoded.line for encoded in keys)
    yield next(lines, b"\n")  # an export without keys is one blank line
    yield from lines
    for notice in parsed.notices:
        print_note(notice)


class _EncodedKey(NamedTuple):
    line: bytes
    file_key: FileKey


def _validated_keys(parsed: ParsedFile, name: str, prefix: str) -> Iterable[_EncodedKey]:
    """Yield the valid keys. Report invalid ones on stderr, and then raise ``CommandError``."""
    now_ms = time.time_ns() // 1_000_000
    count = invalid_count = 0
    for count, key in enumerate(parsed.keys, start=1):  # noqa: B007
        try:
            yield _encode(key, prefix, now_ms)
        except InvalidLineError as error:
            invalid_count += 1
            if invalid_count <= REPORTED_ERRORS_MAX:
                print_note(f"{name}: {key.location}: {error}")
    if invalid_count:
        raise CommandError(
            f"{name}: {invalid_count:,} of {pluralize(count, 'key')} {'is' if invalid_count == 1 else 'are'}"
            " invalid, so nothing was written"
        )


def _encode(key: ParsedKey, prefix: str, now_ms: int) -> _EncodedKey:
    """Build the export line of a key, and parse it as a node would. Raises ``InvalidLineError``."""
    if key.problem:
        raise InvalidLineError(key.problem)
    try:
        line = encode_operation({**key.fields, "key": prefix + key.fields["key"]})
        parsed = read_line(TextLine(1, line.rstrip(), has_newline=True), now_ms)
    except UnicodeEncodeError:
        raise InvalidLineError(LONE_SURROGATE) from None
    return _EncodedKey(line, FileKey(parsed.key, parsed.values, key.location))


def _add_prefix(file: IO[bytes], name: str, prefix: str) -> Iterator[bytes]:
    """Yield native lines with prefixed keys, preserving line numbers for the later validation."""
    previous_number = 0
    for line in text_lines(file, name):
        yield b"\n" * (line.number - previous_number - 1)
        previous_number = line.number
        try:
            fields = json.loads(line.text)
            text = (
                encode_operation(
                    {**fields, "key": _prefixed_key(prefix, fields["key"], fields.get("kind"))}
                ).rstrip()
                if "key" in fields
                else line.text
            )
        except ValueError, TypeError, AttributeError, RecursionError:
            text = line.text
        yield text + b"\n" * line.has_newline
    if not previous_number and file.seek(0, SEEK_END):  # blank lines, as in an export without keys
        yield b"\n"


def _prefixed_key(prefix: str, key: str, kind_name: object) -> str:
    kind = Kind.SET if kind_name in ("set", "map") else Kind.KV  # sets and maps have the same naming rules
    return prepend_prefix(kind, os.fsencode(prefix), key.encode()).decode(errors="surrogateescape")
