"""Reconstructs the value that a key had at an earlier time, so that a revert can restore it.

The result is the merge of all writes with a timestamp up to the *read time* (``until``), on whichever node
they were made. If the history is inconclusive, the result is "unknown", so that a revert never changes data
on a guess. Only the time of an unrecorded TTL change is sometimes assumed (``_read_before_snapshot``).

The last record before the read time can be out of date, which only later records reveal. Suppose that a key
was PUT as 5 at 10:00, and is read as of 11:00. The first case that applies decides:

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

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from typing import NamedTuple

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_ms
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.history.record import Parent, Record, Source, VersionId


class UnknownReason(Enum):
    """Why the history cannot tell a key's value at an earlier time."""

    RECORD_MISSING = "not-reached"
    """A change that decides the value was never recorded, or its record is gone."""
    INCREMENTED = "incremented"
    """The value depends on increments, which are not recorded one by one."""


class _Timeline(NamedTuple):
    """The records of a key, divided at the read time.

    A record that has expired or was trimmed can still be noticed as a parent. For a read as of 11:00::

        A (10:00) <- C (12:00)                              A was current
        A (10:00)    B (10:30, no record) <- C (12:00)      B was current, and is missing
    """

    current: list[Record]
    """The recorded versions that were current at ``until``."""
    missing: list[Parent]
    """The versions that were current then, but have no record."""
    later: list[Record]
    """The records after ``until``, oldest first."""
    has_parent_link_across: bool
    """True if a record after ``until`` has a parent at or before it, as C has in both examples.

    That parent lasted until after ``until``, so the caller can answer even if the history is incomplete.
    """


def versions_at(
    records: Mapping[VersionId, Record],
    until: Timestamp,
    *,
    is_multi_value: bool,
    is_trimmed: bool,
    complete_since: Timestamp = TIMESTAMP_ZERO,
) -> list[Record] | UnknownReason:
    """Return the versions that were current at ``until``, including deletes. An empty list means absent.

    Before ``complete_since``, history was disabled or its records may have expired. ``is_trimmed`` means that
    the limit on versions per key may have removed older records.
    """
    divide = _multi_value_timeline if is_multi_value else _lww_timeline
    timeline = divide(_without_losing_snapshots(records), until, is_trimmed=is_trimmed)
    if timeline is None:  # too many records are gone
        return UnknownReason.RECORD_MISSING
    if _was_still_counting(timeline, until):  # case 1
        return UnknownReason.INCREMENTED
    if any(parent.had_value for parent in timeline.missing):  # case 2; a missing DELETE just means "absent"
        return UnknownReason.RECORD_MISSING
    if timeline.later and timeline.later[0].is_cumulative_snapshot:  # case 3
        return _read_before_snapshot(timeline.current, timeline.later[0], complete_since)
    if _current_lacks_increment(timeline, until):  # case 4
        return UnknownReason.INCREMENTED
    if _may_have_gap(timeline, is_history_complete=until >= complete_since):  # case 5
        return UnknownReason.RECORD_MISSING
    return timeline.current


def _may_have_gap(timeline: _Timeline, *, is_history_complete: bool) -> bool:
    """True if a write that left no trace may have been in effect at the read time."""
    if timeline.has_parent_link_across:
        return False  # a write after the read time directly replaced one from before it
    if not is_history_complete:
        return True
    # Without a current version, the key is known to have been absent only if the next record created it.
    return not timeline.current and not _is_created_next(timeline)


def _is_created_next(timeline: _Timeline) -> bool:
    if not timeline.later:
        return False
    successor = timeline.later[0]
    # An empty ``parents`` proves a creation only in a record that was committed with its write. One that was
    # reconstructed afterward has no parents because they are unknown.
    replaced_nothing = successor.source is Source.WRITE and not successor.parents
    return replaced_nothing or _is_counter_created_next(timeline)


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


# -- dividing the records at the read time


