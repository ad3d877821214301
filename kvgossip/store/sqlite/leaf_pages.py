"""Finds entries in the pages of a database file without following its B-trees, for a repair.

One damaged interior page hides all leaves below it from SQLite. An entry that is found here has a valid
checksum, but may be outdated.

Source: "Database File Format", sections 1.6 and 2.1, sqlite.org.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO
from zlib import crc32

from kvgossip.store.sqlite.tables import PAGE_BYTES

_TABLE_LEAF = 13
_LOCAL_BYTES_MAX = PAGE_BYTES - 35
_LOCAL_BYTES_MIN = (PAGE_BYTES - 12) * 32 // 255 - 23
_RECORD_BYTES_MAX = 64 << 20
_INTEGER_BYTES = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 8: 0, 9: 0}
"""By serial type. The types 8 and 9 stand for the values 0 and 1."""


def find_entries(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and entries. Raises ``OSError``."""
    with path.open("rb") as file:
        for number in range(2, path.stat().st_size // PAGE_BYTES + 1):
            page = _read_page(file, number)
            cell_count = min(int.from_bytes(page[3:5]), PAGE_BYTES // 4) if page[0] == _TABLE_LEAF else 0
            for at in range(8, 8 + 2 * cell_count, 2):
                with suppress(LookupError, ValueError):
                    yield _decode_entry(_read_record(file, page, int.from_bytes(page[at : at + 2])))


def _read_page(file: BinaryIO, number: int) -> bytes:
    file.seek((number - 1) * PAGE_BYTES)
    return file.read(PAGE_BYTES)


def _read_record(file: BinaryIO, page: bytes, at: int) -> bytes:
    size, at = _read_varint(page, at)
    _rowid, at = _read_varint(page, at)
    if size <= _LOCAL_BYTES_MAX:
        return page[at : at + size]
    local = _LOCAL_BYTES_MIN + (size - _LOCAL_BYTES_MIN) % (PAGE_BYTES - 4)
    local = local if local <= _LOCAL_BYTES_MAX else _LOCAL_BYTES_MIN
    record, following = bytearray(page[at : at + local]), page[at + local : at + local + 4]
    while len(record) < min(size, _RECORD_BYTES_MAX) and any(following):
        overflow = _read_page(file, int.from_bytes(following))
        following = overflow[:4]
        record += overflow[4:]
    return bytes(record[:size])


def _decode_entry(record: bytes) -> tuple[bytes, bytes]:
    start, at = _read_varint(record, 0)
    key_type, at = _read_varint(record, at)
    crc_type = record[at]
    key_end = start + (key_type - 12) // 2
    crc_end = key_end + _INTEGER_BYTES[crc_type]
    key, data = record[start:key_end], record[crc_end:]
    if crc32(data, crc32(key)) != (int.from_bytes(record[key_end:crc_end]) or int(crc_type == 9)):
        raise ValueError("no intact entry")
    return key, data


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    number = 0
    while data[at] & 128:
        number, at = number << 7 | data[at] & 127, at + 1
    return number << 7 | data[at], at + 1
