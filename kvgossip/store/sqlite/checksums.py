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

A WAL that was never recorded may come from another moment or another node. If it is this database's own, no
checkpoint has read it, and the journal still has its commits. Either way, it is *surplus*, and is discarded.
"""

import os
from array import array
from collections.abc import Container, Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from struct import Struct, unpack_from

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
        self.has_surplus_wal = False
        """Set by ``find_damage``. SQLite must not read such a WAL."""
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

    @staticmethod
    def database_bytes(total_bytes: int) -> int:
        """Return the size of the database that has ``total_bytes`` together with its checksums."""
        return (total_bytes - _HEADER.size) // (PAGE_BYTES + _SUM.size) * PAGE_BYTES

    def matches(self, first: int, pages: bytearray) -> bool:
        """Verify consecutive pages, of which the first has the number ``first``."""
        return not pages or self.sums.startswith(_sums_of(memoryview(pages)), _sum_offset(first))

    def update(self, number: int, page: memoryview) -> None:
        """Replace the checksum of a page, in memory only."""
        _SUM.pack_into(self.sums, _sum_offset(number), _page_sum(page))

    def find_damage(self, path: Path) -> str | None:
        """Verify the database in the directory ``path``, which SQLite has not opened yet."""
        logged: dict[int, int] = {}
        page_count = wal_bytes = 0
        with suppress(FileNotFoundError), (path / WAL).open("rb") as wal:
            wal_bytes = os.fstat(wal.fileno()).st_size
            for pages, page_count in self._read_transactions(wal.fileno()):  # noqa: B007
                logged |= pages
        salt, recorded_offset = _HEADER.unpack_from(self.sums)
        if self._salt != salt:
            if (damage := self._compare(path, 0, ())) is None:
                self.has_surplus_wal, self.frames, self._salt = wal_bytes > 0, {}, b""
                return None
            # A power failure during ``record`` can leave some of this WAL's checksums without the header.
            exempt = {
                n for n, sum_ in logged.items() if self.sums.startswith(_SUM.pack(sum_), _sum_offset(n))
            }
            damage = self._compare(path, 0, exempt) if exempt else damage
        elif logged and self._wal_offset < recorded_offset:  # without a transaction, no page is exempt
            damage = f"{WAL} ends before the last transaction that {SUMS} has recorded"
        else:
            damage = self._compare(path, page_count, logged)
        if logged:
            self._update(logged)
        return damage

    def record(self, *, wal: int, file: int) -> None:
        """Make the checksums of all committed frames durable in ``file``. No transaction may be open."""
        sums = self.sums
        for pages, _ in self._read_transactions(wal):
            self._update(pages)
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

    def _compare(self, path: Path, page_count: int, logged: Container[int]) -> str | None:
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

    def _update(self, pages: dict[int, int]) -> None:
        self.sums += bytes(max(_sum_offset(max(pages) + 1) - len(self.sums), 0))
        for number, checksum in pages.items():
            _SUM.pack_into(self.sums, _sum_offset(number), checksum)
        self._dirty_blocks.update([_sum_offset(number) // _BLOCK_BYTES for number in pages])

    def _read_transactions(self, wal: int) -> Iterator[tuple[dict[int, int], int]]:
        """Yield the checksums by page number, and the page count, of each transaction not yet read."""
        header = os.pread(wal, _WAL_HEADER.size, 0)
        if len(header) < _WAL_HEADER.size:
            return
        magic, salt, *stored = _WAL_HEADER.unpack(header)
        is_big_endian, first, second = bool(magic & 1), 0, 0
        for offset in range(0, _WAL_HEADER.size - 8, 8):
            even, odd = unpack_from(">II" if is_big_endian else "<II", header, offset)
            first = (first + even + second) & 0xFFFF_FFFF
            second = (second + odd + first) & 0xFFFF_FFFF
        if [first, second] != stored:
            return
        if salt != self._salt:
            self._salt, self._wal_offset, self.frames = salt, _WAL_HEADER.size, {}
        offset, pages, frames = self._wal_offset, {}, {}
        if offset > _WAL_HEADER.size:
            stored = [*_FRAME_HEADER.unpack(os.pread(wal, _FRAME_HEADER.size, offset - _FRAME_BYTES))[3:]]
        while len(data := memoryview(os.pread(wal, _READ_PAGES * _FRAME_BYTES, offset))) >= _FRAME_BYTES:
            valid_count = count = len(data) // _FRAME_BYTES
            if self.may_have_invalid_frames:
                valid_count = _count_valid_frames(data[: count * _FRAME_BYTES], stored, is_big_endian)
            for start in range(0, count * _FRAME_BYTES, _FRAME_BYTES):
                number, page_count, frame_salt, *stored = _FRAME_HEADER.unpack_from(data, start)
                page = data[start + _FRAME_HEADER.size : start + _FRAME_BYTES]
                if frame_salt != salt or not number or start >= valid_count * _FRAME_BYTES:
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
        yield _sums_of(memoryview(os.pread(database, size, first * PAGE_BYTES).ljust(size, b"\0")))


def _sums_of(pages: memoryview) -> bytes:
    starts = range(0, len(pages), PAGE_BYTES)
    return b"".join([_SUM.pack(_page_sum(pages[at : at + PAGE_BYTES])) for at in starts])


def _count_valid_frames(frames: memoryview, previous: list[int], is_big_endian: bool) -> int:
    """Return how many frames precede the first with a wrong checksum.

    Each checksum continues the stored one of the frame before. All can therefore be computed at once, in two
    large integers that have a lane of 64 bits for each frame.
    """
    count, width = len(frames) // _FRAME_BYTES, _FRAME_BYTES // 8
    swapped = array("I", bytes(frames))
    swapped.byteswap()
    pairs = array("Q", bytes(swapped if is_big_endian else frames))
    stored = int.from_bytes(array("Q", bytes(swapped))[2::width], "little")
    mask = int.from_bytes(b"\xff\xff\xff\xff\0\0\0\0" * count, "little")
    first, second = (stored << 64 | previous[0]) & mask, (stored >> 32 << 64 | previous[1]) & mask
    for column in (0, *range(_FRAME_HEADER.size // 8, width)):
        pair = int.from_bytes(pairs[column::width], "little")
        first = (first + (pair & mask) + second) & mask
        second = (second + (pair >> 32 & mask) + first) & mask
    wrong = (first | second << 32) ^ stored
    return ((wrong & -wrong).bit_length() - 1) // 64 if wrong else count
