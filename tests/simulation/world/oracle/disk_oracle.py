"""The disk oracle: an independent record of what is durable on every simulated disk.

The oracle never queries a replica. Instead, the simulated disks pass it each batch as the batch becomes
durable (``apply``).

Here, *registers* are the clients' last-write-wins and multi-value keys, which are tracked write by write. All
other rows (counters, sets, maps and version history) are *non-registers*, and have their own checkers.

When an operator replaces a disk, a write is *erased* if no other disk's node clock covers it at that moment.
It is no longer expected, although it may reappear from a backup or a frame in transit. Every other write must
survive. Exempting nodes with replaced disks altogether would hide real bugs.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, ReplicaId, is_history
from kvgossip.store.interface import CommitBatch
from tests.simulation.world.history import ClientWrite, is_non_register
from tests.simulation.world.oracle.clock_difference import newly_covered_dots
from tests.simulation.world.oracle.disk_view import CLOCK_RECORD, DiskView, DiskWrite, writes_in
from tests.simulation.world.oracle.foreign_cluster import ForeignCluster
from tests.simulation.world.oracle.gc_log import GcLog
from tests.simulation.world.registers import Register, as_register, merge_registers


class RowChange(NamedTuple):
    """A register row before and after a batch, as stored and as a logical row."""

    key: Key
    logical_before: Register | None
    logical_after: Register
    stored_before: Register | None
    stored_after: Register


class Removal(NamedTuple):
    """A row that was physically removed."""

    key: Key
    old: Register
    collected_earlier: Register | None
    """The merged tombstones of this key that any node had collected before this removal."""


class DurableBatch(NamedTuple):
    """The changes that one batch made to one disk."""

    node: str
    changes: list[RowChange]
    removals: list[Removal]
    old_clock: NodeClock
    new_clock: NodeClock
    history_rows: Sequence[tuple[Key, LwwRegister | None]] = ()
    """The version-history rows that were written, or removed (None). They are encoded as LWW registers."""
    keys: Sequence[Key] = ()
    """The keys of all rows that were written or removed, of any type."""
    removed_rows: Sequence[tuple[Key, Entry]] = ()
    """The rows of any type that were removed."""


class DiskOracle:
    def __init__(self, *, tracks_registers: bool = True) -> None:
        """Without ``tracks_registers``, every row is a non-register, so a client may increment any key."""
        self._tracks_registers = tracks_registers
        self.zones: dict[str, str] = {}
        """The zone of each node; empty in a run without zones."""
        self.disks: dict[str, DiskView] = {}
        self.writes: dict[Dot, DiskWrite] = {}
        """Each write as it first became durable on the node that issued it."""
        self.erased: set[Dot] = set()
        self.foreign = ForeignCluster()
        self.gc_log = GcLog(lambda: self._issued)
        self._writes_by_key: dict[Key, list[DiskWrite]] = {}
        self._node_by_writer: dict[ReplicaId, str] = {}
        """Maps each writer ID to the first node that used it."""
        self._issued = NodeClock()
        """Every dot that was ever durable at its issuer."""
        self._decode_cache: dict[tuple[Key, bytes], Register] = {}
        self.non_register_stamps: dict[Dot, Timestamp] = {}
        """The timestamps of PUTs and DELETEs on non-register keys."""

    def add_node(self, node: str, disk: DiskView | None = None) -> None:
        """Register a new node. ``disk``: what its disk holds, from ``copy_disk``; None if it is empty."""
        self.disks[node] = disk or DiskView()

    def record_writer(self, writer: ReplicaId, node: str) -> None:
        self._node_by_writer.setdefault(writer, node)
        self.foreign.record_writer(writer, node)

    def is_issuer(self, node: str, writer: ReplicaId) -> bool:
        """True if ``node`` was the first to issue dots under the id ``writer``."""
        return self._node_by_writer.get(writer) == node

    def decode(self, key: Key, data: bytes) -> Register:
        """Decode an entry. The result is cached, because many nodes store the same bytes."""
        entry = self._decode_cache.get((key, data))
        if entry is None:
            entry = self._decode_cache[key, data] = as_register(decode_entry(key, data))
        return entry

    def apply(self, node: str, batch: CommitBatch) -> DurableBatch:
        """Record that ``batch`` has become durable on ``node``, and return its changes."""
        disk = self.disks[node]
        changes, removals = [], []
        keys = [change.key for change in batch.changes]
        removed_rows = [(c.key, row) for c in batch.changes if c.data is None and (row := disk.row(c.key))]
        for change in batch.changes:
            key = change.key
            if is_non_register(key) or not self._tracks_registers:
                self._apply_non_register(disk, key, change.data)
            elif change.data is None:
                removals.append(Removal(key, disk.rows.pop(key), self.gc_log.collected_tombstone(key)))
            else:
                changes.append(self._store_register(node, key, change.data))
        history = [(row.key, disk.history_row(row.key)) for row in batch.changes if is_history(row.key)]
        disk.apply_digests(batch)

        old_clock = disk.clock
        disk.apply_metadata(batch.meta)
        if batch.meta.get(CLOCK_RECORD) is not None:
            self._note_issued_dots(node)
        for removal in removals:
            self.gc_log.add_register(removal.key, removal.old, disk.clock)
        changes = [self._account_for_coalesced_gc(disk, change) for change in changes]
        return DurableBatch(node, changes, removals, old_clock, disk.clock, history, keys, removed_rows)

    def _account_for_coalesced_gc(self, disk: DiskView, change: RowChange) -> RowChange:
        """Log an ``mv`` tombstone that was collected in the same batch that recreated its key.

        A batch has one change per key, so it shows no removal, only a row whose version vector starts over.
        That counts as GC only if the old row was a tombstone within the disk's GC horizon.
        """
        before, after = change.stored_before, change.stored_after
        if not isinstance(before, MvRegister) or not isinstance(after, MvRegister):
            return change
        is_collectable = before.is_tombstone and disk.gc_horizon.can_collect(before)
        if not is_collectable or after.version_vector.includes(before.version_vector):
            return change
        self.gc_log.add_register(change.key, before, disk.clock)
        return change._replace(logical_after=merge_registers(change.logical_after, before))

    def _store_register(self, node: str, key: Key, data: bytes) -> RowChange:
        disk = self.disks[node]
        before, after = disk.rows.get(key), self.decode(key, data)
        disk.rows[key] = after
        for write in writes_in(key, after):
            if write.dot not in self.writes and self.is_issuer(node, write.dot.writer):
                self.writes[write.dot] = write
                self._writes_by_key.setdefault(key, []).append(write)
        logical_before = self.gc_log.with_collected(key, before)
        logical_after = self.gc_log.with_collected(key, after)
        assert logical_after is not None
        return RowChange(key, logical_before, logical_after, before, after)

    def _note_issued_dots(self, node: str) -> None:
        ranges = self.disks[node].clock.ranges
        own_ranges = {writer: ranges[writer] for writer in ranges if self.is_issuer(node, writer)}
        self._issued = self._issued.join(NodeClock(own_ranges))

    def _apply_non_register(self, disk: DiskView, key: Key, data: bytes | None) -> None:
        """Store a non-register row, or record its garbage collection if ``data`` is None."""
        if data is None:
            removed = disk.non_registers.pop(key)
            disk.collected[key] = (*disk.collected.get(key, ()), removed)
            self.gc_log.add_non_register(key, removed, disk.clock)
            return
        entry = disk.non_registers[key] = decode_entry(key, data)
        self.non_register_stamps.update(_put_and_delete_stamps(entry))

    # -- queries

    def logical_row(self, node: str, key: Key) -> Register | None:
        return self.gc_log.with_collected(key, self.disks[node].rows.get(key))

    def is_missing(self, node: str, key: Key) -> bool:
        """Return True if ``node`` has no durable row for ``key``, and none was ever collected."""
        if is_non_register(key):
            return key not in self.disks[node].non_registers and key not in self.gc_log.non_registers
        return self.logical_row(node, key) is None

    def missing_keys(self, node: str, keys: Iterable[Key]) -> list[Key]:
        return sorted(key for key in keys if self.is_missing(node, key))

    def expired_value(self, write: DiskWrite) -> Value | None:
        """If ``write`` is the tombstone of an expired value, return that value."""
        value = self._value_before_tombstone(write)
        return value if value is not None and value.expires_ms else None

    def is_recreated_tombstone(self, write: DiskWrite) -> bool:
        """Return True if ``write`` is a tombstone that stands in for an already collected delete.

        Suppose that node A has collected a key's tombstone, and then fetches the deleted value from node B,
        which missed the delete. A turns that value into a tombstone with the value's own dot
        (``model/gc/resurrection.py``).
        """
        value = self._value_before_tombstone(write)
        return value is not None and self.gc_log.has_superseded(write._replace(value=value))

    def _value_before_tombstone(self, write: DiskWrite) -> Value | None:
        """The value with which ``write`` was issued, if ``write`` no longer has it.

        Expiry turns a value into a tombstone with the same dot and timestamp, and so does recreating a
        collected delete. For any other write, the result is None.
        """
        issued = self.writes.get(write.dot)
        if write.value is not None or issued is None:
            return None
        return issued.value if (issued.key, issued.timestamp) == (write.key, write.timestamp) else None

    def was_durable(self, dot: Dot) -> bool:
        """True if ``dot`` was ever durable at the node that issued it."""
        return self._issued.covers(dot)

    def is_issued_in(self, durable: DurableBatch, dot: Dot) -> bool:
        """True if the node of this batch issued ``dot`` itself, in this batch."""
        return self.is_issuer(durable.node, dot.writer) and not durable.old_clock.covers(dot)

    def of_key(self, key: Key) -> list[DiskWrite]:
        """Every write of ``key`` that was ever durable."""
        return self._writes_by_key.get(key, [])

    def missing(self, clock: NodeClock) -> list[Dot]:
        """Return the dots that ``clock`` lacks, among those that became durable and were not erased."""
        return [dot for dot in newly_covered_dots(clock, self._issued) if dot not in self.erased]

    # -- disk replacement

    def copy_disk(self, node: str) -> DiskView:
        """Return a snapshot of the node's disk, for a backup or a clone."""
        return self.disks[node].copy()

    def replace(self, node: str, disk: DiskView | None) -> None:
        """Replace the node's disk with a snapshot from ``copy_disk``, or with an empty disk."""
        old = self.disks[node]
        self.disks[node] = disk or DiskView()
        self._mark_erased(newly_covered_dots(self.disks[node].clock, old.clock))

    def reset_node_clock(self, node: str) -> None:
        """Record that a node rebuilds its node clock from its surviving rows.

        The rebuilt clock may omit some dots. They count as erased unless another disk covers them.
        """
        disk = self.disks[node]
        dots = newly_covered_dots(NodeClock(), disk.clock)
        disk.reset_node_clock()
        self._mark_erased(dots)

    def _mark_erased(self, dots: Iterable[Dot]) -> None:
        clocks = [disk.clock for disk in self.disks.values()]
        self.erased |= {dot for dot in dots if not any(clock.covers(dot) for clock in clocks)}

    def is_stored(self, operation: ClientWrite) -> bool:
        """Return True if some disk has the effect of an acknowledged operation."""
        return any(disk.clock.covers(operation.dot) for disk in self.disks.values())


def _put_and_delete_stamps(entry: Entry) -> dict[Dot, Timestamp]:
    """Return the timestamps of the PUTs and DELETEs in a non-register row."""
    if isinstance(entry, CollectionExpiry):  # only the TTL of a set or map
        return {}
    # Any other row can be viewed as a counter: zero or more increments on top of its PUTs and DELETEs.
    register = as_counter(entry).register
    if register is None:
        return {}
    if isinstance(register, LwwRegister):
        return {register.dot: register.timestamp}
    return {sibling.dot: sibling.timestamp for sibling in register.siblings}
