"""Saves unrecorded versions to the history before a merge or GC discards them.

Two things in an entry may have no record yet: the result of increments and TTL renewals, and a PUT or DELETE
that was made before history was enabled, or on a node that had not heard of that. A revert must still be able
to restore them. A local write saves what it replaces, but a value can also disappear without one. Suppose
that a key was PUT as 10, and that the retention period is a day:

* A peer's PUT overwrites it at 13:00. The 10 is kept until 13:00 tomorrow.
* It was to expire at 12:00, but is renewed and expires at 13:00. The 10 and a snapshot with the renewed TTL
  are kept until 13:00 tomorrow. If the 10 already has a record, that must now last an hour longer.
* It is incremented by 2, and a peer's PUT overwrites the 12 at 13:00. The 10 and a snapshot of the 12 are
  kept until 13:00 tomorrow.

Data without a history, such as a set, gets only a change marker (``model/history/record.py``).
"""

from collections.abc import Callable

from kvgossip.config import KEY_BYTES_MAX, TIMESTAMP_MS_MAX
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.history.entry_versions import snapshot_of, value_ends_ms, writes_in
from kvgossip.model.history.record import Record, Retention, decode_marker, encode_marker, marker_key
from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, is_element, name_of
from kvgossip.replica.history.history_rows import HistoryRows
from kvgossip.replica.history.policy_table import PolicyTable
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.group_commit import GroupCommit


