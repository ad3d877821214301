"""Reads the record format that the WAL and the MANIFEST share, and repairs its headers.

Both are sequences of blocks, which store each record as one or more *fragments*. A fragment is a header
(4-byte checksum, 2-byte length and 1-byte type, little-endian) and a payload. A block's remainder is
zero-filled if it is too short for a header. Checksums reveal most corruption. But a header determines what is
read at all, and one flipped bit can make it look harmless to RocksDB:

* Type and length zero look like unwritten space. The rest of the block is dropped.
* A type used only in recycled files looks like an earlier use of the file. The rest of the file is dropped,
  or the reader loops forever.
* A length beyond the end of the file looks like a torn write. This and all later records are dropped.

The checksum covers the type and payload, so the original header can often be recovered by trying every type
and length until the checksum matches. Nothing is lost then. Otherwise the header is given a type that RocksDB
rejects. RocksDB then continues with the next block, so the later blocks must be made safe too.

A checksum takes about 0.1 s per MiB in Python, so callers verify only what may be unsynced, and leave the
rest to RocksDB. Files are read one block at a time.

Sources: RocksDB 9.8, ``db/log_format.h``, ``db/log_reader.cc`` and ``util/crc32c.h``. Each case was
reproduced.
"""

import re
import struct
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from kvgossip.durable_sync import sync_durably

BLOCK_BYTES = 32 << 10
_HEADER = struct.Struct("<IHB")
_TYPE_OFFSET = 6
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_TYPES = (_FULL, _FIRST, _MIDDLE, _LAST)
"""Fragment types: a complete record, or its first, a middle or its last fragment.

RocksDB writes other types only with options that this store does not set: 5 to 8 for recycled files, 9 for
compression, 10 and 11 for timestamps, and in later releases 130 and 131 for ``track_and_verify_wals``.
"""
_RECYCLED_HEADER_BYTES = _HEADER.size + 4
"""In a recycled file, the header ends with the file's number, which the checksum covers too."""
_INVALID_TYPE = 0x7F
_ALL_BITS = 0xFFFF_FFFF
_MASK_DELTA = 0xA282_EAD8
_POLYNOMIAL = 0x82F6_3B78
"""The CRC-32C polynomial, bit-reversed."""


class Record(NamedTuple):
    begin: int
    end: int
    payload: bytes


class Fields:
    """Reads the varints and length-prefixed strings of a payload. Raises ``IndexError`` beyond its end."""

    def __init__(self, payload: bytes, position: int = 0) -> None:
        self._payload = payload
        self._position = position

    @property
    def is_at_end(self) -> bool:
        return self._position == len(self._payload)

    def read_number(self) -> int:
        number = 0
        for shift in range(0, 64, 7):
            byte = self._payload[self._position]
            self._position += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number
        raise IndexError("a varint is too long")

    def skip_string(self) -> None:
        length = self.read_number()
        self._position += length
        if self._position > len(self._payload):
            raise IndexError("a string is too long")


def read_records(path: Path, *, verify_from: int) -> Iterator[Record]:
    """Yield the records up to the first damaged or incomplete one.

    Only fragments that extend beyond the offset ``verify_from`` have their checksums verified.
    """
    begin = 0
    parts: list[bytes] = []
    for offset, block in _read_blocks(path):
        position = 0
        while position + _HEADER.size <= len(block):
            _, length, kind = _HEADER.unpack_from(block, position)
            end = position + _HEADER.size + length
            if end > len(block) or kind not in ((_MIDDLE, _LAST) if parts else (_FULL, _FIRST)):
                return
            if offset + end > verify_from and not _is_valid_fragment(block, position):
                return
            if not parts:
                begin = offset + position
            parts.append(block[end - length : end])
            if kind in (_FULL, _LAST):
                yield Record(begin, offset + end, b"".join(parts))
                parts = []
            position = end


def find_record_starts(path: Path, start: int, prefix: bytes) -> Iterator[Record]:
    """Yield each valid first fragment from ``start`` on whose payload matches the pattern ``prefix``.

    This follows no headers, so it also finds the records behind a damaged one.
    """
    candidates = re.compile(rb"[\1\2](?=%b)" % prefix, re.DOTALL)
    for offset, block in _read_blocks(path, start):
        for match in candidates.finditer(block, max(start - offset, 0) + _TYPE_OFFSET):
            position = match.start() - _TYPE_OFFSET
            if _is_valid_fragment(block, position):
                end = match.end() + _HEADER.unpack_from(block, position)[1]
                yield Record(offset + position, offset + end, block[match.end() : end])


def find_unknown_type(path: Path) -> tuple[int, int] | None:
    """Return the offset and type of the first fragment that has an unknown type but a valid checksum."""
    header_sizes = (_HEADER.size, _RECYCLED_HEADER_BYTES)
    for offset, block in _read_blocks(path):
        position = 0
        while position + _HEADER.size <= len(block):
            _, length, kind = _HEADER.unpack_from(block, position)
            if kind not in _TYPES:
                if any(_is_valid_fragment(block, position, size) for size in header_sizes):
                    return offset + position, kind
                break
            position += _HEADER.size + length
    return None


def find_fragment_end(path: Path, position: int) -> int:
    """Return where the fragment at ``position`` ends if its header is right."""
    with path.open("rb") as file:
        file.seek(position)
        length: int = _HEADER.unpack(file.read(_HEADER.size).ljust(_HEADER.size, b"\0"))[1]
    return position + _HEADER.size + length


