"""Forgetting: removes the bytes of expired values, and the tombstones that nobody needs any more.

The store knows when each row has to be looked at (``model/gc/deadline.py``), so nothing scans all rows. What is due
is handled in small steps, between which the node does its other work.

* An expired value becomes a *husk*: a tombstone with the same dot and stamp. A merge puts that above the
  value. So each node does this by itself, whether others are there or not, and no node brings the value back.
* Tombstones, husks among them, are removed once the frontier in effect retires them (``node/gc/horizon_state.py``).
  So are numbers that are over as a whole. What a DELETE had seen of a number is noted (``resets.py``).
* When a set or map is over for good, its elements become tombstones, and so go as well. Its end row goes a
  frontier later, when no member has an element of that time (``model/gc/horizon.py``).
* A merge can store a *late* row: one that the frontier in effect already retires. Nodes that have removed it
  refuse it, so Merkle roots differ for as long as it stays. It is removed ``LATE_MS`` later.
* A node without an agreed time, as after a restart, misses the sweeps for expired values that the others
  make. It notices that by its own clock, and starts an exchange, which brings it their husks.

Directories of release 0.1.0 have no dues. So their first start begins a walk through all rows, which adds
them, and removes the bytes of what has expired. Nothing else is removed before it ends.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.gc.deadline import (
    NEVER,
    SHARED_EXPIRY_BIT,
    TOMBSTONE_BIT,
    gc_deadline_of,
    shared_expiry_deadline,
    tombstone_deadline,
)
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key, element_bounds
from kvgossip.node.clocks.cluster_time import ClusterTime
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import META_GC_HORIZON, GcHorizonState
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit, PendingBatch, PrefetchedRows, RowSummaries
from kvgossip.store.interface import RowSummary, Store

META_EXPIRED = "expired"
STEP_ROWS = 64
STEP_MS = 10
"""The pause between two steps. A step takes some 2 ms, so other work is never held up for long."""
CORRUPT_ROW_PAUSE_MS = 60_000
"""The pause after a row on the way that cannot be read."""
LATE_ROW_DELAY_MS = 2_000
"""How long a late row stays: long enough for the exchange that brought it to give it back to its sender."""
MISSED_SWEEP_CHECK_MS = 1_000
"""How long after the time of a sweep a node checks whether it has missed it."""
STEP_BYTES = 256 << 10
CHECKED_ROWS = 16
"""Rows that ``check_invariants`` looks at: it is called often."""
EXCHANGE_PAUSE_MS_MAX = 30_000
"""For how long exchanges wait for a node that removes what all others remove, too, and makes no progress."""


class _IndexScan:
    """A part of the dues that is looked at, and the position in it."""

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last
        self.after: Key | None = None


@dataclass(slots=True)
class _CollectionSweep:
    """A set or map of which everything is removed that was written before ``cut``, and the position in it."""

    collection: Key
    cutoff: Stamp
    start: Key


def expiry_grace_ms(tuning: Tuning) -> int:
    """How long something keeps its bytes after it has expired."""
    return max(tuning.expired_kept_ms, 2 * tuning.clock_drift_ms_max)


class TombstoneCollector:
    """One walk after another, in steps."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        cluster_time: ClusterTime,
        *,
        resets: CounterResets,
        admission: Admission,
        effects: EffectQueue,
        tuning: Tuning,
        request_exchange: Callable[[int], None],
        on_collected: Callable[[Key, Entry, Now], None],
        expired_ms: int,
        now_ms: int,
    ) -> None:
        """``want_exchange``: with any peer, given the monotonic time. ``expired_ms``: what had expired by
        then has lost its bytes. ``note_collected``: of a row that is removed, with the uncorrected time."""
        self._on_collected = on_collected
        self._request_exchange = request_exchange
        self._store = store
        self._group_commit = group_commit
        self._gc_index = group_commit.gc_index
        self._horizon_state = horizon_state
        self._cluster_time = cluster_time
        self._resets = resets
        self._admission = admission
        self._effects = effects
        self._expiry_grace_ms = expiry_grace_ms(tuning)
        self._drift_ms_max = tuning.clock_drift_ms_max
        self._expired_ms = expired_ms
        self._scans: list[_IndexScan] = []
        self._collection_sweeps: deque[_CollectionSweep] = deque()
        self._scanned_horizon_id = INITIAL_HORIZON.id
        """Names the frontier whose tombstones were looked for last. That walk may still be under way."""
        self._pause_horizon_id = INITIAL_HORIZON.id
        """Names the frontier for which ``_is_resting`` was decided last."""
        self._pause_until_ms = 0
        self._pauses_exchanges = False
        self._was_discarded = False
        """True after a commit that failed, until the records are written again. A restart must know by which
        frontier tombstones went."""
        self._next_sweep_ms = now_ms + self._expiry_grace_ms
        self._next_step_ms = now_ms
        self._next_check_ms = now_ms + MISSED_SWEEP_CHECK_MS
        self.has_late_rows = False
        """True if late rows were committed, and ``react`` has not scheduled their removal yet."""
        self._late_scan_ms: int | None = None
        """When to look for late rows."""

    @property
    def is_collecting(self) -> bool:
        """True while this node removes what all others remove, too. An exchange would find it all
        different.

        That begins as soon as a frontier with ends takes effect. A node that was forgotten may hold elements
        whose end row all others have removed, and they would take these for repairs.
        """
        is_about_to_collect = self._pause_horizon_id != self._horizon_state.effective_id and bool(
            self._horizon_state.effective.cleared_ms
        )
        return (
            self._pauses_exchanges or (is_about_to_collect and not self._was_discarded)
        ) and not self._admission.is_closed

    def swept_until_ms(self, wall_ms: int) -> int:
        """Until when values have expired that may be gone without a trace.

        They may have gone here, or on another node whose clock is ahead, and from which a husk has come.
        """
        last_ms = self._sweep_cutoff_ms(wall_ms + self._drift_ms_max)
        return max(self._expired_ms, last_ms, self._horizon_state.effective.expired_ms)

    @property
    def cleared_ms(self) -> int:
        """The elements of all sets and maps are removed here that had ended for good by then."""
        gc_horizon = self._horizon_state.effective
        is_done = not self._has_work and not self.has_new_horizon and not self._was_discarded
        return gc_horizon.expired_ms if is_done else gc_horizon.cleared_ms

    @property
    def has_new_horizon(self) -> bool:
        """True if a frontier is in effect, and what it retires has not been looked for."""
        return self._horizon_state.effective_id != self._scanned_horizon_id

    # -- inputs

    def handle_timer(self, now: Now) -> None:
        if self._admission.is_closed or self._was_discarded:
            return
        now_ms = now.monotonic_ms
        if self._late_scan_ms is not None and now_ms >= self._late_scan_ms:
            self._late_scan_ms, self._scanned_horizon_id = None, INITIAL_HORIZON.id
        if self.has_new_horizon and not self._group_commit.is_meta_staged(META_GC_HORIZON):
            # What was staged before the frontier is committed now, so the walk finds it.
            self._scanned_horizon_id = self._horizon_state.effective_id
            if self._horizon_state.effective.expired_ms:
                self._scans.append(
                    _IndexScan(
                        SHARED_EXPIRY_BIT, shared_expiry_deadline(self._horizon_state.effective.expired_ms)
                    )
                )
            self._scans.append(_IndexScan(TOMBSTONE_BIT, tombstone_deadline(self._horizon_state.until)))
        if now_ms >= self._next_sweep_ms:
            self._start_expiry_sweep(now)
        if now_ms >= self._next_check_ms:
            self._check_for_missed_sweep(now)
        if now_ms >= self._next_step_ms:
            self._next_step_ms = now_ms + STEP_MS
            try:
                if self._has_work and self._admission.can_merge():
                    if not self._gc_index.is_complete:
                        self._step_index()
                    else:
                        self._pause_until_ms = now_ms + EXCHANGE_PAUSE_MS_MAX
                        if self._collection_sweeps:
                            self._step_collection(self._collection_sweeps[0])
                        else:
                            self._step_scan(self._scans[0], now)
            except (CorruptRowError, EncodingError) as error:  # a repair or an exchange mends the row
                self._effects.log_corrupt_row(CorruptRowError(str(error)))
                self._next_step_ms = now_ms + CORRUPT_ROW_PAUSE_MS
        has_scan = bool(self._scans or self._collection_sweeps) or self.has_new_horizon
        self._pause_horizon_id = self._horizon_state.effective_id
        if not has_scan or not self._gc_index.is_complete:
            self._pause_until_ms = now_ms + EXCHANGE_PAUSE_MS_MAX
            self._pauses_exchanges = False
        else:
            self._pauses_exchanges = now_ms < self._pause_until_ms

    def handle_committed(self, committed: PendingBatch) -> None:
        can_collect = self._horizon_state.can_collect
        self.has_late_rows = self.has_late_rows or any(
            row.gc_deadline >= SHARED_EXPIRY_BIT and row.entry is not None and can_collect(row.entry)
            for row in committed.rows.values()
        )

    def react(self, now: Now) -> None:
        """Schedule the removal of late rows. If more keep coming, the periodic sweep removes them."""
        if self.has_late_rows:
            self.has_late_rows, self._late_scan_ms = False, now.monotonic_ms + LATE_ROW_DELAY_MS

    def handle_discarded(self) -> None:
        """What was staged is lost, the frontier perhaps: look at everything again once that is written."""
        self._was_discarded, self._pauses_exchanges = True, False
        self._scans.clear()
        self._collection_sweeps.clear()
        self._scanned_horizon_id = INITIAL_HORIZON.id

    def stage(self) -> None:
        """Go on after a commit that failed: the record of the frontier is on its way again."""
        self._was_discarded = False
        self._stage_expired()

    def next_deadline_ms(self) -> int | None:
        if self._admission.is_closed or self._was_discarded:
            return None
        deadline_ms = min(self._next_sweep_ms, self._next_check_ms)
        if self._late_scan_ms is not None:
            deadline_ms = min(deadline_ms, self._late_scan_ms)
        if self._has_work or self.has_new_horizon:
            return min(deadline_ms, self._next_step_ms)
        return deadline_ms

    def check_invariants(self) -> None:
        for scan in self._scans:
            assert scan.first <= scan.last, "a walk has left its part of the dues"
            is_mixed = (scan.first < TOMBSTONE_BIT) != (scan.last < TOMBSTONE_BIT)
            assert not is_mixed, "one walk looks for values and tombstones"
        record = self._group_commit.find_meta(META_GC_HORIZON)
        is_written = self._was_discarded or record == self._horizon_state.effective.encode()
        assert is_written, "tombstones go by a frontier that a restart does not know"
        has_scan = bool(self._scans or self._collection_sweeps) or self.has_new_horizon
        assert has_scan or not self._pauses_exchanges, "exchanges wait for a node that removes nothing"
        if self._gc_index.is_durably_complete:
            self._check_rows()

    def _check_rows(self) -> None:
        """Look at the first rows: a scan of all would take too long."""
        rows = self._store.scan(Key(b""), None, rows_max=CHECKED_ROWS, bytes_max=STEP_BYTES)
        summaries = self._store.get_summaries(
            [(self._group_commit.hash_of(row.key), row.key) for row in rows]
        )
        for (key, data), summary in zip(rows, summaries, strict=True):
            entry = decode_entry(key, data)
            assert summary is not None
            assert summary.gc_deadline == gc_deadline_of(entry), f"{key!r} would not be forgotten in time"
            is_covered = self._group_commit.committed_clock.covers_all(entry.known_dots())
            assert is_covered, f"{key!r} would be taken for news once it is forgotten"

    # -- details

    def _sweep_cutoff_ms(self, at_ms: int) -> int:
        """Until when values have expired that are removed by ``at_ms``.

        All nodes look at the same moments, so that they differ for as short a time as possible.
        """
        return at_ms - at_ms % (2 * self._expiry_grace_ms) - self._expiry_grace_ms

    @property
    def _has_work(self) -> bool:
        """True if there is a step to do."""
        return bool(self._scans or self._collection_sweeps) or not self._gc_index.is_complete

    def _start_expiry_sweep(self, now: Now) -> None:
        cluster_ms, interval_ms = self._cluster_time.read(now), 2 * self._expiry_grace_ms
        if cluster_ms is None:
            self._next_sweep_ms = now.monotonic_ms + self._expiry_grace_ms
            return
        self._next_sweep_ms = now.monotonic_ms + interval_ms - cluster_ms % interval_ms
        if self._store.scan_gc_deadlines(
            TOMBSTONE_BIT, tombstone_deadline(self._horizon_state.until), rows_max=1
        ):
            self._scanned_horizon_id = INITIAL_HORIZON.id  # what came late, such as a row that was repaired
        until_ms = max(self._sweep_cutoff_ms(cluster_ms), 0)
        was_ahead = self._expired_ms > cluster_ms  # the clock of that time
        if until_ms <= self._expired_ms and not was_ahead:
            return
        has_expired_rows = bool(self._store.scan_gc_deadlines(1, until_ms, rows_max=1))
        if has_expired_rows or was_ahead or not self._gc_index.is_complete:
            self._expired_ms = until_ms
            self._stage_expired()
        if has_expired_rows and self._gc_index.is_complete:
            self._scans.append(_IndexScan(1, until_ms))

    def _check_for_missed_sweep(self, now: Now) -> None:
        """This goes by the node's own clock. If that is wrong, the cost is one exchange too many."""
        wall_ms, interval_ms = (
            self._cluster_time.estimate(now) - MISSED_SWEEP_CHECK_MS,
            2 * self._expiry_grace_ms,
        )
        self._next_check_ms = now.monotonic_ms + interval_ms - wall_ms % interval_ms
        until_ms = self._sweep_cutoff_ms(wall_ms)
        if until_ms > max(self._expired_ms, 0) and self._store.scan_gc_deadlines(1, until_ms, rows_max=1):
            self._request_exchange(now.monotonic_ms)

    def _stage_expired(self) -> None:
        self._group_commit.stage_meta(META_EXPIRED, self._expired_ms.to_bytes(8, "big"))

    def _step_scan(self, scan: _IndexScan, now: Now) -> None:
        group_commit = self._group_commit
        rows = self._store.scan_gc_deadlines(scan.first, scan.last, rows_max=STEP_ROWS, after=scan.after)
        keys = [key for _, key in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            try:
                data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
                if data is not None and summary is not None:
                    self._collect_row(key, data, summary, now)
            except (CorruptRowError, EncodingError) as error:
                self._effects.log_corrupt_row(CorruptRowError(str(error)))
        if len(rows) < STEP_ROWS:
            self._scans.pop(0)
        else:
            scan.first, scan.after = rows[-1]

    def _collect_row(self, key: Key, data: bytes, summary: RowSummary, now: Now) -> None:
        """Forget what may be forgotten of an entry."""
        group_commit, entry = self._group_commit, decode_entry(key, data)
        if isinstance(entry, CollectionExpiry):  # its elements go first
            cutoff, first = (
                entry.expiry.cutoff(self._horizon_state.effective.expired_ms),
                element_bounds(key)[0],
            )
            self._collection_sweeps.append(_CollectionSweep(key, cutoff, first))
            return
        swept = entry.after_expiry(self._expired_ms)
        is_collectable = self._horizon_state.can_collect(swept)
        if swept is entry and not is_collectable:
            return
        if is_collectable:
            self._on_collected(key, swept, now)
            self._resets.record(key, swept)
            group_commit.stage_removal(key, summary)
            self._effects.count("rows_forgotten")
        else:
            group_commit.stage_entry(
                key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
            )
            self._effects.count("values_expired")

    def _step_collection(self, sweep: _CollectionSweep) -> None:
        """Remove some elements of a set or map that is over. Behind the last one its end row may go."""
        end = element_bounds(sweep.collection)[1]
        rows = self._store.scan(sweep.start, end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        group_commit, keys = self._group_commit, [row.key for row in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
            if data is None or summary is None:
                continue
            entry = decode_entry(key, data)
            assert isinstance(entry, MvRegister | CounterEntry)
            swept = entry.delete_before(sweep.cutoff)
            if self._horizon_state.can_collect(swept):
                self._resets.record(key, swept)
                group_commit.stage_removal(key, summary)
                self._effects.count("rows_forgotten")
            elif swept is not entry:
                group_commit.stage_entry(
                    key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
                )
        if rows:
            sweep.start = Key(rows[-1].key + b"\0")
            return
        self._collection_sweeps.popleft()
        collection = sweep.collection
        data, summary = group_commit.find(collection), group_commit.find_summary(collection, {})
        if (
            data is None
            or summary is None
            or not self._horizon_state.can_collect(decode_entry(collection, data))
        ):
            return
        group_commit.stage_removal(collection, summary)
        self._effects.count("rows_forgotten")

    def _step_index(self) -> None:
        """Add the dues of some older rows. The clock learns their dots, if it began anew."""
        start = self._gc_index.next_key
        if start is None:
            return  # rows that are under way have no dues, so the walk begins behind them
        rows = self._store.scan(start, None, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        prefetched, summaries = dict(rows), self._group_commit.prefetch_summaries([row.key for row in rows])
        for key, data in rows:
            entry = decode_entry(key, data)
            self._group_commit.stage_dots(entry.known_dots())
            if gc_deadline_of(entry) != NEVER:
                self._index_row(key, prefetched, summaries)
        self._gc_index.handle_step(rows[-1].key if rows else None)

    def _index_row(self, key: Key, prefetched: PrefetchedRows, summaries: RowSummaries) -> None:
        """Add the due of the row of ``key`` if that lacks it, or take its bytes away if it has expired."""
        group_commit = self._group_commit
        summary, data = group_commit.find_summary(key, summaries), group_commit.find(key, prefetched)
        if summary is None or data is None or summary.gc_deadline != NEVER:
            return
        entry = decode_entry(key, data)
        swept = entry.after_expiry(self._expired_ms)
        if swept is not entry:
            group_commit.stage_entry(
                key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
            )
            self._effects.count("values_expired")
        elif gc_deadline_of(entry) != NEVER:
            group_commit.stage_entry(
                key, entry, data, replaced=summary, source=None, should_gossip=False, keeps_data=True
            )
