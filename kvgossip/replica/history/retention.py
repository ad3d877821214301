"""Cleans up the version history in the background, in steps of a few milliseconds.

There are three sources of work, in order of priority:

1. Requested keys: a write took the key over its version limit, or an operator purged it.
2. Records received from peers, which need an expiry time if their version has been replaced, or erasing if it
   was purged. Each node checks them after a different delay of a few seconds. Usually the first node's
   correction reaches the others before they check, so only one node writes anything.
3. A periodic scan of all records. The two queues above are bounded and in memory, and the scan catches work
   that was lost to a restart or a full queue.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX, Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.fields import TOMBSTONE_FLAG
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.history.entry_versions import initial_expiry_ms, is_superseded
from kvgossip.model.history.policy import VersionLimit
from kvgossip.model.history.record import Record, Source, decode_record, key_of, record_bounds, version_of
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.replica.component import Component
from kvgossip.replica.history.history_rows import HistoryRow, HistoryRows
from kvgossip.replica.history.policy_table import PolicyTable
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.metadata import META_HISTORY
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.replica.writes.staging_area import SCAN_BYTES, PrefetchedRows
from kvgossip.store.interface import Store

STEP_MS = 10
STEP_COST = 256
"""The work budget of a step, in the units of ``KeyCleaner.cost``. It amounts to a few milliseconds."""
QUEUE_MAX = 20_000
ARRIVAL_DELAY_MS_MIN, ARRIVAL_DELAY_MS_MAX = 1_000, 5_000
"""The range from which each node derives its delay for checking records from peers."""
FIRST_SCAN_MS = 60_000
"""How soon a scan follows an event that may have lost work: a restart, or the overflow of a queue."""
RETRY_MS = 1_000

_RECORD, _POLICY, _PURGE = int(Kind.RECORD), int(Kind.POLICY), int(Kind.PURGE)
_RECORDS_START, _RECORDS_END = Key(bytes([_RECORD])), Key(bytes([_RECORD + 1]))

SCAN_ROWS = 64
_FLAGS_OFFSET = 1

# The costs of the operations, which bound how long a step delays clients. The unit is a scan of two rows.
SCANNED_ROWS_PER_COST = 2
BYTES_PER_COST = 4 << 10
DECODE_COST = 2
WRITE_COST = 3
ARRIVAL_LOOKUPS_COST = 4
PAGE_LOOKUPS_COST = 8


class _ArrivedRecord(NamedTuple):
    check_at_ms: int
    row_key: Key


class HistoryCleaner(Component):
    is_writer = True

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        table: PolicyTable,
        admission: Admission,
        effects: EffectQueue,
        *,
        correct: Callable[[Now], Now],
        tuning: Tuning,
        replica: ReplicaId,
        now_ms: int,
    ) -> None:
        self._store = store
        self._correct = correct
        self._key_cleaner = KeyCleaner(store, group_commit, table, effects)
        self._admission = admission
        self._effects = effects
        self._interval_ms = tuning.history_walk_interval_ms
        self._delay_ms = ARRIVAL_DELAY_MS_MIN + replica % (ARRIVAL_DELAY_MS_MAX - ARRIVAL_DELAY_MS_MIN)
        self._requested: dict[Key, bool] = {}
        """The keys to clean, each with ``is_thorough``: whether to revisit already trimmed records."""
        self._committed: list[Key] = []
        """Newly committed records from peers, which ``react`` moves to ``_arrived``."""
        self._arrived: deque[_ArrivedRecord] = deque()
        self._cursor: KeyCursor | None = None
        self._scan_position: Key | None = None
        """The row key at which the periodic scan continues, or None between scans."""
        self._next_scan_ms = now_ms + min(FIRST_SCAN_MS, self._interval_ms) + self._delay_ms
        self._next_step_ms = now_ms
        self._is_enabled = group_commit.formats.has_history
        """False until this node stores its first history row, whose commit also sets ``META_HISTORY``."""
        self._has_work = False
        """True if there is work that ``react`` has not scheduled yet."""

    # -- inputs

    def request(self, key: Key, *, is_thorough: bool = False) -> None:
        """Queue ``key`` for cleaning. If the queue is full, the periodic scan cleans it instead."""
        if len(self._requested) < QUEUE_MAX:
            self._requested[key] = is_thorough or self._requested.get(key, False)
        self._has_work = True

    def handle_committed(self, committed: PendingBatch) -> None:
        """Queue the work that the committed rows cause."""
        if not self._is_enabled:
            self._is_enabled = META_HISTORY in committed.meta
            self._has_work = self._is_enabled  # the periodic scan now needs a timer
            if not self._is_enabled:
                return
        for key, row in committed.rows.items():
            if key[0] == _RECORD:
                # ``source`` is the peer that sent the row. Records written locally need no check.
                if row.source is not None and row.entry is not None and not row.entry.is_tombstone:
                    self._committed.append(key)
                    self._has_work = True
            elif key[0] == _PURGE:  # the rest of the row key is the key that was purged
                self.request(Key(key[1:]), is_thorough=True)
            elif key[0] == _POLICY and row.is_local_write:
                # A policy change can affect any key under its prefix, so start the full scan now. Only the
                # node that accepted the change does so: ``is_local_write`` is False for rows from peers.
                self._next_scan_ms = 0  # already due
                self._has_work = True

    def has_work(self) -> bool:
        return self._has_work

    def react(self, now: Now) -> None:
        """Schedule the checks of new records from peers, and an early full scan if a queue has overflowed."""
        self._has_work = False
        committed, self._committed = self._committed, []
        capacity = QUEUE_MAX - len(self._arrived)
        self._arrived += [
            _ArrivedRecord(now.monotonic_ms + self._delay_ms, key) for key in committed[:capacity]
        ]
        if len(committed) > capacity or len(self._requested) == QUEUE_MAX:
            self._next_scan_ms = min(self._next_scan_ms, now.monotonic_ms + FIRST_SCAN_MS)

    def handle_timer(self, now: Now) -> None:
        """Run one step if it is due."""
        now = self._correct(now)
        due_ms, now_ms = self.next_deadline_ms(), now.monotonic_ms
        if due_ms is None or now_ms < due_ms:
            return
        # Cleaning writes rows, so it waits while the disk is overloaded or rejects writes.
        if not self._admission.can_merge() or self._admission.read_only_reason is not None:
            self._next_step_ms = now_ms + RETRY_MS
            return
        if self._scan_position is None and now_ms >= self._next_scan_ms:
            self._scan_position = _RECORDS_START
            self._next_scan_ms = now_ms + self._interval_ms
        self._next_step_ms = now_ms + STEP_MS
        self._key_cleaner.cost = 0
        try:
            while self._key_cleaner.cost < STEP_COST and self._step(now):
                pass
        except (CorruptRowError, EncodingError) as error:  # the next scan retries
            self._effects.log_corrupt_row(error)
            if self._cursor is not None:
                self._cursor = None  # skip the key that was being cleaned
            else:
                self._scan_position = None  # abandon the full scan
            self._next_step_ms = now_ms + RETRY_MS

    def next_deadline_ms(self) -> int | None:
        if not self._is_enabled or self._admission.is_closed:
            return None
        if self._cursor or self._requested or self._scan_position is not None:
            return self._next_step_ms
        due_ms = (
            min(self._next_scan_ms, self._arrived[0].check_at_ms) if self._arrived else self._next_scan_ms
        )
        return max(due_ms, self._next_step_ms)

    def check_invariants(self) -> None:
        assert max(len(self._requested), len(self._arrived)) <= QUEUE_MAX

    # -- details

    def _step(self, now: Now) -> bool:
        """Do the next piece of work. False if there is none."""
        if self._cursor is not None:
            if not self._key_cleaner.clean_page(self._cursor, now):
                self._cursor = None
        elif self._requested:
            key = next(iter(self._requested))
            self._cursor = KeyCursor(key, *record_bounds(key), is_thorough=self._requested.pop(key))
        elif self._arrived and self._arrived[0].check_at_ms <= now.monotonic_ms:
            self._check_arrival(self._arrived.popleft().row_key, now)
        elif self._scan_position is not None:
            self._advance_scan(self._scan_position)
        else:
            return False
        return True

    def _check_arrival(self, row_key: Key, now: Now) -> None:
        follow_up = self._key_cleaner.check_arrival(row_key, now)
        if follow_up is not DueCleanup.NONE:
            self.request(key_of(row_key), is_thorough=follow_up is DueCleanup.PURGE)

    def _advance_scan(self, position: Key) -> None:
        """Start cleaning the next key that has records, and move the periodic scan past all of them."""
        rows = self._store.scan(position, _RECORDS_END, rows_max=1, bytes_max=SCAN_BYTES)
        if not rows:
            self._scan_position = None
            return
        key = key_of(rows[0].key)
        start, end = record_bounds(key)
        self._cursor = KeyCursor(key, start, end, is_thorough=True)
        self._scan_position = end


@dataclass(slots=True)
class KeyCursor:
    key: Key
    start: Key
    end: Key
    """The records from ``start`` up to this row key have not been examined yet."""
    is_thorough: bool
    """True to scan every row, as a purge and the periodic scan of all keys must."""
    limit: VersionLimit | None = None
    """Decides which versions to keep. It is unknown until the newest record has been read."""
    is_history_disabled: bool = False

    @property
    def may_stop_at_tombstone(self) -> bool:
        """True if the scan is far enough back that a tombstone probably marks where it last trimmed.

        A frequently written key has very many such tombstones. Skipping them can miss a live record among
        them, such as one that arrived late, which is left for a thorough scan.
        """
        if self.is_thorough or self.limit is None:
            return False
        return self.limit.seen_count >= self.limit.versions_max


class DueCleanup(Enum):
    """The cleaning that a key needs after one of its records has arrived from a peer."""

    NONE = auto()
    TRIM = auto()
    """A concurrent write has added a replaced version, so the key may now exceed its version limit."""
    PURGE = auto()
    """The record holds a value from before a purge, which must be erased."""


class KeyCleaner:
    """Trims, purges and retires the history records of one key.

    It scans them from newest to oldest, one page at a time. It trims the records beyond the version
    limit, and retires or purges the others. For example, with a limit of 2 and the versions v1, v2
    and v3 (current), v3 is left alone, v2 is retired if it has not been yet, and v1 becomes a tombstone.

    A local write retires the versions that it replaces. But if two nodes write concurrently, neither write
    replaces the other, so the loser is retired here.

    Changes are staged for the next commit. The methods raise ``CorruptRowError`` or ``EncodingError``.
    """

    def __init__(
        self, store: Store, group_commit: GroupCommit, table: PolicyTable, effects: EffectQueue
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._rows = HistoryRows(group_commit)
        self._table = table
        self._effects = effects
        self.cost = 0
        """The estimated work since the caller last reset this, so that it can pause between pages."""

    def clean_page(self, cursor: KeyCursor, now: Now) -> bool:
        """Process the next records of a key. Return False once the key is done."""
        page = self._read_page(cursor)
        if not page:
            return False
        current, purged_before = self._current_entry(cursor.key), self._rows.purged_before(cursor.key)
        for row_key in page:
            cursor.end = row_key  # the scan runs backward, so the remaining range shrinks from its end
            encoded_row = self._group_commit.find(row_key, page)  # includes uncommitted changes
            if encoded_row is None or _is_tombstone(encoded_row):
                if cursor.may_stop_at_tombstone:
                    return False
                continue
            is_within_limit = self._count_version(row_key, cursor, page)
            # A current version, such as an old sibling of a multi-value key, is not removable.
            if not is_within_limit and self._is_removable(row_key, current):
                self._trim(self._rows.find(row_key, page), now)
            elif purged_before != TIMESTAMP_ZERO or not _has_updated_ttl(encoded_row):
                # A record's TTL is updated when its version is replaced. After that, only a purge changes the
                # record, so most records need no decoding.
                self._expire_or_purge(self._rows.find(row_key, page), cursor, current, purged_before, now)
        return True

    def check_arrival(self, row_key: Key, now: Now) -> DueCleanup:
        """Check a record from a peer, and start its retention period if its version is no longer current."""
        row, key = self._rows.find(row_key), key_of(row_key)
        self.cost += ARRIVAL_LOOKUPS_COST + len(row.data) // BYTES_PER_COST
        if row.value is None:
            return DueCleanup.NONE
        record = decode_record(row_key, row.value.body)
        if _needs_purge(record, self._rows.purged_before(key)):
            return DueCleanup.PURGE
        if _has_retention_begun(row, record):
            return DueCleanup.NONE  # another node has already set the TTL
        current = self._current_entry(key)
        expires_ms = self._expiry_if_retention_starts(row.value, record, current, now)
        if self._is_removable(row_key, current) and expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
            return DueCleanup.TRIM
        return DueCleanup.NONE

    def _read_page(self, cursor: KeyCursor) -> dict[Key, bytes]:
        rows = self._store.scan(
            cursor.start, cursor.end, rows_max=SCAN_ROWS, bytes_max=SCAN_BYTES, reverse=True
        )
        self.cost += PAGE_LOOKUPS_COST + len(rows) // SCANNED_ROWS_PER_COST
        self.cost += sum([len(data) for _, data in rows]) // BYTES_PER_COST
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
            original = self._rows.find_record(cursor.key, version, Source.WRITE, page)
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
        self.cost += WRITE_COST

    # -- one record

    def _expire_or_purge(
        self, row: HistoryRow, cursor: KeyCursor, current: Entry | None, purged_before: Timestamp, now: Now
    ) -> None:
        """Bring a record up to date. Once history is disabled, even the current version's record expires."""
        assert row.value is not None
        record = decode_record(row.key, row.value.body)
        self.cost += DECODE_COST
        expires_ms = row.value.expires_ms
        should_expire = cursor.is_history_disabled or self._is_removable(row.key, current)
        if should_expire and not _has_retention_begun(row, record):
            expires_ms = self._expiry_if_retention_starts(row.value, record, current, now)
        if _needs_purge(record, purged_before):
            self._rows.put_record(row, record.purged(), expires_ms, now)
            self.cost += WRITE_COST
        elif expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
            self.cost += WRITE_COST

    def _is_removable(self, row_key: Key, current: Entry | None) -> bool:
        """Return True if the record is a snapshot, or its write is no longer current.

        Even the latest snapshot is removable, because the current value can be read from the key's own row.
        """
        version, source = version_of(row_key)
        if source is Source.SNAPSHOT:
            return True
        return is_superseded(version, current, is_seen=self._group_commit.has_applied((version.dot,)))

    def _current_entry(self, key: Key) -> Entry | None:
        """Read the entry of the client's key itself, as opposed to its history records."""
        data = self._group_commit.find(key)
        self.cost += len(data or b"") // BYTES_PER_COST
        return None if data is None else decode_entry(key, data)

    def _expiry_if_retention_starts(
        self, row_value: Value, record: Record, current: Entry | None, now: Now
    ) -> int:
        """Return the end of a retention period that starts now, or the row's expiry if that is sooner.

        "Now" is an HLC timestamp above the key's latest write, so a slow wall clock expires nothing early.
        """
        latest = record.id.timestamp if current is None else max(record.id.timestamp, current.last_timestamp)
        end_ms = timestamp_ms(self._group_commit.hlc.next(now, above=latest)) + record.retention.keep_ms
        # ``min`` would not do, because a row without a TTL has an ``expires_ms`` of 0.
        will_have_expired_by_end = row_value.is_expired(end_ms)
        return row_value.expires_ms if will_have_expired_by_end else end_ms


def _needs_purge(record: Record, purged_before: Timestamp) -> bool:
    # ``purged()`` changes nothing in a delete, or in a record that is already purged.
    return record.is_covered_by_purge(purged_before) and record.purged() != record


def _has_retention_begun(row: HistoryRow, record: Record) -> bool:
    """Return True if the row has its final expiry.

    That is normally set by a TTL update, which leaves a flag in the row. The flag is absent if the whole row
    was written after the version had been replaced: because it had no record until then, or by a purge. Such
    a row is recognized by an expiry that differs from the initial one.
    """
    assert row.value is not None
    if _has_updated_ttl(row.data):
        return True
    return row.value.expires_ms != min(
        initial_expiry_ms(record), TIMESTAMP_MS_MAX
    )  # stored expiries are capped


def _has_updated_ttl(encoded_row: bytes) -> bool:
    return bool(encoded_row[_FLAGS_OFFSET] & TOUCH_FLAG)


def _is_tombstone(encoded_row: bytes) -> bool:
    return bool(encoded_row[_FLAGS_OFFSET] & TOMBSTONE_FLAG)
