"""Lists the versions of one key in bounded steps.

The versions come from the key's history records (``record_scan.py``) and from its current entry. A version is
a PUT, a DELETE or a *snapshot*, which holds the result of increments or TTL changes. Each is classified as
current, replaced by a later write, or lost to a concurrent write (``version_state.py``).

A key's history policy limits its number of versions, and a *purge* erases the values written before some
timestamp. The reader applies both itself, because the background cleaner (``retention.py``) may not have done
so yet. The cost depends only on the number of records of the key.
"""

from typing import NamedTuple

from xxhash import xxh3_128_digest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.conflicts import find_losers
from kvgossip.model.history.entry_versions import writes_in
from kvgossip.model.history.policy import VERSIONS_MAX, Policy, purge_key
from kvgossip.model.history.record import Record, Retention, VersionId, record_key
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.history.snapshot import snapshot_of
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.history.history_rows import as_register
from kvgossip.node.history.record_scan import RecordScan
from kvgossip.node.history.version_state import VersionClassifier, VersionState
from kvgossip.node.read_path.view import RowSource, View, read_view

INLINE_BYTES_MAX = 4 << 10
"""A reader keeps values up to this size in memory. For larger values it keeps only a digest."""
_NO_RETENTION = Retention(0, VERSIONS_MAX, Dot(ReplicaId(0), 0))
"""A placeholder for records that are derived from the current entry and never stored."""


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
        # Only last-write-wins (``KV``) keys have losers. A multi-value key keeps concurrent writes.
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
        classifier = VersionClassifier(self.key, self._records, lost_to, self.view.entry, in_entry)
        versions = []
        for version_id in sorted(self._records, reverse=True):
            record = self._records[version_id]
            state, winner = classifier.classify(record)
            versions.append(Version(record, self._sizes[version_id], state, winner))
        return versions

    def _add(self, record: Record) -> None:
        """Keep a record, without its value if that was purged, or with only a digest if it is large."""
        if record.is_covered_by_purge(self._purged_before):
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
    if record.value is None or record.is_purged or record.is_covered_by_purge(purged_before(rows, key)):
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
        candidates = _versions_in_entry(rows.get(key), wall_ms)
    for candidate in candidates:
        if candidate.id == record.id and candidate.value is not None and not candidate.is_purged:
            return record.value._replace(body=candidate.value.body)
    return None


def _versions_in_entry(entry: Entry | None, wall_ms: int) -> list[Record]:
    """Return the writes in a key's entry, and a snapshot if increments or TTL changes have followed."""
    writes = writes_in(entry, _NO_RETENTION)
    snapshot = snapshot_of(entry, wall_ms, _NO_RETENTION)
    return writes if snapshot is None else [*writes, snapshot]
