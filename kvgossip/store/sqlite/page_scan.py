"""Finds the rows in the pages of a database file, without following its B-trees.

One damaged page can hide all others from SQLite. The leaves that are in use are read by their cell pointers.
A damaged page may have lost those, so it is then searched for anything that looks like a cell. That also
finds the outdated copies that a page split leaves behind, so those rows come last.

Source: "Database File Format", sections 1.6, 1.8 and 2.1, sqlite.org.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.checksums import WAL
from kvgossip.store.sqlite.tables import PAGE_BYTES

type _ReadPage = Callable[[int], bytes]

_TABLE_LEAF = 13
_LOCAL_BYTES_MAX = PAGE_BYTES - 35
_LOCAL_BYTES_MIN = (PAGE_BYTES - 12) * 32 // 255 - 23
_POINTER_MAP_PAGES = PAGE_BYTES // 5 + 1
_FREE_PAGE = b"\2\0\0\0\0"
_RECORD_BYTES_MAX = 64 << 20
_INTEGER_BYTES = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8, 8: 0, 9: 0}
"""By serial type. The types 8 and 9 stand for the values 0 and 1."""
_CELL = re.compile(rb"(?=(?:[\x80-\xff]{0,8}[\0-\x7f]){2}[\x04-\x09])")
"""The size, the rowid, and the size of a short header."""


def find_rows(path: Path, frames: Mapping[int, int], damaged_pages: Iterable[int]) -> Iterator[list[Any]]:
    """Yield the columns of the rows of all tables with a rowid, unverified. Raises ``OSError``.

    ``frames`` has the offsets of the pages whose latest version is in the WAL of the directory ``path``.
    """
    with (path / DATABASE).open("rb") as file, (path / (WAL if frames else DATABASE)).open("rb") as wal:

        def read_page(number: int) -> bytes:
            source = wal if number in frames else file
            source.seek(frames.get(number, (number - 1) * PAGE_BYTES))
            return source.read(PAGE_BYTES).ljust(PAGE_BYTES, b"\0")

        for number in range(2, max([(path / DATABASE).stat().st_size // PAGE_BYTES, *frames]) + 1):
            if (page := read_page(number))[0] == _TABLE_LEAF:
                pointers = range(8, 8 + 2 * min(int.from_bytes(page[3:5]), PAGE_BYTES // 4), 2)
                yield from _read_cells(read_page, number, (int.from_bytes(page[p : p + 2]) for p in pointers))
        for number in damaged_pages:
            matches = _CELL.finditer(read_page(number))
            yield from _read_cells(read_page, number, (match.start() for match in matches))


def _read_cells(read_page: _ReadPage, number: int, offsets: Iterable[int]) -> Iterator[list[Any]]:
    index = (number - 2) % _POINTER_MAP_PAGES
    if number > 2 and read_page(number - index)[5 * index - 5 : 5 * index] != _FREE_PAGE:
        page = read_page(number)
        for at in offsets:
            with suppress(LookupError, ValueError):
                yield _read_row(read_page, page, at)


def _read_row(read_page: _ReadPage, page: bytes, at: int) -> list[Any]:
    size, at = _read_varint(page, at)
    _rowid, start = _read_varint(page, at)
    header_size, at = _read_varint(page, start)
    types: list[int] = []
    while at < start + min(header_size, 16):
        serial_type, at = _read_varint(page, at)
        types.append(serial_type)
    ends = [
        *accumulate(((t - 12) // 2 if t >= 12 else _INTEGER_BYTES[t] for t in types), initial=header_size)
    ]
    if not ends[-1] == size <= _RECORD_BYTES_MAX:
        raise ValueError("this is no row")
    local = (
        size if size <= _LOCAL_BYTES_MAX else _LOCAL_BYTES_MIN + (size - _LOCAL_BYTES_MIN) % (PAGE_BYTES - 4)
    )
    end = start + (local if local <= _LOCAL_BYTES_MAX else _LOCAL_BYTES_MIN)
    record, following = bytearray(page[start:end]), page[end : end + 4]
    while len(record) < size and any(following):
        overflow = read_page(int.from_bytes(following))
        following = overflow[:4]
        record += overflow[4:]
    return [_decode(t, bytes(record[a:b])) for t, (a, b) in zip(types, pairwise(ends), strict=True)]


def _decode(serial_type: int, data: bytes) -> int | bytes | str:
    if serial_type < 12:
        return int.from_bytes(data, signed=True) or int(serial_type == 9)
    return data.decode() if serial_type % 2 else data


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    number = 0
    while data[at] & 128:
        number, at = number << 7 | data[at] & 127, at + 1
    return number << 7 | data[at], at + 1
