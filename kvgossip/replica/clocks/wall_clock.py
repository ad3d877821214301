"""The node's wall clock, corrected if it disagrees with the clocks of most peers.

HLC timestamps, TTLs and preconditions all use this time, and the node's status reports the same correction.

The correction comes from a *vote*, which compares the system clock with the median of all live nodes' clocks
(``clocks/clock_skew.py``). A difference within ``drift_ms_max``, the skew that the cluster tolerates, is
not corrected.

The correction is persisted, but after a restart it is provisional: the system clock may have been fixed, so
a peer must confirm the correction before it applies. To avoid a disk write per vote, it is saved only when it
begins, ends or changes by more than ``drift_ms_max``.
"""

from collections.abc import Collection

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.clocks.clock_skew import ClockOffsets
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_CORRECTION = "clock-correction"


class WallClock(Component):
    def __init__(
        self, store: Store, group_commit: GroupCommit, effects: EffectQueue, *, drift_ms_max: int
    ) -> None:
        self._group_commit = group_commit
        self._effects = effects
        self._drift_ms_max = drift_ms_max
        data = store.get_meta(META_CORRECTION)
        self._persisted_ms = 0 if data is None else int.from_bytes(data, "big", signed=True)
        self._logged_ms = 0
        self.offsets = ClockOffsets(drift_ms_max, saved_correction_ms=self._persisted_ms)

    @property
    def correction_ms(self) -> int:
        return self.offsets.correction_ms

    def wall_ms(self, now: Now) -> int:
        return self.offsets.corrected_ms(wall_ms=now.wall_ms, monotonic_ms=now.steady_ms)

    def corrected(self, now: Now) -> Now:
        wall_ms = self.wall_ms(now)
        return now if wall_ms == now.wall_ms else now._replace(wall_ms=wall_ms)

    def record_peer_time(
        self, replica: ReplicaId, remote_wall_ms: int, now: Now, *, round_trip_ms: int | None
    ) -> None:
        """Record the uncorrected wall time that ``replica`` has reported."""
        self.offsets.record_sample(
            replica,
            remote_wall_ms=remote_wall_ms,
            round_trip_ms=round_trip_ms,
            wall_ms=now.wall_ms,
            monotonic_ms=now.steady_ms,
        )

    def vote(self, live: Collection[ReplicaId], now: Now) -> None:
        """Recompute the correction from the ``live`` peers' clocks, and log a significant change."""
        self.offsets.update(live, wall_ms=now.wall_ms, monotonic_ms=now.steady_ms)
        if self._is_significant_change(self.offsets.correction_to_save_ms, self._persisted_ms):
            self._persisted_ms = self.offsets.correction_to_save_ms
            self.stage()
        correction_ms = self.correction_ms
        if not self._is_significant_change(correction_ms, self._logged_ms):
            return
        peer_count = self.offsets.voter_count - 1  # this node votes too
        if correction_ms and not peer_count:
            return  # the node has noticed a jump of its own clock: log it only once a peer confirms it
        self._logged_ms = correction_ms
        if correction_ms:
            self._effects.log("clock-wrong", correction_ms=correction_ms, heard=peer_count)
        else:
            self._effects.log("clock-right", heard=peer_count)

    def stage(self) -> None:
        data = self._persisted_ms.to_bytes(8, "big", signed=True) if self._persisted_ms else None
        self._group_commit.stage_meta(META_CORRECTION, data)

    def check_invariants(self) -> None:
        self.offsets.check_invariants()

    def _is_significant_change(self, new_ms: int, old_ms: int) -> bool:
        begins_or_ends = (new_ms == 0) != (old_ms == 0)
        return begins_or_ends or abs(new_ms - old_ms) > self._drift_ms_max
