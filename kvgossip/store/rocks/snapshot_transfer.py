"""Exports the records of a database as a snapshot stream, and turns such a stream into SST files.

The indexes travel with the rows, because computing them is most of the cost of an ordinary copy. Each is
verified: the row summaries and the tree must add up to the Merkle root, and the GC index must list exactly
the deadlines in the summaries. No other record of the *meta* family is accepted.

The files are staged in the folder ``INCOMING``, which is deleted after a failure and at startup.

rocksdict holds the GIL while it syncs or ingests such a file, so the whole process waits for the disk, and a
thread would not help. ``check_disk`` therefore rejects a slow disk beforehand. One that starts to hang later
freezes the node, which is still empty and unready.
"""

import os
import shutil
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import starmap, takewhile
from math import ceil
from pathlib import Path
from threading import Lock

from rocksdict import Cache, DBRecoveryMode, SstFileWriter
from xxhash import xxh3_64_intdigest

from kvgossip.errors import EncodingError, StoreError, StoreFullError
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT, gc_deadline_of
from kvgossip.model.ids import Key
from kvgossip.store.merkle_leaves import HEADER_RECORD, PAGE_BYTES, PAGE_LEAVES
from kvgossip.store.merkle_tree import ROWS_PER_LEAF, Fingerprint, MerkleTree
from kvgossip.store.rocks.database import Database, build_options
from kvgossip.store.rocks.files import INCOMING
from kvgossip.store.rocks.schema import (
    DIGEST_BYTES,
    FORMATS,
    GC_INDEX_END,
    GC_INDEX_PREFIX,
    HASH_BYTES,
    SUMMARY,
    TREE_PREFIX,
    Family,
    gc_index_key,
)
from kvgossip.store.snapshot_stream import (
    ROWS,
    Record,
    SnapshotExport,
    SnapshotHeader,
    SnapshotImport,
    encode_snapshot,
)

LAYOUT = "rocksdb-1"
"""Must change whenever the records of an index do (``schema.py``)."""
_HASHES, _DEADLINES, _TREE = "hashes", "deadlines", "tree"
_FAMILIES = {ROWS: Family.ENTRIES, _HASHES: Family.HASHES, _DEADLINES: Family.META, _TREE: Family.META}
FILE_BYTES = 8 << 20
SLOW_SYNC_S = 0.03
"""An ingestion blocks the process for dozens of consecutive syncs, which must not look like a failure."""
RECENT_SYNCS = 8
"""The fastest of this many WAL syncs counts, because a busy host delays some on any disk."""
_PREFETCH_BYTES = 128 << 10
"""Linux may cut a longer request down to the device's read-ahead size, of which this is the default."""
_FRAMING_BYTES = 5
"""What msgpack adds to a small record."""
_DECODED_BYTES_MAX = 4 << 10
"""Beside a larger row, its record in the GC index is negligible."""
_FIRST_TOMBSTONE = gc_index_key(TOMBSTONE_BIT)
_TREE_HEADER_KEY = TREE_PREFIX + HEADER_RECORD.to_bytes(8)


class RocksExport(SnapshotExport):
    """An export that the store may close from another thread, like a ``RocksSnapshot``.

    An iterator simply ends at a corrupt block. The receiver notices that records are missing.
    """

    def __init__(
        self, database: Database, header: SnapshotHeader, lock: Lock, *, had_free_space: bool
    ) -> None:
        """No batch may be in flight, so that all iterators see the same state."""

        def with_prefix(prefix: bytes) -> Iterable[Record]:
            return takewhile(lambda record: record[0][:1] == prefix, database.records(Family.META, prefix))

        sections = {
            ROWS: database.records(Family.ENTRIES, b""),
            _HASHES: database.records(Family.HASHES, b""),
            _DEADLINES: with_prefix(GC_INDEX_PREFIX),
            _TREE: with_prefix(TREE_PREFIX),
        }
        super().__init__(encode_snapshot(header, sections))
        self.had_free_space = had_free_space
        self._lock = lock
        self._close_reason: str | None = None

    @property
    def is_closed(self) -> bool:
        return self._close_reason is not None

    def read(self, bytes_max: int) -> bytes:
        with self._lock:
            if self._close_reason is not None:
                raise StoreError(self._close_reason)
            return super().read(bytes_max)

    def close(self) -> None:
        with self._lock:
            self.close_locked("the snapshot is closed")

    def close_locked(self, reason: str) -> None:
        self._close_reason = self._close_reason or reason
        super().close()


