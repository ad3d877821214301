"""Schedules the sweeps, which replace expired values by tombstones.

The tombstone wins a merge with its value, so each node can sweep independently, even during a partition, and
no peer brings the value back.

All nodes sweep at the same times, the multiples of twice the grace period, so that their data differs as
briefly as possible. For example, with a grace period of 5 minutes, the sweep at 12:10 replaces the values
that had expired by 12:05, its *cutoff*.

Sweeps follow cluster time, so that one fast clock cannot destroy live values. Cluster time can lag or be
unavailable, for example after a restart, and the node then misses a sweep that its peers have run. A periodic
check detects that by the node's own clock. That clock is not safe for removing data, so the node only
requests anti-entropy, which fetches the peers' tombstones. A peer that has already collected such a tombstone
recreates it.
"""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.replica.gc.cluster_time import ClusterTime
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.gc.scanner import GcScanner
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.group_commit import GroupCommit

META_EXPIRED = "expired"
"""The metadata key for the expiry time up to which this node sweeps values."""
MISSED_SWEEP_CHECK_MS = 1_000
"""How long after the time of a sweep a node checks whether it has missed it."""


def expiry_grace_ms(tuning: Tuning) -> int:
    """Return how long an expired value stays on disk before a sweep may remove it."""
    return max(tuning.expired_kept_ms, 2 * tuning.clock_drift_ms_max)


class ExpirySweeper:
    def __init__(
        self,
        group_commit: GroupCommit,
        scanner: GcScanner,
        cluster_time: ClusterTime,
        horizon_state: GcHorizonState,
        *,
        tuning: Tuning,
        on_sweep: Callable[[], None],
        request_exchange: Callable[[int], None],
        cutoff_ms: int,
        now_ms: int,
    ) -> None:
        """``request_exchange`` takes the monotonic time and schedules anti-entropy with any peer.

        ``on_sweep`` runs at each sweep, even if nothing has expired, so that tombstone GC can retry.
        """
        self._group_commit = group_commit
        self._scanner = scanner
        self._cluster_time = cluster_time
        self._horizon_state = horizon_state
        self._drift_ms_max = tuning.clock_drift_ms_max
        self._on_sweep = on_sweep
        self._request_exchange = request_exchange
        self._grace_ms = expiry_grace_ms(tuning)
        self._interval_ms = 2 * self._grace_ms
        self.cutoff_ms = cutoff_ms
        """This node replaces the values that expired up to this wall time."""
        # The two timers are in monotonic time.
        self._sweep_timer_ms = now_ms + self._grace_ms
        self._check_timer_ms = now_ms + MISSED_SWEEP_CHECK_MS

    def handle_timer(self, now: Now) -> None:
        if now.monotonic_ms >= self._sweep_timer_ms:
            self._start_sweep(now)
        if now.monotonic_ms >= self._check_timer_ms:
            self._check_for_missed_sweep(now)

    def next_deadline_ms(self) -> int:
        return min(self._sweep_timer_ms, self._check_timer_ms)

    def swept_until_ms(self, wall_ms: int) -> int:
        """Return the latest expiry time of a value that may already be gone from this node.

        Merges use it to recognize a peer's copy of such a value, and watches to detect a missed expiry.
        """
        swept_by_fastest_peer_ms = self.scheduled_cutoff_ms(wall_ms + self._drift_ms_max)
        removed_by_gc_ms = self._horizon_state.effective.expired_ms  # counters, sets and maps
        return max(self.cutoff_ms, swept_by_fastest_peer_ms, removed_by_gc_ms)

    def scheduled_cutoff_ms(self, wall_ms: int) -> int:
        """Return the cutoff of the last sweep that was due by ``wall_ms``."""
        last_sweep_ms = wall_ms - wall_ms % self._interval_ms
        return last_sweep_ms - self._grace_ms

    def stage_cutoff(self) -> None:
        self._group_commit.stage_meta(META_EXPIRED, self.cutoff_ms.to_bytes(8, "big"))

    def _start_sweep(self, now: Now) -> None:
        """Schedule the next sweep, and start the one that is due by cluster time."""
        cluster_ms = self._cluster_time.read(now)
        if cluster_ms is None:  # the time has jumped forward, and a second reading must confirm that
            self._sweep_timer_ms = now.monotonic_ms + self._grace_ms
            return
        self._sweep_timer_ms = now.monotonic_ms + self._time_to_next_sweep_ms(cluster_ms)
        self._on_sweep()
        due_cutoff_ms = max(self.scheduled_cutoff_ms(cluster_ms), 0)
        # A cutoff in the future was set by a fast clock. It must move back, or live values would be swept.
        if self.cutoff_ms > cluster_ms or due_cutoff_ms > self.cutoff_ms:
            self._sweep_until(due_cutoff_ms)

    def _sweep_until(self, cutoff_ms: int) -> None:
        """Sweep the values that expired by ``cutoff_ms``. An idle node has none, and writes nothing."""
        has_expired_values = self._scanner.has_expired_values(cutoff_ms)
        if not self._group_commit.gc_index.is_complete:
            # The scanner's index of expiry times is being rebuilt. The rebuild sweeps each row on its way.
            self._set_cutoff(cutoff_ms)
        elif has_expired_values:
            self._set_cutoff(cutoff_ms)
            self._scanner.queue_expired_values(cutoff_ms)
        elif cutoff_ms < self.cutoff_ms:  # a correction is saved even if there is nothing to sweep
            self._set_cutoff(cutoff_ms)

    def _set_cutoff(self, cutoff_ms: int) -> None:
        self.cutoff_ms = cutoff_ms
        self.stage_cutoff()

    def _time_to_next_sweep_ms(self, wall_ms: int) -> int:
        return self._interval_ms - wall_ms % self._interval_ms

    def _check_for_missed_sweep(self, now: Now) -> None:
        """Request anti-entropy if the local clock says that some stored value should have been swept.

        ``estimate`` reads that clock, without consulting the peers. A wrong time costs only one exchange.
        """
        # The subtraction places each check ``MISSED_SWEEP_CHECK_MS`` after the time of a sweep.
        local_wall_ms = self._cluster_time.estimate(now) - MISSED_SWEEP_CHECK_MS
        self._check_timer_ms = now.monotonic_ms + self._time_to_next_sweep_ms(local_wall_ms)
        due_cutoff_ms = self.scheduled_cutoff_ms(local_wall_ms)
        if due_cutoff_ms > max(self.cutoff_ms, 0) and self._scanner.has_expired_values(due_cutoff_ms):
            self._request_exchange(now.monotonic_ms)
