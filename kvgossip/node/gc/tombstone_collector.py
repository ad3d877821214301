"""Schedules the background work that removes expired values and tombstones from this node.

Data leaves the disk in two stages:

* A periodic *sweep* replaces expired values by tombstones (``node/gc/expiry_sweeper.py``).
* A *GC pass* removes the tombstones, and the expired counters, sets and maps, that are within the *GC
  horizon*: the agreed set of writes that every node has seen (``model/gc/horizon.py``). A pass starts when a
  new horizon becomes *effective* here, which means that this node has committed all writes in it.

Both stages queue scans (``node/gc/scanner.py``) of the *GC index*, which sorts rows by the time at which they
can be swept or removed. The collector runs those scans in small steps, between which the node does its other
work. If the index is incomplete, it is rebuilt first (``node/gc/index_rebuild.py``).

All nodes scan at about the same time. Anti-entropy pauses meanwhile, because it would report the rows that
only one side has processed as differences (``node/gc/exchange_pause.py``).
"""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.gc.deadline import HORIZON_DEADLINE_MIN
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.node.clocks.cluster_time import ClusterTime
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.exchange_pause import ExchangePause
from kvgossip.node.gc.expiry_sweeper import ExpirySweeper
from kvgossip.node.gc.horizon_state import META_GC_HORIZON, GcHorizonState
from kvgossip.node.gc.index_rebuild import check_index_sample, rebuild_index_step
from kvgossip.node.gc.scanner import Backfill, GcScanner
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.store.interface import Store

STEP_MS = 10
"""The pause between two steps. A step takes about 2 ms, so it never delays other work for long."""
CORRUPT_ROW_PAUSE_MS = 60_000
"""The pause after a step has failed on an unreadable row."""
LATE_ROW_DELAY_MS = 2_000
"""The delay before an extra GC pass removes a *late row*: one that was already collectable when stored.

For example, node B missed a delete, and sends the old value to node A, which has collected the tombstone. A
has seen that write but has no row, so it infers the delete and creates a new tombstone. That tombstone must
stay long enough for the same anti-entropy exchange to send it to B, but not much longer: the other nodes
refuse to store it, so their Merkle roots differ from A's until it is gone.
"""


