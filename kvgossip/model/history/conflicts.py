"""Finds the writes to a ``kv`` key that lost to a concurrent write, using only its history.

If B and C both replace A on different nodes, and C has the later timestamp, B has *lost*: last-write-wins
discarded it although no write knowingly replaced it. The *winning lineage* is the newest record and its chain
of parents, here C and A.

Now suppose that the writes were A, B, X and C, each replacing the one before, and that X's record is missing.
No record names B as its parent, yet B did not lose. The history has a *gap* before X: it does not tell what X
replaced. A write is therefore reported only if it is not the newest, no record lists it as a parent, and no
gap follows it. This is sound because every write is later than its parent. If a write after the last gap had
been overwritten, the overwriting write would also be after that gap, and its record would name the parent.

A late record has no parents, and is never reported as lost. A snapshot does not count as a write.
"""

from bisect import bisect_right
from collections.abc import Mapping

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.history.record import Record, Source, VersionId


def find_losers(records: Mapping[VersionId, Record]) -> dict[VersionId, VersionId]:
    """Map each losing write to the first later write in the winning lineage.

    ``records`` has one record per version, preferably the one that was committed with the write.
    """
    writes = {version: entry for version, entry in records.items() if entry.source is not Source.SNAPSHOT}
    if not writes:
        return {}
    lineage = _winning_lineage(writes)
    newest = lineage[-1]
    last_gap_end = max(_gap_before(record, writes) for record in writes.values())
    replaced = {parent.id for record in writes.values() for parent in record.parents}
    lost_to = {}
    for version, record in writes.items():
        was_discarded = version < newest and version not in replaced
        if was_discarded and record.source is Source.WRITE and last_gap_end <= version.timestamp:
            lost_to[version] = lineage[bisect_right(lineage, version)]
    return lost_to


def _winning_lineage(writes: Mapping[VersionId, Record]) -> list[VersionId]:
    """Return the newest write and its recorded ancestors, oldest first."""
    lineage = []
    version: VersionId | None = max(writes)
    while version is not None and version in writes:
        lineage.append(version)
        version = _parent_of(writes[version])
    lineage.reverse()
    return lineage


def _parent_of(record: Record) -> VersionId | None:
    """Return the write that ``record`` replaced.

    That write is always ``parents[0]``. A second parent, if any, is a snapshot of the same value.

    The parent must be older than the record, so that a corrupt record cannot form a cycle.
    """
    return record.parents[0].id if record.parents and record.parents[0].id < record.id else None


def _gap_before(record: Record, writes: Mapping[VersionId, Record]) -> Timestamp:
    """Return the timestamp at which the gap before ``record`` ends, or 0 if there is no gap.

    Suppose that ``record`` was written at 90. Each case below leaves a different gap.
    """
    if record.source is Source.LATE:
        # Its parents are unknown, so it may have replaced any write before 90.
        return record.id.timestamp
    parent = _parent_of(record)
    parent_timestamp = TIMESTAMP_ZERO if parent is None else parent.timestamp
    if record.unknown_parents_until > parent_timestamp:
        # Its node may have forgotten versions up to ``unknown_parents_until``, say 50, through garbage
        # collection. If the known parent is from 30, a write at 40 may have been replaced without a trace.
        # The bound is inclusive, so the gap ends at 51.
        return Timestamp(record.unknown_parents_until + 1)
    if parent is not None and parent not in writes:
        # Its parent, from 30, has no record, and so may have replaced any write before 30.
        return parent.timestamp
    return TIMESTAMP_ZERO
