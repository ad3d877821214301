"""Damage to the head of a record in RocksDB's files, which RocksDB would overlook.

A checksum shows most damage. But the head of a record decides what is read at all, and with one wrong bit it
may look like something else:

* type and length zero: space that was never written. The rest of the block is dropped.
* a type that only recycled files have: an earlier use of the file. The rest of the file is dropped, or the
  reader loops for ever.
* a length that reaches beyond the end of the file: what a power loss has cut off. It is dropped, and so are
  all records behind it.

Acknowledged batches would be lost without a word. So heads are checked before RocksDB opens a file. The
checksum is one of type and payload, and thus tells what they were: then the head is put right and nothing is
lost. Otherwise it gets a type that RocksDB refuses, except at the end of a file, where a cut is normal.

A power loss may leave zeros at the end of a file. In the log they may stand for an acknowledged batch, so
RocksDB has to refuse them, and ``rocks/log_end.py`` finds out. In the MANIFEST they do not matter: RocksDB
relies on no record there before it is synced.

The log and the MANIFEST have one format. They are a sequence of blocks, a block of fragments, a fragment a
head (checksum 4 bytes, length 2, type 1, little-endian) and its payload. If the rest of a block is shorter
than a head, it is filled with zeros. RocksDB writes other types than these four only with options that this
store does not set.

Sources: RocksDB 9.8, ``db/log_format.h``, ``db/log_reader.cc`` and ``util/crc32c.h``; each case was tried.
"""

import struct
from collections.abc import Iterator
from pathlib import Path

BLOCK_BYTES = 32 << 10
_HEADER = struct.Struct("<IHB")
_FULL, _FIRST, _MIDDLE, _LAST = _TYPES = range(1, 5)
"""A whole record, or its first fragment, one in the middle, or the last one."""
_INVALID_TYPE = 0x7F
_ALL_BITS = 0xFFFF_FFFF
_POLYNOMIAL = 0x82F6_3B78
"""That of CRC-32C, with its bits in reverse."""


def repair_headers(path: Path) -> None:
    """Put the heads in a file right, or let RocksDB see that they are not. Raises ``OSError``."""
    for position, header in _find_corrupt_headers(path):
        with path.open("r+b") as file:
            file.seek(position)
            file.write(header)


def has_corrupt_headers(path: Path) -> bool:
    """True if RocksDB would overlook damage in a file. Changes nothing."""
    return any(True for _ in _find_corrupt_headers(path))


def find_last_record(data: bytes) -> int:
    """Where the last record in a log begins. What follows the last good head belongs to it."""
    position = begin = 0
    is_mid_record = False
    while position + _HEADER.size <= len(data):
        left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
        if left_in_block < _HEADER.size:
            position += left_in_block
            continue
        _, length, kind = _HEADER.unpack_from(data, position)
        if not is_mid_record:
            begin = position
        if kind not in _TYPES:
            break
        is_mid_record = kind in (_FIRST, _MIDDLE)
        position += _HEADER.size + length
    return begin


def is_valid_fragment(data: bytes, position: int) -> bool:
    """True if a fragment lies at ``position``, and has the checksum that its head names."""
    left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
    if left_in_block < _HEADER.size or position + _HEADER.size > len(data):
        return False
    checksum, length, kind = _HEADER.unpack_from(data, position)
    begin = position + _HEADER.size
    payload = data[begin : begin + length]
    is_inside = len(payload) == length <= left_in_block - _HEADER.size
    return is_inside and _match_checksum(payload, checksum) == (length, kind)


def _find_corrupt_headers(path: Path) -> Iterator[tuple[int, bytes]]:
    """The places of wrong heads, and what belongs there."""
    data, is_log, position = path.read_bytes(), path.suffix == ".log", 0
    while position + _HEADER.size <= len(data):
        left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
        if left_in_block < _HEADER.size:
            position += left_in_block
            continue
        checksum, length, kind = _HEADER.unpack_from(data, position)
        begin, end = position + _HEADER.size, min(position + left_in_block, len(data))
        if kind not in _TYPES or begin + length > end:
            recovered = _match_checksum(data[begin:end], checksum)
            if recovered is None:
                if kind not in _TYPES and (is_log or any(data[position:])):
                    yield position, _HEADER.pack(checksum, min(length, end - begin), _INVALID_TYPE)
                return
            length, kind = recovered
            yield position, _HEADER.pack(checksum, length, kind)
        position = begin + length


def _match_checksum(rest: bytes, checksum: int) -> tuple[int, int] | None:
    """The length and the type with which a payload at the start of ``rest`` has this checksum."""
    rotated = (checksum - 0xA282_EAD8) & _ALL_BITS
    expected = (rotated >> 17 | rotated << 15) & _ALL_BITS ^ _ALL_BITS
    table = _crc_table()
    for kind in _TYPES:
        crc = _ALL_BITS >> 8 ^ table[0xFF ^ kind]
        for length, byte in enumerate(rest):
            if crc == expected:
                return length, kind
            crc = crc >> 8 ^ table[crc & 0xFF ^ byte]
        if crc == expected:
            return len(rest), kind
    return None


def _crc_table() -> list[int]:
    """What each byte does to a CRC-32C."""
    table = []
    for crc in range(256):
        for _ in range(8):
            crc = crc >> 1 ^ (_POLYNOMIAL if crc & 1 else 0)
        table.append(crc)
    return table
