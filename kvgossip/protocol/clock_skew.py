"""Wall clock correction: a node whose clock differs from most others' goes by theirs.

Every node sends its raw wall time in its pings and acks. Three or more clocks, this node's own among them,
make a **vote**: their median is the agreed time. One wrong clock moves it little. With two clocks nobody can
say which is wrong, so there is no vote. A clock within the drift limit of the agreed time is not corrected:
stamps need no better one, and the offsets contain the time that messages take.

A vote that found this node's clock wrong stands until another vote says otherwise. When a peer goes away, its
voice is gone, but the agreed time stays. It goes on by the monotonic clock, so setting the wall clock does
not move it. One other clock that agrees with it keeps it exact.

A node whose clock was found right goes by that clock. If it then **jumps**, which the monotonic clock shows,
the node goes on from the time before the jump at once. That is a hint until there is a vote, see below: if
all nodes were set, one after the other, their clocks agree, and the jump counts. A node that hears nobody
believes its clock.

After a restart the last correction is a **hint**: the clock may have been repaired meanwhile. One other clock
is then enough. If it agrees with this node's clock, the hint is dropped. If it agrees with the hint, the node
is corrected at once. If it agrees with neither, a vote must decide. A node that restarts alone goes by its
own clock until it hears another: an operator can set a wrong clock right, but not a wrong hint.
"""

from collections.abc import Collection

from kvgossip.model.ids import ReplicaId

VOTERS_MIN = 3
"""The fewest clocks that make a vote, this node's own included: of two, nobody knows which is wrong."""


class ClockOffsets:
    """The raw offsets of others from this node's raw clock, and the time that was agreed on."""

    def __init__(self, drift_ms_max: int, hint_ms: int = 0) -> None:
        """``hint_ms``: the correction before the last restart; 0 if there was none."""
        self._drift_ms_max = drift_ms_max
        self._hint_ms = hint_ms
        self._offsets_ms: dict[ReplicaId, int] = {}
        self._is_confirmed = False
        """True if the last vote found this node's clock right, and somebody is still heard."""
        self._is_suspect = False
        """True if the clock has jumped since, and neither a vote nor an equal clock says what is right."""
        self._wall_base_ms: int | None = None
        """How far this node's wall clock was ahead of its monotonic one when they were last read."""
        self._agreed_base_ms: int | None = None
        """How far the agreed time is ahead of the monotonic clock; None if the wall clock is used."""
        self.correction_ms = 0
        """How far the agreed time is ahead of the raw wall time; 0 if that is right, or nobody can tell."""

    @property
    def voter_count(self) -> int:
        """How many clocks are known, this node's own among them."""
        return len(self._offsets_ms) + 1

    @property
    def next_hint_ms(self) -> int:
        """What the next start of this node should take as its hint."""
        return self._hint_ms or self.correction_ms

    def record_sample(
        self, replica: ReplicaId, *, remote_wall_ms: int, wall_ms: int, monotonic_ms: int
    ) -> None:
        """``replica`` has sent its raw wall time.

        ``wall_ms`` and ``monotonic_ms`` are what this node's own clocks showed when it arrived.
        """
        self._observe_local_clocks(wall_ms, monotonic_ms)
        self._offsets_ms[replica] = remote_wall_ms - wall_ms

    def offset_ms(self, replica: ReplicaId) -> int | None:
        """How far the clock of ``replica`` is ahead of ours; None if it sent no time since ours was set."""
        return self._offsets_ms.get(replica)

    def corrected_ms(self, *, wall_ms: int, monotonic_ms: int) -> int:
        """The wall time that this node should use."""
        if self._agreed_base_ms is not None:
            return self._agreed_base_ms + monotonic_ms
        if self._wall_base_ms is not None and self._is_confirmed and self._has_jumped(wall_ms - monotonic_ms):
            return self._wall_base_ms + monotonic_ms
        return wall_ms

    def vote(self, live: Collection[ReplicaId], *, wall_ms: int, monotonic_ms: int) -> None:
        """Compute the correction anew. The ``live`` nodes vote if there are enough of them."""
        wall_base_ms = self._observe_local_clocks(wall_ms, monotonic_ms)
        for replica in [replica for replica in self._offsets_ms if replica not in live]:
            del self._offsets_ms[replica]
        agreed_ms = None if self._agreed_base_ms is None else self._agreed_base_ms - wall_base_ms
        if self.voter_count >= VOTERS_MIN:
            median_ms, self._hint_ms = self._median(agreed_ms or 0), 0
            agreed_ms = median_ms if self._is_skewed(median_ms) else None
            self._is_confirmed, self._is_suspect = agreed_ms is None, False
        elif not live:
            self._is_confirmed = False
        elif self._offsets_ms:
            agreed_ms = self._consult_only_peer(agreed_ms)
        self._agreed_base_ms = None if agreed_ms is None else wall_base_ms + agreed_ms
        self.correction_ms = agreed_ms if agreed_ms is not None and self._is_skewed(agreed_ms) else 0

    def check_invariants(self) -> None:
        is_agreed = not self.correction_ms or self._agreed_base_ms is not None
        assert is_agreed, "a clock is corrected, and nobody has agreed on a time"

    def _observe_local_clocks(self, wall_ms: int, monotonic_ms: int) -> int:
        """How far the wall clock is ahead of the monotonic one. A jump makes all offsets worthless."""
        wall_base_ms = wall_ms - monotonic_ms
        if self._wall_base_ms is not None and self._has_jumped(wall_base_ms):
            self._offsets_ms.clear()
            if self._is_confirmed:
                self._agreed_base_ms, self._is_confirmed, self._is_suspect = self._wall_base_ms, False, True
            if self._agreed_base_ms is not None and self._is_suspect:
                self._hint_ms = self._agreed_base_ms - wall_base_ms
        self._wall_base_ms = wall_base_ms
        return wall_base_ms

    def _has_jumped(self, wall_base_ms: int) -> bool:
        return self._wall_base_ms is not None and abs(wall_base_ms - self._wall_base_ms) > self._drift_ms_max

    def _median(self, agreed_ms: int) -> int:
        """The median offset. Of two in the middle it is the one nearer to the time that the node goes by,
        because half of the clocks are not a majority."""
        offsets = sorted([0, *self._offsets_ms.values()])
        middle = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        return min(middle, key=lambda offset_ms: abs(offset_ms - agreed_ms))

    def _consult_only_peer(self, agreed_ms: int | None) -> int | None:
        """The only other clock decides about the hint, and keeps an agreed time exact if it agrees."""
        (other_ms,) = self._offsets_ms.values()
        if (self._hint_ms or self._is_suspect) and abs(other_ms) <= self._drift_ms_max:
            agreed_ms, self._hint_ms, self._is_suspect = None, 0, False
        elif self._hint_ms and abs(other_ms - self._hint_ms) <= self._drift_ms_max:
            agreed_ms = other_ms
            if not self._is_suspect:  # else it may be set, too, a moment later
                self._hint_ms = 0
        if agreed_ms is not None and abs(other_ms - agreed_ms) <= self._drift_ms_max:
            return other_ms
        return agreed_ms

    def _is_skewed(self, offset_ms: int) -> bool:
        """True beyond the drift limit. A correction ends only at half of it, so that it does not flicker."""
        limit_ms = self._drift_ms_max // 2 if self.correction_ms else self._drift_ms_max
        return abs(offset_ms) > limit_ms
