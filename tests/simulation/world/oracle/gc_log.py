"""The simulator's log of every row that any node has garbage-collected.

Once a tombstone is collected, a deleted key looks exactly like a key whose writes were lost. The invariant
checkers tell the two apart with this log. Most of them treat collected tombstones as still present
(``with_collected``), because deleted data must stay deleted.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from tests.simulation.world.oracle.disk_view import DiskWrite
from tests.simulation.world.registers import Register, contains_or_supersedes, merge_registers

END_OF_TIME_MS = 1 << 60
"""A time so far in the future that every value with a TTL has expired by then."""


class CollectedRow(NamedTuple):
    row: Entry
    seen: NodeClock
    """The dots that the node had applied before it removed the row."""
    issued: NodeClock
    """The dots that had been issued anywhere by then."""


class _CollectedTombstone(NamedTuple):
    tombstone: Register
    seen: NodeClock
    """The dots that every node had applied when it removed this tombstone."""
    issued: NodeClock
    """The dots that had been issued anywhere when the first node removed it."""


class GcLog:
    def __init__(self, read_issued: Callable[[], NodeClock]) -> None:
        self._read_issued = read_issued
        self.protects_all_nodes = False
        """True if no disk is ever replaced, and every node was a member at every horizon so far.

        The checkers then excuse nothing that GC does to a node, even if a round has left it out.
        """
        self.non_registers: dict[Key, list[CollectedRow]] = {}
        self._tombstones: dict[Key, list[_CollectedTombstone]] = {}
        """The distinct collected tombstones of each register, in order of first removal."""
        self._merged_tombstones: dict[Key, Register] = {}

    def add_non_register(self, key: Key, row: Entry, seen: NodeClock) -> None:
        self.non_registers.setdefault(key, []).append(CollectedRow(row, seen, self._read_issued()))

    def add_register(self, key: Key, row: Register, seen: NodeClock) -> None:
        """Remember a removed row as a tombstone. ``seen`` is the clock of the node that removed it."""
        # Assume that values with a TTL had expired. ``LiveValuesStay`` reports the removal of a live value.
        tombstone = row.after_expiry(END_OF_TIME_MS)
        if not tombstone.is_tombstone:
            return
        self._merged_tombstones[key] = merge_registers(self._merged_tombstones.get(key), tombstone)
        collected = self._tombstones.setdefault(key, [])
        for index, earlier in enumerate(collected):
            if earlier.tombstone == tombstone:
                collected[index] = earlier._replace(seen=earlier.seen.intersection(seen))
                return
        collected.append(_CollectedTombstone(tombstone, seen, self._read_issued()))

    def collected_tombstone(self, key: Key) -> Register | None:
        return self._merged_tombstones.get(key)

    def with_collected(self, key: Key, entry: Register | None) -> Register | None:
        collected = self._merged_tombstones.get(key)
        if collected is None:
            return entry
        return collected if entry is None else merge_registers(entry, collected)

    def has_superseded(self, write: DiskWrite) -> bool:
        """Return True if some collected tombstone is ``write`` or supersedes it."""
        return any(
            contains_or_supersedes(tombstone, write.dot, write.timestamp, write.value)
            for tombstone, _, _ in self._tombstones.get(write.key, ())
        )

    def is_collected(self, key: Key, entry: Register) -> bool:
        """Return True if this tombstone, or a later one of the same key, was garbage-collected."""
        collected = self._merged_tombstones.get(key)
        # A merge returns its first argument itself if the second adds nothing.
        return collected is not None and merge_registers(collected, entry) is collected

    def was_unseen_at_gc(self, dot: Dot, earlier: DiskWrite) -> bool:
        """Return True if ``earlier`` was deleted and garbage-collected by a node that had not seen ``dot``.

        For example, node A accepts the write ``dot`` during a partition and is removed from the cluster. The
        other nodes delete the key and collect the tombstone. When A returns, they cannot distinguish its
        write from a new one. The write therefore counts as later than ``earlier``, regardless of timestamps.
        """
        for collected in self._tombstones.get(earlier.key, ()):
            if contains_or_supersedes(collected.tombstone, earlier.dot, earlier.timestamp, earlier.value):
                return self.counts_as_later(dot, collected)  # the first tombstone that superseded it decides
        return False

    def counts_as_later(self, dot: Dot, collected: CollectedRow | _CollectedTombstone) -> bool:
        """Return True if the write ``dot`` is new to a collected tombstone, whatever their timestamps.

        With ``protects_all_nodes``, that holds only if it was made after the removal, as with a slow clock.
        """
        return not (collected.issued if self.protects_all_nodes else collected.seen).covers(dot)
