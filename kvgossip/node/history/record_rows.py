"""Reads and writes history rows (records, policies and purge markers), including uncommitted ones.

All three are LWW registers (``model/history/``). A *record* is one version of a key, a *policy* enables
history for a prefix, and a *purge marker* erases the values of all versions of a key that are older than the
marker.

A record's ``Source`` says how it was made:

* ``WRITE``: committed with its PUT or DELETE, as is normal.
* ``LATE``: *backfilled*, that is, reconstructed from the key's entry because no ``WRITE`` record was found.
* ``SNAPSHOT``: the value that resulted from increments or *touches* (changes of the TTL alone).

The source is part of the row's key, so one version can have several rows. *Retention*, the time for which a
replaced version is kept, is implemented as a TTL on the row.
"""

from typing import NamedTuple

from kvgossip.config import STAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.registers import encode_kv
from kvgossip.model.history.policy import purge_key
from kvgossip.model.history.record import Record, Source, VersionId, record_key
from kvgossip.model.history.record_encoding import decode_record, encode_record, record_count_of
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows


class HistoryRow(NamedTuple):
    """A history row, including staged changes. ``entry`` is None if the row does not exist."""

    key: Key
    entry: LwwRegister | None = None
    data: bytes = b""
    """The encoding of ``entry``."""

    @property
    def value(self) -> Value | None:
        return None if self.entry is None else self.entry.value


class RecordRows:
    """Accesses history rows. Each change gets its own dot, so it replicates like a client write."""

    def __init__(self, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit

    def find(self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH) -> HistoryRow:
        """Read a row. Raises ``CorruptRowError`` or ``EncodingError``."""
        data = self._group_commit.find(key, prefetched)
        return (
            HistoryRow(key) if data is None else HistoryRow(key, as_register(decode_entry(key, data)), data)
        )

    def purged_before(self, key: Key) -> Stamp:
        """Return the timestamp before which the versions of ``key`` were purged."""
        marker = self.find(purge_key(key)).entry
        return STAMP_ZERO if marker is None else marker.stamp

    def put(
        self, row: HistoryRow, value: Value | None, now: Now, *, above: Stamp = STAMP_ZERO
    ) -> LwwRegister | None:
        """Replace a row, or delete it if ``value`` is None. Return None if timestamps are exhausted.

        The new timestamp is later than both the row's and ``above``.
        """
        stamp = self._next_stamp(row, now, above)
        return self._stage(row, LwwRegister(self._group_commit.writer.next_dot(), stamp, value), now)

    def put_record(self, row: HistoryRow, record: Record, expires_ms: int, now: Now) -> None:
        """Store ``record`` in ``row``, which then expires at ``expires_ms`` (0 for never)."""
        self.put(row, Value(encode_record(record), "", min(expires_ms, STAMP_MS_MAX)), now)

    def expire_at(self, row: HistoryRow, expires_ms: int, now: Now) -> None:
        """Change a record's expiry with a touch: a change of the TTL without rewriting the value.

        Rewriting the record could win against a concurrent purge or removal on another node, and bring the
        value back.
        """
        assert row.entry is not None
        dot, stamp = self._group_commit.writer.next_dot(), self._next_stamp(row, now, STAMP_ZERO)
        self._stage(row, row.entry.with_touch(dot, stamp, min(expires_ms, STAMP_MS_MAX)), now)

    def start_retention(
        self, key: Key, version: Record, expires_ms: int, expires_ms_max: int, now: Now
    ) -> int:
        """Set the expiry of a replaced version's record, backfilling it if needed. Return its depth.

        A backfilled record expires at ``expires_ms``. An existing record has its expiry clamped to the range
        from ``expires_ms`` to ``expires_ms_max``, where "never" becomes ``expires_ms_max``.

        The caller passes a range because it may not know when the version ended. Suppose that a value is
        written at 1:00, expires at 5:00, and is overwritten at 6:00. By then, GC has left only a tombstone
        dated 1:00. With a day of retention, the range is 1:00 to 6:00 tomorrow, so the existing record keeps
        its correct expiry of 5:00 tomorrow.

        The *depth* is the approximate number of records that the key has had, up to this one. It tells the
        writer when to trim old versions without counting rows.
        """
        # A reconstructed PUT or DELETE is marked ``LATE`` (backfilled), but its original record may exist.
        sources = (Source.WRITE, Source.LATE) if version.source is Source.LATE else (version.source,)
        for source in sources:
            row = self.find(record_key(key, version.id, source))
            value = row.value
            if value is not None and not value.is_expired(now.wall_ms):
                stored_expires_ms = (
                    min(value.expires_ms, expires_ms_max) if value.expires_ms else expires_ms_max
                )
                expires_ms = max(expires_ms, stored_expires_ms)
                if value.expires_ms != expires_ms:
                    self.expire_at(row, expires_ms, now)
                return record_count_of(value.body)
        self.backfill(key, version, expires_ms, now)
        return 1  # without a stored depth, this version counts as the first

    def backfill(self, key: Key, version: Record, expires_ms: int, now: Now) -> None:
        """Store a record that was derived from an entry, without its value if a purge covers that."""
        if expires_ms > now.wall_ms:
            row = self.find(record_key(key, version.id, version.source))
            # ``value_stamp`` is the time of the PUT that wrote the bytes, even if the record is of a later
            # touch or increment. A touch after the purge therefore cannot preserve the value.
            is_purged = version.value_stamp < self.purged_before(key)
            self.put_record(row, version.purged() if is_purged else version, expires_ms, now)

    def find_record(
        self, key: Key, version: VersionId, source: Source, prefetched: PrefetchedRows = NO_PREFETCH
    ) -> Record | None:
        row = self.find(record_key(key, version, source), prefetched)
        return None if row.value is None else decode_record(row.key, row.value.body)

    def _next_stamp(self, row: HistoryRow, now: Now, above: Stamp) -> Stamp:
        return self._group_commit.hlc.next(
            now, above=max(above, row.entry.last_stamp) if row.entry else above
        )

    def _stage(self, row: HistoryRow, entry: LwwRegister, now: Now) -> LwwRegister | None:
        """Add ``entry`` to the next commit as a local write. Return None if its timestamp is out of range."""
        group_commit = self._group_commit
        stamp = entry.last_stamp
        if stamp > STAMP_MAX:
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
        group_commit.hlc.use(stamp, now)
        group_commit.formats.mark_history()  # flags the data directory as containing history rows
        group_commit.writer.history_count += 1  # keeps this dot out of the count of client writes
        return entry


def as_register(entry: Entry) -> LwwRegister:
    """Narrow the type of a history entry. Raises ``EncodingError`` unless it is an LWW register."""
    if not isinstance(entry, LwwRegister):
        raise EncodingError("a history row is not a last-write-wins register")
    return entry
