"""The ``Store`` protocol: committed rows, indexed by key and by key hash, and their Merkle tree.

A commit has three phases, because a writer thread (or a simulated disk) performs it while the replica keeps
running:

    prepare(batch)   replica thread: adds the changed Merkle leaves to the batch; read-only
    write(batch)     writer thread: makes the batch durable, but not yet visible
    publish(batch)   replica thread: makes the batch visible to reads and in the tree

Batches are committed one at a time, so at most one is written but unpublished. After a crash, a reopened
store contains every batch whose ``write`` had returned, in full.

Reads are synchronous. Each call is bounded in rows and bytes, so a long scan consists of many calls, each
resuming after the last row returned.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.merkle_tree import LeafCorrection, MerkleTree

HASH_MAX = (1 << 64) - 1

type TreePosition = tuple[int, Key]


class RowSummary(NamedTuple):
    """Row metadata with which two versions can usually be compared without reading the entry.

    ``timestamp`` is the timestamp of an LWW register, and 0 for other entries. ``gc_deadline`` is ``NEVER``
    (0) if the row has nothing to expire or collect, and for rows written by a release without tombstone GC.
    """

    digest: int
    timestamp: Timestamp
    gc_deadline: int = NEVER


class HashRow(NamedTuple):
    hash: int
    key: Key
    digest: int
    timestamp: Timestamp


class StoredRow(NamedTuple):
    key: Key
    data: bytes


@dataclass(slots=True)
class RowChange:
    """An insert, update or removal of a row.

    ``digest`` and ``data`` are None for a removal, and ``old_digest`` is None for an insert.
    """

    key: Key
    hash: int
    digest: int | None
    data: bytes | None
    old_digest: int | None
    gc_deadline: int = NEVER
    old_gc_deadline: int = NEVER
    """The GC deadline of the row being replaced, which the store must remove from its index of deadlines."""
    is_deadline_only: bool = False
    """True if only the GC deadline changes, so that ``data`` need not be rewritten."""
    old_size: int = 0
    """The size of the replaced entry in bytes, or 0 if it was not read. It helps to schedule compactions."""


@dataclass(slots=True)
class CommitBatch:
    """Row changes and metadata records that are committed atomically. Each key occurs at most once."""

    changes: list[RowChange] = field(default_factory=list)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    """Metadata records by name (identity, node clock, HLC, members). None deletes a record."""
    corrections: list[LeafCorrection] = field(default_factory=list)
    """Corrections to Merkle leaves that the scrubber found to disagree with their rows."""
    leaves: dict[int, bytes] = field(default_factory=dict)
    """Set by ``prepare``: the changed Merkle tree records by number. Empty bytes delete a record."""
    tombstone_count: int = 0
    """Set by ``prepare``: the number of tombstones in the store after this batch."""
    needs_prepare: bool = False
    """True if the writer thread must call ``prepare``, which would block the replica's thread too long."""
    digest_seed: int | None = None
    """If set, the batch is a *rehash*: it recomputes all hashes and digests with this seed.

    It has no other contents, and needs no ``prepare``. Reads use the old seed until it is published. After a
    crash, the store can be opened with either seed.
    """


class Snapshot(Protocol):
    """A point-in-time view of all published rows and metadata records.

    It pins overwritten data on disk or in memory, so it should be closed promptly. The store may close it
    first, for example on a full disk, after which every read raises ``StoreError``.
    """

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        """Return rows from ``start`` on, like ``Store.scan``. ``start`` must not decrease between calls."""
        ...

    def scan_meta(self) -> list[tuple[str, bytes]]:
        """Return all metadata records, sorted by name."""
        ...

    def close(self) -> None:
        """Release the snapshot. Idempotent."""
        ...


class SnapshotExport(Protocol):
    """The bytes of a whole store, for an empty one with the same layout. Methods raise ``StoreError``."""

    def poll_size(self) -> int | None:
        """Return the number of bytes, or None while the store is still preparing them."""
        ...

    def read_block(self, offset: int, bytes_max: int) -> bytes: ...

    def close(self) -> None: ...


class SnapshotImport(Protocol):
    """Verifies and stages an export. The store is unchanged until its ``ingest_snapshot``.

    Methods raise ``EncodingError`` if the snapshot is corrupt or does not suit this store, and
    ``CommitRefusedError`` if it cannot be staged. The caller must then ``discard`` it.
    """

    def begin(self, size: int) -> None: ...

    def feed(self, data: bytes) -> None: ...

    def finish(self) -> dict[str, bytes]:
        """Complete the verification after the last byte, and return the source's metadata records."""
        ...

    def discard(self) -> None:
        """Release what is staged. Idempotent."""
        ...


