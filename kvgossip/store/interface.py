"""The contract of a store: committed rows, ordered by key and by hash, and the Merkle tree over them.

A *row* is an entry at rest: key, hash of the key, digest, stamp, due, bytes. A commit has three steps,
because it is performed by a thread (or a simulated disk) while the replica goes on:

    prepare(batch)   by the replica: adds the tree's changed leaves to the batch; reads, changes nothing
    write(batch)     by the writer thread: durable when it returns; reads do not see it yet
    publish(batch)   by the replica: from now on reads and the tree show it

One batch at a time goes through them, so a store has at most one batch that is written and not published.
A store that is opened after a crash shows every batch whose ``write`` had returned, whole.

Reads are synchronous. Each call is bounded in rows and bytes, so a long scan takes many calls, each of which
goes on from the position of the last row.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.merkle_tree import Fingerprint, LeafCorrection, MerkleTree

HASH_MAX = (1 << 64) - 1


TreePosition = tuple[int, Key]
"""Where a row lies in the tree: the hash of its key, and the key."""


class RowSummary(NamedTuple):
    """Shows whether another version of an entry is later, without reading the entry.

    ``stamp`` is that of a ``kv`` entry, and nearly always decides; it is 0 for an ``mv`` entry. ``due`` is
    when the entry has to be looked at again (``model/gc/deadline.py``); 0 if never, or if the row was written before
    nodes forgot.
    """

    digest: int
    stamp: Stamp
    gc_deadline: int = NEVER


class HashRow(NamedTuple):
    """What the exchange compares: a key's place in the tree, and the mark of its entry."""

    hash: int
    key: Key
    digest: int
    stamp: Stamp


class StoredRow(NamedTuple):
    key: Key
    data: bytes


@dataclass(slots=True)
class RowChange:
    """A row as it will be. ``digest`` and ``data`` are None if it is removed, ``old_digest`` if the key is
    new."""

    key: Key
    hash: int
    digest: int | None
    data: bytes | None
    old_digest: int | None
    gc_deadline: int = NEVER
    old_gc_deadline: int = NEVER
    """As in the marks of the new row and of the old one."""
    keeps_data: bool = False
    """True if only the due changes: the store has ``data`` already."""
    old_size: int = 0
    """The bytes of the entry that it replaces, if that was read; else 0."""


@dataclass(slots=True)
class Batch:
    """Rows and records that become durable together, or not at all. A key occurs at most once."""

    changes: list[RowChange] = field(default_factory=list)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    """Small records by name (identity, node clock, stamp, members); None removes one."""
    corrections: list[LeafCorrection] = field(default_factory=list)
    """Corrections of the tree alone, where a recount found that it differs from the rows."""
    leaves: dict[int, bytes] = field(default_factory=dict)
    """What ``prepare`` adds: the tree's records to be written with the rows."""
    tombstone_count: int = 0
    """What ``prepare`` adds: how many tombstones there are after this batch."""


class Snapshot(Protocol):
    """All published rows and records as they were at one moment.

    It keeps what is replaced meanwhile, on the disk or in memory, so close it soon. The store may close it
    first. After that every read raises ``StoreError``.
    """

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        """Rows from ``start`` on, as ``Store.scan`` finds them. No call may start before an earlier one."""
        ...

    def scan_meta(self) -> list[tuple[str, bytes]]:
        """All records of the replica by name, in order."""
        ...

    def close(self) -> None:
        """Give up what was kept for this snapshot. May be called twice."""
        ...


class Store(Protocol):
    """Committed rows, and how a batch becomes one of them: ``prepare``, ``write``, ``publish``.

    Every read raises ``CorruptRowError`` for a row that cannot be read.
    """

    @property
    def tree(self) -> MerkleTree:
        """The tree over the published rows."""
        ...

    @property
    def digest_seed(self) -> int:
        """What all hashes and digests of this store are made of."""
        ...

    @property
    def full_reason(self) -> str | None:
        """Why there is no room for values, though deletes may still be taken; None if there is room."""
        ...

    def reseed(self, digest_seed: int) -> None:
        """Compute all hashes and digests anew, of another seed. Not while a batch is written.

        Takes as long as reading every row. Raises as ``write`` does.
        """
        ...

    def get(self, key: Key) -> bytes | None:
        """The bytes of the entry of ``key``; None if there is none."""
        ...

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """The bytes of the entry of each of ``keys``, None where there is none.

        A third cheaper than one ``get`` for each. One corrupt row fails the whole call.
        """
        ...

    def get_summaries(self, positions: Sequence[TreePosition]) -> list[RowSummary | None]:
        """The mark at each of ``places``, None where there is no row. One corrupt row fails all."""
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
        """Rows with ``first <= hash <= last`` in order of (hash, key).

        With ``after``, only those behind (``first``, ``after``): the position of the last row read.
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
        """(due, key) of the first rows with ``first <= due <= last``, in order.

        With ``after``, only those behind (``first``, ``after``): the position of the last row read.
        """
        ...

    @property
    def tombstone_count(self) -> int:
        """How many published rows have the due of a tombstone."""
        ...

    def get_meta(self, name: str) -> bytes | None:
        """The record ``name``; None if there is none."""
        ...

    def scan_meta(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        """All records whose name starts with ``prefix``, in order of name."""
        ...

    def take_snapshot(self) -> Snapshot:
        """All published rows and records as they are now. Called on the replica's thread.

        No batch may be between ``write`` and ``publish``.
        """
        ...

    def prepare(self, batch: Batch) -> None:
        """Fill ``batch.leaves``. Called on the replica's thread, with no other batch in between."""
        ...

    def write(self, batch: Batch) -> None:
        """Make ``batch`` durable. Called on the writer thread; blocks.

        Raises ``CommitRefusedError`` (``StoreFullError`` if there is no space) when nothing was stored, and
        ``OutcomeUnknownError`` when the batch may or may not survive.
        """
        ...

    def publish(self, batch: Batch) -> None:
        """Let reads and the tree show ``batch``, whose ``write`` returned. Called on the replica's thread."""
        ...

    def fingerprint(self, prefix: int, bits: int) -> Fingerprint:
        """The fingerprint of all published rows whose hash starts with the ``bits`` bits of ``prefix``."""
        ...

    def children(self, prefix: int, bits: int, child_bits: int) -> list[Fingerprint]:
        """The fingerprints of the ``2 ** (child_bits - bits)`` ranges below (``prefix``, ``bits``), in order.

        Works at any depth: below the tree's leaves it reads the rows of the range. It takes a step for each
        child, and one for each leaf or row in the range. So ask for few children of a small range.
        """
        ...

    def check_invariants(self) -> None:
        """Assert that the tree equals a recount over all rows. Slow: for tests and the simulator."""
        ...

    def close(self) -> None:
        """Give up the directory. A batch that was written but not published is shown at the next opening."""
        ...


def count_new_tombstones(changes: Iterable[RowChange]) -> int:
    """By how much ``changes`` raise the number of tombstones."""
    return sum(
        [
            (c.gc_deadline >= TOMBSTONE_BIT) - (c.old_gc_deadline >= TOMBSTONE_BIT)
            for c in changes
            if c.gc_deadline != c.old_gc_deadline
        ]
    )
