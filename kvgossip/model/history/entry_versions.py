"""Derives history records from an entry, and determines how long their versions were current."""

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_ms
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry, visible_value
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId

RENEWAL_GROWTH_MAX = 1.5
"""A renewal may lengthen the TTL by this factor, which allows for clients that add jitter."""
TTL_ROUNDING_MS = 1_000
"""Equal TTLs may appear to differ by this much, because clients round expiry times to seconds."""


def writes_in(entry: Entry | None, retention: Retention) -> list[Record]:
    """Build ``Source.LATE`` records for the PUTs and DELETEs in ``entry``, with their original values."""
    register = entry.register if isinstance(entry, CounterEntry) else entry
    if isinstance(register, LwwRegister):
        version = VersionId(register.timestamp, register.dot)
        return [Record(version, Source.LATE, register.without_touch().value, retention)]
    siblings = register.siblings if isinstance(register, MvRegister) else ()
    return [
        Record(VersionId(sibling.timestamp, sibling.dot), Source.LATE, sibling.value, retention)
        for sibling in siblings
    ]


def is_superseded(version: VersionId, entry: Entry | None, *, is_seen: bool) -> bool:
    """True if a write has stopped being current on a node that holds ``entry``.

    ``is_seen`` means that this node has applied the write, so if ``entry`` lacks the write, it was replaced.
    Otherwise the write may still be in transit, and is superseded only if it would lose a merge with
    ``entry``.
    """
    register = entry.register if isinstance(entry, CounterEntry) else entry
    if isinstance(register, LwwRegister):
        return register.dot != version.dot and (is_seen or (register.timestamp, register.dot) > version)
    if isinstance(register, MvRegister):
        return (is_seen or register.version_vector.covers(version.dot)) and version.dot not in register.dots()
    return is_seen


def value_ends_ms(record: Record) -> int | None:
    """Return the time at which this version deleted the key or expires, or None if it has no TTL."""
    written_ms = timestamp_ms(record.id.timestamp)
    if record.value is None:
        return written_ms
    return max(record.value.expires_ms, written_ms) if record.value.expires_ms else None


def initial_expiry_ms(record: Record) -> int:
    """Return when a record expires if no write replaces its version, or 0 for never.

    That is one retention period after a delete, or after the value's own expiry.
    """
    end_ms = value_ends_ms(record)
    return end_ms + record.retention.keep_ms if end_ms else 0


def is_renewal(old: Value, old_timestamp: Timestamp, new: Value, new_timestamp: Timestamp) -> bool:
    """True if ``new`` equals ``old``, or only restarts its TTL before that has run out, as a heartbeat does.

    The history must keep a deliberate change of the TTL, so that it can be undone, but heartbeats would evict
    every earlier version. Adding or removing a TTL is not a renewal, nor is moving the expiry to an earlier
    time. The TTL may grow only as much as jitter can explain: by the factor ``RENEWAL_GROWTH_MAX``, and by no
    more than the time between the two writes. For example:

    * A TTL of 60 seconds is set to 65 seconds, 20 seconds later. This is a renewal.
    * A TTL of 30 days is set to 40 days, an hour later. This is not, because it grew by more than an hour.
    """
    if new == old:
        return True
    if not new.expires_ms or not new.subsumes(old) or old.is_expired(timestamp_ms(new_timestamp)):
        return False
    old_ttl_ms = old.expires_ms - timestamp_ms(old_timestamp)
    new_ttl_ms = new.expires_ms - timestamp_ms(new_timestamp)
    interval_ms = timestamp_ms(new_timestamp) - timestamp_ms(old_timestamp)
    return new_ttl_ms <= min(old_ttl_ms * RENEWAL_GROWTH_MAX, old_ttl_ms + interval_ms + TTL_ROUNDING_MS)


# -- snapshots


def snapshot_of(entry: Entry | None, wall_ms: int, retention: Retention) -> Record | None:
    """Return the snapshot of ``entry``, or None if it has no incremented or touched value.

    After a PUT of 10 and increments of 1 and 2, it has the value 13, the ID of the last increment, and the
    PUT as its parent. A value that has expired but is still stored gets a snapshot too.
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
        parents = (Parent(VersionId(write.timestamp, write.dot), had_value=write.value is not None),)
    return Record(
        version,
        Source.SNAPSHOT,
        value,
        retention,
        parents=parents,
        last_increment_timestamp=max(increments).timestamp if increments else TIMESTAMP_ZERO,
    )


def ttl_set_at(entry: LwwRegister | CounterEntry) -> Timestamp:
    """Return the timestamp of the operation that last set or cleared the TTL."""
    return max((change.timestamp for change in _ttl_changes(as_counter(entry))), default=TIMESTAMP_ZERO)


def _snapshot_version(counter: CounterEntry, increments: list[VersionId]) -> VersionId | None:
    """Return the ID of the latest increment or touch, or None if there is neither."""
    write = _last_write(counter)
    written = TIMESTAMP_ZERO if write is None else write.timestamp
    touches = [change for change in _ttl_changes(counter) if change.timestamp > written]
    if not increments and not touches:
        return None
    latest = max(increments + touches)
    # An increment that was concurrent with the PUT can be older than it, but their sum must sort after both.
    return VersionId(max(latest.timestamp, Timestamp(written + 1)), latest.dot)


def _expired_value(entry: LwwRegister | CounterEntry, last_change: VersionId) -> Value | None:
    """Return the value of an expired entry as it was after its last change."""
    counter = as_counter(entry)
    write = _last_write(counter)
    if write is not None and not _increments(counter):
        # A touch can expire the value at once, so even a read at the time of the touch might find nothing.
        return write.value
    return visible_value(entry, timestamp_ms(last_change.timestamp))


def _last_write(counter: CounterEntry) -> LwwRegister | None:
    """Return the PUT or DELETE underneath the increments, or None if an increment created the key."""
    assert not isinstance(counter.register, MvRegister), "only a kv key is incremented or touched"
    return counter.register


def _increments(counter: CounterEntry) -> list[VersionId]:
    """Return the last increment of each writer, unless a PUT or DELETE has reset that writer's shard."""
    return [VersionId(shard.timestamp, shard.dot) for shard in counter.shards if not shard.is_reset]


def _ttl_changes(counter: CounterEntry) -> list[VersionId]:
    """Return what may have set the TTL: the PUT or DELETE, its touch, and the counter's own expiry."""
    write = _last_write(counter)
    touch = None if write is None else write.touch
    changes = (write, touch, counter.expiry)
    return [VersionId(change.timestamp, change.dot) for change in changes if change is not None]
