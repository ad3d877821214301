"""Verifies the leaves of the Merkle tree against the stored rows, and corrects those that differ.

A leaf covers a range of key hashes, and stores the number of its rows and the sum of their digests. Writes
update both incrementally, so an error would otherwise persist.

Each step recomputes a few leaves from their rows. The comparison is consistent, because the tree and the rows
change only when a commit becomes visible, and a leaf is checked within one step. A correction is committed
like a write, which also fixes the persisted tree. It is a delta, such as "one more row", so writes between
the step and its commit do no harm.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from kvgossip.errors import CorruptRowError
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.hash_ranges import hash_range
from kvgossip.store.interface import HASH_MAX, Store
from kvgossip.store.merkle_tree import LeafCorrection

STEP_ROWS = 256
STEP_LEAVES = 64
ROWS_MAX = 8_192
"""The most rows that a step reads; leaves beyond that are skipped.

This is rarely reached, because a leaf is split when it has too many rows. It exceeds 64 rows only while the
tree is growing.
"""


@dataclass(frozen=True, slots=True)
class LeafMismatch:
    """A leaf that did not match its rows, and was ``row_delta`` rows short. ``range`` is for the log."""

    range: str
    row_delta: int


class _Leaf(NamedTuple):
    """A leaf's inclusive range of key hashes, and what the tree stores for it."""

    first_hash: int
    last_hash: int
    row_count: int
    digest_sum: int


class TreeCheck:
    """Makes one pass over all leaves. Call ``step`` until ``is_done``, and ``restart`` for the next pass."""

    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self._store = store
        self._group_commit = group_commit
        self._next_hash = 0

    @property
    def is_done(self) -> bool:
        return self._next_hash > HASH_MAX

    def restart(self) -> None:
        self._next_hash = 0

    def step(self) -> list[LeafMismatch | CorruptRowError]:
        """Check the next leaves, and return the problems found."""
        leaves: list[_Leaf] = []
        row_count = 0
        while not self.is_done and len(leaves) < STEP_LEAVES and row_count < STEP_ROWS:
            leaf = self._leaf_at(self._next_hash)
            leaves.append(leaf)
            row_count += leaf.row_count
            self._next_hash = leaf.last_hash + 1
        return self._verify_leaves(leaves) if leaves else []

    def _leaf_at(self, key_hash: int) -> _Leaf:
        prefix, bits = self._store.tree.leaf_at(key_hash)
        first_hash, last_hash = hash_range(prefix, bits)
        stored = self._store.fingerprint(prefix, bits)
        return _Leaf(first_hash, last_hash, stored.row_count, stored.sum)

    def _verify_leaves(self, leaves: Sequence[_Leaf]) -> list[LeafMismatch | CorruptRowError]:
        """Compare adjacent leaves with their rows.

        A single scan reads all the rows, because each separate scan might have to skip many deleted rows. If
        it hits a corrupt row, the leaves are retried singly, so that the intact ones are still checked.
        """
        try:
            rows = self._store.scan_hashes(leaves[0].first_hash, leaves[-1].last_hash, rows_max=ROWS_MAX)
        except CorruptRowError as error:
            if len(leaves) == 1:
                return [error]
            return [problem for leaf in leaves for problem in self._verify_leaves([leaf])]
        if len(rows) == ROWS_MAX:  # the scan was cut short, so keep only the leaves that it read in full
            leaves = [leaf for leaf in leaves if leaf.last_hash < rows[-1].hash]
        problems: list[LeafMismatch | CorruptRowError] = []
        for leaf in leaves:
            start = bisect_left(rows, leaf.first_hash, key=attrgetter("hash"))
            end = bisect_left(rows, leaf.last_hash + 1, key=attrgetter("hash"))
            mismatch = self._correct_if_wrong(leaf, [row.digest for row in rows[start:end]])
            if mismatch is not None:
                problems.append(mismatch)
        return problems

    def _correct_if_wrong(self, leaf: _Leaf, digests: list[int]) -> LeafMismatch | None:
        sum_delta = (sum(digests) - leaf.digest_sum) & DIGEST_MASK
        row_delta = len(digests) - leaf.row_count
        if sum_delta == 0 and row_delta == 0:
            return None
        # The leaf is identified by its last hash. If it splits before the commit, the upper half inherits
        # that hash. It also inherits the error, being computed as the old leaf minus the lower half's rows.
        self._group_commit.stage_leaf_correction(LeafCorrection(leaf.last_hash, sum_delta, row_delta))
        return LeafMismatch(f"{leaf.first_hash:016x}-{leaf.last_hash:016x}", row_delta)