def truncate(path: Path, size: int) -> None:
    """Truncate a file durably."""
    with path.open("r+b") as file:
        file.truncate(size)
        sync_durably(file.fileno())


# -- record headers


def recover_headers(path: Path) -> None:
    """Restore the corrupt headers that their checksums determine. Raises ``OSError``."""
    _overwrite(path, takewhile(_is_recovered, _find_corrupt_headers(path)))


def repair_headers(path: Path) -> None:
    """Restore the corrupt headers, or make them detectable by RocksDB. Raises ``OSError``."""
    _overwrite(path, _find_corrupt_headers(path))


def has_corrupt_headers(path: Path) -> bool:
    """True if RocksDB would overlook damage in a file, or might hang on it. Changes nothing."""
    return any(True for _ in _find_corrupt_headers(path))


def has_recoverable_header(path: Path) -> bool:
    """True if the first corrupt header belongs to an otherwise intact fragment, which suggests bit rot."""
    return any(True for _ in takewhile(_is_recovered, _find_corrupt_headers(path)))


def invalidate_next_record(path: Path, position: int) -> None:
    """Make RocksDB reject the record that follows the one ending at ``position``."""
    if (left_in_block := -position % BLOCK_BYTES) < _HEADER.size:
        position += left_in_block
    if position + _HEADER.size <= path.stat().st_size:
        _overwrite(path, [(position, _HEADER.pack(0, 0, _INVALID_TYPE))])


def _overwrite(path: Path, headers: Iterable[tuple[int, bytes]]) -> None:
    for position, header in headers:
        with path.open("r+b") as file:
            file.seek(position)
            file.write(header)


def _is_recovered(replacement: tuple[int, bytes]) -> bool:
    return replacement[1][_TYPE_OFFSET] != _INVALID_TYPE


def _find_corrupt_headers(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the replacement of each corrupt header."""
    is_beyond_repair = False  # RocksDB uses no later record, so the costly search would gain nothing
    for offset, block in _read_blocks(path):
        position = 0
        while position + _HEADER.size <= len(block):
            checksum, length, kind = _HEADER.unpack_from(block, position)
            begin = position + _HEADER.size
            if kind not in _TYPES or begin + length > len(block):
                recovered = None if is_beyond_repair else _match_checksum(block[begin:], checksum)
                if recovered is None:
                    is_beyond_repair = True
                    # RocksDB skips zeros. In the WAL, they may have replaced an acknowledged batch.
                    is_skipped = path.suffix != ".log" and _has_only_zeros(path, offset + position)
                    if is_skipped:
                        return
                    if kind not in _TYPES:
                        length = min(length, len(block) - begin)
                        yield offset + position, _HEADER.pack(checksum, length, _INVALID_TYPE)
                    break
                length, kind = recovered
                yield offset + position, _HEADER.pack(checksum, length, kind)
            position = begin + length


def _has_only_zeros(path: Path, start: int) -> bool:
    return not any(any(block[max(start - offset, 0) :]) for offset, block in _read_blocks(path, start))


def _read_blocks(path: Path, start: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield each block with its offset, beginning with the one that contains ``start``."""
    with path.open("rb") as file:
        offset = file.seek(start - start % BLOCK_BYTES)
        while block := file.read(BLOCK_BYTES):
            yield offset, block
            if len(block) < BLOCK_BYTES:  # whatever is appended meanwhile would be misaligned
                return
            offset += BLOCK_BYTES


# -- checksums


def _is_valid_fragment(block: bytes, position: int, header_size: int = _HEADER.size) -> bool:
    checksum, length, _ = _HEADER.unpack_from(block, position)
    end = position + header_size + length
    if end > len(block):
        return False
    crc, table = _ALL_BITS, _crc_table()
    for byte in block[position + _TYPE_OFFSET : end]:
        crc = (crc >> 8) ^ table[(crc & 0xFF) ^ byte]
    return crc ^ _ALL_BITS == _unmask(checksum)


def _match_checksum(rest: bytes, checksum: int) -> tuple[int, int] | None:
    """Search for the payload length and type for which a prefix of ``rest`` has this checksum."""
    # Undo the CRC's final inversion, so that the running CRC can be compared after every byte.
    expected = _unmask(checksum) ^ _ALL_BITS
    table = _crc_table()
    for kind in _TYPES:
        # The CRC state after the type byte, which is checksummed before the payload.
        crc = (_ALL_BITS >> 8) ^ table[0xFF ^ kind]
        for length, byte in enumerate(rest):
            if crc == expected:
                return length, kind
            crc = (crc >> 8) ^ table[(crc & 0xFF) ^ byte]
        if crc == expected:
            return len(rest), kind
    return None


def _unmask(checksum: int) -> int:
    """Recover the CRC from a stored checksum. RocksDB rotates it right by 15 bits and adds a constant."""
    rotated = (checksum - _MASK_DELTA) & _ALL_BITS
    return ((rotated >> 17) | (rotated << 15)) & _ALL_BITS


@cache
def _crc_table() -> list[int]:
    table = []
    for crc in range(256):
        for _ in range(8):
            crc = (crc >> 1) ^ (_POLYNOMIAL if crc & 1 else 0)
        table.append(crc)
    return table
