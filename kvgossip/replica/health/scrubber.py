"""The background scrubber, which checks all stored rows over and over.

A scrub consists of two scans, each of which takes one small step every ``recount_interval_ms`` (settings and
metrics call a scrub a *recount*). ``TreeCheck`` verifies the Merkle tree against the rows, and
``EntryCensus`` counts keys, tombstones and siblings. Once both have finished, the scrubber pauses for
``recount_pause_ms`` and starts again.
"""

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import CLIENT_KINDS, Key, is_element
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.status import EntryCounts
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import HASH_MAX, Store
from kvgossip.store.merkle_tree import LeafCorrection, hash_range


class Scrubber(Component):
    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        admission: Admission,
        effects: EffectQueue,
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        self._group_commit = group_commit
        self._admission = admission
        self._tuning = tuning
        self._next_ms = now_ms + tuning.recount_interval_ms
        self.tree_check = TreeCheck(store, group_commit, effects)
        self.census = EntryCensus(store, effects)
        self.completed_count = 0

    def handle_timer(self, now: Now) -> None:
        """Run a step if one is due. Count and log the problems that it finds, and stage corrections."""
        now_ms = now.monotonic_ms
        # Admission is closed after a fatal disk error, when no correction could be committed.
        if self._admission.is_closed or now_ms < self._next_ms:
            return
        self._next_ms = now_ms + self._tuning.recount_interval_ms
        # Wait for pending corrections to commit, or the same mismatch could be corrected twice.
        if self._group_commit.has_leaf_corrections:
            return
        self.tree_check.step()
        self.census.step()
        # Rows from a snapshot or an earlier release may have timestamps that the HLC has never been shown.
        hlc, latest = self._group_commit.hlc, self.census.latest_element_timestamp
        if latest > hlc.latest_ahead and hlc.is_ahead(latest, now):
            hlc.record_ahead(latest)
        if self.tree_check.is_done and self.census.is_done:
            self.completed_count += 1
            self._next_ms = now_ms + self._tuning.recount_pause_ms
            self.tree_check.restart()
            self.census.restart()

    def next_deadline_ms(self) -> int | None:
        return None if self._admission.is_closed else self._next_ms

    def check_invariants(self) -> None:
        is_active = not (self.tree_check.is_done and self.census.is_done)
        assert is_active, "the next scrub was not started"
        self.census.check_invariants()


# -- the tree check


STEP_ROWS = 256
STEP_LEAVES = 64
ROWS_MAX = 8_192
"""The most rows that a step reads; leaves beyond that are skipped.

This is rarely reached, because a leaf is split when it has too many rows. It exceeds 64 rows only while the
tree is growing.
"""


class _Leaf(NamedTuple):
    """A leaf's inclusive range of key hashes, and what the tree stores for it."""

    first_hash: int
    last_hash: int
    row_count: int
    digest_sum: int


class TreeCheck:
    """Verifies the leaves of the Merkle tree against the stored rows, and corrects those that differ.

    Writes update a leaf's row count and digest sum incrementally, so an error would otherwise persist.

    Each step recomputes a few leaves from their rows. The comparison is consistent, because the tree and the
    rows change only when a commit becomes visible, and a leaf is checked within one step. A correction is
    committed like a write, which also fixes the persisted tree. It is a delta, such as "one more row", so
    writes between the step and its commit do no harm.
    """

    def __init__(self, store: Store, group_commit: GroupCommit, effects: EffectQueue) -> None:
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self.mismatch_count = 0
        self._next_hash = 0

    @property
    def is_done(self) -> bool:
        return self._next_hash > HASH_MAX

    def restart(self) -> None:
        self._next_hash = 0

    def step(self) -> None:
        leaves: list[_Leaf] = []
        row_count = 0
        while not self.is_done and len(leaves) < STEP_LEAVES and row_count < STEP_ROWS:
            leaf = self._leaf_at(self._next_hash)
            leaves.append(leaf)
            row_count += leaf.row_count
            self._next_hash = leaf.last_hash + 1
        if leaves:
            self._verify_leaves(leaves)

    def _leaf_at(self, key_hash: int) -> _Leaf:
        prefix, bits = self._store.tree.leaf_at(key_hash)
        first_hash, last_hash = hash_range(prefix, bits)
        stored = self._store.tree.fingerprint(prefix, bits)
        return _Leaf(first_hash, last_hash, stored.row_count, stored.sum)

    def _verify_leaves(self, leaves: Sequence[_Leaf]) -> None:
        """Compare adjacent leaves with their rows.

        A single scan reads all the rows, because each separate scan might have to skip many deleted rows. If
        it hits a corrupt row, the leaves are retried singly, so that the intact ones are still checked.
        """
        try:
            rows = self._store.scan_hashes(leaves[0].first_hash, leaves[-1].last_hash, rows_max=ROWS_MAX)
        except CorruptRowError as error:
            if len(leaves) == 1:
                self._effects.log_corrupt_row(error)
            else:
                for leaf in leaves:
                    self._verify_leaves([leaf])
            return
        if len(rows) == ROWS_MAX:  # the scan was cut short, so keep only the leaves that it read in full
            leaves = [leaf for leaf in leaves if leaf.last_hash < rows[-1].hash]
        for leaf in leaves:
            start = bisect_left(rows, leaf.first_hash, key=attrgetter("hash"))
            end = bisect_left(rows, leaf.last_hash + 1, key=attrgetter("hash"))
            self._correct_if_wrong(leaf, [row.digest for row in rows[start:end]])

    def _correct_if_wrong(self, leaf: _Leaf, digests: list[int]) -> None:
        sum_delta = (sum(digests) - leaf.digest_sum) & DIGEST_MASK
        row_delta = len(digests) - leaf.row_count
        if sum_delta == 0 and row_delta == 0:
            return
        # The leaf is identified by its last hash. If it splits before the commit, the upper half inherits
        # that hash. It also inherits the error, being computed as the old leaf minus the lower half's rows.
        self._group_commit.stage_leaf_correction(LeafCorrection(leaf.last_hash, sum_delta, row_delta))
        self.mismatch_count += 1
        self._effects.log(
            "tree-mended", range=f"{leaf.first_hash:016x}-{leaf.last_hash:016x}", rows=row_delta
        )


