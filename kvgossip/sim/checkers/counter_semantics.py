"""Checks the observed-remove semantics of counters, sets and maps.

An increment is discarded if and only if a PUT or DELETE observed it. Removing an element removes only the
writes that were observed. A TTL that was replaced or cleared never returns.

At the end, every node must have the value that follows from these rules, even after nodes were removed and
data directories restored. As with registers, tombstone GC allows one exception (``_survives_gc``).

Data loss makes the result unpredictable, so runs in which a disk lost rows are skipped. A single key is
skipped if one of its operations was *erased*: an operator replaced the only disk that stored the operation.
``_are_resets_erased`` describes a similar case.

Below, a *reset* is any operation that cancels the operations that its node had seen: a PUT, a DELETE, or a
*touch* (a change of the TTL without rewriting the value). A counter's value is its *base*, set by the winning
PUT, plus the increments that no reset observed.
"""

from collections.abc import Sequence

from kvgossip.model.crdt.counter import CounterEntry, visible_value
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.ids import Key, Kind, is_collection_key
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.counter_operations import CounterOperation, Op
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History


class ChangesAddUp(Checker):
    """Checks that the final value of each counter, set member and map field follows from its operations."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._has_lost_rows = False

    def on_disk_damaged(self, node: str) -> None:
        self._has_lost_rows = True

    def on_settled(self, states: list[NodeState]) -> None:
        # ``foreign_nodes`` are outside the cluster under test, and need not agree with it.
        if self._has_lost_rows or self._oracle.foreign_nodes:
            return
        by_key: dict[Key, list[CounterOperation]] = {}
        for change in self._history.counter_operations:
            if change.may_be_applied and self._oracle.was_durable(change.dot):
                by_key.setdefault(change.key, []).append(change)
        for key, changes in by_key.items():
            if any(change.dot in self._oracle.erased for change in changes) or self._are_resets_erased(key):
                continue
            expected = self._expected(key, changes)
            for state in states:
                entry = self._oracle.disks[state.node].non_registers.get(key)
                actual = self._visible_value(key, entry)
                if actual not in expected:
                    raise self.fail(f"{state.node} shows {actual} of {key!r}, not one of {expected}: {entry}")

    def _visible_value(self, key: Key, entry: Entry | None) -> int | None:
        """Convert a stored entry to the form that ``_expected`` returns."""
        if isinstance(entry, CollectionExpiry):
            return entry.expiry.at_ms
        value = visible_value(entry, self._history.wall_ms())
        return (0 if is_collection_key(key) else None) if value is None else int(value.body or b"0")

    def _are_resets_erased(self, key: Key) -> bool:
        """Return True if every disk that garbage-collected some tombstone of this counter was replaced.

        The cluster may then no longer know which increments that delete canceled.
        """
        remaining = [row for disk in self._oracle.disks.values() for row in disk.collected.get(key, ())]
        rows = [row for row, _ in self._oracle.collected.get(key, ()) if isinstance(row, CounterEntry)]
        return any(row.is_tombstone and row not in remaining for row in rows)

    def _expected(self, key: Key, changes: Sequence[CounterOperation]) -> list[int | None]:
        """Return the allowed final values of ``key``.

        A value is the count for a counter, 0 for an element of a set, or None if absent. For the key of a
        whole set or map, it is the expiry time (0 for none). ``Op.ADD`` is an increment; adding an element to
        a set is a PUT.
        """
        resets = [change for change in changes if change.op is not Op.ADD]
        surviving = [
            change
            for change in changes
            if not any(reset is not change and _has_seen(reset, change, changes) for reset in resets)
        ]
        # This row holds only the TTL of a whole set or map. Any of the concurrent touches may win.
        if is_collection_key(key):
            return [touch.value for touch in surviving]
        increments = [change.value for change in surviving if change.op is Op.ADD]
        if key[0] != Kind.KV:  # collections are add-wins
            resets = [change for change in surviving if change.op is Op.PUT]
        # The latest reset determines the base. For an element of a set or map, only the surviving PUTs
        # compete, so a PUT beats a concurrent DELETE.
        last = max(resets, key=lambda change: self._oracle.counter_stamps.get(change.dot, 0), default=None)
        bases = [None if last is None or last.op is Op.DELETE else last.value]
        if key[0] == Kind.KV:
            bases += [put.value for put in surviving if put.op is Op.PUT and self._survives_gc(put, resets)]
        return [base if not increments else (base or 0) + sum(increments) for base in bases]

    def _survives_gc(self, put: CounterOperation, resets: Sequence[CounterOperation]) -> bool:
        """Return True if ``put`` may win over a later DELETE whose tombstone was garbage-collected.

        For example, node A accepts ``put`` during a partition and is removed from the cluster. Node B deletes
        the key and garbage-collects the tombstone. When A returns, nothing is left to override its PUT.

        This requires that no reset is newer than the tombstone, and that B had not applied ``put`` when it
        collected the tombstone (``seen`` is B's node clock at that time).
        """
        stamps = self._oracle.counter_stamps
        latest = max(stamps.get(reset.dot, 0) for reset in resets)
        return any(
            row.is_tombstone and row.last_stamp >= latest and not seen.covers(put.dot)
            for row, seen in self._oracle.collected.get(put.key, ())
        )


def _has_seen(reset: CounterOperation, change: CounterOperation, changes: Sequence[CounterOperation]) -> bool:
    """Return True if the node that made ``reset`` had seen ``change``.

    ``reset.seen`` is that node's node clock: the dots of the writes that it had applied. The clock can omit
    an observed increment, because a row stores only each writer's total and last dot. If A increments twice
    and B receives only the second row, B has observed both increments but only the second dot.
    """
    return reset.seen.covers(change.dot) or (
        change.op is Op.ADD
        and any(
            later.dot.writer == change.dot.writer
            and later.dot.counter > change.dot.counter
            and later.op is Op.ADD
            and reset.seen.covers(later.dot)
            for later in changes
        )
    )
