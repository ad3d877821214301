"""Lists the versions of one key in bounded steps.

The versions come from the key's history records and from its current entry. If B and C both overwrite A on
different nodes, and C has the later timestamp, then C is current, A was replaced, and B lost to C.

The reader applies the version limit and any purge itself, because the background cleaner may not have done so
yet. The cost depends only on the number of records of the key.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from xxhash import xxh3_128_digest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.conflicts import find_losers
from kvgossip.model.history.entry_versions import snapshot_of, writes_in
from kvgossip.model.history.policy import VERSIONS_MAX, Policy, purge_key
from kvgossip.model.history.record import Record, Retention, Source, VersionId
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.replica.history.history_rows import RecordScan, read_record
from kvgossip.replica.reads.view import RowSource, View, read_view

INLINE_BYTES_MAX = 4 << 10
"""A reader keeps values up to this size in memory. For larger values it keeps only a digest."""
_NO_RETENTION = Retention(0, VERSIONS_MAX, Dot(ReplicaId(0), 0))
"""A placeholder for records that are derived from the current entry and never stored."""


class VersionState(Enum):
    CURRENT = "current"
    REPLACED = "replaced"
    """A later write overwrote or deleted the version, or a concurrent write stored the same value."""
    LOST = "lost"
    """The version lost a last-write-wins conflict with a concurrent write."""
    UNKNOWN = "unknown"
    """Replaced or lost. The record that would show which is missing, or an operator has erased its value."""


class Version(NamedTuple):
    """One version of a key. If ``size`` exceeds ``INLINE_BYTES_MAX``, the record's body is only a digest."""

    record: Record
    size: int
    state: VersionState
    lost_to: Dot | None = None
    """The write that won, if ``state`` is ``LOST``."""


class HistoryReader:
    """Call ``step`` until the reader ``is_done``, then ``finish``. Both raise ``CorruptRowError``."""

    def __init__(self, rows: RowSource, key: Key, policy: Policy | None, wall_ms: int) -> None:
        self.key = key
        self.view: View = read_view(rows, key, lambda: wall_ms)
        """The state of the key when the reader was created."""
        self._wall_ms = wall_ms
        self._purged_before = purged_before(rows, key)
        # The current siblings of a multi-value key are listed even if they are beyond the version limit.
        siblings = writes_in(self.view.entry, _NO_RETENTION) if key[0] == Kind.MV else []
        self.scan = RecordScan(rows, key, policy, {sibling.id for sibling in siblings}, wall_ms)
        self._records: dict[VersionId, Record] = {}
        self._sizes: dict[VersionId, int] = {}

    @property
    def is_done(self) -> bool:
        return self.scan.is_done

    def step(self) -> None:
        """Read the next page of records."""
        for record in self.scan.next_page():
            self._add(record)

    def finish(self) -> list[Version]:
        """The versions, newest first. Current ones that have no record are included, without an author."""
        # Only stored records are judged. A write derived from the entry has unknown parents, so it might have
        # replaced any earlier write, and none of those could be reported as lost.
        lost_to = find_losers(self._records) if self.key[0] == Kind.KV else {}
        in_entry = _versions_in_entry(self.view.entry, self._wall_ms)
        for record in in_entry:
            stored = self._records.get(record.id)
            # Suppose that A creates a counter with +1, and records the value 1. Then B's earlier +5 arrives.
            # The latest increment, and so the version ID, is the same, but the entry's 6 is the true value.
            if stored is not None and stored.creates_counter and stored.value != record.value:
                self._add(record)
            # A tombstone alone is not listed: a deleted key without records has an empty history.
            if stored is None and (record.value is not None or self.scan.has_records):
                self._add(record)
        return self._classify(lost_to, in_entry)

    def _classify(self, lost_to: Mapping[VersionId, VersionId], in_entry: list[Record]) -> list[Version]:
        """Judge each version by the other records, and by those that the key's entry still holds."""
        records = self._records
        current, replaced = _current_ids(in_entry), _replaced_ids(records)
        newest = max(records, default=None)
        if newest is not None and _is_newer_than_entry(records[newest], self.view.entry):
            current.add(newest)
        versions = []
        for version_id in sorted(records, reverse=True):
            record, winner = records[version_id], lost_to.get(version_id)
            if winner is not None:
                state = _state_of_loser(record, records[winner])
            elif version_id in current:
                state = VersionState.CURRENT
            elif self._could_lose(record) and version_id not in replaced:
                state = VersionState.UNKNOWN
            else:
                state = VersionState.REPLACED
            winning_dot = winner.dot if winner is not None and state is VersionState.LOST else None
            versions.append(Version(record, self._sizes[version_id], state, winning_dot))
        return versions

    def _could_lose(self, record: Record) -> bool:
        """Return True if the version is of a kind that can lose a conflict.

        Only a record that was committed with its PUT or DELETE (``Source.WRITE``) is checked for conflicts,
        so all others count as replaced. An ``mv`` key keeps concurrent writes, so none of them can lose.
        """
        return self.key[0] == Kind.KV and record.source is Source.WRITE

    def _add(self, record: Record) -> None:
        """Keep a record, without its value if that was purged, or with only a digest if it is large."""
        if record.is_covered_by_purge(self._purged_before):
            record = record.purged()
        value = record.value
        self._sizes[record.id] = 0 if value is None else len(value.body)
        if value is not None and len(value.body) > INLINE_BYTES_MAX:
            record = record._replace(value=value._replace(body=xxh3_128_digest(value.body)))
        self._records[record.id] = record


def purged_before(rows: RowSource, key: Key) -> Timestamp:
    """Return the timestamp before which the versions of ``key`` were purged."""
    marker = rows.get(purge_key(key))
    return TIMESTAMP_ZERO if marker is None else marker.timestamp


def read_value(rows: RowSource, key: Key, version: Version, wall_ms: int) -> Value | None:
    """Return the full value of a version that ``HistoryReader.finish`` listed, rereading a large one.

    Return None for a delete, and for a value that was purged or is no longer stored.
    """
    record = version.record
    if record.value is None or record.is_purged or record.is_covered_by_purge(purged_before(rows, key)):
        return None
    if version.size <= INLINE_BYTES_MAX:
        return record.value
    stored = read_record(rows, key, record.id, record.source)
    # A version without a record can only be read from the key's current entry.
    candidates = _versions_in_entry(rows.get(key), wall_ms) if stored is None else [stored]
    for candidate in candidates:
        if candidate.id == record.id and candidate.value is not None and not candidate.is_purged:
            return record.value._replace(body=candidate.value.body)
    return None


def _versions_in_entry(entry: Entry | None, wall_ms: int) -> list[Record]:
    """Return the writes in a key's entry, and a snapshot if increments or TTL changes have followed."""
    writes = writes_in(entry, _NO_RETENTION)
    snapshot = snapshot_of(entry, wall_ms, _NO_RETENTION)
    return writes if snapshot is None else [*writes, snapshot]


# -- current, replaced or lost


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
    """
    return entry is None or newest.value_timestamp > entry.last_timestamp


def _state_of_loser(loser: Record, winner: Record) -> VersionState:
    """Classify the loser of a conflict. Equal values lose nothing. Purged ones are unknown."""
    # A value of None is a delete, and two deletes count as equal.
    if loser.value is None or winner.value is None:
        return VersionState.REPLACED if loser.value is winner.value else VersionState.LOST
    if loser.is_purged or winner.is_purged:
        return VersionState.UNKNOWN
    return VersionState.REPLACED if loser.value.body == winner.value.body else VersionState.LOST