def _lww_timeline(
    records: Mapping[VersionId, Record], until: Timestamp, *, is_trimmed: bool
) -> _Timeline | None:
    """Find the newest version of a last-write-wins key. Return None if too many records are gone to tell."""
    if _has_write_among_trimmed_repeats(records, until):
        return None
    earlier, later = _split(_bridge_trimmed_repeats(records, until), until)
    if is_trimmed and not earlier:
        return None  # whatever the key held back then may have been trimmed
    replaced_later = [parent for parent in _parents_of(later) if parent.id.timestamp <= until]
    newest = max(earlier, default=None)
    unrecorded = [parent for parent in replaced_later if newest is None or parent.id > newest]
    if unrecorded:
        # Only the newest version counts, so it does not matter what else is gone.
        return _Timeline(current=[], missing=[max(unrecorded)], later=later, has_parent_link_across=True)
    current = [] if newest is None else [earlier[newest]]
    return _Timeline(current, missing=[], later=later, has_parent_link_across=bool(replaced_later))


def _multi_value_timeline(
    records: Mapping[VersionId, Record], until: Timestamp, *, is_trimmed: bool
) -> _Timeline | None:
    """Find the siblings that no write had replaced yet. Return None if too many records are gone to tell."""
    records = _bridge_trimmed_repeats(records, until)
    earlier, later = _split(records, until)
    if any(parent.id.timestamp > until and parent.id not in records for parent in _parents_of(later)):
        return None  # a later write has no record, and may have replaced siblings that nothing else names
    replaced_later = [parent for parent in _parents_of(later) if parent.id.timestamp <= until]
    missing = [parent for parent in replaced_later if parent.id not in earlier]
    if is_trimmed and (missing or not earlier):
        # Trimming may have reached the versions of that time. Unlike under last-write-wins, every sibling
        # counts, however old, so the remaining records may be only a part of the answer.
        return None
    replaced_earlier = {parent.id for parent in _parents_of(earlier.values())}
    current = [record for version, record in sorted(earlier.items()) if version not in replaced_earlier]
    return _Timeline(current, missing, later, has_parent_link_across=bool(replaced_later))


def _split(
    records: Mapping[VersionId, Record], until: Timestamp
) -> tuple[dict[VersionId, Record], list[Record]]:
    earlier = {version: record for version, record in records.items() if version.timestamp <= until}
    later = [records[version] for version in sorted(records) if version.timestamp > until]
    return earlier, later


def _parents_of(records: Iterable[Record]) -> list[Parent]:
    return [parent for record in records for parent in record.parents]


# -- unrecorded increments and renewals


def _was_still_counting(timeline: _Timeline, until: Timestamp) -> bool:
    """True if the next record is a total that includes increments after ``until``."""
    if not timeline.later or _is_counter_created_next(timeline):
        return False
    successor = timeline.later[0]
    return successor.is_snapshot and successor.last_increment_timestamp > until


def _current_lacks_increment(timeline: _Timeline, until: Timestamp) -> bool:
    """True if any later snapshot reveals an increment between the current version and ``until``.

    It need not be the next record, because a node that overwrites the key without having seen the increment
    has no total to save.
    """
    current_timestamp = max((record.id.timestamp for record in timeline.current), default=TIMESTAMP_ZERO)
    return any(current_timestamp < record.last_increment_timestamp <= until for record in timeline.later)


def _is_counter_created_next(timeline: _Timeline) -> bool:
    """True if the next record created a counter from nothing, so that it includes no earlier increments."""
    if not timeline.later:
        return False
    successor = timeline.later[0]
    created_ms = timestamp_ms(successor.id.timestamp)
    # ``creates_counter`` says only that its own node saw no value. ``current`` has the writes of all nodes.
    return successor.creates_counter and not any(record.is_live(created_ms) for record in timeline.current)


