"""Builds a snapshot: the history record of a value that was incremented or touched after it was written.

A touch changes the TTL alone. Neither it nor an increment carries a value that the history could store, so
the history stores their result. If a key was PUT as 10, and then incremented by 1 and by 2, its snapshot has

* the value 13,
* the version ID (timestamp and dot) of the last increment, and
* the PUT as its parent.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId


def snapshot_of(entry: Entry | None, wall_ms: int, retention: Retention) -> Record | None:
    """Return the snapshot of ``entry``, or None if it has no incremented or touched value.

    A value that has expired but is still stored gets a snapshot too.
    """
    if not isinstance(entry, LwwRegister | CounterEntry):
        return None
    counter = as_counter(entry)  # a plain register is viewed as a counter without increments
    increments = _increments(counter)
    version = _snapshot_version(counter, increments)
    if version is None:
        return None
    value = visible_value(entry, wall_ms) or _expired_value(entry, version)
    if value is None:
        return None
    write = _last_write(counter)
    parents: tuple[Parent, ...] = ()
    if write is not None:
        parents = (Parent(VersionId(write.stamp, write.dot), had_value=write.value is not None),)
    return Record(
        version,
        Source.SNAPSHOT,
        value,
        retention,
        parents=parents,
        last_increment_stamp=max(increments).stamp if increments else STAMP_ZERO,
    )


def ttl_set_at(entry: LwwRegister | CounterEntry) -> Stamp:
    """Return the timestamp of the operation that last set or cleared the TTL."""
    return max((change.stamp for change in _ttl_changes(as_counter(entry))), default=STAMP_ZERO)


def _snapshot_version(counter: CounterEntry, increments: list[VersionId]) -> VersionId | None:
    """Return the ID of the latest increment or touch, or None if there is neither."""
    write = _last_write(counter)
    written = STAMP_ZERO if write is None else write.stamp
    touches = [change for change in _ttl_changes(counter) if change.stamp > written]
    if not increments and not touches:
        return None
    latest = max(increments + touches)
    # An increment that was concurrent with the PUT can be older than it, but their sum must sort after both.
    return VersionId(max(latest.stamp, Stamp(written + 1)), latest.dot)


def _expired_value(entry: LwwRegister | CounterEntry, last_change: VersionId) -> Value | None:
    """Return the value of an expired entry as it was after its last change."""
    counter = as_counter(entry)
    write = _last_write(counter)
    if write is not None and not _increments(counter):
        # A touch can expire the value at once, so even a read at the time of the touch might find nothing.
        return write.value
    return visible_value(entry, stamp_ms(last_change.stamp))


def _last_write(counter: CounterEntry) -> LwwRegister | None:
    """Return the PUT or DELETE underneath the increments, or None if an increment created the key."""
    assert not isinstance(counter.register, MvRegister), "only a kv key is incremented or touched"
    return counter.register


def _increments(counter: CounterEntry) -> list[VersionId]:
    """Return the last increment of each writer, unless a PUT or DELETE has reset that writer's shard."""
    return [VersionId(shard.stamp, shard.dot) for shard in counter.shards if not shard.is_reset]


def _ttl_changes(counter: CounterEntry) -> list[VersionId]:
    """Return what may have set the TTL: the PUT or DELETE, its touch, and the counter's own expiry."""
    write = _last_write(counter)
    touch = None if write is None else write.touch
    changes = (write, touch, counter.expiry)
    return [VersionId(change.stamp, change.dot) for change in changes if change is not None]
