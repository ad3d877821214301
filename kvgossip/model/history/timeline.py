"""Finds the versions of a key that were current at an earlier time, ``until``, for a point-in-time read.

The history has a *record* of each write, which names its *parents*: the versions that it replaced. Records
expire, and the oldest are *trimmed* once a key reaches its limit on versions (``is_trimmed``). A record that
is gone can still be noticed as a parent. For a read as of 11:00:

    A (10:00) <- C (12:00)                              A was current
    A (10:00)    B (10:30, no record) <- C (12:00)      B was current, and is missing

Independently of ``is_trimmed``, the middle of a series of equal writes (V1 <- V2 <- V3) is dropped to save
space. V2 must not count as missing, because its value is known, so ``bridge_trimmed_repeats`` links V1 <- V3.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.history.record import Parent, Record, VersionId
from kvgossip.model.history.trimmed_repeats import bridge_trimmed_repeats, has_write_among_trimmed_repeats


class Timeline(NamedTuple):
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


def lww_timeline(records: Mapping[VersionId, Record], until: Stamp, *, is_trimmed: bool) -> Timeline | None:
    """Find the newest version of a last-write-wins key. Return None if too many records are gone to tell."""
    if has_write_among_trimmed_repeats(records, until):
        # Another node wrote X between V1 and V3. Without V2's timestamp, either X or V2 may be the newest.
        return None
    earlier, later = _split(bridge_trimmed_repeats(records, until), until)
    if is_trimmed and not earlier:
        return None  # whatever the key held back then may have been trimmed
    replaced_later = [parent for parent in _parents_of(later) if parent.id.stamp <= until]
    newest = max(earlier, default=None)
    unrecorded = [parent for parent in replaced_later if newest is None or parent.id > newest]
    if unrecorded:
        # Only the newest version counts, so it does not matter what else is gone.
        return Timeline(current=[], missing=[max(unrecorded)], later=later, has_parent_link_across=True)
    current = [] if newest is None else [earlier[newest]]
    return Timeline(current, missing=[], later=later, has_parent_link_across=bool(replaced_later))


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
        # Trimming may have reached the versions of that time. Unlike under last-write-wins, every sibling
        # counts, however old, so the remaining records may be only a part of the answer.
        return None
    replaced_earlier = {parent.id for parent in _parents_of(earlier.values())}
    current = [record for version, record in sorted(earlier.items()) if version not in replaced_earlier]
    return Timeline(current, missing, later, has_parent_link_across=bool(replaced_later))


def _split(records: Mapping[VersionId, Record], until: Stamp) -> tuple[dict[VersionId, Record], list[Record]]:
    earlier = {version: record for version, record in records.items() if version.stamp <= until}
    later = [records[version] for version in sorted(records) if version.stamp > until]
    return earlier, later


def _parents_of(records: Iterable[Record]) -> list[Parent]:
    return [parent for record in records for parent in record.parents]
