"""Divides the history of a key at a timestamp, ``until``, and finds the versions that were current then.

This is the first step of a point-in-time read (``point_in_time.py``). Each history record names its
*parents*, the versions that its write replaced, so a record that is gone can still be noticed. For a read at
11:00:

    A (10:00) <- C (12:00)                              A was current
    A (10:00)    B (10:30, no record) <- C (12:00)      B was current, and is missing

Records are gone if they have expired, or were *trimmed* to the limit on versions per key. ``is_trimmed``
means that the key has reached this limit. Repeated writes of one value are trimmed too, but their value is
known, so ``bridge_trimmed_repeats`` closes those gaps first.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import NamedTuple

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.history.record import Parent, Record, VersionId
from kvgossip.model.history.trimmed_repeats import bridge_trimmed_repeats, has_write_among_trimmed_repeats


class UnknownReason(Enum):
    """The reason why the records do not determine the value."""

    NOT_REACHED = "not-reached"
    """The history does not go back to that time: its version was never recorded, or the record is gone."""
    INCREMENTED = "incremented"
    """The key was incremented after that time, and increments are not recorded."""


class Timeline(NamedTuple):
    current: list[Record]
    """The recorded versions that were current at ``until``."""
    missing: list[Parent]
    """The versions that were current then, but have no record."""
    later: list[Record]
    """The records after ``until``, oldest first."""
    is_confirmed_by_later_record: bool
    """True if a record after ``until`` has a parent at or before it, as C has in both examples."""


def lww_timeline(records: Mapping[VersionId, Record], until: Stamp, *, is_trimmed: bool) -> Timeline | None:
    """Find the newest version of a last-write-wins key. Return None if too many records are gone to tell."""
    if has_write_among_trimmed_repeats(records, until):
        return None  # it may have won or lost against them
    earlier, later = _split(bridge_trimmed_repeats(records, until), until)
    if is_trimmed and not earlier:
        return None
    replaced_later = [parent for parent in _parents_of(later) if parent.id.stamp <= until]
    newest = max(earlier, default=None)
    unrecorded = [parent for parent in replaced_later if newest is None or parent.id > newest]
    if unrecorded:
        return Timeline(current=[], missing=[max(unrecorded)], later=later, is_confirmed_by_later_record=True)
    current = [] if newest is None else [earlier[newest]]
    return Timeline(current, missing=[], later=later, is_confirmed_by_later_record=bool(replaced_later))


def multi_value_timeline(
    records: Mapping[VersionId, Record], until: Stamp, *, is_trimmed: bool
) -> Timeline | None:
    """Find the siblings that no write had replaced yet. Return None if too many records are gone to tell."""
    records = bridge_trimmed_repeats(records, until)
    earlier, later = _split(records, until)
    if any(parent.id.stamp > until and parent.id not in records for parent in _parents_of(later)):
        return None  # a later write has no record, and may have replaced siblings that nothing else names
    replaced_later = [parent for parent in _parents_of(later) if parent.id.stamp <= until]
    missing = [parent for parent in replaced_later if parent.id not in earlier]
    if is_trimmed and (missing or not earlier):
        return None
    replaced_earlier = {parent.id for parent in _parents_of(earlier.values())}
    current = [record for version, record in sorted(earlier.items()) if version not in replaced_earlier]
    return Timeline(current, missing, later, is_confirmed_by_later_record=bool(replaced_later))


def _split(records: Mapping[VersionId, Record], until: Stamp) -> tuple[dict[VersionId, Record], list[Record]]:
    earlier = {version: record for version, record in records.items() if version.stamp <= until}
    later = [records[version] for version in sorted(records) if version.stamp > until]
    return earlier, later


def _parents_of(records: Iterable[Record]) -> list[Parent]:
    return [parent for record in records for parent in record.parents]
