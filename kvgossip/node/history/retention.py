"""Enforces history retention in small background steps, for the cases that the recorder misses.

A *record* is the row that stores one version of a key. When the version stops being current, its *retention
period* starts: the record gets the TTL that the key's history policy specifies (``keep_ms``), and then
expires like any other value. The TTL is set with a *touch*, a change of the TTL without rewriting the value.
The recorder (``node/history/recorder.py``) does this only for the versions that a local write replaces. It
misses, for example, a write that loses to a concurrent write on another node.

*Cleaning* a key scans its records from newest to oldest, and does three things:

* Trim: delete the records beyond the policy's limit on versions per key.
* Purge: erase the values from records that are older than the key's *purge marker*. An operator writes this
  replicated row to remove, say, a leaked secret from the history.
* Expire: start the retention period of versions that are no longer current. Once history is disabled for the
  key, this includes the current version.

A key is cleaned when the recorder finds it over the limit, when its purge marker is committed, and when a
peer sends a record that should have been purged or given a TTL. Records from peers are checked after a few
seconds, with a different delay on each node. Usually the first node's correction reaches the others before
they check, so only one node writes anything. The queues are in memory, and a periodic scan of all records
catches work that was lost to a restart or a full queue.
"""

from collections import deque
from dataclasses import dataclass

from kvgossip.config import STAMP_MS_MAX, Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import Stamp, stamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.registers import TOMBSTONE_FLAG, TOUCH_FLAG
from kvgossip.model.history.entry_versions import is_superseded, value_ends_ms
from kvgossip.model.history.record import (
    Record,
    Source,
    decode_record,
    key_of,
    record_bounds,
    version_of,
)
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.record_rows import HistoryRow, RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import (
    META_HISTORY,
    SCAN_BYTES,
    GroupCommit,
    PendingBatch,
    PrefetchedRows,
)
from kvgossip.store.interface import Store

STEP_MS = 10
STEP_COST = 256
"""The work budget of a step, which amounts to a few milliseconds.

Scanning four records costs one unit, and so does reading ``BYTES_PER_COST`` bytes. Writing a record costs
``WRITE_COST``, and the lookups for one page of a key's records cost ``KEY_COST``.
"""
BYTES_PER_COST = 4 << 10
WRITE_COST = 3
KEY_COST = 8
SCAN_ROWS = 64
QUEUE_MAX = 20_000
ARRIVAL_DELAY_MS = (1_000, 5_000)
"""The range from which each node derives its delay for checking records from peers."""
FIRST_SCAN_MS = 60_000
RETRY_MS = 1_000

_RECORD, _POLICY, _PURGE = int(Kind.RECORD), int(Kind.POLICY), int(Kind.PURGE)
_ALL_RECORDS = Key(bytes([_RECORD])), Key(bytes([_RECORD + 1]))


@dataclass(slots=True)
class _KeyCursor:
    """The progress of cleaning one key, which can take several steps."""

    key: Key
    end: Key
    """The records below this row key have not been examined yet."""
    is_thorough: bool
    """If False, stop at the first tombstone beyond the version limit.

    An earlier cleaning has trimmed the records from there on, and a hot key has very many such tombstones.
    """
    kept_count: int = 0
    last_kept: bytes = b""
    """The version that was last counted in ``kept_count``.

    A version can have two adjacent records, which count as one: the original, and a substitute written by a
    node that had not received the original.
    """
    versions_max: int = 0
    """How many versions to keep, or 0 until ``_read_limits`` has seen the newest record."""
    is_history_disabled: bool = False