# -- the census


CENSUS_STEP_ROWS = 256
STEP_BYTES = 256 << 10
_FIRST_INTERNAL_KEY = Key(bytes([max(CLIENT_KINDS) + 1]))
"""Internal rows, such as history, sort after all client kinds."""


class EntryCensus:
    """Counts the stored keys, tombstones and siblings. The Merkle tree knows only the number of rows.

    The scan decodes every row, so it also finds corrupt ones before a client reads them.
    """

    def __init__(self, store: Store, effects: EffectQueue) -> None:
        self._store = store
        self._effects = effects
        self._next_key = Key(b"")
        self._partial_counts = EntryCounts()
        self.is_done = False
        self.entry_counts: EntryCounts | None = None
        """The result of the last pass. None before the first, or if a corrupt row ended it."""
        self.latest_element_timestamp = TIMESTAMP_ZERO

    def restart(self) -> None:
        self._next_key = Key(b"")
        self.is_done = False

    def step(self) -> None:
        if self.is_done:
            return
        try:
            rows = self._store.scan(self._next_key, None, rows_max=CENSUS_STEP_ROWS, bytes_max=STEP_BYTES)
            for row in rows:
                entry = decode_entry(row.key, row.data)
                self._partial_counts = _count_entry(self._partial_counts, row.key, entry)
                if is_element(row.key):
                    self.latest_element_timestamp = max(self.latest_element_timestamp, entry.last_timestamp)
        except (CorruptRowError, EncodingError) as error:
            self._finish(result=None)
            self._effects.log_corrupt_row(error)
            return
        if rows:
            self._next_key = Key(rows[-1].key + b"\0")
        else:
            self._finish(self._partial_counts)

    def estimate_key_count(self) -> int:
        """Return the number of keys and collection elements that the last scan counted.

        Without a finished scan, use the tree's row count. If that would include internal rows, such as
        history, use the count of the running scan instead.
        """
        if self.entry_counts is not None:
            return self.entry_counts.key_count
        with suppress(CorruptRowError):  # the scan will report it
            if not self._store.scan(_FIRST_INTERNAL_KEY, None, rows_max=1, bytes_max=1):
                return self._store.tree.root.row_count
        return self._partial_counts.key_count

    def check_invariants(self) -> None:
        assert not self.is_done or self._partial_counts == EntryCounts(), "the partial counts were not reset"

    def _finish(self, result: EntryCounts | None) -> None:
        self.is_done = True
        self.entry_counts = result
        self._partial_counts = EntryCounts()


def _count_entry(counts: EntryCounts, key: Key, entry: Entry) -> EntryCounts:
    if isinstance(entry, CollectionExpiry) or key[0] not in CLIENT_KINDS:
        return counts  # an internal row
    if isinstance(entry, MvRegister):
        value_count = sum(sibling.value is not None for sibling in entry.siblings)
    else:
        value_count = 0 if entry.is_tombstone else 1
    if not value_count:
        return replace(counts, tombstone_count=counts.tombstone_count + 1)
    siblings = value_count if value_count > 1 else 0  # a lone value is not a sibling
    return EntryCounts(counts.key_count + 1, counts.tombstone_count, counts.sibling_count + siblings)
