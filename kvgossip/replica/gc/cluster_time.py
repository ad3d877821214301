"""Cluster time: a conservative wall time for deciding which expired values to remove from disk.

If a fast clock makes a read treat a value as expired, the value reappears once the clock is fixed. Removing
the value is irreversible on every node, so removal relies on the clocks of a majority. The aim is never to
remove a value that other nodes still serve.

* While a majority is reachable, cluster time is the median of its clocks. With an even number of clocks,
  either half could be wrong, so the lower median is used. This node contributes the earlier of its system
  time and its corrected time. Otherwise a fast peer that had pulled the corrected time forward would get two
  votes.
* Without a majority, the last cluster time advances with the monotonic clock. A partitioned node therefore
  keeps removing expired values, and changing its wall clock does no harm. After a restart it continues from
  the persisted time, which lags by the node's downtime.

A forward jump of more than ``clock_drift_ms_max`` is accepted only if the next reading confirms it. The delay
gives skew correction time to deal with a wrong clock.
"""

from collections.abc import Callable

from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.swim.member_table import MemberTable


class ClusterTime:
    def __init__(
        self,
        table: MemberTable,
        clock: WallClock,
        *,
        has_found_cluster: Callable[[], bool],
        jump_ms_max: int,
        initial_ms: int,
        now: Now,
    ) -> None:
        """Start from ``initial_ms``, an earlier cluster time.

        ``has_found_cluster`` returns False while this node is still trying to reach its seeds.
        """
        self._table = table
        self._clock = clock
        self._has_found_cluster = has_found_cluster
        self._jump_ms_max = jump_ms_max
        self._last = Now(now.monotonic_ms, initial_ms)
        """The last accepted cluster time (``wall_ms``), and the monotonic time at which it was read."""
        self._unconfirmed_jump: Now | None = None
        """A forward jump that awaits confirmation, and the monotonic time at which it was observed."""

    def read(self, now: Now) -> int | None:
        """Return the cluster time, or None after an unconfirmed jump. The caller then retries later."""
        extrapolated_ms = self._last.wall_ms + now.monotonic_ms - self._last.monotonic_ms
        median_ms = self.median_ms(now)
        if median_ms is None:
            return extrapolated_ms
        if median_ms > extrapolated_ms + self._jump_ms_max and not self._is_jump_confirmed(median_ms, now):
            self._unconfirmed_jump = Now(now.monotonic_ms, median_ms)
            return None
        self._unconfirmed_jump, self._last = None, Now(now.monotonic_ms, median_ms)
        return median_ms

    def estimate(self, now: Now) -> int:
        """Return the corrected local time. It is always available, but not safe for removing data."""
        return self._clock.wall_ms(now)

    def median_ms(self, now: Now) -> int | None:
        """Return the median of the members' clocks, or None if no majority is reachable."""
        live = [peer.member.replica for peer in self._table.live()]
        live_count = len(live) + 1  # including this node
        member_count = len(self._table.expected_members()) + 1  # all that have not left, even if down
        has_majority = 2 * live_count > member_count
        if not has_majority or not self._has_found_cluster():
            return None
        # A live peer whose clock offset is still unknown counts toward the majority, but not the median.
        offsets_ms = [self._clock.offsets.offset_ms(replica) for replica in live]
        peer_times_ms = [now.wall_ms + offset_ms for offset_ms in offsets_ms if offset_ms is not None]
        local_ms = min(self._clock.wall_ms(now), now.wall_ms)
        if live and not peer_times_ms:
            return None  # the local clock may decide alone only in a single-node cluster
        times_ms = sorted([local_ms, *peer_times_ms])
        lower_median_index = (len(times_ms) - 1) // 2
        return times_ms[lower_median_index]

    def _is_jump_confirmed(self, median_ms: int, now: Now) -> bool:
        """Return True if ``median_ms`` continues the earlier jump, allowing for drift of either clock.

        Since that jump, the median may have advanced by 1.5 times the elapsed time, plus ``jump_ms_max``.
        Anything more counts as a new jump.
        """
        if self._unconfirmed_jump is None:
            return False
        elapsed_ms = now.monotonic_ms - self._unconfirmed_jump.monotonic_ms
        return median_ms <= self._unconfirmed_jump.wall_ms + elapsed_ms + elapsed_ms // 2 + self._jump_ms_max
