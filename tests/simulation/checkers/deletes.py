"""Deleted values stay deleted (guarantee 3), and garbage collection removes nothing else."""

from collections import defaultdict

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import ClientWrite, History, WriteOutcome
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch
from tests.simulation.world.oracle.disk_view import DiskWrite, writes_in
from tests.simulation.world.registers import Register, contains_or_supersedes, entry_rank, kv_rank

SeenDeletes = defaultdict[tuple[str, Key], dict[int, ClientWrite]]
"""For each node and key, the acknowledged deletes that the node has applied, by operation number."""


class NoResurrection(Checker):
    """A value that an acknowledged delete covered never returns.

    A delete *covers* the older writes of a ``kv`` key, or the siblings in its causal context for an ``mv``
    key. Once a node has applied it, the node must never expose those values again, whatever happens to its
    rows. The checker therefore keeps its own record of each node's deletes. At the end, no node may have one.

    The exception is a value that only a forgotten node had when the tombstone was collected, which counts as
    a new write (``GcLog.was_unseen_at_gc``).
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._deletes_on_disk: SeenDeletes = defaultdict(dict)
        self._deletes_read: SeenDeletes = defaultdict(dict)
        """The deletes that reads have reflected. Reads may lag behind the disk, but must never regress."""

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            self._record_deletes(self._deletes_on_disk, durable.node, change.key, change.stored_after)
            self._check(self._deletes_on_disk, durable.node, change.key, change.stored_after)

    def on_acked(self, operation: ClientWrite) -> None:
        if operation.is_delete:  # its row became durable before this ack, so rescan the disks
            for node, disk in self._oracle.disks.items():
                row = disk.rows.get(operation.key)
                if row is not None:
                    self._record_deletes(self._deletes_on_disk, node, operation.key, row)

    def on_read(self, node: str, key: Key, entry: Register | None) -> None:
        if entry is not None:
            self._record_deletes(self._deletes_read, node, key, entry)
            self._check(self._deletes_read, node, key, entry)

    def on_disk_replaced(self, node: str) -> None:
        """Forget the node's deletes, because a backup or an empty disk may legitimately lack them."""
        for deletes in (self._deletes_on_disk, self._deletes_read):
            for owner, key in list(deletes):
                if owner == node:
                    del deletes[owner, key]

    def on_settled(self, states: list[NodeState]) -> None:
        for operation in self._history.acked():
            if not operation.is_delete:
                continue
            for state in states:
                entry = state.rows.get(operation.key)
                if entry is not None and self._has_deleted_value(operation, entry):
                    raise self.fail(f"at the end {state.node} shows {entry}, which {operation} had covered")

    def _record_deletes(self, deletes: SeenDeletes, node: str, key: Key, entry: Register) -> None:
        seen = deletes[node, key]
        for operation in self._history.deletes_of_key(key):
            is_new = operation.number not in seen and operation.outcome is WriteOutcome.ACKED
            if is_new and self._reflects(operation, entry):
                seen[operation.number] = operation

    def _check(self, deletes: SeenDeletes, node: str, key: Key, entry: Register) -> None:
        for operation in deletes[node, key].values():
            # A recorded delete stops counting as ``ACKED`` when the last disk that stored it is replaced.
            if operation.outcome is WriteOutcome.ACKED and self._has_deleted_value(operation, entry):
                raise self.fail(f"{node} applied {operation} and shows {entry} again")

    def _reflects(self, delete: ClientWrite, entry: Register) -> bool:
        """Return True if ``entry`` is this delete or a later state.

        For an ``mv`` key, covering the delete's dot is not enough. A client may read the tombstone on node A
        and then write to node B. Its causal context brings the dot to B before the delete itself arrives. The
        entry must therefore also have seen, and dropped, every value that the delete covered.
        """
        if isinstance(entry, LwwRegister):
            return entry_rank(entry) >= kv_rank(delete.dot, delete.timestamp, None)
        seen = entry.version_vector
        has_seen_all = seen.covers(delete.dot) and seen.includes(_covered_by(delete))
        return has_seen_all and not self._has_deleted_value(delete, entry)

    def _has_deleted_value(self, delete: ClientWrite, entry: Register) -> bool:
        """True if a reader sees a value that this delete covered."""
        if isinstance(entry, LwwRegister):
            is_older = entry_rank(entry) < kv_rank(delete.dot, delete.timestamp, None)
            return entry.value is not None and is_older and not self._was_collected_without(delete, entry.dot)
        covered = _covered_by(delete)
        for sibling in entry.siblings:
            is_covered = sibling.value and covered.covers(sibling.dot)
            if is_covered and not self._was_collected_without(delete, sibling.dot):
                return True
        return False

    def _was_collected_without(self, delete: ClientWrite, dot: Dot) -> bool:
        tombstone = DiskWrite(delete.dot, delete.key, delete.timestamp, value=None, version_vector=None)
        return self._oracle.gc_log.was_unseen_at_gc(dot, tombstone)


def _covered_by(delete: ClientWrite) -> VersionVector:
    """Return the version vector that an acknowledged ``mv`` delete covers.

    That is the causal context of the request. A delete without one removes whatever its node stored, which
    the context in the response (``written``) describes.
    """
    assert delete.written is not None
    assert delete.written.context is not None
    return delete.context or delete.written.context


class LiveValuesStay(Checker):
    """Garbage collection never removes a live value.

    A value may be replaced by a tombstone only once it has expired by the true time, or its delete has been
    collected. A row may be removed only if it was deleted or has expired. A node with a wrong clock may hide
    a value from reads, because correcting the clock undoes that. Removal is permanent, so the value must have
    expired for all nodes.
    """

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.stored_after):
                value = self._oracle.expired_value(write)
                is_live = value is not None and not value.is_expired(self._history.wall_ms())
                if is_live and not self._oracle.is_recreated_tombstone(write):
                    raise self.fail(f"{durable.node} took {value} of {change.key!r} for expired")
        for key, old, collected_earlier in durable.removals:
            # The key's collected tombstones must account for every write that the removed row held. The GC
            # log has by now recorded this very row as expired, so only earlier ones can excuse a live value.
            collected = self._oracle.logical_row(durable.node, key)
            for write in writes_in(key, old.after_expiry(self._history.wall_ms())):
                tombstones = collected if write.value is None else collected_earlier
                if not contains_or_supersedes(tombstones, write.dot, write.timestamp, write.value):
                    raise self.fail(f"{durable.node} removed {old} of {key!r}, which nothing had deleted")
