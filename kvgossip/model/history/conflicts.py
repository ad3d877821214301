"""Which writes of a ``kv`` key have lost to a concurrent one, computed from the key's records alone.

The *winning line* is the newest record, its parent, the parent of that, and so on. A write has lost if no
record names it as a parent, and the winning line passes it by: some write of the line is later than it, and
the line is known all the way down to its timestamp. A write always has a later timestamp than its parent, so
such a write cannot be an ancestor of any later one on the line.

The line has a *gap* where a record is missing or does not know its parents. A write before the gap may be an
ancestor, so nothing is claimed about it.
"""

from bisect import bisect_right
from collections.abc import Mapping

from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.stamp import STAMP_ZERO, Stamp


def find_losers(records: Mapping[VersionId, Record]) -> dict[VersionId, VersionId]:
    """Map each write that was concurrent with the winning line to the first later write of that line.

    ``records`` has one record for each version: the one that was stored with its write, if there is one.
    """
    writes = {version: one for version, one in records.items() if one.source is not Source.SNAPSHOT}
    if not writes:
        return {}
    line, gap = _winning_line(writes)
    replaced = {parent.id for record in records.values() for parent in record.parents}
    return {
        version: line[bisect_right(line, version)]
        for version, record in writes.items()
        if record.source is Source.WRITE and version not in replaced and gap <= version.stamp
        if version < line[-1]
    }


def _winning_line(writes: Mapping[VersionId, Record]) -> tuple[list[VersionId], Stamp]:
    """The line in ascending order, and the timestamp before which it is not known."""
    line, gap = [max(writes)], STAMP_ZERO
    while True:
        record = writes[line[-1]]
        parent = record.parents[0].id if record.parents else None  # a snapshot comes second
        if record.source is Source.LATE or (parent is not None and parent.stamp >= record.id.stamp):
            gap = record.id.stamp
        elif record.floor > (STAMP_ZERO if parent is None else parent.stamp):
            gap = Stamp(record.floor + 1)
        elif parent in writes:
            assert parent is not None
            line.append(parent)
            continue
        elif parent is not None:
            gap = parent.stamp
        return line[::-1], gap
