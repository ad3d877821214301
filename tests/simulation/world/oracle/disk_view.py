"""The disk oracle's model of a single disk, and of the writes stored on it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key, is_history
from kvgossip.store.interface import CommitBatch
from tests.simulation.world.registers import Register

CLOCK_RECORD, IDLE_WRITERS_RECORD = "clock", "clock-rest"
"""Metadata keys of the two parts of the node clock: recently changed writers, and the rest."""
UNINDEXED_RECORD = "unindexed"
"""Metadata key that records which rows a node has not indexed yet.

A node that rebuilds its node clock after data loss does so while it indexes its rows.
"""
GC_HORIZON_RECORD = "frontier"
"""Metadata key of the GC horizon that is in effect on a node."""
LATEST_HORIZON_RECORD = "frontier-heard"
"""Metadata key of the latest GC horizon that a node has heard of."""
CORRECTION_RECORD = "clock-correction"
"""Metadata key of the offset that a node last added to its wrong wall clock, saved for its next start."""


class DiskWrite(NamedTuple):
    """The write that a dot identifies.

    ``version_vector`` comes from the row that first made the write durable. It is None for a ``kv`` key.
    """

    dot: Dot
    key: Key
    timestamp: Timestamp
    value: Value | None
    version_vector: VersionVector | None

    def same_as(self, other: DiskWrite) -> bool:
        """True if both are the same write. False means that one dot names two writes."""
        # Ignore ``version_vector``, which belongs to the whole row and grows with later merges.
        return (self.dot, self.key, self.timestamp, self.value) == (
            other.dot,
            other.key,
            other.timestamp,
            other.value,
        )


@dataclass(slots=True)
class DiskView:
    """The current contents of a disk, and the digests of everything that was ever durable on it."""

    rows: dict[Key, Register] = field(default_factory=dict)
    non_registers: dict[Key, Entry] = field(default_factory=dict)
    collected: dict[Key, tuple[Entry, ...]] = field(default_factory=dict)
    """The non-register rows that were garbage-collected on this disk."""
    clock: NodeClock = field(default_factory=NodeClock)
    clock_rest: NodeClock = field(default_factory=NodeClock)
    """The rarely rewritten part of the node clock (``replica/writes/metadata.py``)."""
    past_digests: set[tuple[Key, int]] = field(default_factory=set)
    """The digest of every row that was ever durable on this disk."""
    row_digests: dict[Key, int] = field(default_factory=dict)
    root: int = 0
    """The current Merkle root, which is the sum of all row digests."""
    past_roots: set[int] = field(default_factory=lambda: {0})
    """The Merkle root of every state that was ever durable on this disk."""
    acked: set[int] = field(default_factory=set)
    """The client writes, by ``ClientWrite.number``, that this disk must still have after a restart.

    They were acknowledged on this disk, or on the disk from which it was copied.
    """
    gc_horizon: GcHorizon = INITIAL_HORIZON
    latest_horizon: GcHorizon = INITIAL_HORIZON
    """Later than ``gc_horizon`` while the node is behind."""
    is_rebuilding_clock: bool = False
    """True during the rebuild after data loss, when the clock may not yet cover all stored rows."""
    has_saved_clock_correction: bool = False

    def all_keys(self) -> set[Key]:
        return {*self.rows, *self.non_registers}

    def history_keys(self) -> list[Key]:
        return [key for key in self.non_registers if is_history(key)]

    def history_row(self, key: Key) -> LwwRegister | None:
        row = self.non_registers.get(key)
        return row if isinstance(row, LwwRegister) else None

    def row(self, key: Key) -> Entry | None:
        return self.rows[key] if key in self.rows else self.non_registers.get(key)

    def has_row(self, key: Key) -> bool:
        return key in self.rows or key in self.non_registers

    def apply_digests(self, batch: CommitBatch) -> None:
        for change in batch.changes:
            self.root = (self.root + (change.digest or 0) - (change.old_digest or 0)) & DIGEST_MASK
            if change.data is None or change.digest is None:
                self.row_digests.pop(change.key, None)
                continue
            self.past_digests.add((change.key, change.digest))
            self.row_digests[change.key] = change.digest
        self.past_roots.add(self.root)

    def apply_metadata(self, meta: Mapping[str, bytes | None]) -> None:
        """Apply the metadata of a durable batch, in which None deletes a key."""
        changed_part, rest_part = meta.get(CLOCK_RECORD), meta.get(IDLE_WRITERS_RECORD)
        if changed_part is not None:
            if rest_part is not None:
                self.clock_rest = decode_clock(rest_part)
            self.clock = combine_clock_records(self.clock_rest, decode_clock(changed_part))
        are_all_rows_indexed = UNINDEXED_RECORD in meta and meta[UNINDEXED_RECORD] is None
        if are_all_rows_indexed:
            self.is_rebuilding_clock = False
        if encoded_horizon := meta.get(GC_HORIZON_RECORD):
            self.gc_horizon = GcHorizon.decode(encoded_horizon)
        if encoded_horizon := meta.get(LATEST_HORIZON_RECORD):
            self.latest_horizon = GcHorizon.decode(encoded_horizon)
        if self.latest_horizon.id < self.gc_horizon.id:
            self.latest_horizon = self.gc_horizon
        if CORRECTION_RECORD in meta:
            self.has_saved_clock_correction = meta[CORRECTION_RECORD] is not None

    def drop_rows(self, keys: Iterable[Key]) -> None:
        """Model disk damage: drop the rows of ``keys``, and reduce the node clock to the surviving rows."""
        for key in keys:
            if key in self.rows:
                del self.rows[key]
            else:
                del self.non_registers[key]
            self.root = (self.root - self.row_digests.pop(key)) & DIGEST_MASK
        self.past_roots.add(self.root)
        surviving: list[Entry] = [*self.rows.values(), *self.non_registers.values()]
        self.clock = NodeClock().with_dots([dot for row in surviving for dot in row.known_dots()])
        self.acked.clear()

    def reset_node_clock(self) -> None:
        """Clear the node clock, which the node then rebuilds from its rows."""
        self.clock = self.clock_rest = NodeClock()
        self.is_rebuilding_clock = True

    def copy(self) -> DiskView:
        return replace(
            self,
            rows=dict(self.rows),
            non_registers=dict(self.non_registers),
            collected=dict(self.collected),
            past_digests=set(self.past_digests),
            row_digests=dict(self.row_digests),
            past_roots=set(self.past_roots),
            acked=set(self.acked),
        )


def writes_in(key: Key, entry: Register) -> list[DiskWrite]:
    if isinstance(entry, LwwRegister):
        return [DiskWrite(entry.dot, key, entry.timestamp, entry.value, None)]
    return [DiskWrite(s.dot, key, s.timestamp, s.value, entry.version_vector) for s in entry.siblings]


def combine_clock_records(rest: NodeClock, changed: NodeClock) -> NodeClock:
    return NodeClock({**rest.ranges, **changed.ranges})
