"""Reconstructs the value that a key had at an earlier time, so that a revert can restore it.

The result is the merge of all writes with an HLC timestamp up to that time, on whichever node they were made.
If the history is inconclusive, the result is "unknown", so that a revert never changes data on a guess.

A history *record* holds a PUT, a DELETE or a *snapshot*: the value that increments or TTL changes produced.
It names the versions that it replaced as its *parents*.

The comments below follow a read as of 11:00 (``until``), of a key that was PUT at 10:00. That PUT is normally
the answer, but a record after 11:00 may reveal a change in between. The records are first sorted into a
``Timeline``:

    current     the records of the versions in effect at 11:00: here, the PUT
    missing     versions in effect at 11:00 that have no record, and are known only as parents
    later       the records after 11:00, oldest first
"""

from collections.abc import Mapping

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.history.cumulative_snapshot import read_before_snapshot
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.history.timeline import Timeline, lww_timeline, multi_value_timeline
from kvgossip.model.history.unknown_reason import UnknownReason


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
    return _check_against_later_records(timeline, until, complete_since)


def _check_against_later_records(
    timeline: Timeline, until: Stamp, complete_since: Stamp
) -> list[Record] | UnknownReason:
    snapshot = _next_snapshot(timeline)
    if snapshot is not None and snapshot.last_increment_stamp > until:
        # The snapshot has the total as of, say, 11:30, but not how much of that was added by 11:00.
        return UnknownReason.INCREMENTED
    if any(version.had_value for version in timeline.missing):
        # Another PUT took over at 10:30, and its value is lost. A missing DELETE is no obstacle: for a
        # last-write-wins key, ``current`` is then empty, which correctly means "absent".
        return UnknownReason.RECORD_MISSING
    if snapshot is not None and snapshot.sums_up_unrecorded_changes:
        # If heartbeats renewed the TTL until 12:00, only their snapshot shows a live value at 11:00.
        return read_before_snapshot(timeline.current, snapshot, complete_since)
    if _has_hidden_increment(timeline, until):
        return UnknownReason.INCREMENTED
    if _is_proven(timeline, is_history_complete=until >= complete_since):
        return timeline.current
    return UnknownReason.RECORD_MISSING


def _is_proven(timeline: Timeline, *, is_history_complete: bool) -> bool:
    """True if there is evidence that ``timeline.current`` overlooks no write."""
    if timeline.has_parent_link_across:
        return True  # a write after 11:00 directly replaced one from before, so nothing came between them
    # Without a current version, the key is known to have been absent only if the next record created it.
    return is_history_complete and (bool(timeline.current) or _is_created_next(timeline))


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
    # reconstructed afterward has no parents because they are unknown.
    replaced_nothing = successor.source is Source.WRITE and not successor.parents
    return replaced_nothing or _is_new_counter(successor, timeline.current)


def _is_new_counter(successor: Record, current: list[Record]) -> bool:
    """True if ``successor`` created a counter from nothing.

    ``creates_counter`` says only that its own node saw no value. ``current`` has the writes of all nodes.
    """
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
