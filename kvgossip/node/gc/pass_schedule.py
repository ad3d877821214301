"""Decides when this node runs a *GC pass*, the scan that removes its old tombstones.

From time to time, the cluster agrees on a new *GC horizon*, which says which tombstones may be removed. Each
horizon normally needs one pass, once it is *effective*: this node has committed all the writes in it.

A *late row*, which is already garbage when it is stored, needs another:

1. Node B missed a delete, and sends the old value to node A, which has collected the tombstone.
2. A has seen that write but has no row, so it infers the delete and creates the tombstone again.
3. Anti-entropy takes the tombstone to B. Shortly afterward, A repeats its pass to remove it.
"""

from kvgossip.model.gc.deadline import HORIZON_DEADLINE_MIN
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.pending_batch import PendingBatch

LATE_ROW_DELAY_MS = 2_000
"""How long a late row stays: long enough to reach B, but not much longer.

The other nodes refuse to store it, so their Merkle roots differ from A's until it is gone.
"""


class GcPassSchedule:
    def __init__(self, horizon_state: GcHorizonState) -> None:
        self._horizon_state = horizon_state
        self._last_pass_horizon_id = INITIAL_HORIZON.id
        self._is_repeat_requested = False
        self.has_late_rows = False
        """True from the commit of a late row until ``react`` has set the timer."""
        self.late_row_timer_ms: int | None = None

    @property
    def is_pass_due(self) -> bool:
        has_new_horizon = self._horizon_state.effective_id != self._last_pass_horizon_id
        return has_new_horizon or self._is_repeat_requested

    def record_pass_started(self) -> None:
        self._last_pass_horizon_id = self._horizon_state.effective_id
        self._is_repeat_requested = False

    def request_repeat(self) -> None:
        """Make a pass due, except under the initial horizon, which allows nothing to be removed."""
        if self._horizon_state.effective_id != INITIAL_HORIZON.id:
            self._is_repeat_requested = True

    def handle_committed(self, committed: PendingBatch) -> None:
        """Note whether the commit has stored a late row."""
        if self.has_late_rows:
            return
        for row in committed.rows.values():
            # A cheap test first: only tombstones and expiring counters, sets and maps have such a deadline.
            may_be_garbage = row.gc_deadline >= HORIZON_DEADLINE_MIN
            if may_be_garbage and row.entry is not None and self._horizon_state.can_collect(row.entry):
                self.has_late_rows = True
                return

    def react(self, now: Now) -> None:
        """Restart the timer if there are new late rows. The node calls this after ``handle_committed``.

        If late rows keep coming, the periodic retry in ``tombstone_collector.py`` removes them instead.
        """
        if self.has_late_rows:
            self.has_late_rows = False
            self.late_row_timer_ms = now.monotonic_ms + LATE_ROW_DELAY_MS

    def handle_timer(self, now_ms: int) -> None:
        if self.late_row_timer_ms is not None and now_ms >= self.late_row_timer_ms:
            self.late_row_timer_ms = None
            self.request_repeat()
