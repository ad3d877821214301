"""Reads the history of one key in bounded steps, and classifies each version.

The cost depends only on the number of records of that key. The reader returns the newest versions up to the
limit of the key's history policy, and omits purged values. It does not rely on the background cleaner
(``node/history/retention.py``) having enforced either on disk.

A *record* is the row that stores one version (``model/history/record.py``), and its *parents* are the
versions that it replaced. It is either the original, committed with the write (``Source.WRITE``), or
*backfilled* later for a version that had none. A *snapshot* records the value that increments or TTL changes
have produced since the last PUT. A *purge* erases the values of a key's earlier versions, but keeps their
metadata.
"""

from enum import Enum
from typing import NamedTuple

from xxhash import xxh3_128_digest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.conflicts import find_losers
from kvgossip.model.history.entry_versions import snapshot_of, writes_in
from kvgossip.model.history.policy import VERSIONS_MAX, Policy, purge_key
from kvgossip.model.history.record import (
    Record,
    Retention,
    Source,
    VersionId,
    decode_record,
    record_bounds,
    record_key,
    version_of,
)
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.history.record_rows import as_register
from kvgossip.node.read_path.scan import STEP_BYTES, STEP_ROWS
from kvgossip.node.read_path.view import RowSource, View, read_view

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
    """The version was replaced or lost, but the record that would show which is missing."""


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
        self.is_done = False
        self.has_records = False
        self.is_full = False
        """True if the key has its limit of versions, so older ones may have been removed."""
        self.view: View = read_view(rows, key, lambda: wall_ms)
        """The state of the key when the reader was created."""
        self._rows = rows
        self._wall_ms = wall_ms
        self._versions_max = 0 if policy is None else policy.retention.versions_max
        """How many versions to return. Without a policy, it is 0 until the newest record supplies a limit."""
        self._purged_before = purged_before(rows, key)
        self._siblings = {
            write.id for write in writes_in(self.view.entry, _NO_RETENTION) if key[0] == Kind.MV
        }
        """The siblings of a multi-value key. They are current, so they are listed even beyond the limit."""
        self._start, self._end = record_bounds(key)
        self._records: dict[VersionId, Record] = {}
        self._sizes: dict[VersionId, int] = {}

    def step(self) -> None:
        """Read the next page of records, newest first."""
        rows = self._rows.scan(self._start, self._end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES, reverse=True)
        self.is_done = not rows
        # The loop assigns each row key to ``self._end``, so the next step resumes below the last row read.
        for self._end, entry, _ in rows:
            version, value = version_of(self._end)[0], as_register(entry).live(self._wall_ms)
            if self.is_full and version not in self._records and version not in self._siblings:
                # Beyond the version limit, continue only until the scan has passed the oldest sibling. If
                # there are no siblings, the default is above every version, which ends the scan at once.
                self.is_done = version < min(self._siblings, default=VersionId(STAMP_MAX, version.dot))
                if self.is_done:
                    return
                continue
            if value is None:
                continue
            record = decode_record(self._end, value.body)
            self._versions_max = self._versions_max or record.retention.versions_max
            self._add(record)  # the original record is read after a backfilled one and replaces it
            self.has_records = True
            self.is_full = len(self._records) >= self._versions_max

    def finish(self) -> list[Version]:
        """The versions, newest first. Current ones that have no record are included, without an author."""
        entry = self.view.entry
        lost_to = find_losers(self._records) if self.key[0] == Kind.KV else {}
        snapshot = snapshot_of(entry, self._wall_ms, _NO_RETENTION)
        current = writes_in(entry, _NO_RETENTION) + ([] if snapshot is None else [snapshot])
        for record in current:
            # A tombstone alone is not listed: a deleted key without records has an empty history.
            if record.id not in self._records and (record.value is not None or self.has_records):
                self._add(record)
        records = [self._records[version] for version in sorted(self._records, reverse=True)]
        # A snapshot is last in ``current``, and supersedes the PUT on which it is based.
        current_ids = {record.id for record in current[-1 if snapshot else 0 :]}
        replaced = {parent.id for record in records for parent in record.parents}
        versions = []
        for record in records:
            winner = lost_to.get(record.id)
            if winner is not None:
                state = _state_of_loser(record, self._records[winner])
                lost = winner.dot if state is VersionState.LOST else None
                versions.append(Version(record, self._sizes[record.id], state, lost))
                continue
            state = VersionState.REPLACED
            if record.id in current_ids or (record is records[0] and _is_newer_than_entry(record, entry)):
                state = VersionState.CURRENT
            elif record.id not in replaced and self.key[0] == Kind.KV:
                # No record names this version as its parent, so its successor's record is missing.
                state = VersionState.UNKNOWN if record.source is Source.WRITE else VersionState.REPLACED
            versions.append(Version(record, self._sizes[record.id], state))
        return versions

    def _add(self, record: Record) -> None:
        """Keep a record, without its value if that was purged, or with only a digest if it is large."""
        if record.value_stamp < self._purged_before:
            record = record.purged()
        value = record.value
        self._sizes[record.id] = 0 if value is None else len(value.body)
        if value is not None and len(value.body) > INLINE_BYTES_MAX:
            record = record._replace(value=value._replace(body=xxh3_128_digest(value.body)))
        self._records[record.id] = record


def purged_before(rows: RowSource, key: Key) -> Stamp:
    """Return the timestamp before which the versions of ``key`` were purged."""
    marker = rows.get(purge_key(key))
    return STAMP_ZERO if marker is None else marker.stamp


def read_value(rows: RowSource, key: Key, version: Version, wall_ms: int) -> Value | None:
    """Return the full value of a version that ``HistoryReader.finish`` listed, rereading a large one.

    Return None for a delete, and for a value that was purged or is no longer stored.
    """
    record = version.record
    if record.value is None or record.is_purged or record.value_stamp < purged_before(rows, key):
        return None
    if version.size <= INLINE_BYTES_MAX:
        return record.value
    row_key = record_key(key, record.id, record.source)
    entry = rows.get(row_key)
    stored = None if entry is None else as_register(entry).value
    if stored is not None:
        candidates = [decode_record(row_key, stored.body)]
    else:
        # A version without a record can only be read from the key's current entry.
        current = rows.get(key)
        candidates = [
            *writes_in(current, _NO_RETENTION),
            *filter(None, [snapshot_of(current, wall_ms, _NO_RETENTION)]),
        ]
    bodies = [
        candidate.value.body
        for candidate in candidates
        if candidate.id == record.id and candidate.value and not candidate.is_purged
    ]
    return record.value._replace(body=bodies[0]) if bodies else None


def _is_newer_than_entry(newest: Record, entry: Entry | None) -> bool:
    """Return True if the newest record, rather than the key's own entry, shows the latest version.

    Either the record has replicated here ahead of its write, or GC has removed the key's tombstone.
    """
    return entry is None or newest.id.stamp > entry.last_stamp


def _state_of_loser(loser: Record, winner: Record) -> VersionState:
    """Classify the loser of a conflict. Equal values lose nothing, and purged ones cannot be compared."""
    if loser.value is None or winner.value is None:
        return VersionState.REPLACED if loser.value is winner.value else VersionState.LOST
    if loser.is_purged or winner.is_purged:
        return VersionState.UNKNOWN
    return VersionState.REPLACED if loser.value.body == winner.value.body else VersionState.LOST