class HistoryCleaner:
    """Trims, purges and expires history records, one key at a time."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        table: PolicyTable,
        admission: Admission,
        effects: EffectQueue,
        *,
        tuning: Tuning,
        replica: ReplicaId,
        now_ms: int,
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._rows = RecordRows(group_commit)
        self._table = table
        self._admission = admission
        self._effects = effects
        self._interval_ms = tuning.history_walk_interval_ms
        self._delay_ms = ARRIVAL_DELAY_MS[0] + replica % (ARRIVAL_DELAY_MS[1] - ARRIVAL_DELAY_MS[0])
        self._requested: dict[Key, bool] = {}
        """The keys to clean, each with its ``is_thorough`` flag."""
        self._committed: list[Key] = []
        """Newly committed records from peers, which ``react`` moves to ``_arrived``."""
        self._arrived: deque[tuple[int, Key]] = deque()
        """Records from peers, each with the time at which to check it."""
        self._cursor: _KeyCursor | None = None
        self._scan_position: Key | None = None
        """The row key at which the periodic scan continues, or None between scans."""
        self._next_scan_ms = now_ms + min(FIRST_SCAN_MS, self._interval_ms) + self._delay_ms
        self._next_step_ms = now_ms
        self._cost = 0
        """How much of ``STEP_COST`` the current step has used."""
        self._is_enabled = group_commit.has_history
        """False until this node stores its first history row, whose commit also sets ``META_HISTORY``."""
        self.has_work = False
        """True if there is work that ``react`` has not scheduled yet."""

    # -- inputs

    def request(self, key: Key, *, is_thorough: bool = False) -> None:
        """Queue ``key`` for cleaning. If the queue is full, the periodic scan cleans it instead."""
        if len(self._requested) < QUEUE_MAX:
            self._requested[key] = is_thorough or self._requested.get(key, False)
        self.has_work = True

    def handle_committed(self, staged: PendingBatch) -> None:
        """Queue the work that the committed rows cause. The first byte of a row key is its ``Kind``."""
        if not self._is_enabled:
            self._is_enabled = self.has_work = META_HISTORY in staged.meta
        for key, row in staged.rows.items() if self._is_enabled else ():
            if key[0] == _RECORD:
                # ``source`` is the peer that sent the row. Records written locally need no check.
                if row.source is not None and row.entry is not None and not row.entry.is_tombstone:
                    self._committed.append(key)
                    self.has_work = True
            elif key[0] == _PURGE:
                self.request(Key(key[1:]), is_thorough=True)
            elif key[0] == _POLICY and row.should_gossip:
                # A policy change can affect any key under its prefix, so start the full scan now. Only the
                # node that accepted the change does so: ``should_gossip`` is False for rows from peers.
                self._next_scan_ms, self.has_work = 0, True

    def react(self, now: Now) -> None:
        """Schedule the checks of new records from peers, and an early full scan if a queue has overflowed.

        The node calls this after an input has set ``has_work``.
        """
        committed, self._committed, self.has_work = self._committed, [], False
        capacity = QUEUE_MAX - len(self._arrived)
        self._arrived += [(now.monotonic_ms + self._delay_ms, key) for key in committed[:capacity]]
        if len(committed) > capacity or len(self._requested) == QUEUE_MAX:
            self._next_scan_ms = min(self._next_scan_ms, now.monotonic_ms + FIRST_SCAN_MS)

    def handle_timer(self, now: Now) -> None:
        """Run one step if it is due. ``now.wall_ms`` must already be corrected for clock skew."""
        due_ms, now_ms = self.next_deadline_ms(), now.monotonic_ms
        if due_ms is None or now_ms < due_ms:
            return
        if not self._admission.can_merge() or self._admission.read_only_reason is not None:
            self._next_step_ms = now_ms + RETRY_MS
            return
        if self._scan_position is None and now_ms >= self._next_scan_ms:
            self._scan_position, self._next_scan_ms = _ALL_RECORDS[0], now_ms + self._interval_ms
        self._next_step_ms, self._cost = now_ms + STEP_MS, 0
        try:
            while self._cost < STEP_COST and self._step(now):
                pass
        except (CorruptRowError, EncodingError) as error:  # the next scan retries
            self._effects.log_corrupt_row(CorruptRowError(str(error)))
            # Skip the key that was being cleaned. If there was none, abandon the full scan.
            self._scan_position, self._cursor = self._scan_position if self._cursor else None, None
            self._next_step_ms = now_ms + RETRY_MS

    def next_deadline_ms(self) -> int | None:
        if not self._is_enabled or self._admission.is_closed:
            return None
        if self._cursor or self._requested or self._scan_position is not None:
            return self._next_step_ms
        due_ms = min(self._next_scan_ms, self._arrived[0][0]) if self._arrived else self._next_scan_ms
        return max(due_ms, self._next_step_ms)

    def check_invariants(self) -> None:
        assert max(len(self._requested), len(self._arrived)) <= QUEUE_MAX

    # -- details

    def _step(self, now: Now) -> bool:
        """Do the next piece of work. False if there is none."""
        if self._cursor is not None:
            self._clean(self._cursor, now)
        elif self._requested:
            key = next(iter(self._requested))
            self._cursor = _KeyCursor(key, record_bounds(key)[1], self._requested.pop(key))
        elif self._arrived and self._arrived[0][0] <= now.monotonic_ms:
            self._check_arrival(self._arrived.popleft()[1], now)
        elif self._scan_position is not None:
            # Find the next key that has records, move the scan past all of them, and clean that key.
            rows = self._store.scan(self._scan_position, _ALL_RECORDS[1], rows_max=1, bytes_max=SCAN_BYTES)
            self._scan_position = record_bounds(key_of(rows[0].key))[1] if rows else None
            if self._scan_position is not None:
                self._cursor = _KeyCursor(key_of(rows[0].key), self._scan_position, is_thorough=True)
        else:
            return False
        return True

    def _check_arrival(self, row_key: Key, now: Now) -> None:
        """Check whether a record from a peer must be purged, or its retention period must start."""
        row, key = self._rows.find(row_key), key_of(row_key)
        self._cost += KEY_COST // 2 + len(row.data) // BYTES_PER_COST
        if row.entry is None or row.value is None:
            return
        record, purged_before = decode_record(row_key, row.value.body), self._rows.purged_before(key)
        if record.value_stamp < purged_before and record.purged() != record:
            self.request(key, is_thorough=True)
        elif not row.entry.touch:  # otherwise its retention period has begun
            current = self._current(key)
            until_ms = self._retained_until_ms(record, current, now)
            if self._is_superseded(row_key, current) and _needs_expiry(row.value, record, until_ms):
                self._rows.expire_at(row, until_ms, now)
                self.request(key)

    def _clean(self, cursor: _KeyCursor, now: Now) -> None:
        """Process the next records of a key. Most need no change and are not even decoded.

        The flags in byte 1 of the encoded row are enough to skip a record. ``TOMBSTONE_FLAG`` means that it
        was already trimmed or has expired. ``TOUCH_FLAG`` means that its retention period has begun. If such
        a record is within the version limit, it is decoded only if the key has a purge marker
        (``purged_before``, the marker's timestamp, is not 0).
        """
        key, start = cursor.key, record_bounds(cursor.key)[0]
        rows = self._store.scan(start, cursor.end, rows_max=SCAN_ROWS, bytes_max=SCAN_BYTES, reverse=True)
        self._cost += KEY_COST + len(rows) // 4 + sum([len(data) for _, data in rows]) // BYTES_PER_COST
        if not rows:
            self._cursor = None
            return
        prefetched, current, purged_before = dict(rows), self._current(key), self._rows.purged_before(key)
        # The loop assigns each row key to ``cursor.end``. ``_trim`` reads it there, and the next call resumes
        # below it.
        for cursor.end in prefetched:
            data = self._group_commit.find(cursor.end, prefetched)
            if data is None or data[1] & TOMBSTONE_FLAG:
                if not cursor.is_thorough and cursor.kept_count >= cursor.versions_max > 0:
                    self._cursor = None
                    return
                continue
            if not cursor.versions_max:
                self._read_limits(cursor, self._rows.find(cursor.end, prefetched))
            if not self._trim(cursor, prefetched, current, now) and (
                purged_before or not data[1] & TOUCH_FLAG
            ):
                self._purge_or_expire(
                    self._rows.find(cursor.end, prefetched), cursor, current, purged_before, now
                )

    def _read_limits(self, cursor: _KeyCursor, newest: HistoryRow) -> None:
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
        cursor.versions_max = max(retention.versions_max, 1)

    def _trim(self, cursor: _KeyCursor, prefetched: PrefetchedRows, current: Entry | None, now: Now) -> bool:
        """Remove the record at ``cursor.end`` and return True if it exceeds the limit. Otherwise count it.

        A version that is still current, such as an old sibling of a multi-value key, is never removed.
        """
        version = cursor.end[:-1]  # without the ``Source`` byte, in which the records of one version differ
        if version == cursor.last_kept:
            return False
        if cursor.kept_count >= cursor.versions_max and self._is_superseded(cursor.end, current):
            self._rows.put(self._rows.find(cursor.end, prefetched), None, now)
            self._effects.count("history_trimmed")
            self._cost += WRITE_COST
            return True
        cursor.kept_count, cursor.last_kept = cursor.kept_count + 1, version
        return False

    def _purge_or_expire(
        self, row: HistoryRow, cursor: _KeyCursor, current: Entry | None, purged_before: Stamp, now: Now
    ) -> None:
        """Blank a record that a purge covers, and start the retention period of one that is not current."""
        assert row.value is not None
        record = decode_record(row.key, row.value.body)
        self._cost += 2
        expires_ms, until_ms = row.value.expires_ms, self._retained_until_ms(record, current, now)
        if (cursor.is_history_disabled or self._is_superseded(row.key, current)) and _needs_expiry(
            row.value, record, until_ms
        ):
            expires_ms = until_ms
        if record.value_stamp < purged_before and record.purged() != record:
            self._rows.put_record(row, record.purged(), expires_ms, now)
        elif expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
        else:
            return
        self._cost += WRITE_COST

    def _current(self, key: Key) -> Entry | None:
        """Read the entry of the client's key itself, as opposed to its history records."""
        data = self._group_commit.find(key)
        self._cost += len(data or b"") // BYTES_PER_COST
        return None if data is None else decode_entry(key, data)

    def _is_superseded(self, row_key: Key, current: Entry | None) -> bool:
        version, source = version_of(row_key)
        # A snapshot (the result of increments or touches) is stored only when a write replaces it.
        if source is Source.SNAPSHOT:
            return True
        return is_superseded(version, current, is_seen=self._group_commit.has_applied((version.dot,)))

    def _retained_until_ms(self, record: Record, current: Entry | None, now: Now) -> int:
        """Return when the record's retention period would end if it started now.

        "Now" is an HLC timestamp above the key's latest write, so a slow wall clock expires nothing early.
        """
        latest = record.id.stamp if current is None else max(record.id.stamp, current.last_stamp)
        return stamp_ms(self._group_commit.hlc.next(now, above=latest)) + record.retention.keep_ms


def _needs_expiry(stored: Value, record: Record, until_ms: int) -> bool:
    """Return True if a record still has its original expiry and would outlast ``until_ms``.

    ``stored`` is the row value that contains the encoded ``record``, so its expiry is that of the record. The
    original expiry is ``keep_ms`` after the version's own end (its expiry, or the time of a delete), or 0
    (never) for a value without a TTL.
    """
    end_ms = value_ends_ms(record)
    has_original_expiry = stored.expires_ms == (
        end_ms and min(end_ms + record.retention.keep_ms, STAMP_MS_MAX)
    )
    return has_original_expiry and not 0 < stored.expires_ms <= until_ms