class Store(Protocol):
    """Reads committed rows, and commits batches through ``prepare``, ``write`` and ``publish``.

    Every read raises ``CorruptRowError`` for an unreadable row.
    """

    @property
    def tree(self) -> MerkleTree: ...

    @property
    def digest_seed(self) -> int: ...

    @property
    def full_reason(self) -> str | None:
        """Why the store has no space for new values, or None if it has. Deletes may still be accepted."""
        ...

    def reseed(self, digest_seed: int) -> None:
        """Write and publish a rehash (``CommitBatch.digest_seed``) at once. No commit may be in progress.

        This reads every row, so the replica calls it only on a small store. Raises like ``write``.
        """
        ...

    def get(self, key: Key) -> bytes | None: ...

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """Return the encoded entry of each key, or None where it is absent.

        This is a third cheaper than calling ``get`` for each. One corrupt row fails the entire call.
        """
        ...

    def get_summaries(self, positions: Sequence[TreePosition]) -> list[RowSummary | None]:
        """Return the row summary at each position, or None if absent. One corrupt row fails the call."""
        ...

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[StoredRow]:
        """Rows with ``start <= key < end`` in order of key, from ``start`` (from ``end`` if ``reverse``).

        Returns at least one row if there is any. Stops at ``rows_max`` rows, or when their data has reached
        ``bytes_max`` bytes.
        """
        ...

    def scan_hashes(self, first: int, last: int, *, rows_max: int, after: Key | None = None) -> list[HashRow]:
        """Return rows with ``first <= hash <= last``, ordered by (hash, key).

        With ``after``, resume after the position (``first``, ``after``).
        """
        ...

    def scan_positions(
        self, first: int, last: int, *, rows_max: int, after: Key | None
    ) -> list[TreePosition]:
        """Hash and key of the rows that ``scan_hashes`` returns, at a lower cost."""
        ...

    def scan_ranges(self, bounds: Sequence[tuple[int, int]], *, rows_max: int) -> list[list[HashRow]]:
        """The rows that ``scan_hashes`` returns for each (first, last) of ``bounds``, at a lower cost."""
        ...

    def scan_gc_deadlines(
        self, first: int, last: int, *, rows_max: int, after: Key | None = None
    ) -> list[tuple[int, Key]]:
        """Return the first (deadline, key) pairs with ``first <= deadline <= last``, in order.

        This reads the GC index, which omits rows without a deadline.
        """
        ...

    @property
    def tombstone_count(self) -> int:
        """The number of published rows whose GC deadline marks them as tombstones."""
        ...

    def get_meta(self, name: str) -> bytes | None: ...

    def scan_meta(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        """All records whose name starts with ``prefix``, in order of name."""
        ...

    def take_snapshot(self) -> Snapshot:
        """All published rows and records as they are now. Called on the replica's thread.

        No batch may be between ``write`` and ``publish``.
        """
        ...

    @property
    def snapshot_layout(self) -> str:
        """The name of the format in which this store exports and imports snapshots."""
        ...

    def export_snapshot(self) -> SnapshotExport:
        """Return a durable state that includes all published batches. No commit may be in progress."""
        ...

    def import_snapshot(self) -> SnapshotImport:
        """Return the place in which to stage another store's export. There can be one at a time.

        Raises ``StoreError`` if the disk does not suit a snapshot transfer.
        """
        ...

    def ingest_snapshot(self, staged: SnapshotImport, meta: Mapping[str, bytes | None]) -> None:
        """Atomically give this empty store the rows of a finished import, and apply ``meta`` to its records.

        No commit may be in progress. Blocks. Raises ``CommitRefusedError`` if nothing has changed. After any
        other ``StoreError``, the store accepts no more writes.
        """
        ...

    def prepare(self, batch: CommitBatch) -> None:
        """Fill in ``batch.leaves``. Called on either thread, when no other commit is in progress."""
        ...

    def write(self, batch: CommitBatch) -> None:
        """Make ``batch`` durable. Called on the writer thread; blocks.

        Raises ``CommitRefusedError`` (``StoreFullError`` if there is no space) when nothing was stored, and
        ``OutcomeUnknownError`` when the batch may or may not survive.
        """
        ...

    def publish(self, batch: CommitBatch) -> None: ...

    def check_invariants(self) -> None:
        """Assert that the tree matches one recomputed from all rows. Slow: for tests and the simulator."""
        ...

    def close(self) -> None:
        """Release the directory. A written but unpublished batch becomes visible when it is reopened."""
        ...


def count_new_tombstones(changes: Iterable[RowChange]) -> int:
    """Return the net change in the number of tombstones."""
    count = 0
    for change in changes:
        if change.gc_deadline == change.old_gc_deadline:
            continue
        if change.gc_deadline >= TOMBSTONE_BIT:
            count += 1
        if change.old_gc_deadline >= TOMBSTONE_BIT:
            count -= 1
    return count
