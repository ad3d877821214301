"""Checks a database that has just been opened, and loads or rebuilds its derived data.

The Merkle tree is stored as leaf records and a header record. A rebuild writes the header last, so an
interrupted one is repeated at the next start. The index records bypass the WAL and are flushed before the
header, because recovery relies on each batch in the WAL being synced before the next. This module only reads
and encodes, and the store writes the batches.

A running store also loads its state after it has ingested a snapshot, and rebuilds it for a new digest seed.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from rocksdict import WriteBatch

from kvgossip.errors import DamagedError, StoreError
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.deadline import gc_deadline_of
from kvgossip.model.ids import Key
from kvgossip.store.directory.limits import (
    DISK_BYTES_MIN,
    capacity_bytes,
)
from kvgossip.store.interface import (
    RowChange,
    StoredRow,
    count_new_tombstones,
)
from kvgossip.store.merkle_leaves import HEADER_RECORD
from kvgossip.store.merkle_tree import Fingerprint, MerkleTree
from kvgossip.store.rocks import reads
from kvgossip.store.rocks.database import (
    Database,
)
from kvgossip.store.rocks.files import RESTORING
from kvgossip.store.rocks.markers import GAP_NOTE
from kvgossip.store.rocks.schema import (
    FORMAT_KEY,
    FORMATS,
    TOMBSTONE_COUNT_KEY,
    TREE_PREFIX,
    Family,
    decode_count,
    encode_clear_indexes,
    encode_header,
    encode_indexes,
)


class StoredState(NamedTuple):
    disk_format: bytes | None
    """None in a new directory."""
    tombstone_count: int
    tree: MerkleTree | None
    """None if it must be rebuilt: it is missing, uses another seed, or follows a gap in the WAL."""


def read_stored_state(
    database: Database,
    seed: int,
    read_fingerprints: Callable[[Sequence[tuple[int, int]]], list[Fingerprint]],
    data_loss_reason: str | None,
) -> StoredState:
    """Raises ``StoreError`` with a one-line message if a node cannot use this directory."""
    disk_format = _read_format(database, data_loss_reason)
    tombstone_count = decode_count(reads.get(database, Family.META, TOMBSTONE_COUNT_KEY))
    records = {int.from_bytes(number): data for number, data in reads.scan_meta(database, TREE_PREFIX)}
    tree = MerkleTree.load(seed, read_fingerprints, records)
    if (data_loss_reason or "").endswith(GAP_NOTE) and not database.is_read_only:
        tree = None
    if tree is None and disk_format is None:
        _check_capacity(database.path)
    return StoredState(disk_format, tombstone_count, tree)


class IndexRebuild:
    """The batches that rebuild the hashes, digests, GC index and tree. Call the methods in their order."""

    def __init__(self, database: Database, seed: int) -> None:
        self._database = database
        self._seed = seed
        # To split its leaves, the growing tree must read the new index, which a pinned view would hide.
        self.tree = MerkleTree(seed, partial(reads.read_fingerprints, database))
        self._tree_records = self.tree.prepare([])  # provides a header even if there are no rows
        self.tombstone_count = 0

    def encode_start(self) -> WriteBatch:
        return encode_clear_indexes(self._database.handles)

    def index_rows(self, pages: Iterable[list[StoredRow]]) -> Iterator[Callable[[], WriteBatch]]:
        """Yield an encoder for each page. Its batch must be written before the iteration continues."""
        for rows in pages:
            changes = [_index_change(self._seed, row) for row in rows]
            records = self._tree_records = self.tree.prepare(changes)
            leaves = {number: data for number, data in records.items() if number != HEADER_RECORD}
            yield partial(encode_indexes, changes, leaves, self._database.handles)
            self.tree.publish(changes, records)
            self.tombstone_count += count_new_tombstones(changes)

    def encode_end(self, disk_format: bytes) -> WriteBatch:
        return encode_header(self._tree_records, self.tombstone_count, disk_format, self._database.handles)


def _read_format(database: Database, data_loss_reason: str | None) -> bytes | None:
    path = database.path
    if (path / RESTORING).exists():
        raise StoreError(f"{path} is from an unfinished restore: delete it, and restore again")
    format_ = reads.get(database, Family.META, FORMAT_KEY)
    if format_ is None and reads.scan(database, Key(b""), None, rows_max=1, bytes_max=1, reverse=False):
        if data_loss_reason is not None:  # the rows were flushed, but no metadata was
            raise DamagedError(str(path), data_loss_reason)
        raise StoreError(f"{path} holds another program's database")
    if format_ not in (None, *FORMATS):
        raise StoreError(
            f"{path} has disk format {format_.decode(errors='replace')}, but this version reads only"
            f" {FORMATS[0].decode()} to {FORMATS[-1].decode()}: run the version that wrote it, or start"
            " with an empty directory, which is then filled from the other nodes"
        )
    return format_


def _check_capacity(path: Path) -> None:
    with suppress(OSError):  # the write reports it
        if (capacity := capacity_bytes(path)) < DISK_BYTES_MIN:
            raise StoreError(
                f"the file system of {path} has a size of {capacity:,} bytes, but a node needs"
                f" {DISK_BYTES_MIN:,}: use a larger one"
            )


def _index_change(seed: int, row: StoredRow) -> RowChange:
    """Describe an existing row as an insert, which adds it to the emptied indexes."""
    key, data = row
    hash_, digest = key_hash(seed, key), entry_digest(seed, key, data)
    gc_deadline = gc_deadline_of(decode_entry(key, data))
    return RowChange(key, hash_, digest, data, old_digest=None, gc_deadline=gc_deadline)
