"""Derives history records from a CRDT entry, and determines whether a version is still current.

A record (``record.py``) describes one version of a key, and is normally committed together with its write. It
can also be reconstructed from the key's stored entry, for example if history was enabled only after the PUT.
Such a record is marked ``Source.LATE``. For increments and changes of the TTL, see ``snapshot.py``.

A ``VersionId`` is the timestamp and dot of a write, and sorts in that order. ``Retention`` has the limits of
the key's history policy, such as how long a replaced version is kept (``keep_ms``).
"""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.history.record import Record, Retention, Source, VersionId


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


def value_ends_ms(record: Record) -> int | None:
    """Return the time at which this version deleted the key or expires, or None if it has no TTL."""
    written_ms = stamp_ms(record.id.stamp)
    if record.value is None:
        return written_ms
    return max(record.value.expires_ms, written_ms) if record.value.expires_ms else None


def initial_expiry_ms(record: Record) -> int:
    """Return when a record expires if no write replaces its version, or 0 for never.

    That is one retention period after a delete, or after the value's own expiry.
    """
    end_ms = value_ends_ms(record)
    return end_ms + record.retention.keep_ms if end_ms else 0