class HistoryBackfill:
    """Stages records for the next commit. Its methods raise ``CorruptRowError`` or ``EncodingError``."""

    def __init__(
        self, group_commit: GroupCommit, table: PolicyTable, correct_skew: Callable[[Now], Now]
    ) -> None:
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._table = table
        self._correct_skew = correct_skew

    @property
    def prefixes(self) -> tuple[Key, ...]:
        return self._table.policies.prefixes

    def on_replaced(self, key: Key, old: Entry, new: Entry, now: Now) -> None:
        """Save the values of ``old`` that are missing from ``new``.

        ``new`` results from a merge, or from the TTL sweep, which turns an expired PUT into a tombstone.
        """
        retention = self._find_retention(key)
        if retention is None:
            return
        old_writes, new_writes = writes_in(old, retention), writes_in(new, retention)
        if old_writes == new_writes:  # the same PUTs and DELETEs, whatever increments or TTL changes came
            return
        now = self._correct_skew(now)
        discarded = [write for write in old_writes if write.value is not None and write not in new_writes]
        snapshot = snapshot_of(old, now.wall_ms, retention)
        if snapshot is None:
            # No increment or TTL change followed the PUT, so only the PUT itself needs saving.
            for write in discarded:
                self._save_if_unrecorded(key, write, _ended_ms(write, new), now)
        elif _has_expired(old, new, now.wall_ms):
            # The value was incremented or given a new TTL, and has now expired.
            self._retain_expired(key, discarded, snapshot, now)
        else:
            # The value was incremented or given a new TTL, and is now overwritten. Retention counts from the
            # overwrite: the PUT still shows its original expiry of 12:00, even if it was renewed past that.
            overwritten_ms = timestamp_ms(max(old.last_timestamp, new.last_timestamp))
            if not _is_still_in_effect(snapshot, new, now.wall_ms):
                discarded.append(snapshot)
            for record in discarded:
                self._save_if_unrecorded(key, record, overwritten_ms, now)

    def on_collected(self, key: Key, entry: Entry, now: Now) -> None:
        """Save what the history needs of a row that GC is removing.

        This includes tombstones. A DELETE and its record replicate separately, so GC may remove the tombstone
        before the record arrives. With neither, a revert could not tell when the key was deleted, and the
        record of the key's next write could not name its predecessor.
        """
        if not self.prefixes:
            return
        now = self._correct_skew(now)
        # Sets and maps never have a history. They get a change marker, as do multi-value keys without one.
        needs_marker = key[0] in COLLECTIONS or (key[0] == Kind.MV and self._table.policies.find(key) is None)
        if not needs_marker:
            self._save_collected(key, entry, now)
        elif self._group_commit.disk_full_reason is None:
            self._mark_changed(key, timestamp_ms(entry.last_timestamp), now)

    def _save_collected(self, key: Key, entry: Entry, now: Now) -> None:
        retention = self._find_retention(key)
        if retention is None:
            return
        for write in writes_in(entry, retention):
            deleted_or_expired_ms = value_ends_ms(write)
            self._save_if_unrecorded(key, write, deleted_or_expired_ms, now)
        # GC removes no live values, so any snapshot is of an expired one.
        snapshot = snapshot_of(entry, now.wall_ms, retention)
        if snapshot is not None:
            self._retain_expired(key, [], snapshot, now)

    def _find_retention(self, key: Key) -> Retention | None:
        """Return the limits for new records of ``key``, or None if history is off or the disk is full."""
        policy = self._table.policies.find(key)
        if policy is None or self._group_commit.disk_full_reason is not None:
            return None
        return policy.retention

    def _save_if_unrecorded(self, key: Key, record: Record, ended_ms: int | None, now: Now) -> None:
        """Save a version that was current until ``ended_ms``, unless it has a record or that was trimmed."""
        if ended_ms is None:
            ended_ms = 0  # an unknown end counts as long ago, and ``save`` skips what is past its retention
        if not self._rows.was_recorded(key, record):
            self._rows.save(key, record, ended_ms + record.retention.keep_ms, now)

    def _retain_expired(self, key: Key, writes: list[Record], snapshot: Record, now: Now) -> None:
        """Save the missing records of an expired value, and also correct the expiry of the existing ones.

        If a PUT was to expire at 12:00, the retention of its record counts from 12:00. If the snapshot shows
        that it was renewed until 13:00, the record must be kept an hour longer.
        """
        expired_ms = value_ends_ms(snapshot)
        if expired_ms is not None:
            for record in [*writes, snapshot]:
                self._rows.save_or_set_expiry(key, record, expired_ms + snapshot.retention.keep_ms, now)

    def _mark_changed(self, row_key: Key, changed_ms: int, now: Now) -> None:
        """Advance the marker of the key to which a row belongs, if a policy covers that key's name.

        The marker remembers when the data last changed, after GC has removed the rows that showed it.
        """
        key = collection_of(row_key) if is_element(row_key) else row_key
        keep_ms = self._longest_retention_ms(name_of(key))
        if keep_ms is None or len(key) > KEY_BYTES_MAX:  # the whole key must fit in the marker's name
            return
        expires_ms = min(changed_ms + keep_ms, TIMESTAMP_MS_MAX)
        row = self._rows.find(marker_key(key))
        if expires_ms > now.wall_ms and changed_ms > decode_marker(row.value):
            self._rows.put(row, encode_marker(changed_ms, expires_ms=expires_ms), now)

    def _longest_retention_ms(self, name: bytes) -> int | None:
        """A name may have one policy for plain (KV) keys and another for multi-value (MV) keys."""
        policies = [self._table.policies.find(Key(bytes([kind]) + name)) for kind in (Kind.KV, Kind.MV)]
        return max((policy.retention.keep_ms for policy in policies if policy is not None), default=None)


def _has_expired(old: Entry, new: Entry, wall_ms: int) -> bool:
    """True if the value is gone although there is no newer write."""
    return new.last_timestamp == old.last_timestamp and not new.live(wall_ms)


def _is_still_in_effect(snapshot: Record, new: Entry, wall_ms: int) -> bool:
    """True if the snapshot's last change survives in ``new``, so that it need not be saved yet.

    A PUT or DELETE cancels only the increments that it has seen, so a concurrent one survives.
    """
    return snapshot.id.dot in new.dots() and snapshot_of(new, wall_ms, snapshot.retention) is not None


def _ended_ms(write: Record, successor: Entry) -> int | None:
    """Return when ``write`` expired or was overwritten, whichever came first, or None if neither is known."""
    overwritten_ms = (
        timestamp_ms(successor.last_timestamp) if successor.last_timestamp > write.id.timestamp else None
    )
    return min(filter(None, (value_ends_ms(write), overwritten_ms)), default=None)
