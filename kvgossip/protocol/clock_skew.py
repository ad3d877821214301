"""Clock skew correction: a node whose wall clock disagrees with the majority uses their time instead.

Every node includes its uncorrected wall time in its pings and acks. With three or more clocks, including the
local one, a *vote* takes their median as the *agreed time*, which one wrong clock barely moves. For example,
if this node reads 13:00 and both of its peers read 12:00, it corrects its time by minus one hour.

The agreed time advances with the monotonic clock, so setting the wall clock does not affect it.

A vote always decides the node's state: ``ACCURATE`` if its clock is close to the median, or else
``CORRECTED``. Between votes, or with too few clocks for one, only these transitions happen:

    state       time in use   event                                        next state
    UNCHECKED   wall clock    none
    ACCURATE    wall clock    the wall clock jumps                         JUMPED
                              the last peer goes down                      UNCHECKED
    CORRECTED   agreed time   none, even if all voters go down
    JUMPED      agreed time   the only peer matches the wall clock         UNCHECKED
    RESTARTED   wall clock    the only peer matches the wall clock         UNCHECKED
                              the only peer matches the saved correction   CORRECTED
"""

from collections.abc import Collection
from enum import Enum, auto

from kvgossip.model.ids import ReplicaId

VOTERS_MIN = 3
"""The fewest clocks for a vote, including the local one. Two cannot show which is wrong."""


class _State(Enum):
    UNCHECKED = auto()
    """Nothing is known about the wall clock, so the node trusts it, even if it jumps."""
    ACCURATE = auto()
    """The last vote found the wall clock accurate."""
    CORRECTED = auto()
    """The wall clock is known to be wrong."""
    JUMPED = auto()
    """The wall clock was accurate and has jumped since. The agreed time continues from before the jump."""
    RESTARTED = auto()
    """A correction was saved before a restart, and is not applied until a peer confirms it.

    The clock may have been fixed since. A lone node would then use a wrong time with nobody to correct it.
    """


_USES_AGREED_TIME = (_State.CORRECTED, _State.JUMPED)


