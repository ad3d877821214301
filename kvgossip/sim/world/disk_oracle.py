"""The disk oracle: an independent record of what is durable on every simulated disk.

The invariant checkers use the oracle as ground truth, so it never queries a replica. It reads each batch as
the batch becomes durable, and thus always knows the durable rows and node clock of every node. A node clock
is the set of dots that a node has applied, and a disk *covers* a write if its node clock contains the write's
dot. The oracle also maps each dot to its write, and knows whether that write is durable on its *issuer*, the
node that created the dot.

When an operator replaces a disk (``replace``), writes that no other disk covers are *erased*: they were lost
through no fault of the store, so checkers stop expecting them.

The oracle remembers tombstones that nodes have garbage-collected. Most checkers treat them as still present
(``with_collected``), because deleted data must stay deleted.

A *register* is a ``kv`` (last-write-wins) or ``mv`` (multi-value) key. Everything else, such as counters,
sets and version history, is a *non-register* and is tracked separately.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.encoding.entries import decode_clock, decode_entry
from kvgossip.model.ids import Key, ReplicaId, is_history
from kvgossip.sim.world.counter_operations import is_non_register
from kvgossip.sim.world.disk_view import DiskView, DiskWrite, writes_in
from kvgossip.sim.world.history import ClientWrite
from kvgossip.sim.world.lww_order import contains_or_supersedes
from kvgossip.sim.world.registers import Register, as_register, merge_registers
from kvgossip.store.interface import Batch

CLOCK_RECORD, REST_RECORD = "clock", "clock-rest"
"""Metadata keys of the two parts of the node clock: recently changed writers, and the rest."""
NEVER_MS = 1 << 60
"""A time so far in the future that every value with a TTL has expired by then."""
UNINDEXED_RECORD = "unindexed"
"""Metadata key that records which rows a node has not indexed yet.

