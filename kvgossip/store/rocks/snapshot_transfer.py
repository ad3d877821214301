"""Exports the records of a database as a snapshot stream, and turns such a stream into SST files.

The indexes travel with the rows, because computing them is most of the cost of an ordinary copy. Each is
verified: the row summaries and the tree must add up to the Merkle root, and the GC index must list exactly
the deadlines in the summaries. No other record of the *meta* family is accepted.

The files are staged in the folder ``INCOMING``, which is deleted after a failure and at startup.
"""

import shutil
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import starmap, takewhile
from pathlib import Path
from threading import Lock

from rocksdict import Cache, DBRecoveryMode, SstFileWriter
from xxhash import xxh3_64_intdigest

from kvgossip.errors import EncodingError, StoreError, StoreFullError
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.store.merkle_leaves import HEADER_RECORD
from kvgossip.store.merkle_tree import Fingerprint, MerkleTree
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

    def discard(self) -> None:
        self._writer, self._tree_records = None, {}
        remove_staged_files(self._path)

    def _begin(self, header: SnapshotHeader) -> None:
        if header.disk_format not in FORMATS:
            raise EncodingError(f"this release cannot read the disk format {header.disk_format!r}")
        self._check_space(header.disk_bytes)
        remove_staged_files(self._path)
        try:
            (self._path / INCOMING).mkdir(mode=0o700)
        except OSError as error:
            raise StoreError(f"{self._path / INCOMING} cannot be created: {error.strerror}") from None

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
                writer.finish()  # this also syncs the file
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


def remove_staged_files(path: Path) -> None:
    shutil.rmtree(path / INCOMING, ignore_errors=True)
