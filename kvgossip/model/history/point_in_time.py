"""Point-in-time reads: reconstructs the value of a key from its history records.

The result is the merge of all writes with an HLC timestamp up to the given time, on whichever node they were
made. If the records are inconclusive, the result is "unknown", so that a revert never deletes or overwrites
data on a guess.

Each record names its *parents*, the versions that its write replaced. Suppose that A was written at 10:00 and
C at 12:00, and we read at 11:00. If C's parent is A, the answer is A. If C's parent is a write from 10:30
whose record is gone, the answer is unknown.

Increments and *touches* (changes of the TTL alone) are recorded as *snapshots* of the resulting value:

* An *immediate* snapshot records one operation: an increment that creates a counter, or a touch that is not
  a mere *renewal* (a heartbeat that restarts the TTL).
* A *cumulative* snapshot records the combined result of all other increments and renewals. It is saved only
  when the value is replaced or expires.

Suppose that the first record after 11:00 is a cumulative snapshot. If it includes an increment after 11:00,
the value at 11:00 is unknown. Otherwise the snapshot has that value, along with the renewed expiry time.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Parent, Record, Source, VersionId
from kvgossip.model.history.trimmed_repeats import bridge_trimmed_repeats, has_write_among_trimmed_repeats


class UnknownReason(Enum):
    """The reason why the records do not determine the value."""

    NOT_REACHED = "not-reached"
    """The history does not go back to that time: its version was never recorded, or the record is gone."""
    INCREMENTED = "incremented"
    """The key was incremented after that time, and increments are not recorded."""


class _Timeline(NamedTuple):
    """The history of a key, divided at the time of the read."""

    earlier: dict[VersionId, Record]
    later: list[Record]
    """Oldest first."""
    replaced_later: list[Parent]
    """The versions from before the read that a later record names as its parent."""
    current: list[Record]
    """The recorded versions that were current at the time of the read."""
    missing: list[Parent]
    """The versions that were current then, but have no record."""


def versions_at(
    records: Mapping[VersionId, Record],
    until: Stamp,
    *,
    is_multi_value: bool,
    is_complete: bool,
    is_trimmed: bool,
    complete_since: Stamp = STAMP_ZERO,
) -> list[Record] | UnknownReason:
    """Return the versions that were current at ``until``, including deletes. An empty list means absent.

    Before ``complete_since``, history was disabled or its records may have expired. ``is_complete`` means
    that ``until`` is not before that time. ``is_trimmed`` means that the limit on versions per key may have
    removed older records, even from a complete history.
    """
    records = _without_losing_snapshots(records)
    # Of a series of writes of the same value (*repeats*), the middle ones are trimmed. The value in such a
    # gap is known, so the gap can be bridged, unless a concurrent write falls into it
    # (``trimmed_repeats.py``).
    if not is_multi_value and has_write_among_trimmed_repeats(records, until):
        return UnknownReason.NOT_REACHED
    records = bridge_trimmed_repeats(records, until)
    timeline = _divide(records, until, is_multi_value=is_multi_value)
    if is_multi_value and _lacks_later_write(records, timeline.later, until):
        return UnknownReason.NOT_REACHED  # that write may have replaced other siblings
    lacks_sibling = is_multi_value and bool(timeline.missing)
    if is_trimmed and (not timeline.earlier or lacks_sibling):
        return UnknownReason.NOT_REACHED

    snapshot = _next_snapshot(timeline)
    # ``last_increment_stamp`` is the timestamp of the snapshot's last increment, or zero if it has none.
    if snapshot is not None and snapshot.last_increment_stamp > until:
        return UnknownReason.INCREMENTED
    # The missing record of a delete is harmless, because there was no value to return.
    if any(version.had_value for version in timeline.missing):
        return UnknownReason.NOT_REACHED
    if snapshot is not None and _is_cumulative(snapshot):
        return _versions_from_cumulative(timeline.current, snapshot, complete_since)
    if _lacks_increments(timeline.current, timeline.later, until):
        return UnknownReason.INCREMENTED
    if not _is_proven(timeline, is_complete=is_complete):
        return UnknownReason.NOT_REACHED
    return timeline.current


def _divide(records: Mapping[VersionId, Record], until: Stamp, *, is_multi_value: bool) -> _Timeline:
    earlier = {version: record for version, record in records.items() if version.stamp <= until}
    later = [records[version] for version in sorted(records) if version.stamp > until]
    replaced_later = [parent for parent in _parents_of(later) if parent.id.stamp <= until]
    find_current = _current_siblings if is_multi_value else _current_lww_version
    current, missing = find_current(earlier, replaced_later)
    return _Timeline(earlier, later, replaced_later, current, missing)


def _parents_of(records: list[Record]) -> list[Parent]:
    return [parent for record in records for parent in record.parents]


def _lacks_later_write(records: Mapping[VersionId, Record], later: list[Record], until: Stamp) -> bool:
    return any(parent.id.stamp > until and parent.id not in records for parent in _parents_of(later))


def _next_snapshot(timeline: _Timeline) -> Record | None:
    """Return the first later record, if it is a snapshot of a value that already existed."""
    if not timeline.later:
        return None
    successor = timeline.later[0]
    if successor.source is Source.SNAPSHOT and not _is_new_counter(successor, timeline.current):
        return successor
    return None


def _is_cumulative(snapshot: Record) -> bool:
    """Tell the two kinds of snapshot apart: only an immediate one names the node that made the change."""
    return not snapshot.node


def _is_proven(timeline: _Timeline, *, is_complete: bool) -> bool:
    """True if a later write confirms ``timeline.current``, or a complete history shows it."""
    if timeline.replaced_later:
        return True
    if not is_complete:
        return False
    return bool(timeline.current) or _was_created_later(timeline)


def _was_created_later(timeline: _Timeline) -> bool:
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
    values = [record.value for record in current if record.value is not None]
    return successor.creates_counter and all(value.is_expired(created_ms) for value in values)


def _lacks_increments(current: list[Record], later: list[Record], until: Stamp) -> bool:
    """True if a later snapshot reveals an increment between ``current`` and ``until``.

    For example, node A increments at 10:30, and node B overwrites the key at 11:30 without having seen that.
    B saves no snapshot, so the next record after 11:00 hides the increment, and only a later one shows it.
    """
    current_stamp = max((record.id.stamp for record in current), default=STAMP_ZERO)
    return any(current_stamp < record.last_increment_stamp <= until for record in later)


def _without_losing_snapshots(records: Mapping[VersionId, Record]) -> dict[VersionId, Record]:
    """Drop the snapshots of a value that another node had already overwritten. They never took effect."""
    kept = {}
    last_write = None
    for version, record in sorted(records.items()):
        is_snapshot = record.source is Source.SNAPSHOT
        # A snapshot's first parent is the PUT or DELETE that it builds on.
        is_outdated = last_write is not None and record.parents and record.parents[0].id < last_write
        if (
            is_snapshot and is_outdated and not record.last_increment_stamp
        ):  # increments survive a concurrent write
            continue
        kept[version] = record
        if not is_snapshot:
            last_write = version
    return kept


def _current_siblings(
    earlier: Mapping[VersionId, Record], replaced_later: list[Parent]
) -> tuple[list[Record], list[Parent]]:
    """Return the siblings that were current: those that have a record, and those whose record is missing."""
    replaced = {parent.id for record in earlier.values() for parent in record.parents}
    current = [record for version, record in sorted(earlier.items()) if version not in replaced]
    missing = [parent for parent in replaced_later if parent.id not in earlier]
    return current, missing


def _current_lww_version(
    earlier: Mapping[VersionId, Record], replaced_later: list[Parent]
) -> tuple[list[Record], list[Parent]]:
    """Like ``_current_siblings``, for a last-write-wins key, of which only the latest version was current."""
    newest = max(earlier, default=None)
    unrecorded = [parent for parent in replaced_later if newest is None or parent.id > newest]
    if unrecorded:
        return [], [max(unrecorded)]
    if newest is None:
        return [], []
    return [earlier[newest]], []


def _versions_from_cumulative(
    current: list[Record], snapshot: Record, complete_since: Stamp
) -> list[Record] | UnknownReason:
    """Return the versions at a time between the ``current`` records and the cumulative ``snapshot``.

    The result is the snapshot if only renewals can separate it from the requested time. A TTL that got
    shorter was not renewed. It was changed at an unknown time, by a node that records no touches: one that
    runs release 0.4.0, or has not yet learned that the key keeps a history.
    """
    value = current[0].value if current else None
    # Two cases skip the comparison of bodies below. A purge (an explicit erasure of old values) leaves no
    # body. And if it has increments, the caller has checked that it is not after the requested time.
    if snapshot.is_purged or snapshot.last_increment_stamp:
        return UnknownReason.NOT_REACHED if _expires_sooner(snapshot.value, value) else [snapshot]
    if snapshot.value is None or value is None or snapshot.value.body != value.body:
        return UnknownReason.INCREMENTED  # by release 0.4.0, which does not record their time
    is_ttl_removed = value.expires_ms and not snapshot.value.expires_ms
    if snapshot.value.subsumes(value) and not is_ttl_removed:
        return [snapshot]
    # An unrecorded touch shortened or removed the TTL. That is assumed to have happened after the requested
    # time, unless ``current`` predates the complete history.
    may_lack_earlier_touch = current[0].id.stamp < complete_since
    return UnknownReason.NOT_REACHED if may_lack_earlier_touch else current


def _expires_sooner(new: Value | None, old: Value | None) -> bool:
    """True if the TTL was shortened or newly set between ``old`` and ``new``, which no renewal does."""
    if new is None or old is None or not new.expires_ms:
        return False
    return not old.is_expired(new.expires_ms)
