"""Schedules the background work that removes expired values and tombstones from this node.

Sweeps and GC passes run in small steps, between which the node serves clients. If the GC index is incomplete,
as after an upgrade, the steps rebuild it first.

Each new horizon triggers a pass. So does a *late row*, one that is already garbage when it is stored:

1. Node B missed a delete, and sends the old value to node A, which has collected the tombstone.
2. A has seen that write but has no row, so it infers the delete and creates the tombstone again.
3. Anti-entropy takes the tombstone to B. Shortly afterward, A repeats its pass to remove it.

All nodes scan at about the same time. Anti-entropy pauses meanwhile, because it would report the rows that
only one side has processed as differences. A long scan must not block repair, so after ``STRICT_PAUSE_MS``
the pause admits the exchanges that deliver missed writes (``allows_repair``). If a scan stalls, the pause
ends altogether after a timeout, which each step restarts.
"""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.gc.deadline import HORIZON_DEADLINE_MIN
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.replica.component import Component
from kvgossip.replica.gc.cluster_time import ClusterTime
from kvgossip.replica.gc.counter_resets import CounterResets
from kvgossip.replica.gc.expiry_sweeper import ExpirySweeper
from kvgossip.replica.gc.horizon_state import META_GC_HORIZON, GcHorizonState
from kvgossip.replica.gc.scanner import Backfill, GcScanner
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.store.interface import Store

STEP_MS = 10
"""The pause between two steps. A step takes about 2 ms, so it never delays other work for long."""
CORRUPT_ROW_PAUSE_MS = 60_000
"""The pause after a step has failed on an unreadable row."""
LATE_ROW_DELAY_MS = 2_000
"""How long a late row stays: long enough to reach B, but not much longer.

The other nodes refuse to store it, so their Merkle roots differ from A's until it is gone.
"""

STRICT_PAUSE_MS = 2_000
"""How long a scan holds back even the exchanges that would repair missed writes."""
EXCHANGE_PAUSE_MS_MAX = 30_000
"""How long a scan that makes no progress may keep anti-entropy paused."""


