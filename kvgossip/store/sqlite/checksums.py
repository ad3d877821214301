"""A checksum for each page of the database, which SQLite lacks.

Row checksums cannot show damage to the structure of a B-tree, which hides rows or brings old ones back. A
start therefore verifies every page before SQLite reads one.

SQLite changes its database only in a checkpoint, by copying pages from its WAL, whose frames have checksums
of their own ("Database File Format", section 4, sqlite.org). The checksums of those pages are made durable
*before* each checkpoint. At any moment, each page thus either has a committed frame in the WAL, or matches
its checksum. If damage to the WAL makes SQLite drop frames that were recorded, their pages no longer match.

A page that also has a remaining frame escapes that check, although a checkpoint may have copied the dropped
transaction. The file of checksums therefore also says where the recorded transactions end. They were synced
before it, so no crash leaves only some of them.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from struct import Struct, iter_unpack

from xxhash import xxh3_64_intdigest

from kvgossip.durable_sync import sync_durably
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.tables import PAGE_BYTES

WAL = f"{DATABASE}-wal"
SUMS = f"{DATABASE}-sums"
_SUM = Struct("<I")
_HEADER = Struct("<8sQ")
"""Precedes the checksums: the salt of the WAL that was last recorded, and the offset up to which it was."""
_BLOCK_BYTES = 4_096
"""The unit in which the file of checksums is written."""
_READ_PAGES = 128
_ZERO_HASH = xxh3_64_intdigest(bytes(PAGE_BYTES))
_WAL_HEADER = Struct(">I12x8sII")
"""Magic number, salt and checksum."""
_FRAME_HEADER = Struct(">II8sII")
"""Page number, the database's page count if the frame commits a transaction, salt and checksum."""
_FRAME_BYTES = _FRAME_HEADER.size + PAGE_BYTES


