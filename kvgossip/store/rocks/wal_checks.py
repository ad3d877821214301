"""Checks the WAL before RocksDB opens it, so that no acknowledged batch is lost silently.

**Torn writes.** A batch is written only after its predecessor has been synced, so a power loss can corrupt
only the last record. That record may be truncated, zeroed or missing some pages, but it was never
acknowledged, and is removed silently. Corruption is reported as data loss in two cases:

* Another record starts after it, which proves that the corrupt record had been synced.
* It lies within the synced length recorded in the ``SYNCED`` file. That file is not itself synced, so
  after a power loss it may understate the length, but never overstates it. After a process crash it
  is exact.

Directories from earlier releases have no such file, and rely on the first rule alone. Only an index rebuild
writes several batches before a sync, so a power loss during one may cause a false report. Syncing the
``SYNCED`` file would make it exact, at the cost of a second sync per commit.

**Missing files.** RocksDB replays whichever WAL files it finds. But it creates a new one before it deletes
the last, so a database without any has lost one. So has a database that lacks a file with a synced length in
``SYNCED`` or ``LOG_LIST``, unless the MANIFEST says that this file has been flushed. Neither overstates a
length, so they cause no false report if they are stale or absent.

**A clean close** moves every batch into SST files and leaves an empty WAL, which backup tools often skip. The
file ``CLOSED`` records that no WAL is needed. It names the MANIFEST, because RocksDB starts a new one
whenever it opens for writing. The record thus expires before the next write, even if an older release makes
that.

**Record headers.** The WAL and the MANIFEST are sequences of blocks, which store each record as one or more
*fragments*. A fragment is a header (4-byte checksum, 2-byte length and 1-byte type, little-endian) and a
payload. A block's remainder is zero-filled if it is too short for a header. Checksums reveal most corruption.
But a header determines what is read at all, and one flipped bit can make it look harmless to RocksDB:

* Type and length zero look like unwritten space. The rest of the block is dropped.
* A type used only in recycled files looks like an earlier use of the file. The rest of the file is dropped,
  or the reader loops forever.
* A length beyond the end of the file looks like a torn write. This and all later records are dropped.

The checksum covers the type and payload, so the original header can often be recovered by trying every type
and length until the checksum matches. Nothing is lost then. Otherwise the header is given a type that RocksDB
rejects, except at the end of a file, where truncation is normal.

A power loss may leave zeros at the end of a file. In the WAL they may have replaced an acknowledged batch, so
RocksDB must reject them, and the rules for torn writes then decide whether data was lost. In the MANIFEST
they are harmless, because RocksDB relies on no record there until it is synced.

Sources: RocksDB 9.8, ``db/log_format.h``, ``db/log_reader.cc`` and ``util/crc32c.h``. Each case was
reproduced.
"""

import os
import re
import struct
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from kvgossip.store.rocks.files import CLOSED, LOG_LIST, SYNCED, current_manifest, log_files

BLOCK_BYTES = 32 << 10
_HEADER = struct.Struct("<IHB")
_TYPE_OFFSET = 6
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_TYPES = (_FULL, _FIRST, _MIDDLE, _LAST)
"""Fragment types: a complete record, or its first, a middle or its last fragment.

RocksDB writes other types only with options that this store does not set.
"""
_INVALID_TYPE = 0x7F
_ALL_BITS = 0xFFFF_FFFF
_MASK_DELTA = 0xA282_EAD8
_POLYNOMIAL = 0x82F6_3B78
"""The CRC-32C polynomial, bit-reversed."""

_MARKER = struct.Struct(">QQ")
"""The contents of the ``SYNCED`` file: the number of a WAL file, and its synced length."""
_MIN_LOG_TAG = 10
_TAGS_BEFORE_MIN_LOG = (2, 3, 9, 203)
"""The fields of a MANIFEST record that may precede the oldest needed WAL (``db/version_edit.h``).

Each is a varint: the log number, the next file number, the previous log number and the last column family.
"""
GAP_NOTE = ", and later writes may have survived"
"""Ends the reason for a loss after which the rows and their indexes may disagree."""
_FIRST_FRAGMENT = re.compile(
    rb"(?="  # a lookahead, so that candidates may overlap
    rb"[\1\2]"  # fragment type
    rb".{5}\0\0\0"  # sequence number
    rb".{3}\0"  # operation count
    rb"[\0-\x1f])",  # type of the first operation
    re.DOTALL,
)
"""Finds candidates for the start of a record where corrupt headers cannot be followed.

This matches the type byte of a complete (1) or first (2) fragment, and then the start of a write batch: its
sequence number (8 bytes), its operation count (4 bytes), and the type of its first operation. Both numbers
are little-endian, and their high bytes are assumed to be zero.
"""


