"""Stores history records, and sets how long they are kept.

A *record* is one version of a key, in a row of its own. The row's TTL implements the retention period. A
record's ``Source`` is part of its row key, so one version can have several rows:

* ``WRITE``: the original, committed with its PUT or DELETE.
* ``LATE``: reconstructed from the key's entry, because no original was found.
* ``SNAPSHOT``: the value that resulted from increments or changes of the TTL.

An operator can *purge* a key, which erases the values of all its versions so far.
"""

from kvgossip.config import STAMP_MS_MAX
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.policy import purge_key
from kvgossip.model.history.record import Record, Source, VersionId, record_key
from kvgossip.model.history.record_encoding import decode_record, encode_record
from kvgossip.model.ids import Key
from kvgossip.node.history.history_rows import HistoryRow, HistoryRows
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows


class RecordRows:
    """Stages changes for the next commit. Its methods raise ``CorruptRowError`` or ``EncodingError``."""

    def __init__(self, group_commit: GroupCommit) -> None:
        self._rows = HistoryRows(group_commit)

    def find(
        self, key: Key, version: VersionId, source: Source, prefetched: PrefetchedRows = NO_PREFETCH
    ) -> Record | None:
        row = self._rows.find(record_key(key, version, source), prefetched)
        return None if row.value is None else decode_record(row.key, row.value.body)

    def was_recorded(self, key: Key, record: Record) -> bool:
        """True if ``record`` or its original has a row, even if that is a tombstone by now."""
        rows = [
            self._rows.find(record_key(key, record.id, source)) for source in (Source.WRITE, record.source)
        ]
        return any(row.entry is not None for row in rows)

    def purged_before(self, key: Key) -> Stamp:
        """Return the timestamp before which the versions of ``key`` were purged."""
        marker = self._rows.find(purge_key(key)).entry
        return STAMP_ZERO if marker is None else marker.stamp

    def put(self, row: HistoryRow, record: Record, expires_ms: int, now: Now) -> None:
        """Store ``record`` in ``row``, which then expires at ``expires_ms`` (0 for never)."""
        self._rows.put(row, Value(encode_record(record), "", min(expires_ms, STAMP_MS_MAX)), now)

    def save(self, key: Key, record: Record, expires_ms: int, now: Now) -> None:
        """Create or overwrite a record, unless ``expires_ms`` has passed. A purged value is left out."""
        if expires_ms > now.wall_ms:
            row = self._rows.find(record_key(key, record.id, record.source))
            if record.is_covered_by_purge(self.purged_before(key)):
                record = record.purged()
            self.put(row, record, expires_ms, now)

    def save_or_set_expiry(self, key: Key, record: Record, expires_ms: int, now: Now) -> None:
        """Set the expiry of a version's stored record. If there is none, save ``record``."""
        row = self.find_live_row(key, record, now)
        if row is None:
            self.save(key, record, expires_ms, now)
        else:
            self.clamp_expiry(row, now, earliest_ms=expires_ms, latest_ms=expires_ms)

    def find_live_row(self, key: Key, record: Record, now: Now) -> HistoryRow | None:
        """Return the unexpired row that stores the same version as ``record``, preferably the original."""
        sources = (Source.WRITE, Source.LATE) if record.source is Source.LATE else (record.source,)
        for source in sources:
            row = self._rows.find(record_key(key, record.id, source))
            if row.value is not None and not row.value.is_expired(now.wall_ms):
                return row
        return None

    def clamp_expiry(self, row: HistoryRow, now: Now, *, earliest_ms: int, latest_ms: int) -> None:
        """Move the expiry of a live row into the given range. A row without a TTL gets the latest time."""
        assert row.value is not None
        stored_ms = row.value.expires_ms
        expires_ms = max(earliest_ms, min(stored_ms or latest_ms, latest_ms))
        if expires_ms != stored_ms:
            self._rows.expire_at(row, expires_ms, now)

    def update_for_late_increments(self, key: Key, snapshot: Record, expires_ms: int, now: Now) -> None:
        """Overwrite the stored snapshot of a live counter if earlier increments have arrived since.

        A snapshot has the ID of its latest change, so a delayed increment alters its value but not its ID.
        """
        if not snapshot.has_increments or not snapshot.is_live(now.wall_ms):
            return
        stored = self.find(key, snapshot.id, Source.SNAPSHOT)
        if stored is not None and not stored.is_purged and stored.value != snapshot.value:
            self.save(key, snapshot, expires_ms, now)
