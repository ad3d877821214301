"""Point-in-time reads: reconstructs the value of a key from its history records.

The result is the merge of all writes with an HLC timestamp up to the given time, on whichever node they were
made. If the records are inconclusive, the result is "unknown", so that a revert leaves the key alone.

A record holds either a PUT or DELETE, or a *snapshot*: the value that increments or TTL changes have
produced. It names the versions that it replaced as its *parents*. Suppose that A was PUT at 10:00, and that
we read at 11:00. The records after 11:00 decide whether A is the answer. The first case that applies wins:

    1. The next one is a snapshot with an increment at 11:30.            unknown
    2. One of them replaced a PUT from 10:30, whose record is gone.      unknown
    3. The next one is a snapshot that sums up unrecorded operations.    normally that snapshot
    4. One of them reveals an increment at 10:30.                        unknown
    5. One of them replaced A, or the history is complete at 11:00.      A
"""

from collections.abc import Mapping

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.history.cumulative_snapshot import read_before_snapshot
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.history.timeline import Timeline, UnknownReason, lww_timeline, multi_value_timeline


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
        return UnknownReason.NOT_REACHED
    return _check_against_later_records(timeline, until, complete_since)


def _check_against_later_records(
    timeline: Timeline, until: Stamp, complete_since: Stamp
) -> list[Record] | UnknownReason:
    """Apply the five cases. ``timeline.current`` holds A, and ``timeline.later`` the records after 11:00."""
    snapshot = _next_snapshot(timeline)
    # Case 1. Increments are not recorded one by one, so the count before the last one is unknown.
    if snapshot is not None and snapshot.last_increment_stamp > until:
        return UnknownReason.INCREMENTED
    # Case 2. The missing record of a delete is harmless, because there was no value to return.
    if any(version.had_value for version in timeline.missing):
        return UnknownReason.NOT_REACHED
    # Case 3. Only the snapshot of a single operation has an author.
    if snapshot is not None and not snapshot.has_author:
        return read_before_snapshot(timeline.current, snapshot, complete_since)
    # Case 4.
    if _has_hidden_increment(timeline, until):
        return UnknownReason.INCREMENTED
    # Case 5. If there is no A, the key was absent only if the next record created it.
    has_answer = bool(timeline.current) or _is_created_next(timeline)
    if timeline.is_confirmed_by_later_record or (has_answer and until >= complete_since):
        return timeline.current
    return UnknownReason.NOT_REACHED


def _next_snapshot(timeline: Timeline) -> Record | None:
    """Return the next record, if it is a snapshot of a value that already existed."""
    if not timeline.later:
        return None
    successor = timeline.later[0]
    return successor if successor.is_snapshot and not _is_new_counter(successor, timeline.current) else None


def _has_hidden_increment(timeline: Timeline, until: Stamp) -> bool:
    """True if a later snapshot reveals an increment between the current version and ``until``.

    For example, one node increments at 10:30, and another overwrites the key at 11:30 without having seen
    that. The second node saves no snapshot, so only a record after its write shows the increment.
    """
    current_stamp = max((record.id.stamp for record in timeline.current), default=STAMP_ZERO)
    return any(current_stamp < record.last_increment_stamp <= until for record in timeline.later)


def _is_created_next(timeline: Timeline) -> bool:
    if not timeline.later:
        return False
    successor = timeline.later[0]
    # An empty ``parents`` proves a creation only in a record that was committed with its write. One that was
    # backfilled afterward has no parents because they are unknown.
    replaced_nothing = successor.source is Source.WRITE and not successor.parents
    return replaced_nothing or _is_new_counter(successor, timeline.current)


def _is_new_counter(successor: Record, current: list[Record]) -> bool:
    """True if ``successor`` created a counter, and the key had no value on another node either."""
    created_ms = stamp_ms(successor.id.stamp)
    return successor.creates_counter and not any(record.is_live(created_ms) for record in current)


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