A node that rebuilds its node clock after data loss does so while it indexes its rows.
"""
HINT_RECORD = "clock-correction"
"""Metadata key of the offset that a node last added to its wrong wall clock, saved for its next start."""


class RowChange(NamedTuple):
    """A register row before and after a batch, in two forms.

    ``replaced`` and ``written`` are the entries exactly as stored. ``old`` and ``new`` are the same entries
    merged with the key's garbage-collected tombstones, as if GC had never removed those.
    """

    key: Key
    old: Register | None
    new: Register
    replaced: Register | None
    written: Register


class Removal(NamedTuple):
    """A row that was physically removed."""

    key: Key
    old: Register


class DurableBatch(NamedTuple):
    """The changes that one batch made to one disk."""

    node: str
    changes: list[RowChange]
    removals: list[Removal]
    old_clock: NodeClock
    new_clock: NodeClock
    history: Sequence[tuple[Key, LwwRegister | None]] = ()
    """The version-history rows that were written, or removed (None)."""


class DiskOracle:
    """Tracks the contents of each node's disk, and every durable write by its dot."""

    def __init__(self) -> None:
        self.zones: dict[str, str] = {}
        """The zone of each node; empty in a run without zones."""
        self.disks: dict[str, DiskView] = {}
        self.writes: dict[Dot, DiskWrite] = {}
        """Each write as it first became durable on the node that issued it."""
        self.erased: set[Dot] = set()
        """Dots that were lost with a disk, and that no node clock has to cover."""
        self.foreign_nodes: set[str] = set()
        """Nodes that are currently outside the cluster under test (``sim/faults/operator.py``).

        A fault stops a node and starts an unrelated cluster at its address, to test that the two clusters
        share no data.
        """
        self.foreign_writers: set[ReplicaId] = set()
        """The ids under which other clusters write."""
        self.undecided: set[str] = set()
        """Foreign nodes that know nodes of both clusters, and may legitimately join either."""
        self.undecided_writers: set[ReplicaId] = set()
        """The writer IDs of ``undecided`` nodes, whose writes may appear in either cluster."""
        self.collected_tombstones: dict[Key, Register] = {}
        """The merge of all garbage-collected tombstones of each key."""
        self._removed: dict[Key, list[tuple[Register, NodeClock]]] = {}
        """Each key's collected tombstones, in order of first removal.

        Each comes with the union of the node clocks of the nodes that removed it, for ``was_unseen_at_gc``.
        """
        self._by_key: dict[Key, list[DiskWrite]] = {}
        self._writers: dict[ReplicaId, str] = {}
        """Maps each writer ID to the first node that used it."""
        self._issued = NodeClock()
        """Every dot that was ever durable at its issuer."""
        self._entries: dict[tuple[Key, bytes], Register] = {}
        self.counter_stamps: dict[Dot, Stamp] = {}
        """The timestamps of PUTs and DELETEs on non-register keys."""
        self.collected: dict[Key, list[tuple[Entry, NodeClock]]] = {}
        """Each collected row of a non-register key, with its disk's node clock before the removal."""

    def add_node(self, node: str, disk: DiskView | None = None) -> None:
        """Register a new node. ``disk``: what its disk holds, from ``copy_disk``; None if it is empty."""
        self.disks[node] = disk or DiskView()

    def record_writer(self, writer: ReplicaId, node: str) -> None:
        """Record that ``node`` issues dots under the ID ``writer``."""
        self._writers.setdefault(writer, node)
        if node in self.undecided:
            self.undecided_writers.add(writer)
        elif node in self.foreign_nodes:
            self.foreign_writers.add(writer)

    def is_issuer(self, node: str, writer: ReplicaId) -> bool:
        """True if ``node`` was the first to issue dots under the id ``writer``."""
        return self._writers.get(writer) == node

    def decode(self, key: Key, data: bytes) -> Register:
        """Decode an entry. The result is cached, because many nodes store the same bytes."""
        entry = self._entries.get((key, data))
        if entry is None:
            entry = self._entries[key, data] = as_register(decode_entry(key, data))
        return entry

    def apply(self, node: str, batch: Batch) -> DurableBatch:
        """Record that ``batch`` has become durable on ``node``, and return its changes."""
        disk = self.disks[node]
        changes, removals, history = [], [], []
        for change in batch.changes:
            # The Merkle root is the sum of all row digests, so it can be updated row by row.
            disk.root = (disk.root + (change.digest or 0) - (change.old_digest or 0)) & DIGEST_MASK
            if is_non_register(change.key):
                self._apply_non_register(disk, change.key, change.data, change.digest)
                if is_history(change.key):
                    row = disk.non_registers.get(change.key)
                    history.append((change.key, row if isinstance(row, LwwRegister) else None))
                    disk.row_digests[change.key] = change.digest or 0
                continue
            if change.data is None or change.digest is None:
                removals.append(Removal(change.key, disk.rows.pop(change.key)))
                del disk.row_digests[change.key]
                continue
            new, old = self.decode(change.key, change.data), disk.rows.get(change.key)
            changes.append(
                RowChange(
                    change.key,
                    self.with_collected(change.key, old),
                    self.with_collected(change.key, new) or new,
                    old,
                    new,
                )
            )
            disk.rows[change.key] = new
            disk.digests.add((change.key, change.digest))
            disk.row_digests[change.key] = change.digest
            for write in writes_in(change.key, new):
                if write.dot not in self.writes and self.is_issuer(node, write.dot.writer):
                    self.writes[write.dot] = write
                    self._by_key.setdefault(change.key, []).append(write)
        disk.roots.add(disk.root)
        old_clock = disk.clock
        data = batch.meta.get(CLOCK_RECORD)
        # A batch that changes the node clock may leave its rarely changed part (``REST_RECORD``) as it is.
        if data is not None:
            rest = batch.meta.get(REST_RECORD)
            disk.clock_rest = disk.clock_rest if rest is None else decode_clock(rest)
            disk.clock = combine_clock_records(disk.clock_rest, decode_clock(data))
            own = {w: intervals for w, intervals in disk.clock.ranges.items() if self.is_issuer(node, w)}
            self._issued = self._issued.join(NodeClock(own))
        # None means that the batch deletes the record: all rows are indexed, so the clock covers them again.
        if batch.meta.get(UNINDEXED_RECORD, b"") is None:
            disk.is_rebuilding_clock = False
        if HINT_RECORD in batch.meta:
            disk.has_clock_hint = batch.meta[HINT_RECORD] is not None
        for removal in removals:
            self._record_collected(removal, disk.clock)
        return DurableBatch(node, changes, removals, old_clock, disk.clock, history)

    def _apply_non_register(self, disk: DiskView, key: Key, data: bytes | None, digest: int | None) -> None:
        """Store a non-register row, or record its garbage collection if ``data`` is None."""
        if data is None or digest is None:
            removed = disk.non_registers.pop(key)
            disk.collected[key] = (*disk.collected.get(key, ()), removed)
            self.collected.setdefault(key, []).append((removed, disk.clock))
            return
        entry = disk.non_registers[key] = decode_entry(key, data)
        disk.digests.add((key, digest))
        # Record the timestamps of the row's PUTs and DELETEs. ``as_counter`` presents any row as increments
        # plus an optional register, which holds those writes. The TTL row of a set or map has no register.
        if not isinstance(entry, CollectionExpiry):
            register = as_counter(entry).register
            written = (
                (register,)
                if isinstance(register, LwwRegister)
                else ()
                if register is None
                else register.siblings
            )
            self.counter_stamps.update((write.dot, write.stamp) for write in written)

    def _record_collected(self, removal: Removal, seen: NodeClock) -> None:
        """Remember a removed row as a tombstone. ``seen`` is the clock of the node that removed it."""
        key, old = (
            removal.key,
            removal.old.after_expiry(NEVER_MS),
        )  # ``LiveValuesStay`` checks that it had expired
        if old.is_tombstone:
            self.collected_tombstones[key] = merge_registers(self.collected_tombstones.get(key), old)
            removed = self._removed.setdefault(key, [])
            clocks = [clock for tombstone, clock in removed if tombstone == old]
            if clocks:
                removed[removed.index((old, clocks[0]))] = old, clocks[0].join(seen)
            else:
                removed.append((old, seen))

    # -- queries

    def with_collected(self, key: Key, entry: Register | None) -> Register | None:
        """Return ``entry`` merged with the garbage-collected tombstones of its key."""
        collected = self.collected_tombstones.get(key)
        return (
            entry if collected is None else collected if entry is None else merge_registers(entry, collected)
        )

    def is_collected(self, key: Key, entry: Register) -> bool:
        """Return True if this tombstone, or a later one of the same key, was garbage-collected."""
        collected = self.collected_tombstones.get(key)
        return collected is not None and merge_registers(collected, entry) is collected

    def row(self, node: str, key: Key) -> Register | None:
        """Return the durable entry of ``key`` on ``node``, merged with collected tombstones."""
        return self.with_collected(key, self.disks[node].rows.get(key))

    def is_missing(self, node: str, key: Key) -> bool:
        """Return True if ``node`` has no durable row for ``key``, and none was ever collected."""
        if is_non_register(key):
            return key not in self.disks[node].non_registers and key not in self.collected
        return self.row(node, key) is None

    def was_unseen_at_gc(self, dot: Dot, earlier: DiskWrite) -> bool:
        """Return True if ``earlier`` was deleted and garbage-collected by nodes that had not seen ``dot``.

        For example, node A accepts the write ``dot`` during a partition and is removed from the cluster. The
        other nodes delete the key and collect the tombstone. When A returns, they cannot distinguish its
        write from a new one. The write therefore counts as later than ``earlier``, regardless of timestamps.
        """
        for tombstone, seen in self._removed.get(earlier.key, ()):
            if contains_or_supersedes(tombstone, earlier.dot, earlier.stamp, earlier.value):
                return not seen.covers(dot)  # the first tombstone that superseded it decides
        return False

    def expired_value(self, write: DiskWrite) -> Value | None:
        """If ``write`` is the tombstone of an expired value, return that value."""
        value = self._stripped_value(write)
        return value if value is not None and value.expires_ms else None

    def is_recreated_tombstone(self, write: DiskWrite) -> bool:
        """Return True if ``write`` is a tombstone that stands in for an already collected delete.

        Suppose that node A has collected a key's tombstone, and then fetches the deleted value from node B,
        which missed the delete. A turns that value into a tombstone with the value's own dot
        (``model/gc/resurrection.py``).
        """
        value = self._stripped_value(write)
        return value is not None and any(
            contains_or_supersedes(tombstone, write.dot, write.stamp, value)
            for tombstone, _ in self._removed.get(write.key, ())
        )

    def _stripped_value(self, write: DiskWrite) -> Value | None:
        """The value with which ``write`` was issued, if ``write`` no longer has it.

        Expiry turns a value into a tombstone with the same dot and timestamp, and so does recreating a
        collected delete. For any other write, the result is None.
        """
        issued = self.writes.get(write.dot)
        if write.value is not None or issued is None:
            return None
        return issued.value if (issued.key, issued.stamp) == (write.key, write.stamp) else None

    def was_durable(self, dot: Dot) -> bool:
        """True if ``dot`` was ever durable at the node that issued it."""
        return self._issued.covers(dot)

    def is_local(self, durable: DurableBatch, dot: Dot) -> bool:
        """True if the node of this batch issued ``dot`` itself, in this batch."""
        return self.is_issuer(durable.node, dot.writer) and not durable.old_clock.covers(dot)

    def of_key(self, key: Key) -> list[DiskWrite]:
        """Every write of ``key`` that was ever durable."""
        return self._by_key.get(key, [])

    def missing(self, clock: NodeClock) -> list[Dot]:
        """Return the dots that ``clock`` lacks, among those that became durable and were not erased."""
        return [dot for dot in newly_covered_dots(clock, self._issued) if dot not in self.erased]

    # -- disk replacement

    def copy_disk(self, node: str) -> DiskView:
        """Return a snapshot of the node's disk, for a backup or a clone."""
        return self.disks[node].copy()

    def replace(self, node: str, disk: DiskView | None) -> None:
        """Replace the node's disk with a snapshot from ``copy_disk``, or with an empty disk."""
        old, self.disks[node] = self.disks[node], disk or DiskView()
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
        """Mark each of ``dots`` as erased, unless the node clock of some disk covers it."""
        clocks = [disk.clock for disk in self.disks.values()]
        self.erased |= {dot for dot in dots if not any(clock.covers(dot) for clock in clocks)}

    def is_stored(self, operation: ClientWrite) -> bool:
        """Return True if some disk has the effect of an acknowledged operation."""
        return any(disk.clock.covers(operation.dot) for disk in self.disks.values())


def combine_clock_records(rest: NodeClock, changed: NodeClock) -> NodeClock:
    """Assemble a node clock from its two metadata records."""
    return NodeClock({**rest.ranges, **changed.ranges})


def newly_covered_dots(old: NodeClock, new: NodeClock) -> list[Dot]:
    """The dots that ``new`` covers and ``old`` does not.

    A node clock stores each writer's counters as sorted, inclusive intervals. This subtracts the intervals of
    ``old`` from those of ``new``.
    """
    dots = []
    for replica in sorted(new.ranges):
        ranges = old.ranges.get(replica, ())
        for first, last in new.ranges[replica]:
            counter = first
            for low, high in ranges:
                if high < counter:
                    continue
                dots += [Dot(replica, c) for c in range(counter, min(low, last + 1))]
                counter = max(counter, high + 1)
                if counter > last:
                    break
            dots += [Dot(replica, c) for c in range(counter, last + 1)]
    return dots
