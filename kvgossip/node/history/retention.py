"""Schedules the background cleanup of version history, in steps of a few milliseconds.

There are three sources of work, in order of priority:

1. Requested keys: a write took the key over its version limit, or an operator purged it.
2. Records received from peers, which need an expiry time if their version has been replaced, or erasing if it
   was purged. Each node checks them after a different delay of a few seconds. Usually the first node's
   correction reaches the others before they check, so only one node writes anything.
3. A periodic scan of all records. The two queues above are bounded and in memory, and the scan catches work
   that was lost to a restart or a full queue.
"""

from collections import deque
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.history.record import key_of, record_bounds
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.history.cleaner import FollowUp, KeyCleaner, KeyCursor
from kvgossip.node.history.policy_table import PolicyTable
from kvgossip.node.interface.effects import EffectQueue, Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.metadata import META_HISTORY
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.node.write_path.staging_area import SCAN_BYTES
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


class _Arrival(NamedTuple):
    check_at_ms: int
    row_key: Key


class HistoryCleaner:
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
        self._key_cleaner = KeyCleaner(store, group_commit, table, effects)
        self._admission = admission
        self._effects = effects
        self._interval_ms = tuning.history_walk_interval_ms
        self._delay_ms = ARRIVAL_DELAY_MS_MIN + replica % (ARRIVAL_DELAY_MS_MAX - ARRIVAL_DELAY_MS_MIN)
        self._requested: dict[Key, bool] = {}
        """The keys to clean, each with ``is_thorough``: whether to revisit already trimmed records."""
        self._committed: list[Key] = []
        """Newly committed records from peers, which ``react`` moves to ``_arrived``."""
        self._arrived: deque[_Arrival] = deque()
        self._cursor: KeyCursor | None = None
        self._scan_position: Key | None = None
        """The row key at which the periodic scan continues, or None between scans."""
        self._next_scan_ms = now_ms + min(FIRST_SCAN_MS, self._interval_ms) + self._delay_ms
        self._next_step_ms = now_ms
        self._is_enabled = group_commit.formats.has_history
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
        """Queue the work that the committed rows cause."""
        if not self._is_enabled:
            self._is_enabled = META_HISTORY in staged.meta
            self.has_work = self._is_enabled  # the periodic scan now needs a timer
            if not self._is_enabled:
                return
        for key, row in staged.rows.items():
            if key[0] == _RECORD:
                # ``source`` is the peer that sent the row. Records written locally need no check.
                if row.source is not None and row.entry is not None and not row.entry.is_tombstone:
                    self._committed.append(key)
                    self.has_work = True
            elif key[0] == _PURGE:  # the rest of the row key is the key that was purged
                self.request(Key(key[1:]), is_thorough=True)
            elif key[0] == _POLICY and row.is_local_write:
                # A policy change can affect any key under its prefix, so start the full scan now. Only the
                # node that accepted the change does so: ``is_local_write`` is False for rows from peers.
                self._next_scan_ms = 0  # already due
                self.has_work = True

    def react(self, now: Now) -> None:
        """Schedule the checks of new records from peers, and an early full scan if a queue has overflowed."""
        self.has_work = False
        committed, self._committed = self._committed, []
        capacity = QUEUE_MAX - len(self._arrived)
        self._arrived += [_Arrival(now.monotonic_ms + self._delay_ms, key) for key in committed[:capacity]]
        if len(committed) > capacity or len(self._requested) == QUEUE_MAX:
            self._next_scan_ms = min(self._next_scan_ms, now.monotonic_ms + FIRST_SCAN_MS)

    def handle_timer(self, now: Now) -> None:
        """Run one step if it is due. ``now.wall_ms`` must already be corrected for clock skew."""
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
        if follow_up is not FollowUp.NONE:
            self.request(key_of(row_key), is_thorough=follow_up is FollowUp.PURGE)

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
