"""Expires or purges one history record, the row that stores one version of a key.

* Expire: once a version is no longer current, its record gets a TTL, the retention period (``keep_ms``). A
  local write does this for the versions that it replaces. But if two nodes write concurrently, neither write
  replaces the other, so the loser's record gets its TTL here.
* Purge: if an operator has purged the key, say to remove a leaked secret, every older value is erased.

``row.value.body`` encodes the ``Record``, and ``row.value.expires_ms`` is when the record expires. An
``Entry`` is always the current data of the client's key.
"""

from enum import Enum, auto
from typing import NamedTuple

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.entry_versions import is_superseded
from kvgossip.model.history.record import Record, Source, key_of, version_of
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.ids import Key
from kvgossip.node.history.cleanup_cost import CleanupCost
from kvgossip.node.history.history_rows import HistoryRow, HistoryRows
from kvgossip.node.history.record_lifecycle import has_retention_begun, needs_purge
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit


class FollowUp(Enum):
    """The cleaning that a key needs after one of its records has arrived from a peer."""

    NONE = auto()
    TRIM = auto()
    """A concurrent write has added a replaced version, so the key may now exceed its version limit."""
    PURGE = auto()
    """The record holds a value from before a purge, which must be erased."""


class ClientKey(NamedTuple):
    """The state of the client's key, by which its records are judged."""

    entry: Entry | None
    purged_before: Stamp

    @property
    def was_purged(self) -> bool:
        return self.purged_before != STAMP_ZERO


class RecordCleaner:
    """Stages changes for the next commit. Its methods raise ``CorruptRowError`` or ``EncodingError``."""

    def __init__(self, group_commit: GroupCommit, cost: CleanupCost) -> None:
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._records = RecordRows(group_commit)
        self._cost = cost

    def read_client_key(self, key: Key) -> ClientKey:
        return ClientKey(self._current_entry(key), self._records.purged_before(key))

    def expire_or_purge(
        self, row: HistoryRow, client_key: ClientKey, now: Now, *, is_history_disabled: bool
    ) -> None:
        """Bring a record up to date. Once history is disabled, even the current version's record expires."""
        assert row.value is not None
        record = decode_record(row.key, row.value.body)
        self._cost.add_decode()
        expires_ms = row.value.expires_ms
        should_expire = is_history_disabled or self.is_removable(row.key, client_key.entry)
        if should_expire and not has_retention_begun(row, record):
            expires_ms = self._expiry_if_retention_starts(row.value, record, client_key.entry, now)
        if needs_purge(record, client_key.purged_before):
            self._records.put(row, record.purged(), expires_ms, now)
            self._cost.add_write()
        elif expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
            self._cost.add_write()

    def check_arrival(self, row_key: Key, now: Now) -> FollowUp:
        """Check a record from a peer, and start its retention period if its version is no longer current."""
        row, key = self._rows.find(row_key), key_of(row_key)
        self._cost.add_arrival()
        self._cost.add_bytes_read(len(row.data))
        if row.value is None:
            return FollowUp.NONE
        record = decode_record(row_key, row.value.body)
        if needs_purge(record, self._records.purged_before(key)):
            return FollowUp.PURGE
        if has_retention_begun(row, record):
            return FollowUp.NONE  # another node has already set the TTL
        current = self._current_entry(key)
        expires_ms = self._expiry_if_retention_starts(row.value, record, current, now)
        if self.is_removable(row_key, current) and expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
            return FollowUp.TRIM
        return FollowUp.NONE

    def is_removable(self, row_key: Key, current: Entry | None) -> bool:
        """Return True if the record is a snapshot, or its write is no longer current.

        A *snapshot* holds the result of increments or TTL changes. Even the latest one is removable,
        because the current value can still be read from the key's own row.

        A record can arrive before its write. Until this node has applied that write (``is_seen``), the write
        counts as superseded only if it would lose a merge with ``current``.
        """
        version, source = version_of(row_key)
        if source is Source.SNAPSHOT:
            return True
        return is_superseded(version, current, is_seen=self._group_commit.has_applied((version.dot,)))

    def _current_entry(self, key: Key) -> Entry | None:
        """Read the entry of the client's key itself, as opposed to its history records."""
        data = self._group_commit.find(key)
        self._cost.add_bytes_read(len(data or b""))
        return None if data is None else decode_entry(key, data)

    def _expiry_if_retention_starts(
        self, row_value: Value, record: Record, current: Entry | None, now: Now
    ) -> int:
        """Return the end of a retention period that starts now, or the row's expiry if that is sooner.

        "Now" is an HLC timestamp above the key's latest write, so a slow wall clock expires nothing early.
        """
        latest = record.id.stamp if current is None else max(record.id.stamp, current.last_stamp)
        end_ms = stamp_ms(self._group_commit.hlc.next(now, above=latest)) + record.retention.keep_ms
        # ``min`` would not do, because a row without a TTL has an ``expires_ms`` of 0.
        will_have_expired_by_end = row_value.is_expired(end_ms)
        return row_value.expires_ms if will_have_expired_by_end else end_ms
