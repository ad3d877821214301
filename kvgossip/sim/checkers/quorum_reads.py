"""The guarantee for reads with ``copies``.

A read *reflects* a member's state if it lacks none of that member's writes, and shows no value that the
member had already seen replaced or deleted. The second rule needs no tombstone, so it also holds after GC.

A majority write that depends on the state of its key is judged as a read of that state. Neither may give up
early on a goal that the members could reach.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry, merge_entries, visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.sim.world.checker import Checker, dots_without_ttl
from kvgossip.sim.world.history import History, is_non_register
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle
from kvgossip.sim.world.oracle.disk_view import DiskWrite, writes_in
from kvgossip.sim.world.quorum_reads import MajorityWrite, Members, QuorumRead, StoredState, decode_row
from kvgossip.sim.world.registers import Register, as_register, contains_or_supersedes


@dataclass(slots=True)
class QuorumReadCounts:
    reads: int = 0
    successes: int = 0
    members_judged: int = 0
    """For each successful read, the peers whose state it was compared with."""
    members_exempt: int = 0
    majority_reads: int = 0
    """The successful ones."""
    majority_reads_exempt: int = 0
    """Those for which at least one write was exempt."""
    writes_judged: int = 0
    """For each successful majority read, the earlier majority writes that it had to reflect."""
    writes_exempt: int = 0


class ReadsReflectCopies(Checker):
    """A read reflects what its members had stored, and a majority read reflects all majority writes."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self.counts = QuorumReadCounts()
        self._replaced_ms: dict[str, int] = {}
        """When each node's disk was last replaced or damaged."""
        self._nodes_of: dict[ReplicaId | None, set[str]] = {}
        """The nodes that have used each replica ID. There are several if a directory was cloned."""

    def on_disk_replaced(self, node: str) -> None:
        self._replaced_ms[node] = self._history.wall_ms()

    def on_quorum_read(self, read: QuorumRead) -> None:
        for name, state in (*read.before.items(), *read.after.items()):
            self._nodes_of.setdefault(state.replica, set()).add(name)
        self.counts.reads += 1
        if not read.report.is_goal_reached:
            if read.is_early and 0 < read.report.required_count <= read.report.member_count:
                raise self.fail(f"{read.node} stops catching up before its time limit: {read.report}")
            return
        self.counts.successes += 1
        if len(read.report.synced) < read.report.required_count:
            raise self.fail(f"a read at {read.node} succeeds with too few members: {read.report}")
        for replica in read.report.synced:
            if replica != read.after[read.node].replica:
                self._check_member(read, replica)
        if read.acked is not None:
            self._check_majority(
                read, (write for write in read.acked if not read.keys or write.key in read.keys)
            )

    # -- the members that the read counted

    def _check_member(self, read: QuorumRead, replica: ReplicaId) -> None:
        """A clone shares the ID of its original for a while, so either may have been the one to respond."""
        names = sorted(self._nodes_of.get(replica, ()))
        if (
            not names
            or any(name not in read.before for name in names)
            or self._is_replaced(names, read.began_ms)
        ):
            self.counts.members_exempt += 1
            return
        self.counts.members_judged += 1
        result, keys = read.after[read.node], read.keys or self._judged_keys()
        names = [
            name for name in names if replica in (read.before[name].replica, read.after[name].replica)
        ] or names
        flaws = [self._find_flaw(result, read.before[name], keys) for name in names]
        if all(flaws):
            raise self.fail(f"a read at {read.node} counts {names[0]}, but {flaws[0]}")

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
            shown, stored = _entry(result, key), _entry(member, key)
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
        if contains_or_supersedes(shown, write.dot, write.stamp, write.value):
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

    # -- the writes that a majority acknowledged

    def _check_majority(self, read: QuorumRead, acked: Iterable[MajorityWrite]) -> None:
        exempt_count = self.counts.writes_exempt
        for write in acked:
            if not self._must_overlap(read, write):
                self.counts.writes_exempt += 1
                continue
            self.counts.writes_judged += 1
            if not self._reflects_write(read, write):
                shown = _entry(read.after[read.node], write.key)
                raise self.fail(
                    f"a majority had acknowledged {write.dot} of {write.key!r}, but a majority read at"
                    f" {read.node} shows {shown}"
                )
        self.counts.majority_reads += 1
        self.counts.majority_reads_exempt += self.counts.writes_exempt > exempt_count

    def _must_overlap(self, read: QuorumRead, write: MajorityWrite) -> bool:
        """Return False only if a change of members or disks may have kept the two majorities apart."""
        common = write.ackers.intersection(read.report.synced)
        if any(self._is_intact(replica, write.began_ms) for replica in common):
            return True
        if not common and len(write.memberships | read.memberships) == 1:
            return True
        # The write may have spread far enough since the change.
        holders = {
            state.replica
            for state in read.before.values()
            if state.clock.covers(write.dot) and self._is_intact(state.replica, read.began_ms)
        }
        return all(_is_minority(members - holders, members) for members in read.memberships)

    def _reflects_write(self, read: QuorumRead, write: MajorityWrite) -> bool:
        result = read.after[read.node]
        shown = _entry(result, write.key)
        if is_non_register(write.key):
            # A row does not name every increment or delete, so a node with the write stands in for it.
            holders = (state for state in read.before.values() if state.clock.covers(write.dot))
            return result.clock.covers(write.dot) or any(
                self._find_flaw(result, holder, [write.key]) is None for holder in holders
            )
        assert not isinstance(shown, CounterEntry)
        operation = self._history.of_dot(write.dot)[0]
        return not self._lacks_write(
            shown, DiskWrite(write.dot, write.key, operation.stamp, operation.value, None)
        )

    def _is_intact(self, replica: ReplicaId | None, since_ms: int) -> bool:
        names = self._nodes_of.get(replica, set())
        return len(names) == 1 and not self._is_replaced(names, since_ms)

    def _is_replaced(self, names: Iterable[str], since_ms: int) -> bool:
        return any(self._replaced_ms.get(name, -1) >= since_ms for name in names)


def _is_minority(part: Members, members: Members) -> bool:
    return len(part) <= len(members) // 2


def _lacks_collection_delete(result: StoredState, key: Key, rows: list[Entry]) -> bool:
    """``rows`` ends with the member's row. Once the reader has applied that, it may have collected it."""
    is_merged = key in result.rows and merge_entries(rows[0], rows[-1]) == rows[0]
    return not is_merged and not result.clock.covers_all(rows[-1].dots())


def _entry(state: StoredState, key: Key) -> Register | CounterEntry | None:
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