class ClockOffsets:
    """Derives the agreed time from the peers' clocks. An *offset* is a time minus the local wall time."""

    def __init__(self, drift_ms_max: int, saved_correction_ms: int = 0) -> None:
        """``saved_correction_ms`` is the ``correction_to_save_ms`` from before the last restart."""
        self._drift_ms_max = drift_ms_max
        self._saved_correction_ms = saved_correction_ms
        self._state = _State.RESTARTED if saved_correction_ms else _State.UNCHECKED
        self._offsets_ms: dict[ReplicaId, int] = {}
        """The offset of each peer's uncorrected wall time."""
        self._wall_minus_monotonic_ms = 0
        """The difference between the two local clocks at the last reading. It reveals a jump."""
        self._agreed_offset_ms = 0
        """The offset of the agreed time at the last reading, in the states that use the agreed time."""
        self._jump_correction_ms = 0
        """In the state ``JUMPED``, the agreed offset as it was right after the last jump.

        After a jump forward by 60 s, both are -60 s. If the only peer's offset then drifts to -59 s, the
        agreed offset follows it, while this value stays. The peer is followed if it is close to either.
        """
        self.correction_ms = 0
        """The offset of the time in use, as of the last ``update``. A negligible offset is reported as 0."""

    @property
    def voter_count(self) -> int:
        """The number of known clocks, including the local one."""
        return len(self._offsets_ms) + 1

    @property
    def correction_to_save_ms(self) -> int:
        """The correction to persist for the next restart, even if no peer has confirmed it yet."""
        if self._state is _State.RESTARTED:
            return self._saved_correction_ms
        if self._state is _State.JUMPED and self._jump_correction_ms != 0:
            return self._jump_correction_ms  # ``correction_ms`` lacks the jump until the next ``update``
        return self.correction_ms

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
        # What the wall clock would show if nobody had set it since the last reading.
        expected_wall_ms = monotonic_ms + self._wall_minus_monotonic_ms
        if self._state in _USES_AGREED_TIME:
            return expected_wall_ms + self._agreed_offset_ms
        if self._state is _State.ACCURATE and not self._are_close(wall_ms, expected_wall_ms):
            return expected_wall_ms  # ignore a jump even before the state has changed to ``JUMPED``
        return wall_ms

    def update(self, live: Collection[ReplicaId], *, wall_ms: int, monotonic_ms: int) -> None:
        """Recompute the state and the correction from the clocks of the ``live`` peers."""
        self._observe_local_clocks(wall_ms, monotonic_ms)
        for replica in [replica for replica in self._offsets_ms if replica not in live]:
            del self._offsets_ms[replica]
        if self.voter_count >= VOTERS_MIN:
            self._vote()
        elif len(self._offsets_ms) == 1:
            self._compare_with_only_peer()
        elif not live and self._state is _State.ACCURATE:
            self._state = _State.UNCHECKED
        is_corrected = self._state in _USES_AGREED_TIME and self._is_skewed(self._agreed_offset_ms)
        self.correction_ms = self._agreed_offset_ms if is_corrected else 0

    def check_invariants(self) -> None:
        is_agreed = not self.correction_ms or self._state in _USES_AGREED_TIME
        assert is_agreed, "the clock is corrected without an agreed time"

    # -- changes of the local wall clock

    def _observe_local_clocks(self, wall_ms: int, monotonic_ms: int) -> None:
        """Take a reading, and keep the agreed time steady if the wall clock has moved since the last one."""
        moved_ms = wall_ms - monotonic_ms - self._wall_minus_monotonic_ms
        self._wall_minus_monotonic_ms = wall_ms - monotonic_ms
        if self._state in _USES_AGREED_TIME:
            self._agreed_offset_ms -= moved_ms
        if abs(moved_ms) > self._drift_ms_max:
            self._handle_jump(moved_ms)

    def _handle_jump(self, jump_ms: int) -> None:
        """If the clock was accurate until it jumped, continue from the time before the jump.

        For example, an operator sets the clocks of A, B and C forward by an hour, one after another. A
        ignores its jump at first, and accepts it once the median has moved too.
        """
        self._offsets_ms.clear()  # they were measured against the clock before the jump
        if self._state is _State.ACCURATE:
            self._state = _State.JUMPED
            self._agreed_offset_ms = self._jump_correction_ms = -jump_ms
        elif self._state is _State.JUMPED:
            self._jump_correction_ms = self._agreed_offset_ms

    # -- comparing with the peers

    def _vote(self) -> None:
        offset_in_use_ms = self._agreed_offset_ms if self._state in _USES_AGREED_TIME else 0
        median_ms = self._median(offset_in_use_ms)
        if self._is_skewed(median_ms):
            self._state = _State.CORRECTED
            self._agreed_offset_ms = median_ms
        else:
            self._state = _State.ACCURATE

    def _median(self, offset_in_use_ms: int) -> int:
        """Return the median offset of all clocks, including the local one.

        With an even count, choose the middle value closer to the time in use, because half of the clocks are
        not a majority.
        """
        offsets = sorted([0, *self._offsets_ms.values()])
        middle_values = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        return min(middle_values, key=lambda offset_ms: abs(offset_ms - offset_in_use_ms))

    def _compare_with_only_peer(self) -> None:
        """Let one peer choose between two times that this node already considers. It cannot add a third."""
        (peer_offset_ms,) = self._offsets_ms.values()
        matches_wall_clock = self._are_close(peer_offset_ms, 0)
        match self._state:
            case _State.RESTARTED | _State.JUMPED if matches_wall_clock:
                self._state = _State.UNCHECKED
            case _State.RESTARTED if self._are_close(peer_offset_ms, self._saved_correction_ms):
                self._state = _State.CORRECTED
                self._agreed_offset_ms = peer_offset_ms
            case _State.JUMPED if self._are_close(peer_offset_ms, self._jump_correction_ms):
                # The state stays ``JUMPED``, because the operator may be about to set the peer's clock too.
                self._agreed_offset_ms = peer_offset_ms
            case _State.CORRECTED | _State.JUMPED if self._are_close(peer_offset_ms, self._agreed_offset_ms):
                self._agreed_offset_ms = peer_offset_ms  # follow the peer, or the two would drift apart

    def _are_close(self, first_ms: int, second_ms: int) -> bool:
        return abs(first_ms - second_ms) <= self._drift_ms_max

    def _is_skewed(self, offset_ms: int) -> bool:
        """Return True beyond the drift limit. For hysteresis, a correction ends only at half the limit.

        A smaller offset is not corrected: HLC timestamps need no more accuracy, and the measured offsets
        include network delay.
        """
        limit_ms = self._drift_ms_max // 2 if self.correction_ms else self._drift_ms_max
        return abs(offset_ms) > limit_ms
