"""Which writes of a ``kv`` key have lost to a concurrent one, computed from the key's records alone.

The *winning line* is the newest record, its parent, the parent of that, and so on. A write has lost if no
record names it as a parent, it is not the newest, and there is no *gap* after it. A gap is a parent without a
record, or a record that does not know its parents. A write always has a later timestamp than its parent, so
the write that replaced one after the last gap would be among the records.
"""

from bisect import bisect_right
from collections.abc import Mapping

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.history.record import Record, Source, VersionId


def find_losers(records: Mapping[VersionId, Record]) -> dict[VersionId, VersionId]:
    """Map each write that was concurrent with the winning line to the first later write of that line.

    ``records`` has one record for each version: the one that was stored with its write, if there is one.
    """
    writes = {version: entry for version, entry in records.items() if entry.source is not Source.SNAPSHOT}
    if not writes:
        return {}
    lineage, gap = [max(writes)], max(_gap_before(record, writes) for record in writes.values())
    while (parent := _parent_of(writes[lineage[-1]])) is not None and parent in writes:
        lineage.append(parent)
    lineage.reverse()
    replaced = {parent.id for record in records.values() for parent in record.parents}
    return {
        version: lineage[bisect_right(lineage, version)]
        for version, record in writes.items()
        if record.source is Source.WRITE and version not in replaced and gap <= version.stamp
        if version < lineage[-1]
    }


def _parent_of(record: Record) -> VersionId | None:
    """A snapshot comes second. The order is checked so that a garbled record cannot form a cycle."""
    return record.parents[0].id if record.parents and record.parents[0].id < record.id else None


def _gap_before(record: Record, writes: Mapping[VersionId, Record]) -> Stamp:
    """The timestamp before which a record may have replaced writes that it does not lead to."""
    parent = _parent_of(record)
    if record.source is Source.LATE:
        return record.id.stamp
    if record.floor > (STAMP_ZERO if parent is None else parent.stamp):
        return Stamp(record.floor + 1)
    return STAMP_ZERO if parent is None or parent in writes else parent.stamp