def _read_before_snapshot(
    recorded: list[Record], snapshot: Record, complete_since: Timestamp
) -> list[Record] | UnknownReason:
    """Return the version at the read time, in a list of one, or the reason why it is unknown.

    The answer holds for any read time between ``recorded`` (the PUT, or empty if there is no earlier record)
    and the cumulative ``snapshot``. The caller has checked that the snapshot reports no increment after the
    read time. Normally the snapshot is the answer, because it has the same body, and a revert does not undo
    renewals. But it can also hide a deliberate TTL change, made on a node that ran release 0.4.0 or had not
    yet learned of the policy. Only a comparison with the PUT reveals that::

        the snapshot's TTL is          normal answer              answer if incremented or purged
        the same or renewed            the snapshot               the snapshot
        added, shortened or removed    the PUT (a best guess)     unknown

    Nothing tells whether the TTL changed before or after the read time, hence the guess. In the last column,
    the PUT's body lacks the increments or has been erased. Without a recorded PUT, the answer is unknown.
    """
    old, new = recorded[0].value if recorded else None, snapshot.value
    is_put_unusable = snapshot.has_increments or snapshot.is_purged
    if old is None or new is None:
        return UnknownReason.RECORD_MISSING if is_put_unusable else UnknownReason.INCREMENTED
    if not is_put_unusable and new.body != old.body:
        # The difference is attributed to increments at unknown times, because release 0.4.0 saved a counter's
        # total without setting ``has_increments``.
        return UnknownReason.INCREMENTED
    is_covered = recorded[0].id.timestamp >= complete_since  # by the history, from 10:00 to 12:00
    if new.expires_ms:
        is_ttl_kept = NO_TTL < old.expires_ms <= new.expires_ms
    else:
        # The last operation cleared the TTL. Even if the PUT had none, one may have been added in a gap.
        is_ttl_kept = not old.expires_ms and is_covered
    if is_ttl_kept and (is_put_unusable or new.content_type == old.content_type):
        return [snapshot]  # the normal case: nothing but renewals
    # The TTL or the content type was changed deliberately, at some time between 10:00 and 12:00.
    if is_put_unusable or not is_covered:
        return UnknownReason.RECORD_MISSING
    return recorded  # assume that the change was the last operation, at 12:00


# -- trimmed repeats


def _bridge_trimmed_repeats(records: Mapping[VersionId, Record], until: Timestamp) -> dict[VersionId, Record]:
    """Return a copy of ``records`` in which a read as of ``until`` finds no gap among repeats.

    The middle of a series of repeats is trimmed to save space. For five writes of B, at 1:00 to 5:00::

        written:    B1 <- B2 <- B3 <- B4 <- B5      each arrow points to the parent
        stored:     B1           ? <- B4 <- B5
        bridged:    B1 <------------- B4 <- B5

    A read as of 3:30 would find B4's parent missing, although its value must have been B. So B1 becomes that
    parent. If ``until`` is in the gap, a copy of B4 also takes B1's place, because B1's own record may be
    gone, or show a TTL that the repeats have since renewed. Order the result by its keys, not by
    ``Record.id``.
    """
    bridged = dict(records)
    for previous, repeat in _find_gaps(records):
        bridged[repeat.id] = repeat._replace(parents=(Parent(previous, had_value=repeat.value is not None),))
        if previous.timestamp <= until < repeat.id.timestamp:
            # The copy takes over B1's position and parents. It keeps B4's ``id``, by which a revert later
            # fetches the full value from the store.
            parents = bridged[previous].parents if previous in bridged else ()
            bridged[previous] = repeat._replace(parents=parents)
    return bridged


def _has_write_among_trimmed_repeats(records: Mapping[VersionId, Record], until: Timestamp) -> bool:
    """True if another write falls into the same gap as ``until``, which leaves the value unknown.

    For example, the records are B1, X and B4, and ``until`` lies between X and B4. The trimmed B3 may have
    been written before or after X, so the winner is unknown.
    """
    newest = max((version for version in records if version.timestamp <= until), default=None)
    if newest is None:
        return False
    return any(previous < newest and until < repeat.id.timestamp for previous, repeat in _find_gaps(records))


def _find_gaps(records: Mapping[VersionId, Record]) -> Iterator[tuple[VersionId, Record]]:
    """Yield each repeat that lacks a parent (B4) after the previous stored one or the series' start (B1)."""
    last_of_series: dict[VersionId, VersionId] = {}
    for version, record in sorted(records.items()):
        first = record.repeat_of
        if first is not None:
            if any(parent.id not in records for parent in record.parents):
                yield last_of_series.get(first, first), record
            last_of_series[first] = version
