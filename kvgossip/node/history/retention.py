"""Keeps the history within its limits where the recorder alone cannot, in small steps in the background.

*Cleaning* a key walks its records from the newest to the oldest. It removes those beyond the limit of
versions, blanks those that a purge covers, and starts the retention period of those that are no longer
current, such as a write that has lost. Once history is off, that includes the current version.

A key is cleaned when the recorder asks for it, when a purge marker is committed, and when a record that came
from a peer needs it. That is checked a few seconds later, at a different time on each node, so usually only
one node writes anything. All of this is kept in memory, so a periodic walk over all records catches what a
restart or a full queue has dropped.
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
from kvgossip.model.history.entry_versions import ended_ms, is_superseded
from kvgossip.model.history.record import (
    Record,
    Source,
    decode_record,
    key_of,
    records_of,
    version_of,
)
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.history.record_rows import HeldRow, RecordRows
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import META_HISTORY, SCAN_BYTES, Ahead, GroupCommit, PendingBatch
from kvgossip.store.interface import Store

STEP_MS = 10
STEP_COST = 256
"""A few milliseconds. Scanning four records costs 1, and so does reading ``BYTES_PER_COST``."""
BYTES_PER_COST = 4 << 10
WRITE_COST = 3
KEY_COST = 8
SCAN_ROWS = 64
QUEUE_MAX = 20_000
ARRIVAL_DELAY_MS = (1_000, 5_000)
FIRST_WALK_MS = 60_000
RETRY_MS = 1_000

_RECORD, _POLICY, _PURGE = int(Kind.RECORD), int(Kind.POLICY), int(Kind.PURGE)
_ALL = Key(bytes([_RECORD])), Key(bytes([_RECORD + 1]))


@dataclass(slots=True)
class _Cleaning:
    key: Key
    end: Key
    """The records below this one are still to be looked at."""
    is_thorough: bool
    """Otherwise it ends at the records that were removed before, of which a hot key has very many."""
    kept_count: int = 0
    last_kept: bytes = b""
    versions_max: int = 0
    """0 until the newest record has been read."""
    is_off: bool = False


class Cleanup:
    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        table: PolicyTable,
        admission: Admission,
        journal: EffectQueue,
        *,
        tuning: Tuning,
        replica: ReplicaId,
        now_ms: int,
    ) -> None:
        self._store = store
        self._staging = staging
        self._rows = RecordRows(staging)
        self._table = table
        self._admission = admission
        self._journal = journal
        self._interval_ms = tuning.history_walk_interval_ms
        self._delay_ms = ARRIVAL_DELAY_MS[0] + replica % (ARRIVAL_DELAY_MS[1] - ARRIVAL_DELAY_MS[0])
        self._requested: dict[Key, bool] = {}
        """Keys to clean, and whether thoroughly."""
        self._committed: list[Key] = []
        self._arrived: deque[tuple[int, Key]] = deque()
        """Records from peers, each with the time at which to check it."""
        self._cleaning: _Cleaning | None = None
        self._walk_at: Key | None = None
        self._next_walk_ms = now_ms + min(FIRST_WALK_MS, self._interval_ms) + self._delay_ms
        self._next_step_ms = now_ms
        self._cost = 0
        self._is_on = staging.has_history
        self.has_news = False
        """True if there is work that ``react`` has not scheduled yet."""

    # -- inputs

    def request(self, key: Key, *, is_thorough: bool = False) -> None:
        if len(self._requested) < QUEUE_MAX:
            self._requested[key] = is_thorough or self._requested.get(key, False)
        self.has_news = True

    def handle_committed(self, staged: PendingBatch) -> None:
        if not self._is_on:
            self._is_on = self.has_news = META_HISTORY in staged.meta
        for key, row in staged.rows.items() if self._is_on else ():
            if key[0] == _RECORD:
                if row.source is not None and row.entry is not None and not row.entry.is_tombstone:
                    self._committed.append(key)
                    self.has_news = True
            elif key[0] == _PURGE:
                self.request(Key(key[1:]), is_thorough=True)
            elif key[0] == _POLICY and row.becomes_hot:
                self._next_walk_ms, self.has_news = 0, True

    def react(self, now: Now) -> None:
        committed, self._committed, self.has_news = self._committed, [], False
        room = QUEUE_MAX - len(self._arrived)
        self._arrived += [(now.monotonic_ms + self._delay_ms, key) for key in committed[:room]]
        if len(committed) > room or len(self._requested) == QUEUE_MAX:
            self._next_walk_ms = min(self._next_walk_ms, now.monotonic_ms + FIRST_WALK_MS)

    def handle_timer(self, now: Now) -> None:
        """``now`` has the corrected wall time."""
        due_ms, now_ms = self.next_deadline_ms(), now.monotonic_ms
        if due_ms is None or now_ms < due_ms:
            return
        if not self._admission.can_merge() or self._admission.read_only_because is not None:
            self._next_step_ms = now_ms + RETRY_MS
            return
        if self._walk_at is None and now_ms >= self._next_walk_ms:
            self._walk_at, self._next_walk_ms = _ALL[0], now_ms + self._interval_ms
        self._next_step_ms, self._cost = now_ms + STEP_MS, 0
        try:
            while self._cost < STEP_COST and self._work(now):
                pass
        except (CorruptRowError, EncodingError) as error:  # the next walk tries again
            self._journal.log_corrupt_row(CorruptRowError(str(error)))
            self._walk_at, self._cleaning = self._walk_at if self._cleaning else None, None
            self._next_step_ms = now_ms + RETRY_MS

    def next_deadline_ms(self) -> int | None:
        if not self._is_on or self._admission.is_closed:
            return None
        if self._cleaning or self._requested or self._walk_at is not None:
            return self._next_step_ms
        due_ms = min(self._next_walk_ms, self._arrived[0][0]) if self._arrived else self._next_walk_ms
        return max(due_ms, self._next_step_ms)

    def check_invariants(self) -> None:
        assert max(len(self._requested), len(self._arrived)) <= QUEUE_MAX

    # -- details

    def _work(self, now: Now) -> bool:
        """Do the next piece of work. False if there is none."""
        if self._cleaning is not None:
            self._clean(self._cleaning, now)
        elif self._requested:
            key = next(iter(self._requested))
            self._cleaning = _Cleaning(key, records_of(key)[1], self._requested.pop(key))
        elif self._arrived and self._arrived[0][0] <= now.monotonic_ms:
            self._check_arrival(self._arrived.popleft()[1], now)
        elif self._walk_at is not None:
            rows = self._store.scan(self._walk_at, _ALL[1], rows_max=1, bytes_max=SCAN_BYTES)
            self._walk_at = records_of(key_of(rows[0].key))[1] if rows else None
            if self._walk_at is not None:
                self._cleaning = _Cleaning(key_of(rows[0].key), self._walk_at, is_thorough=True)
        else:
            return False
        return True

    def _check_arrival(self, row_key: Key, now: Now) -> None:
        row, key = self._rows.find(row_key), key_of(row_key)
        self._cost += KEY_COST // 2 + len(row.data) // BYTES_PER_COST
        if row.entry is None or row.value is None:
            return
        record, purged_before = decode_record(row_key, row.value.body), self._rows.purged_before(key)
        if record.written < purged_before and record.purged() != record:
            self.request(key, is_thorough=True)
        elif not row.entry.touch:  # otherwise its retention period has begun
            current = self._current(key)
            until_ms = self._retained_until_ms(record, current, now)
            if self._is_superseded(row_key, current) and _is_open(row.value, record, until_ms):
                self._rows.expire_at(row, until_ms, now)
                self.request(key)

    def _clean(self, cleaning: _Cleaning, now: Now) -> None:
        """Look at the next records of a key. Most need nothing, and those are not even decoded."""
        key, start = cleaning.key, records_of(cleaning.key)[0]
        rows = self._store.scan(start, cleaning.end, rows_max=SCAN_ROWS, bytes_max=SCAN_BYTES, reverse=True)
        self._cost += KEY_COST + len(rows) // 4 + sum([len(data) for _, data in rows]) // BYTES_PER_COST
        if not rows:
            self._cleaning = None
            return
        ahead, current, purged_before = dict(rows), self._current(key), self._rows.purged_before(key)
        for cleaning.end in ahead:
            data = self._staging.find(cleaning.end, ahead)
            if data is None or data[1] & TOMBSTONE_FLAG:
                if not cleaning.is_thorough and cleaning.kept_count >= cleaning.versions_max > 0:
                    self._cleaning = None
                    return
                continue
            if not cleaning.versions_max:
                self._read_limits(cleaning, self._rows.find(cleaning.end, ahead))
            if not self._trim(cleaning, ahead, current, now) and (purged_before or not data[1] & TOUCH_FLAG):
                self._tidy(self._rows.find(cleaning.end, ahead), cleaning, current, purged_before, now)

    def _read_limits(self, cleaning: _Cleaning, newest: HeldRow) -> None:
        """A node that has not seen the policy of the newest record may have an older one, or none."""
        assert newest.value is not None
        retention = decode_record(newest.key, newest.value.body).retention
        if self._staging.committed_clock.covers(retention.policy_dot):
            policy = self._table.policies.find(cleaning.key)
            cleaning.is_off, retention = policy is None, retention if policy is None else policy.retention
        cleaning.versions_max = max(retention.versions_max, 1)

    def _trim(self, cleaning: _Cleaning, ahead: Ahead, current: Entry | None, now: Now) -> bool:
        """Remove the record at ``cleaning.end`` if it is beyond the limit, and otherwise count it."""
        version = cleaning.end[:-1]  # the same for a late record and the real one
        if version == cleaning.last_kept:
            return False
        if cleaning.kept_count >= cleaning.versions_max and self._is_superseded(cleaning.end, current):
            self._rows.put(self._rows.find(cleaning.end, ahead), None, now)
            self._journal.count("history_trimmed")
            self._cost += WRITE_COST
            return True
        cleaning.kept_count, cleaning.last_kept = cleaning.kept_count + 1, version
        return False

    def _tidy(
        self, row: HeldRow, cleaning: _Cleaning, current: Entry | None, purged_before: Stamp, now: Now
    ) -> None:
        """Blank a record that a purge covers, and start the retention period of one that is not current."""
        assert row.value is not None
        record = decode_record(row.key, row.value.body)
        self._cost += 2
        expires_ms, until_ms = row.value.expires_ms, self._retained_until_ms(record, current, now)
        if (cleaning.is_off or self._is_superseded(row.key, current)) and _is_open(
            row.value, record, until_ms
        ):
            expires_ms = until_ms
        if record.written < purged_before and record.purged() != record:
            self._rows.put_record(row, record.purged(), expires_ms, now)
        elif expires_ms != row.value.expires_ms:
            self._rows.expire_at(row, expires_ms, now)
        else:
            return
        self._cost += WRITE_COST

    def _current(self, key: Key) -> Entry | None:
        data = self._staging.find(key)
        self._cost += len(data or b"") // BYTES_PER_COST
        return None if data is None else decode_entry(key, data)

    def _is_superseded(self, row_key: Key, current: Entry | None) -> bool:
        version, source = version_of(row_key)
        if source is Source.SNAPSHOT:
            return True
        return is_superseded(version, current, is_seen=self._staging.holds((version.dot,)))

    def _retained_until_ms(self, record: Record, current: Entry | None, now: Now) -> int:
        """Timestamps count rather than the clock, so a node whose clock is behind expires nothing early."""
        latest = record.id.stamp if current is None else max(record.id.stamp, current.last_stamp)
        return stamp_ms(self._staging.stamps.next(now, above=latest)) + record.retention.keep_ms


def _is_open(stored: Value, record: Record, until_ms: int) -> bool:
    """True if a record still has the expiry that it was made with, and would outlast ``until_ms``."""
    end_ms = ended_ms(record)
    is_as_made = stored.expires_ms == (end_ms and min(end_ms + record.retention.keep_ms, STAMP_MS_MAX))
    return is_as_made and not 0 < stored.expires_ms <= until_ms
