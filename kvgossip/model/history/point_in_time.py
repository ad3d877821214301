"""Reconstructs the value that a key had at an earlier time, so that a revert can restore it.

The result is the merge of all writes with an HLC timestamp up to that time, on whichever node they were made.
If the history is inconclusive, the result is "unknown", so that a revert never changes data on a guess.
Only the time of an unrecorded TTL change is sometimes assumed (``cumulative_snapshot.py``).

Each PUT and DELETE has a history *record*, which names the versions that it replaced as its *parents*.
Increments and TTL changes are recorded as a *snapshot* of the resulting value. Most are not saved one by one,
but as one *cumulative* snapshot when the value is replaced or expires. That snapshot has the timestamp of the
last operation that it includes.

The last record before the read time can therefore be out of date, which only later records reveal. Suppose
that a key was PUT as 5 at 10:00, and is read as of 11:00. The first case that applies decides:

1. It was incremented at 10:30 and 11:30. The next record is a snapshot, "7 at 11:30", which does not tell how
   much had been added by 11:00. The answer is unknown.
2. A later record names a PUT at 10:30 as its parent, but that PUT's record is gone. The answer is unknown.
3. The PUT had a TTL of a minute, which a client kept renewing until 12:00. The next record is a cumulative
   snapshot, "5 at 12:00, expires at 12:01". That is normally the answer, because the PUT would wrongly say
   that the key had expired at 10:01.
4. Node A incremented it at 10:30, and node B overwrote it at 11:30 without having seen that. A snapshot after
   B's write reveals the time of the increment, but no record holds the 6. The answer is unknown.
5. Otherwise the answer is the PUT, unless a write may be missing from the history without a trace.
"""

from collections.abc import Mapping

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.history.cumulative_snapshot import read_before_snapshot
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.history.timeline import Timeline, lww_timeline, multi_value_timeline
from kvgossip.model.history.unknown_reason import UnknownReason
from kvgossip.model.history.unrecorded_increments import (
    current_lacks_increment,
    is_counter_created_next,
    was_still_counting,
)


def versions_at(
    records: Mapping[VersionId, Record],
    until: Stamp,
    *,
    is_multi_value: bool,
    is_trimmed: bool,
    complete_since: Stamp = STAMP_ZERO,
) -> list[Record] | UnknownReason:
    """Return the versions that were current at ``until``, including deletes. An empty list means absent.

    Before ``complete_since``, history was disabled or its records may have expired. ``is_trimmed`` means that
    the limit on versions per key may have removed older records.
    """
    divide = multi_value_timeline if is_multi_value else lww_timeline
    timeline = divide(_without_losing_snapshots(records), until, is_trimmed=is_trimmed)
    if timeline is None:  # too many records are gone
        return UnknownReason.RECORD_MISSING
    # The timeline has the records in effect at ``until`` (``current``), and those after it (``later``).
    if was_still_counting(timeline, until):  # case 1
        return UnknownReason.INCREMENTED
    if any(parent.had_value for parent in timeline.missing):  # case 2; a missing DELETE just means "absent"
        return UnknownReason.RECORD_MISSING
    if timeline.later and timeline.later[0].is_cumulative_snapshot:  # case 3
        return read_before_snapshot(timeline.current, timeline.later[0], complete_since)
    if current_lacks_increment(timeline, until):  # case 4
        return UnknownReason.INCREMENTED
    if _may_have_gap(timeline, is_history_complete=until >= complete_since):  # case 5
        return UnknownReason.RECORD_MISSING
    return timeline.current


def _may_have_gap(timeline: Timeline, *, is_history_complete: bool) -> bool:
    """True if a write that left no trace may have been in effect at the read time."""
    if timeline.has_parent_link_across:
        return False  # a write after the read time directly replaced one from before it
    if not is_history_complete:
        return True
    # Without a current version, the key is known to have been absent only if the next record created it.
    return not timeline.current and not _is_created_next(timeline)


def _is_created_next(timeline: Timeline) -> bool:
    if not timeline.later:
        return False
    successor = timeline.later[0]
    # An empty ``parents`` proves a creation only in a record that was committed with its write. One that was
    # reconstructed afterward has no parents because they are unknown.
    replaced_nothing = successor.source is Source.WRITE and not successor.parents
    return replaced_nothing or is_counter_created_next(timeline)


def _without_losing_snapshots(records: Mapping[VersionId, Record]) -> dict[VersionId, Record]:
    """Drop the TTL changes of a value that another node had already overwritten. They never took effect."""
    kept = {}
    last_write = None
    for version, record in sorted(records.items()):
        if not record.is_snapshot:
            last_write = version
        elif last_write is not None and _loses_to(record, last_write):
            continue
        kept[version] = record
    return kept


def _loses_to(snapshot: Record, write: VersionId) -> bool:
    if snapshot.has_increments or not snapshot.parents:
        return False  # increments survive a concurrent write
    underlying_write = snapshot.parents[0].id
    return underlying_write < write
