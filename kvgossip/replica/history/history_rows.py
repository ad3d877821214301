"""Reads and writes the rows of the version history.

``HistoryRows`` stages its writes for the next commit, and sees the staged changes. ``RecordScan`` lists the
records of a key for a client's read.

A record's ``Source`` is part of its row key, so one version can have two rows: the original and a late one.
"""

from collections.abc import Iterator
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.registers import encode_kv
from kvgossip.model.history.policy import Policy, VersionLimit, purge_key
from kvgossip.model.history.record import (
    Record,
    Source,
    VersionId,
    decode_record,
    encode_record,
    record_bounds,
    record_key,
    version_of,
)
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.reads.scan import STEP_BYTES, STEP_ROWS
from kvgossip.replica.reads.view import RowSource
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows


class HistoryRow(NamedTuple):
    """A history row, including staged changes. ``entry`` is None if the row does not exist."""

    key: Key
    entry: LwwRegister | None = None
    data: bytes = b""

    @property
    def value(self) -> Value | None:
        return None if self.entry is None else self.entry.value


class HistoryRows:
    """Each change gets its own dot, so it replicates like a client write.

    The methods raise ``CorruptRowError`` or ``EncodingError``.
    """

    def __init__(self, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit

    def find(self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH) -> HistoryRow:
        data = self._group_commit.find(key, prefetched)
        return (
            HistoryRow(key) if data is None else HistoryRow(key, as_register(decode_entry(key, data)), data)
        )

    def put(
        self, row: HistoryRow, value: Value | None, now: Now, *, above: Timestamp = TIMESTAMP_ZERO
    ) -> LwwRegister | None:
        """Replace a row, or delete it if ``value`` is None. Return None if timestamps are exhausted.

        The new timestamp is later than both the row's and ``above``.
        """
        timestamp = self._next_timestamp(row, now, above)
        return self._stage(row, LwwRegister(self._group_commit.writer.next_dot(), timestamp, value), now)

    def expire_at(self, row: HistoryRow, expires_ms: int, now: Now) -> None:
        """Change a record's expiry with a touch.

        Rewriting the record could win against a concurrent purge or removal on another node, and bring the
        value back.
        """
        assert row.entry is not None
        dot, timestamp = self._group_commit.writer.next_dot(), self._next_timestamp(row, now, TIMESTAMP_ZERO)
        self._stage(row, row.entry.with_touch(dot, timestamp, min(expires_ms, TIMESTAMP_MS_MAX)), now)

    def _next_timestamp(self, row: HistoryRow, now: Now, above: Timestamp) -> Timestamp:
        return self._group_commit.hlc.next(
            now, above=max(above, row.entry.last_timestamp) if row.entry else above
        )

    def _stage(self, row: HistoryRow, entry: LwwRegister, now: Now) -> LwwRegister | None:
        """Add ``entry`` to the next commit as a local write. Return None if its timestamp is out of range."""
        group_commit = self._group_commit
        timestamp = entry.last_timestamp
        if timestamp > TIMESTAMP_MAX:
            return None
        summary = None
        if row.entry is not None:
            # The store needs the old row's digest and GC deadline to update its Merkle tree and GC index.
            summary = group_commit.summary_of(row.key, row.entry, group_commit.digest_of(row.key, row.data))
        # The last dot is the new one: that of the touch if there is one, and otherwise that of the write.
        group_commit.stage_own_dot(entry.dots()[-1])
        group_commit.stage_entry(
            row.key,
            entry,
            encode_kv(entry),
            replaced=summary,
            source=None,  # no peer sent this entry
            is_local_write=True,
            old_size=len(row.data),
        )
        group_commit.hlc.use(timestamp, now)
        group_commit.formats.mark_history()  # flags the data directory as containing history rows
        group_commit.writer.history_count += 1  # keeps this dot out of the count of client writes
        return entry

    # -- records

    def find_record(
        self, key: Key, version: VersionId, source: Source, prefetched: PrefetchedRows = NO_PREFETCH
    ) -> Record | None:
        row = self.find(record_key(key, version, source), prefetched)
        return None if row.value is None else decode_record(row.key, row.value.body)

    def was_recorded(self, key: Key, record: Record) -> bool:
        """True if ``record`` or its original has a row, even if that is a tombstone by now."""
        rows = [self.find(record_key(key, record.id, source)) for source in (Source.WRITE, record.source)]
        return any(row.entry is not None for row in rows)

    def purged_before(self, key: Key) -> Timestamp:
        """Return the timestamp before which the versions of ``key`` were purged."""
        marker = self.find(purge_key(key)).entry
        return TIMESTAMP_ZERO if marker is None else marker.timestamp

    def put_record(self, row: HistoryRow, record: Record, expires_ms: int, now: Now) -> None:
        """Store ``record`` in ``row``, which then expires at ``expires_ms`` (0 for never)."""
        self.put(row, Value(encode_record(record), "", min(expires_ms, TIMESTAMP_MS_MAX)), now)

    def save(self, key: Key, record: Record, expires_ms: int, now: Now) -> None:
        """Create or overwrite a record, unless ``expires_ms`` has passed. A purged value is left out."""
        if expires_ms > now.wall_ms:
            row = self.find(record_key(key, record.id, record.source))
            if record.is_covered_by_purge(self.purged_before(key)):
                record = record.purged()
            self.put_record(row, record, expires_ms, now)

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
            row = self.find(record_key(key, record.id, source))
            if row.value is not None and not row.value.is_expired(now.wall_ms):
                return row
        return None

    def clamp_expiry(self, row: HistoryRow, now: Now, *, earliest_ms: int, latest_ms: int) -> None:
        """Move the expiry of a live row into the given range. A row without a TTL gets the latest time."""
        assert row.value is not None
        stored_ms = row.value.expires_ms
        expires_ms = max(earliest_ms, min(stored_ms or latest_ms, latest_ms))
        if expires_ms != stored_ms:
            self.expire_at(row, expires_ms, now)

    def update_for_late_increments(self, key: Key, snapshot: Record, expires_ms: int, now: Now) -> None:
        """Overwrite the stored snapshot of a live counter if earlier increments have arrived since.

        A snapshot has the ID of its latest change, so a delayed increment alters its value but not its ID.
        """
        if not snapshot.has_increments or not snapshot.is_live(now.wall_ms):
            return
        stored = self.find_record(key, snapshot.id, Source.SNAPSHOT)
        if stored is not None and not stored.is_purged and stored.value != snapshot.value:
            self.save(key, snapshot, expires_ms, now)


def as_register(entry: Entry) -> LwwRegister:
    """Narrow the type of a history entry. Raises ``EncodingError`` unless it is an LWW register."""
    if not isinstance(entry, LwwRegister):
        raise EncodingError("a history row is not a last-write-wins register")
    return entry


class RecordScan:
    """Scans the records of one key, newest first. Call ``next_page`` until the scan ``is_done``.

    The excess over the version limit is trimmed in the background, so the scan hides it by applying the same
    limit. With a limit of 2 and the versions A, B and C, it yields C and B, and also A if that is still a
    current sibling. Of two records of one version, it yields both, the original last.
    """

    def __init__(
        self, rows: RowSource, key: Key, policy: Policy | None, current_siblings: set[VersionId], wall_ms: int
    ) -> None:
        self.is_done = False
        self.has_records = False
        """True if the scan has found a stored record that is neither deleted nor expired."""
        self._rows = rows
        self._key = key
        self._current_siblings = current_siblings
        self._wall_ms = wall_ms
        self._limit = None if policy is None else VersionLimit(policy.retention.versions_max)
        """Without a policy, this is None until the newest record supplies its own limit."""
        self._start, self._end = record_bounds(key)

    @property
    def is_limit_reached(self) -> bool:
        """True if the key has its limit of versions, so older ones may have been removed."""
        return self._limit is not None and self._limit.is_reached

    @property
    def trimmed_before(self) -> Timestamp:
        """The timestamp before which the limit may have removed versions."""
        return TIMESTAMP_ZERO if self._limit is None else self._limit.trimmed_before

    def next_page(self) -> Iterator[Record]:
        """Yield the visible records of the next page. Raises ``CorruptRowError``."""
        rows = self._rows.scan(self._start, self._end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES, reverse=True)
        self.is_done = not rows
        for row_key, entry, _ in rows:
            self._end = row_key  # the next page starts below this row
            version, _ = version_of(row_key)
            value = as_register(entry).live(self._wall_ms)  # None if the record was deleted or has expired
            if self.is_limit_reached and not self._is_visible(version):
                # An even older version may still be a current sibling, so stop only after passing them all.
                if all(version < sibling for sibling in self._current_siblings):
                    self.is_done = True
                    return
            elif value is not None:
                self.has_records = True
                record = decode_record(row_key, value.body)
                self._count_version(record)
                if self._is_visible(version):
                    yield record

    def _is_visible(self, version: VersionId) -> bool:
        """True for a current sibling, or a version that has been counted and fits within the limit.

        Once the limit is reached, no further version can fit, so the answer is valid without counting.
        """
        assert self._limit is not None
        return self._limit.keeps(version) or version in self._current_siblings

    def _count_version(self, record: Record) -> None:
        """Count the record's version toward the limit, only once even if it has two records."""
        if self._limit is None:
            self._limit = VersionLimit(max(record.retention.versions_max, 1))
        if self._limit.has_counted(record.id):
            return
        # A repeat does not use up the limit, and only the original record shows that it is one.
        original: Record | None = record
        if record.source is Source.LATE:
            original = read_record(self._rows, self._key, record.id, Source.WRITE)
        self._limit.count(record.id, repeat_of=None if original is None else original.repeat_of)


def read_record(rows: RowSource, key: Key, version: VersionId, source: Source) -> Record | None:
    row_key = record_key(key, version, source)
    entry = rows.get(row_key)
    value = None if entry is None else as_register(entry).value
    return None if value is None else decode_record(row_key, value.body)
