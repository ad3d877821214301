"""The agreed time: a wall time at which no value is taken for expired that others still show.

A value that a read treats as expired comes back if the clock is set right. A value whose bytes were removed
does not, on no node. So that goes by the clocks of most members, and not by this node's alone.

* While more than half of the members can be reached, it is the median of their clocks. If half of them are
  ahead, nobody can say which are wrong, so the earlier of the two in the middle counts. A correction of this
  node's own clock (``protocol/clock_skew.py``) counts only if it sets the clock back. Otherwise a peer
  that is ahead, and by which this node has corrected its clock, would have two votes.
* Otherwise the last agreed time goes on by the monotonic clock. So a node that is cut off goes on removing
  what has expired, and setting its wall clock harms nothing. After a restart it goes on from what the
  directory has, which is too early by the time that the node was down.

A time that is suddenly later by more than ``clock_drift_ms_max`` is believed only if it is still so the next
time. By then a clock that is wrong has been corrected.
"""

from collections.abc import Callable

from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.interface.effects import Now
from kvgossip.protocol.swim.member_table import MemberTable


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
        """``has_met``: False while this node looks for its cluster. ``known_ms``: a time that was agreed
        before."""
        self._table = table
        self._clock = clock
        self._has_found_cluster = has_found_cluster
        self._jump_ms_max = jump_ms_max
        self._last = Now(now.monotonic_ms, initial_ms)
        self._unconfirmed_jump: Now | None = None
        """A time that has not been believed yet, and when it came up."""

    def read(self, now: Now) -> int | None:
        """None if a later time came up that must prove itself: ask again after a while."""
        extrapolated_ms = self._last.wall_ms + now.monotonic_ms - self._last.monotonic_ms
        median_ms = self._median_time_ms(now)
        if median_ms is None:
            return extrapolated_ms
        if median_ms > extrapolated_ms + self._jump_ms_max and not self._is_jump_confirmed(median_ms, now):
            self._unconfirmed_jump = Now(now.monotonic_ms, median_ms)
            return None
        self._unconfirmed_jump, self._last = None, Now(now.monotonic_ms, median_ms)
        return median_ms

    def estimate(self, now: Now) -> int:
        """This node's corrected clock. It is always available, but nothing may be removed by it."""
        return self._clock.wall_ms(now)

    def _is_jump_confirmed(self, median_ms: int, now: Now) -> bool:
        """True if a time that came up earlier has gone on, and not jumped again. Either clock may drift."""
        if self._unconfirmed_jump is None:
            return False
        elapsed_ms = now.monotonic_ms - self._unconfirmed_jump.monotonic_ms
        return median_ms <= self._unconfirmed_jump.wall_ms + elapsed_ms + elapsed_ms // 2 + self._jump_ms_max

    def _median_time_ms(self, now: Now) -> int | None:
        """The time on which most members agree; None if they cannot be reached."""
        live = [peer.member.replica for peer in self._table.live()]
        if 2 * (1 + len(live)) > 1 + len(self._table.expected_members()) and self._has_found_cluster():
            offsets_ms = [self._clock.offsets.offset_ms(replica) for replica in live]
            peer_times_ms = [now.wall_ms + offset_ms for offset_ms in offsets_ms if offset_ms is not None]
            local_ms = min(self._clock.wall_ms(now), now.wall_ms)
            if peer_times_ms or not live:
                return sorted((local_ms, *peer_times_ms))[len(peer_times_ms) // 2]
        return None