class RocksImport(SnapshotImport):
    """Writes a stream to SST files. Only the Merkle tree is held in memory, as it is at startup."""

    def __init__(self, path: Path, digest_seed: int, divisor: int, spare_bytes: Callable[[], int]) -> None:
        """``spare_bytes`` returns how much more of the disk may be used."""
        super().__init__(LAYOUT, digest_seed)
        self.files: dict[Family, list[str]] = {family: [] for family in Family}
        self.tombstone_count = 0
        self.tree_header = b""
        """This record is in no file, because it marks the indexes as valid and must be written last."""
        self._path = path
        self._divisor = divisor
        self._spare_bytes = spare_bytes
        self._writer: SstFileWriter | None = None
        self._section = ""
        self._summary_sum = self._summary_count = 0
        self._deadline_balance = 0
        """The hashes of the GC index records that the summaries imply, minus those of the actual ones."""
        self._tree_records: dict[int, bytes] = {}
        self._progress = _Progress()

    @property
    def progress_count(self) -> int:
        return self.row_count if self.is_complete else self._progress.count

    def discard(self) -> None:
        self._writer, self._tree_records = None, {}
        remove_staged_files(self._path)

    def _begin(self, header: SnapshotHeader) -> None:
        if header.disk_format not in FORMATS:
            raise EncodingError(f"this release cannot read the disk format {header.disk_format!r}")
        self._check_space(header.disk_bytes)
        _create_folder(self._path)

    def _stage(self, section: str, records: Sequence[Record]) -> None:
        if section == _HASHES:
            self._add_summaries(records)
        elif section == _DEADLINES:
            self._add_deadlines(records)
        elif section == _TREE:
            records = self._add_tree_records(records)
        elif section != ROWS:
            raise EncodingError(f"the snapshot has the unknown section {section!r}")
        if records:
            self._write(section, records)
            assert self.header is not None
            self._progress.add(
                section, records, offset=self._unpacker.tell(), total_count=self.header.row_count
            )

    def _finish(self, header: SnapshotHeader) -> None:
        summaries = Fingerprint(self._summary_sum & DIGEST_MASK, self._summary_count)
        tree = MerkleTree.load(self.digest_seed, lambda bounds: [], self._tree_records)
        self._tree_records = {}
        if summaries != header.root or tree is None or tree.root != header.root or self._deadline_balance:
            raise EncodingError("the indexes of the snapshot do not match its rows")
        self._write("", ())

    def _add_summaries(self, records: Sequence[Record]) -> None:
        from_bytes, size = int.from_bytes, SUMMARY.size
        self._summary_sum += sum([from_bytes(summary[:DIGEST_BYTES]) for _, summary in records])
        self._summary_count += len(records)
        self._deadline_balance += sum(
            [
                xxh3_64_intdigest(GC_INDEX_PREFIX + summary[size:] + position[HASH_BYTES:])
                for position, summary in records
                if len(summary) != size
            ]
        )

    def _add_deadlines(self, records: Sequence[Record]) -> None:
        keys = [key for key, _ in records]
        if min(keys) < GC_INDEX_PREFIX or max(keys) >= GC_INDEX_END:
            raise EncodingError("the GC index of the snapshot has a foreign record")
        self._deadline_balance -= sum(map(xxh3_64_intdigest, keys))
        self.tombstone_count += sum([key >= _FIRST_TOMBSTONE for key in keys])

    def _add_tree_records(self, records: Sequence[Record]) -> list[Record]:
        """Return the records without the tree's header."""
        for key, data in records:
            if len(key) != len(_TREE_HEADER_KEY) or key[:1] != TREE_PREFIX:
                raise EncodingError("the Merkle tree of the snapshot has a foreign record")
            self._tree_records[int.from_bytes(key[1:])] = data
        self.tree_header = self._tree_records.get(HEADER_RECORD, b"")
        return [record for record in records if record[0] != _TREE_HEADER_KEY]

    def _write(self, section: str, records: Sequence[Record]) -> None:
        """Append to the current file, or finish it first. The writer rejects unsorted records."""
        try:
            writer = self._writer
            if writer is not None and (
                section != self._section or writer.file_size() >= FILE_BYTES // self._divisor
            ):
                writer.finish()  # this also syncs the file, and evicts it from the page cache
                _prefetch(self.files[_FAMILIES[self._section]][-1])
                writer = self._writer = None
            if records:
                if writer is None:
                    writer = self._writer = self._open_file(section)
                deque(starmap(writer.__setitem__, records), maxlen=0)
        except StoreError:
            raise
        except Exception as error:  # rocksdict raises plain ``Exception``
            raise StoreError(f"a file of the snapshot cannot be written: {error}") from None

    def _open_file(self, section: str) -> SstFileWriter:
        self._check_space(FILE_BYTES // self._divisor)
        family, self._section = _FAMILIES[section], section
        options = build_options(
            Cache(0), DBRecoveryMode.point_in_time(), self._divisor, is_compressed=family is not Family.HASHES
        )
        name = str(self._path / INCOMING / f"{family.value}-{len(self.files[family])}.sst")
        writer = SstFileWriter(options)
        writer.open(name)
        self.files[family].append(name)
        return writer

    def _check_space(self, needed_bytes: int) -> None:
        if self._spare_bytes() < needed_bytes:
            raise StoreFullError(f"the disk of {self._path} has no space for {needed_bytes:,} more bytes")


def check_disk(path: Path, sync_durations_s: Iterable[float]) -> None:
    """Raise ``StoreError`` if the disk of the data directory ``path`` does not suit a snapshot transfer."""
    fastest_s = min(sync_durations_s, default=0.0)
    if fastest_s > SLOW_SYNC_S:
        raise StoreError(f"the disk of {path} is slow: a sync takes {1_000 * fastest_s:.0f} ms")
    # RocksDB ingests a file by linking it. Otherwise it fails, or copies all files while it holds the GIL.
    folder = _create_folder(path)
    try:
        (folder / "probe").touch()
        os.link(folder / "probe", folder / "link")
    except OSError as error:
        raise StoreError(f"a hard link cannot be created in {path}: {error.strerror}") from None
    finally:
        remove_staged_files(path)


def remove_staged_files(path: Path) -> None:
    shutil.rmtree(path / INCOMING, ignore_errors=True)


class _Progress:
    """Estimates how much of a stream has arrived. With small values, the indexes are most of it.

    The header has no size of the stream, so the indexes are extrapolated from one row of each group.
    """

    def __init__(self) -> None:
        self.count = 0
        """The received share of the stream, in rows. It never falls, and stays below the total."""
        self._received_bytes = 0
        self._row_count = 0
        self._implied_bytes = 0.0
        """The size of the rows so far, together with their index records."""

    def add(self, section: str, records: Sequence[Record], *, offset: int, total_count: int) -> None:
        """Count a group that ends at ``offset`` in the stream."""
        size, self._received_bytes = offset - self._received_bytes, offset
        remaining_bytes = 0.0
        if section == ROWS:
            key, data = records[len(records) // 2]
            implied_bytes = size + len(records) * _index_bytes(Key(key), data)
            self._row_count += len(records)
            self._implied_bytes += implied_bytes
            # Rows arrive in key order, so large ones suggest that more of them will follow.
            row_bytes = max(self._implied_bytes / self._row_count, implied_bytes / len(records))
            remaining_bytes = (total_count - self._row_count) * row_bytes
        share = offset / max(self._implied_bytes + remaining_bytes, offset)
        self.count = max(self.count, min(ceil(share * total_count), total_count - 1))


def _index_bytes(key: Key, data: bytes) -> float:
    """Return about how much the index records of a row add to the stream."""
    tree_bytes = PAGE_BYTES / (PAGE_LEAVES * ROWS_PER_LEAF)
    size = _FRAMING_BYTES + HASH_BYTES + len(key) + SUMMARY.size + tree_bytes
    if len(data) <= _DECODED_BYTES_MAX and (deadline := gc_deadline_of(decode_entry(key, data))) != NEVER:
        size += _FRAMING_BYTES + len(gc_index_key(deadline, key)) + 8  # the summary has the deadline too
    return size


def _create_folder(path: Path) -> Path:
    remove_staged_files(path)
    try:
        (path / INCOMING).mkdir(mode=0o700)
    except OSError as error:
        raise StoreError(f"{path / INCOMING} cannot be created: {error.strerror}") from None
    return path / INCOMING


def _prefetch(name: str) -> None:
    """Have the kernel read a file into the page cache in the background, as far as memory allows.

    Otherwise the event loop of the ready node would wait for the disk on the first read of each block.
    """
    if not hasattr(os, "posix_fadvise"):  # macOS, where nothing was evicted either
        return
    with suppress(OSError), Path(name).open("rb", buffering=0) as file:
        for offset in range(0, os.fstat(file.fileno()).st_size, _PREFETCH_BYTES):
            os.posix_fadvise(file.fileno(), offset, _PREFETCH_BYTES, os.POSIX_FADV_WILLNEED)