# -- torn writes


class SyncMarker:
    """Maintains ``SYNCED`` and ``LOG_LIST``. I/O errors are ignored, because the batch is already durable."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: int | None = None

    def record(self, number: int, size: int) -> None:
        """Record that the WAL file ``number`` is synced up to ``size``."""
        with suppress(OSError):
            if self._file is None:
                self._file = os.open(self._path / SYNCED, os.O_WRONLY | os.O_CREAT, 0o600)
            os.pwrite(self._file, _MARKER.pack(number, size), 0)

    def record_logs(self, sizes: Mapping[int, int]) -> None:
        """Record the synced length of each WAL file that is needed."""
        self.close()  # ``record`` then creates ``SYNCED`` again if it was removed
        with suppress(OSError):
            (self._path / LOG_LIST).write_bytes(b"".join(_MARKER.pack(*log) for log in sorted(sizes.items())))

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def __del__(self) -> None:
        self.close()


def find_lost_log(path: Path) -> str | None:
    """Return a message if a WAL file is missing or shorter than its synced length, and otherwise None."""
    synced = _read_markers(path / SYNCED)
    listed = _read_markers(path / LOG_LIST)
    if synced and max(listed, default=None) == max(synced):  # or another release has written since
        synced = listed | synced
    sizes = {_log_number(log): log.stat().st_size for log in log_files(path)}
    lost = [number for number, size in synced.items() if sizes.get(number, 0) < size]
    oldest = _oldest_needed_log(path) if lost else None
    if oldest is not None and (lost := [number for number in lost if number >= oldest]):
        number = min(lost)
        note = GAP_NOTE if max(*sizes, *synced, number) > number else ""
        if number not in sizes:
            return f"the write-ahead log {number:06}.log is missing{note}"
        return f"{number:06}.log has {sizes[number]:,} bytes, but {synced[number]:,} had been synced{note}"
    # An interrupted first start may have left no WAL, but then it has left no OPTIONS file either.
    if not sizes and any(path.glob("OPTIONS-*")) and not _was_closed_cleanly(path):
        return "the write-ahead log (*.log) is missing"
    return None


def record_clean_close(path: Path, manifest_name: str) -> None:
    """Write ``CLOSED`` if the database, which was just closed with this MANIFEST, needs no WAL.

    I/O errors are ignored, because the record matters only if the WAL goes missing too.
    """
    with suppress(OSError):
        logs = log_files(path)
        if logs and not any(log.stat().st_size for log in logs) and find_lost_log(path) is None:
            (path / CLOSED).write_text(_close_record(manifest_name, (path / manifest_name).read_bytes()))


def _was_closed_cleanly(path: Path) -> bool:
    """Return True if nothing has opened the database for writing since ``CLOSED`` was written."""
    try:
        record, manifest = (path / CLOSED).read_text(), current_manifest(path)
        # A compaction that ends during the close may still have appended to the MANIFEST.
        return record == _close_record(manifest.name, manifest.read_bytes()[: int(record.split()[1])])
    except (OSError, ValueError, IndexError):
        return False


def _close_record(manifest_name: str, manifest: bytes) -> str:
    """The checksum tells databases apart, such as one and its repaired copy, whose file names may match."""
    return f"{manifest_name} {len(manifest)} {zlib.crc32(manifest):08x}\n"


def _read_markers(file: Path) -> dict[int, int]:
    """Return the synced lengths in ``file`` by WAL number."""
    try:
        return {number: size for number, size in _MARKER.iter_unpack(file.read_bytes()) if number}
    except (OSError, struct.error):  # the file is missing or incomplete
        return {}


def _oldest_needed_log(path: Path) -> int | None:
    """Return the number below which all WAL files have been flushed, or None if there is no MANIFEST."""
    try:
        data = current_manifest(path).read_bytes()
    except FileNotFoundError:  # RocksDB reports that
        return None
    oldest = 0
    for record in _read_records(data):
        numbers = _read_varints(record)
        for tag, number in zip(numbers, numbers, strict=False):
            if tag == _MIN_LOG_TAG:
                oldest = max(oldest, number)
            if tag not in _TAGS_BEFORE_MIN_LOG:
                break
    return oldest


def _read_records(data: bytes) -> Iterator[bytes]:
    """Yield the records of a WAL or MANIFEST, without verifying their checksums."""
    position, record = 0, b""
    while position + _HEADER.size <= len(data):
        left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
        if left_in_block < _HEADER.size:
            position += left_in_block
            continue
        _, length, kind = _HEADER.unpack_from(data, position)
        position += _HEADER.size + length
        record += data[position - length : position]
        if kind in (_FULL, _LAST):
            yield record
            record = b""


def _read_varints(data: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in data:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            yield number
            number = shift = 0


def truncate_torn_record(path: Path) -> bool:
    """Remove the last WAL record if it was never acknowledged. Return True if it was removed.

    The caller has detected corruption, which may also be in an earlier record.
    """
    log = next((log for log in reversed(log_files(path)) if log.stat().st_size), None)
    if log is None:
        return False
    data = log.read_bytes()
    begin = find_last_record(data)
    if begin < _synced_bytes(log) or _has_record_after(data, begin + 1):
        return False
    os.truncate(log, begin)
    return True


def _synced_bytes(log: Path) -> int:
    """How much of a log is known to have been synced."""
    number, size = max(_read_markers(log.parent / SYNCED).items(), default=(0, 0))
    if number == _log_number(log):
        return size
    # If the marker names a later WAL file, this one was synced in full.
    return log.stat().st_size if number > _log_number(log) else 0


def _has_record_after(data: bytes, start: int) -> bool:
    """Return True if a valid first fragment starts anywhere at or after ``start``."""
    candidates = _FIRST_FRAGMENT.finditer(data, start + _TYPE_OFFSET)
    return any(is_valid_fragment(data, match.start() - _TYPE_OFFSET) for match in candidates)


def _log_number(log: Path) -> int:
    return int(log.stem)


# -- record headers


def repair_headers(path: Path) -> None:
    """Repair the corrupt headers in a file, or make them detectable by RocksDB. Raises ``OSError``."""
    for position, header in _find_corrupt_headers(path):
        with path.open("r+b") as file:
            file.seek(position)
            file.write(header)


def has_corrupt_headers(path: Path) -> bool:
    """True if RocksDB would overlook damage in a file. Changes nothing."""
    return any(True for _ in _find_corrupt_headers(path))


def find_last_record(data: bytes) -> int:
    """Return the offset of the last WAL record. Anything after the last valid header counts as part of it."""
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
    """Return True if a complete fragment with a matching checksum starts at ``position``."""
    left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
    if left_in_block < _HEADER.size or position + _HEADER.size > len(data):
        return False
    checksum, length, kind = _HEADER.unpack_from(data, position)
    begin = position + _HEADER.size
    payload = data[begin : begin + length]
    is_inside = len(payload) == length <= left_in_block - _HEADER.size
    return is_inside and _match_checksum(payload, checksum) == (length, kind)


def _find_corrupt_headers(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the replacement of each corrupt header."""
    data = path.read_bytes()
    is_manifest = path.suffix != ".log"
    position = 0
    while position + _HEADER.size <= len(data):
        left_in_block = BLOCK_BYTES - position % BLOCK_BYTES
        if left_in_block < _HEADER.size:
            position += left_in_block
            continue
        checksum, length, kind = _HEADER.unpack_from(data, position)
        begin = position + _HEADER.size
        end = min(position + left_in_block, len(data))
        if kind not in _TYPES or begin + length > end:
            recovered = _match_checksum(data[begin:end], checksum)
            if recovered is None:
                is_torn_record = kind in _TYPES
                is_zeroed_manifest_tail = is_manifest and not any(data[position:])
                if not is_torn_record and not is_zeroed_manifest_tail:
                    yield position, _HEADER.pack(checksum, min(length, end - begin), _INVALID_TYPE)
                return
            length, kind = recovered
            yield position, _HEADER.pack(checksum, length, kind)
        position = begin + length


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


def _crc_table() -> list[int]:
    table = []
    for crc in range(256):
        for _ in range(8):
            crc = (crc >> 1) ^ (_POLYNOMIAL if crc & 1 else 0)
        table.append(crc)
    return table
