"""Clock skew correction: a node whose wall clock disagrees with the majority uses their time instead.

Every node includes its uncorrected wall time in its pings and acks. With three or more clocks, including the
local one, a **vote** takes their median as the agreed time, which one wrong clock barely moves. Two clocks
cannot show which is wrong, so they do not vote. A clock within the drift limit (``drift_ms_max``) of the
agreed time is not corrected: HLC timestamps need no more accuracy, and the measured offsets include network
delay.

A correction stays in effect until a later vote changes it, even if the voters go down. The agreed time
advances with the monotonic clock, so setting the wall clock does not affect it. If only one peer is left and
its clock is close to the agreed time, the agreed time follows that clock, so that it does not drift.

A node whose wall clock was confirmed by a vote uses that clock. If that clock then **jumps** relative to the
monotonic clock, the node ignores the jump and continues from the time before it. This correction is
provisional until the next vote. For example, an operator sets the clocks of A, B and C forward by an hour,
one after another. A ignores its jump at first, and accepts it once the median has moved too. A node without
live peers trusts its wall clock.

A provisional correction is called a **hint**. The correction from before a restart is also a hint, because
the clock may have been fixed meanwhile. One peer is enough to decide on a hint. If the peer agrees with the
local clock, the hint is dropped. If it agrees with the hint, the correction is applied immediately. If it
agrees with neither, a vote must decide. A node that restarts alone uses its own clock until it hears from a
peer, because an operator can fix a wrong clock but not a wrong hint.
"""

from collections.abc import Collection

from kvgossip.model.ids import ReplicaId

VOTERS_MIN = 3
"""The fewest clocks for a vote, including the local one. Two cannot show which is wrong."""


class ClockOffsets:
    """Tracks the peers' offsets from the uncorrected local clock, and derives the agreed time."""

    def __init__(self, drift_ms_max: int, hint_ms: int = 0) -> None:
        """``hint_ms``: the correction before the last restart; 0 if there was none."""
        self._drift_ms_max = drift_ms_max
        self._hint_ms = hint_ms
        """An unverified correction from before a restart or from a jump, or 0 if there is none."""
        self._offsets_ms: dict[ReplicaId, int] = {}
        """Each peer's wall time minus the local wall time, both uncorrected."""
        self._is_confirmed = False
        """True if the last vote confirmed the local clock, and some peer is still live."""
        self._is_suspect = False
        """True if a confirmed wall clock has jumped, and neither a vote nor a peer has resolved the jump."""
        self._wall_base_ms: int | None = None
        """Wall time minus monotonic time at the last reading. It changes when the wall clock jumps."""
        self._agreed_base_ms: int | None = None
        """Agreed time minus monotonic time, or None if the wall clock is used."""
        self.correction_ms = 0
        """Agreed time minus uncorrected wall time. It is 0 if the clock is accurate or cannot be checked."""

    @property
    def voter_count(self) -> int:
        """The number of known clocks, including the local one."""
        return len(self._offsets_ms) + 1

    @property
    def next_hint_ms(self) -> int:
        """The hint to persist for the next restart."""
        return self._hint_ms or self.correction_ms

    def record_sample(
        self, replica: ReplicaId, *, remote_wall_ms: int, wall_ms: int, monotonic_ms: int
    ) -> None:
        """Record the uncorrected wall time that ``replica`` sent.

        ``wall_ms`` and ``monotonic_ms`` are the local clock readings on its arrival.
        """
        self._observe_local_clocks(wall_ms, monotonic_ms)
        self._offsets_ms[replica] = remote_wall_ms - wall_ms

    def offset_ms(self, replica: ReplicaId) -> int | None:
        """Return how far the peer's wall clock is ahead of the local one.

        Return None if no sample has arrived since the local clock last jumped.
        """
        return self._offsets_ms.get(replica)

    def corrected_ms(self, *, wall_ms: int, monotonic_ms: int) -> int:
        """The wall time that this node should use."""
        if self._agreed_base_ms is not None:
            return self._agreed_base_ms + monotonic_ms
        # Ignore a jump even before ``record_sample`` or ``vote`` has noticed it.
        if self._wall_base_ms is not None and self._is_confirmed and self._has_jumped(wall_ms - monotonic_ms):
            return self._wall_base_ms + monotonic_ms
        return wall_ms

    def vote(self, live: Collection[ReplicaId], *, wall_ms: int, monotonic_ms: int) -> None:
        """Recompute the correction. The ``live`` nodes vote if there are enough of them."""
        wall_base_ms = self._observe_local_clocks(wall_ms, monotonic_ms)
        for replica in [replica for replica in self._offsets_ms if replica not in live]:
            del self._offsets_ms[replica]
        # ``agreed_ms`` is an offset from the local wall clock. None means that this clock is used as it is.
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
        assert is_agreed, "the clock is corrected without an agreed time"

    def _observe_local_clocks(self, wall_ms: int, monotonic_ms: int) -> int:
        """Return wall time minus monotonic time. If the wall clock has jumped, discard all offsets."""
        wall_base_ms = wall_ms - monotonic_ms
        if self._wall_base_ms is not None and self._has_jumped(wall_base_ms):
            self._offsets_ms.clear()
            # The clock was right until it jumped, so the time before the jump becomes the agreed time. The
            # hint is the correction that undoes the jump.
            if self._is_confirmed:
                self._agreed_base_ms, self._is_confirmed, self._is_suspect = self._wall_base_ms, False, True
            if self._agreed_base_ms is not None and self._is_suspect:
                self._hint_ms = self._agreed_base_ms - wall_base_ms
        self._wall_base_ms = wall_base_ms
        return wall_base_ms

    def _has_jumped(self, wall_base_ms: int) -> bool:
        return self._wall_base_ms is not None and abs(wall_base_ms - self._wall_base_ms) > self._drift_ms_max

    def _median(self, agreed_ms: int) -> int:
        """Return the median offset.

        With an even count, choose the middle value closer to the time in use, because half of the clocks are
        not a majority.
        """
        offsets = sorted([0, *self._offsets_ms.values()])
        middle = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        return min(middle, key=lambda offset_ms: abs(offset_ms - agreed_ms))

    def _consult_only_peer(self, agreed_ms: int | None) -> int | None:
        """Use the only peer's clock to confirm or drop the hint, and to refresh the agreed time.

        ``agreed_ms`` and the result are offsets from the local wall clock, or None for no correction.
        """
        (other_ms,) = self._offsets_ms.values()
        if (self._hint_ms or self._is_suspect) and abs(other_ms) <= self._drift_ms_max:
            # The peer agrees with the local wall clock, so no correction is needed.
            agreed_ms, self._hint_ms, self._is_suspect = None, 0, False
        elif self._hint_ms and abs(other_ms - self._hint_ms) <= self._drift_ms_max:
            # The peer agrees with the hint, so the local wall clock is wrong.
            agreed_ms = other_ms
            if not self._is_suspect:  # after a jump, keep the hint: the peer's clock may be set next
                self._hint_ms = 0
        # Follow a peer that is close to the agreed time, which would otherwise drift.
        if agreed_ms is not None and abs(other_ms - agreed_ms) <= self._drift_ms_max:
            return other_ms
        return agreed_ms

    def _is_skewed(self, offset_ms: int) -> bool:
        """Return True beyond the drift limit. For hysteresis, a correction ends only at half the limit."""
        limit_ms = self._drift_ms_max // 2 if self.correction_ms else self._drift_ms_max
        return abs(offset_ms) > limit_ms