class TombstoneCollector(Component):
    is_writer = True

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
        """Values that expired up to ``sweep_cutoff_ms`` have already been swept."""
        self._group_commit = group_commit
        self._gc_index = group_commit.gc_index
        self._horizon_state = horizon_state
        self._admission = admission
        self._effects = effects
        self._scanner = GcScanner(
            store, group_commit, horizon_state, resets=resets, effects=effects, backfill=backfill
        )
        self.sweeper = ExpirySweeper(
            group_commit,
            self._scanner,
            cluster_time,
            horizon_state,
            tuning=tuning,
            on_sweep=self._repeat_pass_if_tombstones_remain,
            request_exchange=request_exchange,
            cutoff_ms=sweep_cutoff_ms,
            now_ms=now_ms,
        )
        self._commit_failed = False
        self._next_step_ms = now_ms
        self._last_pass_horizon_id = INITIAL_HORIZON.id
        self._is_repeat_requested = False
        self.has_late_rows = False
        """True from the commit of a late row until ``react`` has set the timer."""
        self._late_row_timer_ms: int | None = None
        self._is_pausing_exchanges = False
        self._pause_began_ms = now_ms
        self._pause_ends_ms = 0
        self._emptied_ms = 0
        """No set or map that had expired by this time has elements left here."""
        self._last_timer_horizon_id = INITIAL_HORIZON.id

    @property
    def is_pass_due(self) -> bool:
        return self._horizon_state.effective_id != self._last_pass_horizon_id or self._is_repeat_requested

    @property
    def is_collecting(self) -> bool:
        """True while anti-entropy should wait for GC.

        An exchange can start after this node adopts a horizon, but before the collector's next timer. That is
        harmful once the horizon lets peers remove the TTL of an expired set along with its elements. If this
        node was away and still has the elements, it must delete them before any exchange. Without the TTL,
        they would look live to the peers, which would store them again.
        """
        if self._admission.is_closed:
            return False
        if self._is_pausing_exchanges:
            return True
        horizon = self._horizon_state.effective
        is_new = horizon.id != self._last_timer_horizon_id
        is_about_to_collect = is_new and horizon.allows_removing_collection_ttls
        return is_about_to_collect and not self._commit_failed

    def allows_repair(self, now_ms: int) -> bool:
        """Return True if an exchange may run although ``is_collecting``, because the pause has lasted long.

        Tombstones are safe to exchange, because a node that has collected one does not store it again.
        Elements whose TTL the peers may have removed are not, so those must be gone first.
        """
        is_long = self._is_pausing_exchanges and now_ms >= self._pause_began_ms + STRICT_PAUSE_MS
        return is_long and self._horizon_state.effective.cleared_ms <= self._emptied_ms

    @property
    def cleared_ms(self) -> int:
        """The expiry time up to which this node has emptied expired sets and maps.

        Suppose that the horizon lets nodes empty the sets that expired by 12:05 (``horizon.expired_ms``), and
        says that all have done so up to 12:00 (``horizon.cleared_ms``). This node reports 12:00 until its
        scans are finished, and then 12:05. The lowest report becomes the next horizon's ``cleared_ms``.
        """
        horizon = self._horizon_state.effective
        if self._has_work or self._commit_failed:
            return horizon.cleared_ms
        return horizon.expired_ms

    def handle_timer(self, now: Now) -> None:
        """Queue the scans that are due, run one step, and decide whether anti-entropy stays paused."""
        if self._admission.is_closed or self._commit_failed:
            return
        now_ms = now.monotonic_ms
        if self._late_row_timer_ms is not None and now_ms >= self._late_row_timer_ms:
            self._late_row_timer_ms = None
            self._request_repeat()
        self._start_pass_if_due()
        self.sweeper.handle_timer(now)
        if now_ms >= self._next_step_ms:
            self._step(now)
        is_scanning = self._has_work and self._gc_index.is_complete  # a rebuild does not pause anti-entropy
        if not self._is_pausing_exchanges:
            self._pause_began_ms = now_ms
        self._is_pausing_exchanges = is_scanning and now_ms < self._pause_ends_ms
        if not is_scanning:
            self._pause_ends_ms = now_ms + EXCHANGE_PAUSE_MS_MAX  # the next scan gets the full time
        self._last_timer_horizon_id = self._horizon_state.effective_id
        is_pass_coming = self.is_pass_due or self.has_late_rows or self._late_row_timer_ms is not None
        if self._gc_index.is_complete and not is_pass_coming and not self._scanner.has_collection_scans:
            self._emptied_ms = self._horizon_state.effective.expired_ms

    def handle_committed(self, committed: PendingBatch) -> None:
        """Note whether the commit has stored a late row."""
        for row in committed.rows.values():
            # A cheap test first: only tombstones and expiring counters, sets and maps have such a deadline.
            may_be_garbage = row.gc_deadline >= HORIZON_DEADLINE_MIN
            if may_be_garbage and row.entry is not None and self._horizon_state.can_collect(row.entry):
                self.has_late_rows = True
                if isinstance(row.entry, CollectionExpiry):  # it may expire elements that are still here
                    self._emptied_ms = 0

    def has_work(self) -> bool:
        """A pass is due after a new horizon, or when garbage arrives that the horizon has passed."""
        return self.is_pass_due or self.has_late_rows

    def react(self, now: Now) -> None:
        """Restart the timer if there are new late rows.

        If late rows keep coming, the retry at each sweep removes them instead.
        """
        if self.has_late_rows:
            self.has_late_rows = False
            self._late_row_timer_ms = now.monotonic_ms + LATE_ROW_DELAY_MS

    def handle_discarded(self) -> None:
        """Stop GC because a commit has failed and its changes were discarded. ``stage`` resumes it.

        That commit may have contained the horizon. No tombstone may go before the horizon is on disk, because
        a restarted node must know under which one its tombstones were removed.
        """
        self._commit_failed = True
        self._is_pausing_exchanges = False
        self._emptied_ms = 0
        self._scanner.clear()
        self._request_repeat()

    def stage(self) -> None:
        """Resume GC after a failed commit, and stage the sweep's cutoff again."""
        self._commit_failed = False
        self.sweeper.stage_cutoff()

    def next_deadline_ms(self) -> int | None:
        if self._admission.is_closed or self._commit_failed:
            return None
        deadline_ms = self.sweeper.next_deadline_ms()
        if self._late_row_timer_ms is not None:
            deadline_ms = min(deadline_ms, self._late_row_timer_ms)
        if self._has_work:
            return min(deadline_ms, self._next_step_ms)
        return deadline_ms

    def check_invariants(self) -> None:
        self._scanner.check_invariants()
        record = self._group_commit.find_meta(META_GC_HORIZON)
        is_written = self._commit_failed or record == self._horizon_state.effective.encode()
        assert is_written, "the effective GC horizon is not persisted"
        if self._is_pausing_exchanges:
            assert self._scanner.has_scans or self.is_pass_due, (
                "anti-entropy is paused without a running GC scan"
            )
        if self._gc_index.is_durably_complete:
            self._scanner.check_index_sample()

    # -- details

    @property
    def _has_work(self) -> bool:
        return self._scanner.has_scans or self.is_pass_due or not self._gc_index.is_complete

    def _start_pass_if_due(self) -> None:
        # Scans see only committed rows. Once the horizon is on disk, so are all rows written before it.
        if self.is_pass_due and not self._group_commit.is_meta_staged(META_GC_HORIZON):
            self._last_pass_horizon_id = self._horizon_state.effective_id
            self._is_repeat_requested = False
            self._scanner.queue_gc_pass()

    def _request_repeat(self) -> None:
        """Make a pass due, except under the initial horizon, which allows nothing to be removed."""
        if self._horizon_state.effective_id != INITIAL_HORIZON.id:
            self._is_repeat_requested = True

    def _repeat_pass_if_tombstones_remain(self) -> None:
        if self._scanner.has_due_tombstones():
            self._request_repeat()

    def _step(self, now: Now) -> None:
        self._next_step_ms = now.monotonic_ms + STEP_MS
        is_idle = self._gc_index.is_complete and not self._scanner.has_scans
        if is_idle or not self._admission.can_merge():
            return
        try:
            if self._gc_index.is_complete:
                self._pause_ends_ms = now.monotonic_ms + EXCHANGE_PAUSE_MS_MAX
                self._scanner.step(self.sweeper.cutoff_ms, now)
            else:
                self._scanner.rebuild_index_step(self.sweeper.cutoff_ms)
        except (CorruptRowError, EncodingError) as error:  # anti-entropy or a repair will fix the row
            self._effects.log_corrupt_row(error)
            self._next_step_ms = now.monotonic_ms + CORRUPT_ROW_PAUSE_MS
