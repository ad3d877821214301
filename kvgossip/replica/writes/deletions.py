"""Works out whether a local or remote delete has removed a value, and tells the key's observer.

A delete writes a tombstone even if the key is missing, because it must win over an earlier write that has
not arrived yet. But in Redis, ``DEL`` of a missing key sends no notification and does not abort a
transaction. The difference is known only when the tombstone is staged, from the row that it replaces.

An expired value counts as missing too, so the result is the time until which the deleted value would have
lived. Notifications compare it with the time up to which they have announced expired keys, and a
transaction with the time of its WATCH, here 12:00::

    the key had           expiry_ms        is a change (expiry_ms > 12:00)
    no value              NO_VALUE         no
    a TTL until 11:00     11:00            no, the key was already missing
    a TTL until 13:00     13:00            yes
    no TTL                END_OF_TIME      yes
"""

from dataclasses import dataclass
from weakref import WeakValueDictionary

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import NEVER, SHARED_EXPIRY_BIT, TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.replica.writes.pending_batch import StagedRow
from kvgossip.store.interface import RowSummary

NO_VALUE = 0
END_OF_TIME = TIMESTAMP_MS_MAX


@dataclass
class DeleteObserver:
    """Counts the deletes of one ``kv`` key for as long as anything refers to this object.

    Redis's WATCH holds an observer to learn whether the key was deleted before EXEC.
    """

    count: int = 0
    """How many values have been deleted, including expired ones."""
    last_expiry_ms: int = NO_VALUE
    """When the last of these values would have expired."""


class Deletions:
    def __init__(self) -> None:
        self._observers: WeakValueDictionary[Key, DeleteObserver] = WeakValueDictionary()

    def observe(self, key: Key) -> DeleteObserver:
        return self._observers.setdefault(key, DeleteObserver())

    def record(self, row: StagedRow, replaced: RowSummary | None, previous: StagedRow | None) -> None:
        """Report the tombstone in ``row`` to the key's observer, and set ``row.deleted_expiry_ms``.

        ``replaced`` summarizes the key's old row. ``previous`` is that row if it belongs to the same commit.
        """
        assert row.entry is not None
        expiry_ms = _deleted_expiry_of(row.entry, replaced)
        observer = None if expiry_ms == NO_VALUE else self._observers.get(row.key)
        if observer is not None:
            observer.count += 1
            observer.last_expiry_ms = expiry_ms
        # Two deletes in one commit become one row. The second finds no value, but must not hide the first.
        if previous is not None and previous.deleted_expiry_ms is not None:
            expiry_ms = max(expiry_ms, previous.deleted_expiry_ms)
        row.deleted_expiry_ms = expiry_ms


def _deleted_expiry_of(tombstone: Entry, replaced: RowSummary | None) -> int:
    """Return when the value that a tombstone replaces would have expired, without reading that value.

    The old row's GC deadline has that information. These are the main cases (``model/gc/deadline.py``)::

        the old row                                      its GC deadline
        a tombstone                                      TOMBSTONE_BIT | time of the delete
        a counter with a TTL, made by increments alone   SHARED_EXPIRY_BIT | expiry time
        anything without a TTL                           NEVER
        a PUT with a TTL, perhaps incremented later      expiry time
    """
    if replaced is None:
        return NO_VALUE
    deadline = replaced.gc_deadline
    if deadline & TOMBSTONE_BIT:
        return NO_VALUE
    if deadline & SHARED_EXPIRY_BIT:
        return deadline & ~SHARED_EXPIRY_BIT
    if deadline == NEVER:
        return END_OF_TIME
    # Suppose that a value was PUT with a TTL until 12:00, and the key was incremented at 12:05. The deadline
    # is still 12:00, but the increment has revived the key with an unknown TTL. Assume that it was live.
    if isinstance(tombstone, CounterEntry) and _was_incremented_since(tombstone, deadline):
        return END_OF_TIME
    return deadline


def _was_incremented_since(counter: CounterEntry, wall_ms: int) -> bool:
    """Even a deleted counter keeps its shards, each with the time of its last increment."""
    return any(timestamp_ms(shard.timestamp) >= wall_ms for shard in counter.shards)