class TombstoneCollector:
    """Starts GC passes, paces their steps, and tells anti-entropy when to wait."""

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
        backfill: Backfill,
        sweep_cutoff_ms: int,
        now_ms: int,
    ) -> None:
        """Create the collector. Values that expired up to ``sweep_cutoff_ms`` have already been swept.

        ``admission`` says whether the node can accept changes at present. ``resets`` remembers the totals of
        collected counters, and ``backfill`` saves discarded values to their keys' history.
        ``request_exchange`` asks for anti-entropy.
        """
        self._store = store
        self._group_commit = group_commit
        self._gc_index = group_commit.gc_index
        self._horizon_state = horizon_state
        self._admission = admission
        self._effects = effects
        self._drift_ms_max = tuning.clock_drift_ms_max
        self._scanner = GcScanner(
            store, group_commit, horizon_state, resets=resets, effects=effects, backfill=backfill
        )
        self._sweeper = ExpirySweeper(
            group_commit,
            self._scanner,
            cluster_time,
            tuning=tuning,
            on_sweep=self._repeat_pass_if_tombstones_remain,
            request_exchange=request_exchange,
            cutoff_ms=sweep_cutoff_ms,
            now_ms=now_ms,
        )
        self._scanned_horizon_id = INITIAL_HORIZON.id
        """The horizon for which the last GC pass was started. The initial horizon needs no pass."""
        self._pause = ExchangePause()
        self._commit_failed = False
        """True from a failed commit until the metadata is restaged.

        GC stops meanwhile. The failed commit may have contained the horizon, and a restarted node must know
        under which horizon its tombstones were removed.
        """
        self._next_step_ms = now_ms
        self.has_late_rows = False
        """True if late rows were committed, and ``react`` has not scheduled their removal yet."""
        self._late_scan_ms: int | None = None
        """When to scan for late rows."""

    @property
    def is_collecting(self) -> bool:
        """True while anti-entropy should wait for GC."""
        if self._admission.is_closed:
            return False
        if self._pause.is_active:
            return True
        # The pause normally starts in ``handle_timer``, but some new horizons cannot wait for that.
        is_about_to_collect = self._pause.must_start_early(self._horizon_state.effective)
        return is_about_to_collect and not self._commit_failed

    def swept_until_ms(self, wall_ms: int) -> int:
        """Return the latest expiry time of a value that may already have been swept.

        The sweep may have run here, or on a peer with a fast clock that then replicated its tombstone. Merges
        use this bound to recognize a peer's value that may have been collected here. Watches use it to detect
        that a client may have missed an expiry.
        """
        swept_here_ms = self._sweeper.cutoff_ms
        swept_by_fastest_peer_ms = self._sweeper.scheduled_cutoff_ms(wall_ms + self._drift_ms_max)
        removed_by_gc_pass_ms = self._horizon_state.effective.expired_ms
        return max(swept_here_ms, swept_by_fastest_peer_ms, removed_by_gc_pass_ms)

    @property
    def cleared_ms(self) -> int:
        """The expiry time up to which this node has deleted the elements of expired sets and maps.

        Take a horizon that permits deleting what expired by 12:00 (``gc_horizon.expired_ms``), and confirms
        that all nodes have done so up to 11:00 (``gc_horizon.cleared_ms``). This node reports 11:00 until its
        GC pass has finished, and then 12:00. The next horizon confirms the minimum of all nodes' reports.
        """
        gc_horizon = self._horizon_state.effective
        is_done = not self._has_steps_left and not self.has_new_horizon and not self._commit_failed
        return gc_horizon.expired_ms if is_done else gc_horizon.cleared_ms

    @property
    def has_new_horizon(self) -> bool:
        """True if the GC pass for the effective GC horizon has not started yet."""
        return self._horizon_state.effective_id != self._scanned_horizon_id

    # -- inputs

    def handle_timer(self, now: Now) -> None:
        """Queue the scans that are due, run one step, and decide whether anti-entropy stays paused."""
        if self._admission.is_closed or self._commit_failed:
            return
        now_ms = now.monotonic_ms
        self._start_pass_if_due(now_ms)
        self._sweeper.handle_timer(now)
        if now_ms >= self._next_step_ms:
            self._step(now)
        has_scan = self._scanner.has_scans or self.has_new_horizon
        is_scanning = has_scan and self._gc_index.is_complete
        self._pause.update(self._horizon_state.effective_id, now_ms, is_scanning=is_scanning)

    def handle_committed(self, committed: PendingBatch) -> None:
        """Note whether the commit has stored a row that is already collectable (``LATE_ROW_DELAY_MS``)."""
        if self.has_late_rows:
            return
        for row in committed.rows.values():
            waits_for_horizon = row.gc_deadline >= HORIZON_DEADLINE_MIN
            if waits_for_horizon and row.entry is not None and self._horizon_state.can_collect(row.entry):
                self.has_late_rows = True
                return

    def react(self, now: Now) -> None:
        """Schedule the removal of late rows. The node calls this after an input has set ``has_late_rows``.

        Each call postpones the removal. If late rows keep coming, the next sweep forces a GC pass instead.
        """
        if self.has_late_rows:
            self.has_late_rows = False
            self._late_scan_ms = now.monotonic_ms + LATE_ROW_DELAY_MS

    def handle_discarded(self) -> None:
        """Pause after a failed commit, which may have lost the horizon record, and rescan afterward."""
        self._commit_failed = True
        self._pause.is_active = False
        self._scanner.clear()
        self._repeat_pass()

    def stage(self) -> None:
        """Add the metadata that a failed commit lost to the next commit. GC can then resume."""
        self._commit_failed = False
        self._sweeper.stage_cutoff()

    def next_deadline_ms(self) -> int | None:
        if self._admission.is_closed or self._commit_failed:
            return None
        deadline_ms = self._sweeper.next_deadline_ms()
        if self._late_scan_ms is not None:
            deadline_ms = min(deadline_ms, self._late_scan_ms)
        if self._has_steps_left or self.has_new_horizon:
            return min(deadline_ms, self._next_step_ms)
        return deadline_ms

    def check_invariants(self) -> None:
        self._scanner.check_invariants()
        record = self._group_commit.find_meta(META_GC_HORIZON)
        is_written = self._commit_failed or record == self._horizon_state.effective.encode()
        assert is_written, "the effective GC horizon is not persisted"
        has_scan = self._scanner.has_scans or self.has_new_horizon
        assert has_scan or not self._pause.is_active, "anti-entropy is paused without a running GC scan"
        if self._gc_index.is_durably_complete:
            check_index_sample(self._store, self._group_commit)

    # -- details

    @property
    def _has_steps_left(self) -> bool:
        return self._scanner.has_scans or not self._gc_index.is_complete

    def _start_pass_if_due(self, now_ms: int) -> None:
        if self._late_scan_ms is not None and now_ms >= self._late_scan_ms:
            self._late_scan_ms = None
            self._repeat_pass()
        # Scans see only committed rows. Once the horizon is on disk, so are all rows written before it.
        if self.has_new_horizon and not self._group_commit.is_meta_staged(META_GC_HORIZON):
            self._scanned_horizon_id = self._horizon_state.effective_id
            self._scanner.queue_gc_pass()

    def _repeat_pass(self) -> None:
        """Forget the last GC pass, so that ``handle_timer`` starts another for the same horizon."""
        self._scanned_horizon_id = INITIAL_HORIZON.id

    def _repeat_pass_if_tombstones_remain(self) -> None:
        """At each sweep, repeat the GC pass if the index still lists tombstones that are due."""
        if self._scanner.has_due_tombstones():
            self._repeat_pass()

    def _step(self, now: Now) -> None:
        self._next_step_ms = now.monotonic_ms + STEP_MS
        if not self._has_steps_left or not self._admission.can_merge():
            return
        try:
            if self._gc_index.is_complete:
                self._pause.restart_timeout(now.monotonic_ms)
                self._scanner.step(self._sweeper.cutoff_ms, now)
            else:
                rebuild_index_step(self._store, self._group_commit, self._effects, self._sweeper.cutoff_ms)
        except (CorruptRowError, EncodingError) as error:  # anti-entropy or a repair will fix the row
            self._effects.log_corrupt_row(CorruptRowError(str(error)))
            self._next_step_ms = now.monotonic_ms + CORRUPT_ROW_PAUSE_MS
