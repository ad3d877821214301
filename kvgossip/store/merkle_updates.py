"""Computes how a commit changes the leaves of the Merkle tree (``merkle_tree.py``).

A leaf covers the key hashes with some bit prefix, which is also its number. It holds the sum of their rows'
digests, and their count. A commit adds a *delta* to both.

As the store grows, each commit also splits a few leaves, one level at a time: leaf ``n`` becomes the leaves
``2n`` and ``2n + 1`` of the next level. This keeps them at 16 to 64 rows, 32 on average, once the store has
outgrown its initial 256 leaves. Splitting an empty leaf needs no read, so a node that expects many rows from
a peer *pre-splits* before they arrive.
"""

from collections.abc import Iterable, Mapping
from typing import Protocol

from kvgossip.store.hash_ranges import HASH_BITS
from kvgossip.store.merkle_leaves import LeafDelta, TreeHeader

ROWS_PER_LEAF = 32
PRESPLIT_ROWS_PER_LEAF = 4
"""Pre-splitting adds at most one leaf per this many inserted rows.

The tree thus stays small if the expected rows never arrive.
"""

HashDelta = tuple[int, int, int]
"""A key hash, and the changes to the digest sum and row count at that hash."""

LeafTotals = Mapping[int, tuple[int, int]]
"""A digest sum and a row count, by leaf number."""


class DigestChange(Protocol):
    """A row change as the tree sees it. ``old_digest`` is None for an insert, ``digest`` for a removal."""

    @property
    def hash(self) -> int: ...
    @property
    def digest(self) -> int | None: ...
    @property
    def old_digest(self) -> int | None: ...


def coalesce_deltas(changes: Iterable[DigestChange], bits: int) -> list[HashDelta]:
    """Convert ``changes`` to deltas, summing consecutive changes that share a ``bits``-bit prefix.

    Each delta carries the hash of the first change in its run. Coalescing pays off because anti-entropy
    delivers rows in hash order.
    """
    deltas: list[HashDelta] = []
    shift = HASH_BITS - bits
    run_prefix: int | None = None
    run_hash = sum_delta = row_delta = 0
    for change in changes:
        hash_, digest, old_digest = change.hash, change.digest, change.old_digest
        prefix = hash_ >> shift
        if prefix != run_prefix:
            if run_prefix is not None:
                deltas.append((run_hash, sum_delta, row_delta))
            run_prefix, run_hash = prefix, hash_
            sum_delta = row_delta = 0
        if digest is not None:
            sum_delta += digest
            row_delta += 1
        if old_digest is not None:
            sum_delta -= old_digest
            row_delta -= 1
    if run_prefix is not None:
        deltas.append((run_hash, sum_delta, row_delta))
    return deltas


def splits_needed(header: TreeHeader, row_count: int, *, expected_count: int) -> int:
    """Return the number of leaves to split in a batch that brings the store to ``row_count`` rows.

    The target is one leaf per ``ROWS_PER_LEAF`` rows, or more if rows are expected and the leaves are at
    most half full. A batch never splits beyond the end of the current level.
    """
    leaves_wanted = row_count // ROWS_PER_LEAF
    is_at_most_half_full = 2 * header.row_count <= header.leaf_count * ROWS_PER_LEAF
    if is_at_most_half_full:  # otherwise each split would read many rows
        inserted_rows = row_count - header.row_count
        presplit_limit = header.leaf_count + inserted_rows // PRESPLIT_ROWS_PER_LEAF
        leaves_expected = expected_count // ROWS_PER_LEAF
        leaves_wanted = max(leaves_wanted, min(leaves_expected, presplit_limit))
    splits_wanted = max(leaves_wanted - header.leaf_count, 0)
    splits_left_in_level = (1 << header.depth) - header.split_count
    return min(splits_wanted, splits_left_in_level)


def split_leaves(
    parents: LeafTotals, lower_halves: LeafTotals, depth: int, hash_deltas: Iterable[HashDelta]
) -> list[LeafDelta]:
    """Return (number, sum, row count) for both halves of each of ``parents``, with the batch applied.

    The parents have prefixes of ``depth`` bits. ``lower_halves`` comes from their stored rows, and each upper
    half is the rest. New leaves start at zero, so their totals also serve as their deltas.
    """
    sums: dict[int, int] = {}
    row_counts: dict[int, int] = {}
    for parent, (parent_sum, parent_rows) in parents.items():
        lower, upper = 2 * parent, 2 * parent + 1
        sums[lower], row_counts[lower] = lower_halves[parent]
        sums[upper] = parent_sum - sums[lower]
        row_counts[upper] = parent_rows - row_counts[lower]
    # Add the batch, which is not stored yet.
    for hash_, sum_delta, row_delta in hash_deltas:
        leaf = hash_ >> (HASH_BITS - (depth + 1))
        if leaf in sums:
            sums[leaf] += sum_delta
            row_counts[leaf] += row_delta
    return [(leaf, sums[leaf], row_counts[leaf]) for leaf in sums]
