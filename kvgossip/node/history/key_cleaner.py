"""Scans the version history of one key, and trims it to the policy's limit on versions.

Each version is stored in a row of its own, a history *record*. The scan runs from newest to oldest, one page
at a time. It deletes the records beyond the limit, and passes the others to ``RecordCleaner``, which sets
missing TTLs and erases the values that an operator has purged.

For example, with a limit of 2 and the versions v1, v2 and v3 (current), v3 is left alone, v2 gets a TTL if it
has none yet, and v1 is trimmed. Records replicate like other rows, so trimming leaves a tombstone.
"""

from dataclasses import dataclass

from kvgossip.model.history.record import Source, version_of
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.history.version_limit import VersionLimit
from kvgossip.model.ids import Key
from kvgossip.node.history.cleanup_cost import CleanupCost
from kvgossip.node.history.history_rows import HistoryRow, HistoryRows
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.record_cleaner import RecordCleaner
from kvgossip.node.history.record_lifecycle import (
    has_updated_ttl,
    is_tombstone,
)
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import SCAN_BYTES, PrefetchedRows
from kvgossip.store.interface import Store

SCAN_ROWS = 64


@dataclass(slots=True)
class KeyCursor:
    """The progress of cleaning one key."""

    key: Key
    start: Key
    end: Key
    """The records from ``start`` up to this row key have not been examined yet."""
    is_thorough: bool
    """True to scan every row, as a purge and the periodic scan of all keys must."""
    limit: VersionLimit | None = None
    """Decides which versions to keep. It is unknown until the newest record has been read."""
    is_history_disabled: bool = False
    is_done: bool = False

    @property
    def may_stop_at_tombstone(self) -> bool:
        """True if the scan is far enough back that a tombstone probably marks where it last trimmed.

        A frequently written key has very many such tombstones. Skipping them can miss a live record among
        them, such as one that arrived late, which is left for a thorough scan.
        """
        if self.is_thorough or self.limit is None:
            return False
        return self.limit.seen_count >= self.limit.versions_max


class KeyCleaner:
    """Stages changes for the next commit. Its methods raise ``CorruptRowError`` or ``EncodingError``."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        table: PolicyTable,
        effects: EffectQueue,
        cost: CleanupCost,
    ) -> None:
        """The work is charged to ``cost``, so that the caller can pause between pages."""
        self._store = store
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._records = RecordRows(group_commit)
        self._record_cleaner = RecordCleaner(group_commit, cost)
        self._table = table
        self._effects = effects
        self._cost = cost

    def clean_page(self, cursor: KeyCursor, now: Now) -> None:
        """Process the next records of a key."""
        page = self._read_page(cursor)
        if not page:
            cursor.is_done = True
            return
        client_key = self._record_cleaner.read_client_key(cursor.key)
        for row_key in page:
            cursor.end = row_key  # the scan runs backward, so the remaining range shrinks from its end
            encoded_row = self._group_commit.find(row_key, page)  # includes uncommitted changes
            if encoded_row is None or is_tombstone(encoded_row):
                if cursor.may_stop_at_tombstone:
                    cursor.is_done = True
                    return
                continue
            is_within_limit = self._count_version(row_key, cursor, page)
            # A current version, such as an old sibling of a multi-value key, is not removable.
            if not is_within_limit and self._record_cleaner.is_removable(row_key, client_key.entry):
                self._trim(self._rows.find(row_key, page), now)
            elif client_key.was_purged or not has_updated_ttl(encoded_row):
                # A record's TTL is updated when its version is replaced. After that, only a purge changes the
                # record, so most records need no decoding.
                row = self._rows.find(row_key, page)
                self._record_cleaner.expire_or_purge(
                    row, client_key, now, is_history_disabled=cursor.is_history_disabled
                )

    def _read_page(self, cursor: KeyCursor) -> dict[Key, bytes]:
        rows = self._store.scan(
            cursor.start, cursor.end, rows_max=SCAN_ROWS, bytes_max=SCAN_BYTES, reverse=True
        )
        self._cost.add_page(len(rows))
        self._cost.add_bytes_read(sum([len(data) for _, data in rows]))
        return dict(rows)

    def _count_version(self, row_key: Key, cursor: KeyCursor, page: PrefetchedRows) -> bool:
        """Count the record's version toward the limit, and return True if there is room for it."""
        if cursor.limit is None:
            self._read_limits(cursor, newest=self._rows.find(row_key, page))
        assert cursor.limit is not None
        version, _ = version_of(row_key)
        # A version has two records if a node that lacked the original has reconstructed it. They count once.
        if not cursor.limit.has_counted(version):
            # Rewriting the same value does not use up the limit. Only the original record shows that.
            original = self._records.find(cursor.key, version, Source.WRITE, page)
            cursor.limit.count(version, repeat_of=None if original is None else original.repeat_of)
        return cursor.limit.keeps(version)

    def _read_limits(self, cursor: KeyCursor, newest: HistoryRow) -> None:
        """Set the cursor's version limit and ``is_history_disabled``.

        Normally the local policy decides. However, a record can arrive before the policy under which it was
        written, so each record carries that policy's limits and dot. If this node has not applied the dot in
        the ``newest`` record, the local policy is outdated or missing, and the record's limits are used. They
        are also used once history is disabled.
        """
        assert newest.value is not None
        retention = decode_record(newest.key, newest.value.body).retention
        if self._group_commit.committed_clock.covers(retention.policy_dot):
            policy = self._table.policies.find(cursor.key)
            cursor.is_history_disabled = policy is None
            retention = retention if policy is None else policy.retention
        cursor.limit = VersionLimit(max(retention.versions_max, 1))

    def _trim(self, row: HistoryRow, now: Now) -> None:
        self._rows.put(row, None, now)  # writes a tombstone
        self._effects.count("history_trimmed")
        self._cost.add_write()
