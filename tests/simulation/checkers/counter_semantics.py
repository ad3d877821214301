"""Checks the observed-remove semantics of counters, sets and maps.

A PUT or a DELETE is a *reset*: it cancels exactly the operations that its node had seen. For example, node A
adds 5 and node B, having seen that, PUTs 100. Meanwhile node C adds 2. The final value must be 102: the
winning PUT (the *base*) plus the increments that no reset observed. Likewise, removing an element removes
only the observed writes.

The TTL of a whole set or map is stored in a row of its own. Each change of that TTL is a reset of that row,
so a TTL that was replaced or cleared never returns. The keys checked here have no other TTL changes.

Every node must end with the value that follows from the clients' operations, even after nodes were removed
and data directories restored. Data loss makes the result unpredictable, so the affected runs or keys are
skipped. ``expiry/`` checks the keys that expire during a run.
"""

from collections.abc import Sequence

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.ids import Key, Kind, is_collection_key, kind_of
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import CounterOperation, History, Op
from tests.simulation.world.oracle.disk_oracle import DiskOracle

# Values are compared as integers, in the form in which the clients record them.
NO_TTL = 0
SET_MEMBER_PRESENT = 0


class ChangesAddUp(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._has_lost_rows = False

    def on_disk_damaged(self, node: str) -> None:
        self._has_lost_rows = True

    def on_settled(self, states: list[NodeState]) -> None:
        if self._has_lost_rows or self._oracle.foreign.nodes:
            return
        by_key: dict[Key, list[CounterOperation]] = {}
        for change in self._history.counter_operations:
            if change.may_be_applied and self._oracle.was_durable(change.dot):
                by_key.setdefault(change.key, []).append(change)
        for key, changes in by_key.items():
            was_lost_with_disk = any(change.dot in self._oracle.erased for change in changes)
            if was_lost_with_disk or self._is_collected_delete_lost(key):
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
        if value is None:
            return NO_TTL if is_collection_key(key) else None
        return int(value.body) if value.body else SET_MEMBER_PRESENT

    def _is_collected_delete_lost(self, key: Key) -> bool:
        """Return True if every disk that garbage-collected some tombstone of this counter was replaced.

        The cluster may then no longer know which increments that delete canceled.
        """
        ever_collected = [collected.row for collected in self._oracle.gc_log.non_registers.get(key, ())]
        disks = self._oracle.disks.values()
        collected_on_current_disks = [row for disk in disks for row in disk.collected.get(key, ())]
        return any(
            isinstance(row, CounterEntry) and row.is_tombstone and row not in collected_on_current_disks
            for row in ever_collected
        )

    def _expected(self, key: Key, changes: Sequence[CounterOperation]) -> list[int | None]:
        """Return the allowed final values of ``key``. None means that the key is absent."""
        surviving = [change for change in changes if not _is_canceled(change, changes)]
        if is_collection_key(key):
            # Any concurrent change of the TTL may win.
            return [ttl_change.value for ttl_change in surviving]

        bases = self._allowed_bases(key, changes, surviving)
        increments = [change.value for change in surviving if change.op is Op.INCREMENT]
        if not increments:
            return bases
        return [(base or 0) + sum(increments) for base in bases]

    def _allowed_bases(
        self, key: Key, changes: Sequence[CounterOperation], surviving: Sequence[CounterOperation]
    ) -> list[int | None]:
        surviving_puts = [change for change in surviving if change.op is Op.PUT]
        if kind_of(key) is not Kind.KV:
            # Elements of sets and maps are add-wins: a PUT beats a concurrent DELETE.
            return [self._value_of_latest(surviving_puts)]
        # A counter outside a map is last-write-wins: timestamps alone decide among all its PUTs and DELETEs.
        resets = [change for change in changes if _is_reset(change)]
        bases = [self._value_of_latest(resets)]
        bases += [put.value for put in surviving_puts if self._may_outlive_collected_delete(put, resets)]
        return bases

    def _value_of_latest(self, resets: Sequence[CounterOperation]) -> int | None:
        if not resets:
            return None
        latest = max(resets, key=lambda reset: (self._timestamp(reset), reset.dot.writer))
        return None if latest.op is Op.DELETE else latest.value

    def _timestamp(self, reset: CounterOperation) -> int:
        """Return the timestamp of a reset. One that never appeared in a stored row sorts first."""
        return self._oracle.non_register_stamps.get(reset.dot, 0)

    def _may_outlive_collected_delete(
        self, put: CounterOperation, resets: Sequence[CounterOperation]
    ) -> bool:
        """Return True if ``put`` may win over a later DELETE whose tombstone was garbage-collected.

        This requires that no reset is newer than the tombstone, and that the node which collected it had not
        applied ``put`` by then (see ``GcLog.was_unseen_at_gc``).
        """
        log, latest = self._oracle.gc_log, max(self._timestamp(reset) for reset in resets)
        return any(
            each.row.is_tombstone and each.row.last_timestamp >= latest and log.counts_as_later(put.dot, each)
            for each in log.non_registers.get(put.key, ())
        )


def _is_reset(change: CounterOperation) -> bool:
    return change.op is not Op.INCREMENT


def _is_canceled(change: CounterOperation, changes: Sequence[CounterOperation]) -> bool:
    other_resets = (other for other in changes if _is_reset(other) and other is not change)
    return any(_has_seen(reset, change, changes) for reset in other_resets)


def _has_seen(reset: CounterOperation, change: CounterOperation, changes: Sequence[CounterOperation]) -> bool:
    """Return True if the node that made ``reset`` had seen ``change``.

    The node clock ``reset.seen`` can omit an observed increment, because a row stores only each writer's
    total and last dot. If A increments twice and B receives only the second row, B has observed both
    increments but only the second dot.
    """
    if reset.seen.covers(change.dot):
        return True
    if change.op is not Op.INCREMENT:
        return False
    increment_dots = (other.dot for other in changes if other.op is Op.INCREMENT)
    writer, counter = change.dot.writer, change.dot.counter
    later_dots = (dot for dot in increment_dots if dot.writer == writer and dot.counter > counter)
    return any(reset.seen.covers(dot) for dot in later_dots)
