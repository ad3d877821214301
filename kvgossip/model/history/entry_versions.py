"""Derives history records from a CRDT entry, and determines whether a version is still current.

A record (``record.py``) is normally committed together with its write, but can also be reconstructed from
the stored entry. Take a key that was PUT as 10, and then incremented by 1 and by 2:

* ``writes_in`` returns a *late* record of the 10. It is needed if history was enabled only after the PUT.
* ``snapshot_of`` returns a *snapshot* of the 13. It is needed because increments are not recorded one by one.
  The same goes for a *touch* (a change of the TTL alone) that merely renews the TTL.

A ``VersionId`` is the timestamp and dot of a write, and sorts in that order. ``Retention`` has the limits of
the key's history policy, such as how long a replaced version is kept (``keep_ms``).
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.reads import visible_value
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
        version = VersionId(register.stamp, register.dot)
        return [Record(version, Source.LATE, register.without_touch().value, retention)]
    siblings = register.siblings if isinstance(register, MvRegister) else ()
    return [
        Record(VersionId(sibling.stamp, sibling.dot), Source.LATE, sibling.value, retention)
        for sibling in siblings
    ]


def snapshot_of(entry: Entry | None, wall_ms: int, retention: Retention) -> Record | None:
    """Build a record of the visible value, if increments or touches have changed it since it was written.

    The snapshot takes the ID of the latest such change, and its parent is the underlying PUT or DELETE. If
    the value has expired but is still stored, the snapshot shows it as it was after that change.
    """
    if not isinstance(entry, LwwRegister | CounterEntry):
        return None
    counter = as_counter(entry)  # a plain register is viewed as a counter without increments
    register = counter.register
    assert not isinstance(register, MvRegister), "only a kv key is incremented or touched"
    # A shard holds one writer's increments. It is reset if a PUT or DELETE has canceled them.
    increments = [VersionId(shard.stamp, shard.dot) for shard in counter.shards if not shard.is_reset]
    written = STAMP_ZERO if register is None else register.stamp
    touches = [change for change in _ttl_writes(counter) if change.stamp > written]
    if not increments and not touches:
        return None
    latest = max(increments + touches)
    # An increment that was concurrent with the PUT can be older than it, but their sum must sort after both.
    version = VersionId(max(latest.stamp, Stamp(written + 1)), latest.dot)
    value = visible_value(entry, wall_ms)
    if value is None:  # it has expired, so take it as it was after the last change
        if increments or register is None:
            value = visible_value(entry, stamp_ms(version.stamp))
        else:
            # Only touched. A touch can expire the value at once, so a read at that time might find nothing.
            value = register.value
    if value is None:
        return None
    parents: tuple[Parent, ...] = ()
    if register is not None:
        parents = (Parent(VersionId(register.stamp, register.dot), had_value=register.value is not None),)
    last_increment = max(increments).stamp if increments else STAMP_ZERO
    return Record(
        version, Source.SNAPSHOT, value, retention, parents=parents, last_increment_stamp=last_increment
    )


def ttl_stamp(entry: LwwRegister | CounterEntry) -> Stamp:
    """Return the timestamp of the write that last set or cleared the TTL of a ``kv`` key."""
    return max((write.stamp for write in _ttl_writes(as_counter(entry))), default=STAMP_ZERO)


def _ttl_writes(counter: CounterEntry) -> list[VersionId]:
    """Return the writes that may have set the TTL: the PUT or DELETE, its touch and the counter's expiry."""
    register = counter.register
    assert not isinstance(register, MvRegister)
    touch = None if register is None else register.touch
    return [
        VersionId(write.stamp, write.dot) for write in (register, touch, counter.expiry) if write is not None
    ]


def is_renewal(old: Value, old_stamp: Stamp, new: Value, new_stamp: Stamp) -> bool:
    """True if ``new`` equals ``old``, or only restarts its TTL before that has run out, as a heartbeat does.

    Adding or removing a TTL is not a renewal, nor is moving the expiry to an earlier time. The TTL may grow
    only as much as jitter can explain: by the factor ``RENEWAL_GROWTH_MAX``, and by no more than the time
    between the two writes. For example:

    * A TTL of 60 seconds is set to 65 seconds, 20 seconds later. This is a renewal.
    * A TTL of 30 days is set to 40 days, an hour later. This is not, because it grew by more than an hour.
    """
    if new == old:
        return True
    # ``outlives`` requires the same body and content type, and an expiry that is no earlier.
    if not new.expires_ms or not new.subsumes(old) or old.is_expired(stamp_ms(new_stamp)):
        return False
    old_ttl_ms = old.expires_ms - stamp_ms(old_stamp)
    new_ttl_ms = new.expires_ms - stamp_ms(new_stamp)
    interval_ms = stamp_ms(new_stamp) - stamp_ms(old_stamp)
    return new_ttl_ms <= min(old_ttl_ms * RENEWAL_GROWTH_MAX, old_ttl_ms + interval_ms + TTL_ROUNDING_MS)


def is_superseded(version: VersionId, entry: Entry | None, *, is_seen: bool) -> bool:
    """True if a write has stopped being current on a node that holds ``entry``.

    ``is_seen`` means that this node has applied the write, so if ``entry`` lacks the write, it was replaced.
    Otherwise the write may still be in transit, and is superseded only if it would lose a merge with
    ``entry``.
    """
    register = entry.register if isinstance(entry, CounterEntry) else entry
    if isinstance(register, LwwRegister):
        return register.dot != version.dot and (is_seen or (register.stamp, register.dot) > version)
    if isinstance(register, MvRegister):
        return (is_seen or register.version_vector.covers(version.dot)) and version.dot not in register.dots()
    return is_seen


def value_ends_ms(record: Record) -> int:
    """Return the time at which this version deleted the key or expires, or 0 for never."""
    written_ms = stamp_ms(record.id.stamp)
    if record.value is None:
        return written_ms
    return max(record.value.expires_ms, written_ms) if record.value.expires_ms else 0


def initial_expiry_ms(record: Record) -> int:
    """Return when a record expires if no write replaces its version, or 0 for never.

    That is one retention period after a delete, or after the value's own expiry.
    """
    end_ms = value_ends_ms(record)
    return end_ms + record.retention.keep_ms if end_ms else 0
