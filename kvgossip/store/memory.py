"""An in-memory ``Store``, built on sorted containers.

It serves tests, nodes without a data directory, and the simulator, where ``reopen`` models a crash and
``copy`` a copy of the directory. It holds the published rows and at most one written but unpublished batch,
exactly as a disk would.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import islice

import msgpack
from sortedcontainers import SortedDict, SortedSet

from kvgossip.errors import StoreError
from kvgossip.model.digest import DIGEST_MASK, entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_entry, peek_timestamp
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT, gc_deadline_of
from kvgossip.model.ids import Key
from kvgossip.store.interface import (
    CommitBatch,
    HashRow,
    RowChange,
    RowSummary,
    SnapshotImport,
    StoredRow,
    TreePosition,
    count_new_tombstones,
)
from kvgossip.store.merkle_tree import EMPTY, Fingerprint, MerkleTree

INDEXED_ROWS_MAX = 4_096


class MemorySnapshot:
    """A copy-on-write snapshot of a ``MemoryStore``.

    The snapshot shares the store's live rows. Before the store changes a row, it passes the old data to
    ``preserve``. A snapshot is scanned once, in key order, so old data is kept only until the scan has passed
    its key.
    """

    def __init__(
        self,
        rows: SortedDict[Key, bytes],
        meta: Iterable[tuple[str, bytes]],
        handle_closed: Callable[[MemorySnapshot], None],
    ) -> None:
        self._rows = rows
        self._meta = sorted(meta)
        self._handle_closed = handle_closed
        self._replaced: SortedDict[Key, bytes | None] = SortedDict()
        """The old versions of changed rows. None stands for a key that did not exist."""
        self._start = Key(b"")
        """Where the latest scan started. Lower keys will not be read again."""
        self._is_closed = False

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        if self._is_closed:
            raise StoreError("the snapshot is closed")
        assert start >= self._start, "a snapshot is read in one direction"
        self._start = start
        for key in list(self._replaced.irange(None, start, inclusive=(True, False))):
            del self._replaced[key]
        results: list[StoredRow] = []
        bytes_read = 0
        last: Key | None = None
        # An overwritten key occurs in both sequences. ``last`` skips its second occurrence.
        for key in merge(self._rows.irange(start), self._replaced.irange(start)):
            if len(results) >= rows_max or (results and bytes_read >= bytes_max):
                break
            if key == last:
                continue
            last = key
            data = self._replaced[key] if key in self._replaced else self._rows[key]
            if data is not None:
                results.append(StoredRow(key, data))
                bytes_read += len(data)
        return results

    def scan_meta(self) -> list[tuple[str, bytes]]:
        return self._meta

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._replaced.clear()
            self._handle_closed(self)

    def preserve(self, key: Key, data: bytes | None) -> None:
        """Save the current ``data`` of a key that is about to change."""
        if key >= self._start:
            self._replaced.setdefault(key, data)


class MemoryExport:
    """The metadata records, followed by each row. Only the simulator transfers these."""

    def __init__(self, meta: Mapping[str, bytes], rows: Iterable[tuple[Key, bytes]]) -> None:
        self._data = b"".join(map(msgpack.packb, (meta, *rows)))

    def poll_size(self) -> int | None:
        return len(self._data)

    def read_block(self, offset: int, bytes_max: int) -> bytes:
        return self._data[offset : offset + bytes_max]

    def close(self) -> None:
        self._data = b""


class MemoryImport:
    def __init__(self) -> None:
        self.items = msgpack.Unpacker()

    def begin(self, size: int) -> None:
        self.items = msgpack.Unpacker(max_buffer_size=size)

    def feed(self, data: bytes) -> None:
        self.items.feed(data)

    def finish(self) -> dict[str, bytes]:
        return dict(next(self.items, ()))

    def discard(self) -> None:
        self.items = msgpack.Unpacker()


class MemoryStore:
    """A ``Store`` that lives as long as its process. Its writes cannot fail."""

    snapshot_layout = "rows"

    def __init__(self, digest_seed: int) -> None:
        self.digest_seed = digest_seed
        self.full_reason: str | None = None
        """Tests set this to simulate a full disk, on which the node accepts only deletes."""
        self.on_ingest: Callable[[CommitBatch], None] = lambda batch: None
        """Shows the simulated disk a snapshot as it is ingested. It may raise ``CommitRefusedError``."""
        self._rows: SortedDict[Key, bytes] = SortedDict()
        self._digests: SortedDict[tuple[int, Key], int] = SortedDict()
        """Each row's digest by (key hash, key), the order in which anti-entropy scans rows."""
        self._meta: dict[str, bytes] = {}
        self._leaves: dict[int, bytes] = {}
        """The Merkle tree's records as a disk would hold them, from which ``reopen`` loads the tree."""
        self._gc_deadlines: dict[Key, int] = {}
        self._gc_index: SortedSet[tuple[int, Key]] = SortedSet()
        self.tombstone_count = 0
        self._written: CommitBatch | None = None
        """The batch between ``write`` and ``publish``. Reads do not see it, but ``reopen`` applies it."""
        self._rehashed: MemoryStore | None = None
        """If ``_written`` is a rehash, a store without rows that holds the new digests and tree."""
        self._snapshots: list[MemorySnapshot] = []
        self._tree = MerkleTree(digest_seed, self._read_fingerprints)

    @property
    def tree(self) -> MerkleTree:
        return self._tree

    # -- reads

    def get(self, key: Key) -> bytes | None:
        data: bytes | None = self._rows.get(key)
        return data

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        return [self._rows.get(key) for key in keys]

    def get_summaries(self, positions: Sequence[TreePosition]) -> list[RowSummary | None]:
        return [self._summary(position) if position in self._digests else None for position in positions]

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[StoredRow]:
        results: list[StoredRow] = []
        bytes_read = 0
        if end is not None and end <= start:
            return results
        for key in self._rows.irange(start, end, inclusive=(True, False), reverse=reverse):
            if len(results) >= rows_max or (results and bytes_read >= bytes_max):
                break
            data = self._rows[key]
            results.append(StoredRow(key, data))
            bytes_read += len(data)
        return results

    def scan_hashes(self, first: int, last: int, *, rows_max: int, after: Key | None = None) -> list[HashRow]:
        results: list[HashRow] = []
        for position in self.scan_positions(first, last, rows_max=rows_max, after=after):
            summary = self._summary(position)
            hash_, key = position
            results.append(HashRow(hash_, key, summary.digest, summary.timestamp))
        return results

    def scan_positions(
        self, first: int, last: int, *, rows_max: int, after: Key | None
    ) -> list[TreePosition]:
        positions = self._digests.irange(
            (first, after or b""), (last + 1, b""), inclusive=(after is None, False)
        )
        return list(islice(positions, rows_max))

    def scan_ranges(self, bounds: Sequence[tuple[int, int]], *, rows_max: int) -> list[list[HashRow]]:
        return [self.scan_hashes(first, last, rows_max=rows_max) for first, last in bounds]

    def scan_gc_deadlines(
        self, first: int, last: int, *, rows_max: int, after: Key | None = None
    ) -> list[tuple[int, Key]]:
        results = self._gc_index.irange(
            (first, after or b""), (last + 1, b""), inclusive=(after is None, False)
        )
        return list(islice(results, rows_max))

    def get_meta(self, name: str) -> bytes | None:
        return self._meta.get(name)

    def scan_meta(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        return iter([(name, self._meta[name]) for name in sorted(self._meta) if name.startswith(prefix)])

    def take_snapshot(self) -> MemorySnapshot:
        assert self._written is None, "not while a batch is written"
        snapshot = MemorySnapshot(self._rows, self._meta.items(), self._snapshots.remove)
        self._snapshots.append(snapshot)
        return snapshot

    # -- snapshot transfer

    def export_snapshot(self) -> MemoryExport:
        assert self._written is None, "not while a batch is written"
        return MemoryExport(self._meta, self._rows.items())

    def import_snapshot(self) -> MemoryImport:
        return MemoryImport()

    def ingest_snapshot(self, staged: SnapshotImport, meta: Mapping[str, bytes | None]) -> None:
        assert isinstance(staged, MemoryImport)
        assert not self._rows, "only an empty store ingests a snapshot"
        batch = CommitBatch([self._insertion(Key(key), data) for key, data in staged.items], dict(meta))
        self.prepare(batch)
        self.on_ingest(batch)
        self.write(batch)
        self.publish(batch)

    def _insertion(self, key: Key, data: bytes) -> RowChange:
        hash_, digest = key_hash(self.digest_seed, key), entry_digest(self.digest_seed, key, data)
        deadline = gc_deadline_of(decode_entry(key, data))
        return RowChange(key, hash_, digest, data, old_digest=None, gc_deadline=deadline)

    # -- commits

    def prepare(self, batch: CommitBatch) -> None:
        batch.leaves = self._tree.prepare(batch.changes, batch.corrections)
        batch.tombstone_count = self.tombstone_count + count_new_tombstones(batch.changes)

    def write(self, batch: CommitBatch) -> None:
        assert self._written is None, "one batch at a time"
        if batch.digest_seed is not None:
            batch.tombstone_count = self.tombstone_count
            self._rehashed = self._index_rows(batch.digest_seed)
        self._written = batch

    def publish(self, batch: CommitBatch) -> None:
        assert self._written is batch, "only a written batch is published"
        self._written = None
        if self._rehashed is not None:
            rehashed, self._rehashed = self._rehashed, None
            self._take_indexes(rehashed)
            return
        self._apply(batch)
        self._tree.publish(batch.changes, batch.leaves, batch.corrections)

    def close(self) -> None:
        for snapshot in list(self._snapshots):
            snapshot.close()

    def reseed(self, digest_seed: int) -> None:
        batch = CommitBatch(digest_seed=digest_seed)
        self.write(batch)
        self.publish(batch)

    # -- faults

    def copy(self) -> MemoryStore:
        """Return an independent store with all written data, like a copy of the data directory."""
        return self.reopen()

    def reopen(self, digest_seed: int | None = None) -> MemoryStore:
        """Return a new store with all written data, as a restart after a crash would find it.

        Passing ``digest_seed`` models a restart with a different cluster secret.
        """
        store = MemoryStore(self.digest_seed if digest_seed is None else digest_seed)
        store._rows = self._rows.copy()
        store._digests = self._digests.copy()
        store._meta = self._meta.copy()
        store._leaves = self._leaves.copy()
        store._gc_deadlines = self._gc_deadlines.copy()
        store._gc_index = self._gc_index.copy()
        store.tombstone_count = self.tombstone_count
        if self._written is not None:
            store._apply(self._written)
        tree = MerkleTree.load(store.digest_seed, store._read_fingerprints, store._leaves)
        if tree is not None:
            store._tree = tree
        else:
            store._take_indexes(store._index_rows(store.digest_seed))
        return store

    def check_invariants(self) -> None:
        self._tree.check_invariants()
        if self._leaves:
            persisted = MerkleTree.load(self.digest_seed, self._read_fingerprints, self._leaves)
            assert persisted is not None, "the records of the tree do not fit together"
            assert persisted.root == self._tree.root, "the persisted tree differs from the live one"
        assert len(self._rows) == len(self._digests) == self._tree.root.row_count
        assert self._gc_index == {(gc_deadline, key) for key, gc_deadline in self._gc_deadlines.items()}
        assert self.tombstone_count == sum(
            gc_deadline >= TOMBSTONE_BIT for gc_deadline in self._gc_deadlines.values()
        )
        for key, gc_deadline in self._gc_deadlines.items():
            assert gc_deadline == gc_deadline_of(decode_entry(key, self._rows[key])), (
                f"{key!r} has the wrong GC deadline"
            )
        for (hash_, key), digest in self._digests.items():
            assert hash_ == key_hash(self.digest_seed, key)
            assert digest == entry_digest(self.digest_seed, key, self._rows[key])

    # -- private

    def _apply(self, batch: CommitBatch) -> None:
        """Apply ``batch`` to everything that a disk would hold. The caller updates the in-memory tree."""
        for snapshot in self._snapshots:
            for change in batch.changes:
                snapshot.preserve(change.key, self._rows.get(change.key))
        for change in batch.changes:
            self._apply_row(change)
        self.tombstone_count = batch.tombstone_count
        for name, data in batch.meta.items():
            if data is None:
                self._meta.pop(name, None)
            else:
                self._meta[name] = data
        for record, page in batch.leaves.items():
            if page:
                self._leaves[record] = page
            else:
                self._leaves.pop(record, None)

    def _apply_row(self, change: RowChange) -> None:
        key, position = change.key, (change.hash, change.key)
        if change.old_gc_deadline != NEVER:
            self._gc_index.discard((change.old_gc_deadline, key))
            self._gc_deadlines.pop(key, None)
        if change.data is None or change.digest is None:
            self._rows.pop(key, None)
            self._digests.pop(position, None)
            return
        self._rows[key], self._digests[position] = change.data, change.digest
        if change.gc_deadline != NEVER:
            self._gc_index.add((change.gc_deadline, key))
            self._gc_deadlines[key] = change.gc_deadline

    def _summary(self, position: TreePosition) -> RowSummary:
        _, key = position
        return RowSummary(
            self._digests[position], peek_timestamp(key, self._rows[key]), self._gc_deadlines.get(key, NEVER)
        )

    def _read_fingerprints(self, bounds: Sequence[tuple[int, int]]) -> list[Fingerprint]:
        fingerprints = []
        for first, last in bounds:
            positions = self._digests.irange((first, b""), (last + 1, b""), inclusive=(True, False))
            digests = [self._digests[position] for position in positions]
            fingerprints.append(Fingerprint(sum(digests) & DIGEST_MASK, len(digests)) if digests else EMPTY)
        return fingerprints

    def _index_rows(self, seed: int) -> MemoryStore:
        """Compute the digests and the Merkle tree for ``seed``, without changing this store.

        It works in batches, because one long call into a container would keep other threads from running.
        """
        indexes, rows = MemoryStore(seed), iter(self._rows.items())
        while True:
            changes = []
            for key, data in islice(rows, INDEXED_ROWS_MAX):
                hash_, digest = key_hash(seed, key), entry_digest(seed, key, data)
                changes.append(RowChange(key, hash_, digest, data, old_digest=None))
            leaves = indexes._tree.prepare(changes)
            for change in changes:
                indexes._digests[change.hash, change.key] = change.digest
            indexes._apply(CommitBatch(leaves=leaves))
            indexes._tree.publish(changes, leaves)
            if len(changes) < INDEXED_ROWS_MAX:
                return indexes

    def _take_indexes(self, indexes: MemoryStore) -> None:
        self.digest_seed, self._digests, self._leaves = indexes.digest_seed, indexes._digests, indexes._leaves
        tree = MerkleTree.load(self.digest_seed, self._read_fingerprints, self._leaves)
        assert tree is not None
        self._tree = tree