class PageChecksums:
    """Its methods raise ``OSError``."""

    def __init__(self, sums: bytes) -> None:
        self.sums = bytearray(sums.ljust(_HEADER.size, b"\0"))
        """The content of the file, with its header."""
        self.may_have_invalid_frames = True
        """After a crash or a failed commit, a frame that looks like a commit may be none."""
        self.frames: dict[int, int] = {}
        """The offsets in the WAL of the recorded pages, by number. A complete checkpoint clears it."""
        self._dirty_blocks: set[int] = set()
        self._salt = b""
        self._wal_offset = 0
        """The end of the last transaction that was read from the WAL with that salt."""

    @classmethod
    def compute(cls, database: int) -> PageChecksums:
        sums = bytearray(_HEADER.size)
        for part in _read_sums(database, os.fstat(database).st_size // PAGE_BYTES):
            sums += part
        return cls(bytes(sums))

    def up_to(self, size: int) -> bytes:
        """Return the file of checksums for the first ``size`` bytes of the database, without a WAL."""
        end = _sum_offset(size // PAGE_BYTES + 1)
        return (bytes(_HEADER.size) + self.sums[_HEADER.size : end]).ljust(end, b"\0")

    def find_damage(self, path: Path) -> str | None:
        """Verify the database in the directory ``path``, which SQLite has not opened yet."""
        logged: set[int] = set()
        page_count, reader = 0, PageChecksums(b"")
        with suppress(FileNotFoundError), (path / WAL).open("rb") as wal:
            for pages, page_count in reader._read_transactions(wal.fileno()):  # noqa: B007
                logged.update(pages)
        salt, recorded_offset = _HEADER.unpack_from(self.sums)
        # Without a transaction, no page is exempt below, and the WAL may have been emptied.
        if logged and reader._salt == salt and reader._wal_offset < recorded_offset:
            return f"{WAL} ends before the last transaction that {SUMS} has recorded"
        with (path / DATABASE).open("rb") as file:
            page_count = page_count or max(int.from_bytes(file.read(32)[28:]), 1)
            offset = _HEADER.size
            for part in _read_sums(file.fileno(), page_count):
                expected = self.sums[offset : offset + len(part)].ljust(len(part), b"\0")
                for at in range(0, len(part), _SUM.size) if part != expected else ():
                    number = (offset - _HEADER.size + at) // _SUM.size + 1
                    if part[at : at + _SUM.size] != expected[at : at + _SUM.size] and number not in logged:
                        return f"page {number:,} of {DATABASE} does not match its checksum in {SUMS}"
                offset += len(part)
        return None

    def record(self, *, wal: int, file: int) -> None:
        """Make the checksums of all committed frames durable in ``file``. No transaction may be open."""
        sums = self.sums
        for pages, _ in self._read_transactions(wal):
            sums += bytes(max(_sum_offset(max(pages) + 1) - len(sums), 0))
            for number, checksum in pages.items():
                _SUM.pack_into(sums, _sum_offset(number), checksum)
            self._dirty_blocks.update([_sum_offset(number) // _BLOCK_BYTES for number in pages])
        if not self._dirty_blocks:
            return
        _HEADER.pack_into(sums, 0, self._salt, self._wal_offset)
        self._dirty_blocks.add(0)
        for _, run in groupby(enumerate(sorted(self._dirty_blocks)), key=lambda item: item[1] - item[0]):
            blocks = [block for _, block in run]
            offset, end = blocks[0] * _BLOCK_BYTES, min((blocks[-1] + 1) * _BLOCK_BYTES, len(sums))
            while offset < end:
                offset += os.pwrite(file, sums[offset:end], offset)
        sync_durably(file)
        self._dirty_blocks.clear()

    def _read_transactions(self, wal: int) -> Iterator[tuple[dict[int, int], int]]:
        """Yield the checksums by page number, and the page count, of each transaction not yet read."""
        header = os.pread(wal, _WAL_HEADER.size, 0)
        if len(header) < _WAL_HEADER.size:
            return
        magic, salt, *stored = _WAL_HEADER.unpack(header)
        words = ">II" if magic & 1 else "<II"
        if _wal_checksum(words, header[:-8], [0, 0]) != stored:
            return
        if salt != self._salt:
            self._salt, self._wal_offset, self.frames = salt, _WAL_HEADER.size, {}
        offset, pages, frames = self._wal_offset, {}, {}
        if offset > _WAL_HEADER.size:
            stored = [*_FRAME_HEADER.unpack(os.pread(wal, _FRAME_HEADER.size, offset - _FRAME_BYTES))[3:]]
        while len(data := memoryview(os.pread(wal, _READ_PAGES * _FRAME_BYTES, offset))) >= _FRAME_BYTES:
            for start in range(0, len(data) - _FRAME_BYTES + 1, _FRAME_BYTES):
                previous = stored
                number, page_count, frame_salt, *stored = _FRAME_HEADER.unpack_from(data, start)
                page = data[start + _FRAME_HEADER.size : start + _FRAME_BYTES]
                if frame_salt != salt or not number:
                    return
                if self.may_have_invalid_frames:
                    covered = b"".join((data[start : start + 8], page))
                    if _wal_checksum(words, covered, previous) != stored:
                        return
                pages[number], frames[number] = _page_sum(page), offset + _FRAME_HEADER.size
                offset += _FRAME_BYTES
                if page_count:
                    yield pages, page_count
                    self.frames |= frames
                    self._wal_offset, pages, frames = offset, {}, {}


def _sum_offset(number: int) -> int:
    return _HEADER.size + (number - 1) * _SUM.size


def _page_sum(page: memoryview) -> int:
    """A page that SQLite has never written has only zeros, and its checksum is 0."""
    return (xxh3_64_intdigest(page) ^ _ZERO_HASH) & 0xFFFF_FFFF


def _read_sums(database: int, page_count: int) -> Iterator[bytes]:
    for first in range(0, page_count, _READ_PAGES):
        size = min(_READ_PAGES, page_count - first) * PAGE_BYTES
        data = memoryview(os.pread(database, size, first * PAGE_BYTES).ljust(size, b"\0"))
        yield b"".join(
            [_SUM.pack(_page_sum(data[at : at + PAGE_BYTES])) for at in range(0, size, PAGE_BYTES)]
        )


def _wal_checksum(words: str, data: bytes, previous: list[int]) -> list[int]:
    first, second = previous
    for even, odd in iter_unpack(words, data):
        first = (first + even + second) & 0xFFFF_FFFF
        second = (second + odd + first) & 0xFFFF_FFFF
    return [first, second]
