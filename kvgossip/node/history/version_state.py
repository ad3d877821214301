"""Labels each version in the listing of a key's history as current, replaced or lost.

A history record names its parents: the versions that its write replaced (``model/history/record.py``).
Suppose that B and C both overwrite A on different nodes, and C has the later timestamp. Then C is current,
A was replaced, and B lost to C.

A record holds a PUT, a DELETE or a *snapshot*: the result of increments or TTL changes since a PUT.
"""

from collections.abc import Mapping
from enum import Enum

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.history.record import (
    Record,
    Source,
    VersionId,
)
from kvgossip.model.ids import Key, Kind


class VersionState(Enum):
    CURRENT = "current"
    REPLACED = "replaced"
    """A later write overwrote or deleted the version, or a concurrent write stored the same value."""
    LOST = "lost"
    """The version lost a last-write-wins conflict with a concurrent write."""
    UNKNOWN = "unknown"
    """Replaced or lost. The record that would show which is missing, or an operator has erased its value."""


class VersionClassifier:
    """Judges each version by the other ``records`` of its key, and by the key's current ``entry``."""

    def __init__(
        self,
        key: Key,
        records: Mapping[VersionId, Record],
        lost_to: Mapping[VersionId, VersionId],
        entry: Entry | None,
        in_entry: list[Record],
    ) -> None:
        """``lost_to`` maps the losers of conflicts to the winners.

        ``in_entry`` has a record for each version that ``entry`` still holds, such as each of its siblings.
        """
        self._is_lww = key[0] == Kind.KV
        self._records = records
        self._lost_to = lost_to
        self._current = _current_ids(in_entry)
        newest = max(records, default=None)
        if newest is not None and _is_newer_than_entry(records[newest], entry):
            self._current.add(newest)
        self._replaced = _replaced_ids(records)

    def classify(self, record: Record) -> tuple[VersionState, Dot | None]:
        """Return the version's state and, if that is ``LOST``, the write that won."""
        winner = self._lost_to.get(record.id)
        if winner is not None:
            state = _state_of_loser(record, self._records[winner])
            return state, winner.dot if state is VersionState.LOST else None
        if record.id in self._current:
            return VersionState.CURRENT, None
        if self._is_successor_missing(record):
            return VersionState.UNKNOWN, None
        return VersionState.REPLACED, None

    def _is_successor_missing(self, record: Record) -> bool:
        """Return True if the version may have lost a conflict, and no record shows that it was replaced.

        A multi-value key keeps concurrent writes, so none can lose. Only a record that was committed with its
        PUT or DELETE (``Source.WRITE``) is checked for conflicts, so all others count as replaced.
        """
        return self._is_lww and record.source is Source.WRITE and record.id not in self._replaced


def _replaced_ids(records: Mapping[VersionId, Record]) -> set[VersionId]:
    """Return the versions that some later write is known to have replaced."""
    parents = {parent.id for record in records.values() for parent in record.parents}
    # If V1, V2 and V3 write the same value in turn, V3's ``repeat_of`` is V1. That shows that V1 was
    # replaced, even if V2's record is gone.
    return parents | {record.repeat_of for record in records.values() if record.repeat_of is not None}


def _current_ids(in_entry: list[Record]) -> set[VersionId]:
    """Return the entry's snapshot if it has one, and otherwise all its versions.

    An entry with a snapshot has no siblings. It holds at most one other version, which the snapshot updates.
    """
    for record in in_entry:
        if record.source is Source.SNAPSHOT:
            return {record.id}
    return {record.id for record in in_entry}


def _is_newer_than_entry(newest: Record, entry: Entry | None) -> bool:
    """Return True if the newest record, rather than the key's own entry, shows the latest version.

    Either the record has replicated here ahead of its write, or GC has removed the key's tombstone.
    ``value_stamp`` is the record's timestamp or, for a snapshot, that of its PUT.
    """
    return entry is None or newest.value_stamp > entry.last_stamp


def _state_of_loser(loser: Record, winner: Record) -> VersionState:
    """Classify the loser of a conflict. Equal values lose nothing. Purged (erased) ones are unknown."""
    # A value of None is a delete, and two deletes count as equal.
    if loser.value is None or winner.value is None:
        return VersionState.REPLACED if loser.value is winner.value else VersionState.LOST
    if loser.is_purged or winner.is_purged:
        return VersionState.UNKNOWN
    return VersionState.REPLACED if loser.value.body == winner.value.body else VersionState.LOST
