"""Compares the stored rows of two nodes, for the checkers of reads with ``copies`` and of convergence checks.

A state *reflects* a member's state if it lacks none of that member's writes, and shows no value that the
member had already seen replaced or deleted. The second rule needs no tombstone, so it also holds after GC.
"""

from collections.abc import Iterable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry, merge_entries, visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key
from tests.simulation.world.checker import Checker, dots_without_ttl
from tests.simulation.world.history import History, is_non_register
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import DiskWrite, writes_in
from tests.simulation.world.quorum_reads import StoredState, decode_row
from tests.simulation.world.registers import Register, as_register, contains_or_supersedes


class RowChecker(Checker):
    """The base of the checkers that require one state to reflect another."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._replaced_ms: dict[str, int] = {}
        """When each node's disk was last replaced or damaged."""

    def on_disk_replaced(self, node: str) -> None:
        self._replaced_ms[node] = self._history.wall_ms()

    def _is_replaced(self, names: Iterable[str], since_ms: int) -> bool:
        return any(self._replaced_ms.get(name, -1) >= since_ms for name in names)

    def _judged_keys(self) -> list[Key]:
        changed = {operation.key for operation in self._history.counter_operations}
        return [*self._history.all_keys(), *sorted(changed)]

    def _find_flaw(self, result: StoredState, member: StoredState, keys: Iterable[Key]) -> str | None:
        """Describe how ``result`` fails to reflect ``member``, if it does."""
        for key in keys:
            if result.rows.get(key) == member.rows.get(key):
                continue
            rows = [decode_row(key, state.rows[key]) for state in (result, member) if key in state.rows]
            if any(isinstance(row, CollectionExpiry) for row in rows):  # the delete of a whole set or map
                if key in member.rows and _lacks_collection_delete(result, key, rows):
                    return f"lacks {rows[-1]} of {key!r}"
                continue
            shown, stored = stored_entry(result, key), stored_entry(member, key)
            is_stale = any(member.clock.covers(dot) for dot in _removed_dots(shown, stored))
            if is_stale or (stored is not None and self._lacks_row(key, shown, stored)):
                return f"shows {shown} of {key!r}, where that member had {stored}"
        return None

    def _lacks_row(
        self, key: Key, shown: Register | CounterEntry | None, stored: Register | CounterEntry
    ) -> bool:
        if not is_non_register(key):
            register = None if shown is None else as_register(shown)
            return any(self._lacks_write(register, write) for write in writes_in(key, as_register(stored)))
        # Merging the row must not change the value, or else only by writes whose delete was collected.
        merged: Entry | None = shown
        for row in (None, *(collected.row for collected in self._oracle.gc_log.non_registers.get(key, ()))):
            merged = merged if row is None else merge_entries(merged, row)
            if self._value(merge_entries(merged, stored)) == self._value(merged):
                return False
        return True

    def _lacks_write(self, shown: Register | None, write: DiskWrite) -> bool:
        if isinstance(shown, LwwRegister) and write.value is None and shown.dot == write.dot:
            # Each node sweeps an expired value in its own time. Until then, reads hide it.
            shown = shown.after_expiry(self._history.wall_ms())
        if contains_or_supersedes(shown, write.dot, write.timestamp, write.value):
            # A key that is recreated after GC no longer names the delete that removed the value.
            logical = self._oracle.gc_log.with_collected(write.key, shown)
            return logical is not None and self._causality.is_lost(write.key, write.dot, write.value, logical)
        if not self._oracle.gc_log.has_superseded(write):
            return True
        # The write's row is gone, but an older last-write-wins value must not be shown in its place.
        older = dots_without_ttl(shown) if isinstance(shown, LwwRegister) else ()
        return any(not self._oracle.gc_log.was_unseen_at_gc(dot, write) for dot in older)

    def _value(self, entry: Entry | None) -> bytes | None:
        assert not isinstance(entry, CollectionExpiry)
        value = visible_value(entry, self._history.wall_ms())
        return None if value is None else value.body


def _lacks_collection_delete(result: StoredState, key: Key, rows: list[Entry]) -> bool:
    """``rows`` ends with the member's row. Once the reader has applied that, it may have collected it."""
    is_merged = key in result.rows and merge_entries(rows[0], rows[-1]) == rows[0]
    return not is_merged and not result.clock.covers_all(rows[-1].dots())


def stored_entry(state: StoredState, key: Key) -> Register | CounterEntry | None:
    data = state.rows.get(key)
    entry = None if data is None else decode_row(key, data)
    assert not isinstance(entry, CollectionExpiry)
    return entry


def _removed_dots(shown: Register | CounterEntry | None, stored: Register | CounterEntry | None) -> set[Dot]:
    """Return the dots of the values in ``shown`` that ``stored`` does not have, except those with a TTL."""
    return _live_dots(shown) - _live_dots(stored)


def _live_dots(entry: Register | CounterEntry | None) -> set[Dot]:
    if entry is None:
        return set()
    counter = as_counter(entry)
    return dots_without_ttl(counter.register) | {shard.dot for shard in counter.shards if not shard.is_reset}
