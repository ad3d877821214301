"""The versions that an entry holds, as records: what a write replaces, and what is current."""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.counter import CounterEntry, shown_value
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.history.record import Parent, Record, Retention, Source, VersionId


def writes_in(entry: Entry | None, retention: Retention) -> list[Record]:
    """Late records of the PUTs and DELETEs that an entry holds, with their values as they were written."""
    plain = entry.plain if isinstance(entry, CounterEntry) else entry
    if isinstance(plain, LwwRegister):
        return [Record(VersionId(plain.stamp, plain.dot), Source.LATE, plain.unrenewed().value, retention)]
    siblings = plain.siblings if isinstance(plain, MvRegister) else ()
    return [Record(VersionId(one.stamp, one.dot), Source.LATE, one.value, retention) for one in siblings]


def snapshot_of(entry: Entry | None, wall_ms: int, retention: Retention) -> Record | None:
    """The value that a read returns, if increments or touches have changed it since it was written."""
    if not isinstance(entry, LwwRegister | CounterEntry):
        return None
    plain = entry.plain if isinstance(entry, CounterEntry) else entry
    assert not isinstance(plain, MvRegister), "only a kv key is incremented or touched"
    touch = None if plain is None else plain.touch
    changes = [] if touch is None else [VersionId(touch.stamp, touch.dot)]
    if isinstance(entry, CounterEntry):
        changes += [VersionId(part.stamp, part.dot) for part in entry.parts if not part.is_dead]
        if entry.end is not None and (plain is None or entry.end.dot != plain.dot):
            changes.append(VersionId(entry.end.stamp, entry.end.dot))
    value = shown_value(entry, wall_ms) if changes else None
    if value is None or (plain is not None and value == plain.unrenewed().value):
        return None
    parents = () if plain is None else (Parent(VersionId(plain.stamp, plain.dot), plain.value is not None),)
    return Record(max(changes), Source.SNAPSHOT, value, retention, parents=parents)


def is_superseded(version: VersionId, entry: Entry | None, *, is_seen: bool) -> bool:
    """True if a write has stopped being current on a node that holds ``entry``.

    ``is_seen``: the node's version vector covers the write. Otherwise it may still be on its way.
    """
    plain = entry.plain if isinstance(entry, CounterEntry) else entry
    if isinstance(plain, LwwRegister):
        return plain.dot != version.dot and (is_seen or (plain.stamp, plain.dot) > version)
    if isinstance(plain, MvRegister):
        return (is_seen or plain.cover.covers(version.dot)) and version.dot not in plain.dots()
    return is_seen


def ended_ms(record: Record) -> int:
    """When a version stops having a value without being replaced; 0 for never."""
    written_ms = stamp_ms(record.id.stamp)
    if record.value is None:
        return written_ms
    return record.value.expires_ms and max(record.value.expires_ms, written_ms)
