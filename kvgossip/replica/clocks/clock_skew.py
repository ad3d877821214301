"""Clock skew correction: a node whose wall clock disagrees with the majority uses their time instead.

Every node includes its uncorrected wall time in its pings and acks. With three or more clocks, including the
local one, a *vote* takes their median, which one wrong clock barely moves. For example, if this node reads
13:00 and both of its peers read 12:00, it corrects its time by minus one hour.

An *offset* is a time minus the local wall time. A message that was delayed makes its sender's clock look
slow, so a sample is only a lower bound of the peer's offset. The response to a probe also gives an upper
bound, because it was delayed by no more than the round-trip time. The vote uses an *estimate* of each
offset, which moves only as far as these bounds require.

A vote counts only the peers that have sent their time, and two wrong clocks can be the majority of those.
Members of other zones are seldom probed, so a node that sees a disagreement asks for the missing votes.

The node is in one of five states:

    state       meaning                                             time in use
    Unchecked   nothing is known about the wall clock               wall clock
    Accurate    the wall clock is close to the median               wall clock
    Corrected   the wall clock was found to be wrong                wall clock + offset
    Jumped      the wall clock was accurate, and then jumped        wall clock + offset
    Restarted   a saved correction awaits a peer's confirmation     wall clock

A corrected time advances with the monotonic clock: if the wall clock is set, the offset makes up for it.
"""

from collections.abc import Collection
from dataclasses import dataclass

from kvgossip.model.ids import ReplicaId

VOTERS_MIN = 3
"""The fewest clocks for a vote, including the local one. Two cannot show which is wrong."""
VOTERS_SOUGHT = 15
"""A node asks for votes until it has this many. Regular probes collect the others."""


class ClockOffsets:
    def __init__(self, drift_ms_max: int, saved_correction_ms: int = 0) -> None:
        """``saved_correction_ms`` is the ``correction_to_save_ms`` from before the last restart."""
        self._drift_ms_max = drift_ms_max
        self._state: ClockState = Restarted(saved_correction_ms) if saved_correction_ms else Unchecked()
        self._samples_ms: dict[ReplicaId, int] = {}
        """The latest offset of each peer's uncorrected wall time, less the delay of its message."""
        self._estimates_ms: dict[ReplicaId, int] = {}
        """The estimated offset of each peer that takes part in the vote."""
        self._asked: set[ReplicaId] = set()
        """The live peers that ``take_missing_voters`` has returned during this disagreement."""
        self._wall_minus_monotonic_ms = 0
        """The difference between the two local clocks at the last reading. It reveals a jump."""
        self.correction_ms = 0
        """The offset of the time in use, as of the last ``update``. A negligible offset is reported as 0."""

    @property
    def voter_count(self) -> int:
        return len(self._estimates_ms) + 1

    @property
    def correction_to_save_ms(self) -> int:
        """The correction to persist for the next restart, even if no peer has confirmed it yet."""
        match self._state:
            case Restarted(saved_offset_ms):
                return saved_offset_ms
            case Jumped(initial_offset_ms=offset_ms) if offset_ms != 0:  # 0 if the clock has jumped back
                return offset_ms
        return self.correction_ms

    def record_sample(
        self,
        replica: ReplicaId,
        *,
        remote_wall_ms: int,
        round_trip_ms: int | None,
        wall_ms: int,
        monotonic_ms: int,
    ) -> None:
        """Record the uncorrected wall time that ``replica`` sent.

        ``round_trip_ms`` is None unless the message responds to a probe. ``wall_ms`` and ``monotonic_ms`` are
        the local clock readings on its arrival.
        """
        self._observe_local_clocks(wall_ms, monotonic_ms)
        sample_ms = self._samples_ms[replica] = remote_wall_ms - wall_ms
        estimate_ms = max(self._estimates_ms.get(replica, self._offset_in_use_ms()), sample_ms)
        if round_trip_ms is not None:
            estimate_ms = min(estimate_ms, sample_ms + round_trip_ms)
        elif replica not in self._estimates_ms and estimate_ms - sample_ms > self._drift_ms_max:
            return  # only a response can tell a slow clock from a late message, so the peer has no vote yet
        self._estimates_ms[replica] = estimate_ms

    def offset_ms(self, replica: ReplicaId) -> int | None:
        """Return how far the peer's wall clock is at least ahead of the local one, by its latest message.

        Return None if no sample has arrived since the local clock last jumped.
        """
        return self._samples_ms.get(replica)

    def estimate_ms(self, replica: ReplicaId) -> int | None:
        """Return the offset with which the peer takes part in the vote, if it does."""
        return self._estimates_ms.get(replica)

    def corrected_ms(self, *, wall_ms: int, monotonic_ms: int) -> int:
        # What the wall clock would show if nobody had set it since the last reading.
        expected_wall_ms = monotonic_ms + self._wall_minus_monotonic_ms
        match self._state:
            case Accurate():
                if self._is_jump(wall_ms - expected_wall_ms):
                    return expected_wall_ms  # cancel the jump now, without waiting for ``update``
            case Corrected(offset_ms) | Jumped(offset_ms):
                return expected_wall_ms + offset_ms
        return wall_ms

    def update(self, live: Collection[ReplicaId], *, wall_ms: int, monotonic_ms: int) -> None:
        """Recompute the state and the correction from the clocks of the ``live`` peers."""
        self._observe_local_clocks(wall_ms, monotonic_ms)
        for replica in [replica for replica in self._samples_ms if replica not in live]:
            del self._samples_ms[replica]
            self._estimates_ms.pop(replica, None)
        if self.voter_count >= VOTERS_MIN:
            self._vote()
        elif len(self._estimates_ms) == 1:
            (peer_offset_ms,) = self._estimates_ms.values()
            self._state = after_only_peer(self._state, peer_offset_ms, drift_ms_max=self._drift_ms_max)
        elif not live and isinstance(self._state, Accurate):
            self._state = Unchecked()  # no peer is left to confirm a jump, so accept the next one
        offset_ms = self._offset_in_use_ms()
        self.correction_ms = offset_ms if self._is_skewed(offset_ms) else 0

    def take_missing_voters(self, live: Collection[ReplicaId]) -> list[ReplicaId]:
        """Return the ``live`` peers to probe now, because the clocks disagree and their votes are missing.

        Each is returned once, so that a peer that is reachable only through others cannot use up the probes.
        """
        if not any(abs(offset_ms) > self._drift_ms_max for offset_ms in self._estimates_ms.values()):
            self._asked.clear()
            return []
        self._asked.intersection_update(live)
        counted = self._asked | self._estimates_ms.keys()
        missing = sorted(replica for replica in live if replica not in counted)
        del missing[max(VOTERS_SOUGHT - 1 - len(counted), 0) :]
        self._asked.update(missing)
        return missing

    def check_invariants(self) -> None:
        has_offset = isinstance(self._state, Corrected | Jumped)
        assert has_offset or not self.correction_ms, "the clock is corrected without an agreed time"

    def _offset_in_use_ms(self) -> int:
        return self._state.offset_ms if isinstance(self._state, Corrected | Jumped) else 0

    def _observe_local_clocks(self, wall_ms: int, monotonic_ms: int) -> None:
        """Account for any movement of the wall clock against the monotonic clock since the last reading."""
        moved_ms = wall_ms - monotonic_ms - self._wall_minus_monotonic_ms
        self._wall_minus_monotonic_ms = wall_ms - monotonic_ms
        is_jump = self._is_jump(moved_ms)
        if is_jump:  # they were measured against the clock before the jump
            self._samples_ms.clear()
            self._estimates_ms.clear()
        self._state = after_clock_change(self._state, moved_ms, is_jump=is_jump)

    def _vote(self) -> None:
        median_ms = self._median(self._offset_in_use_ms())
        if self._is_skewed(median_ms):
            self._state = Corrected(median_ms)
        else:
            self._state = Accurate()

    def _median(self, offset_in_use_ms: int) -> int:
        """Return the median offset of all clocks, including the local one.

        With an even count, choose the middle value closer to the time in use, because half of the clocks are
        not a majority.
        """
        offsets = sorted([0, *self._estimates_ms.values()])
        middle_values = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        return min(middle_values, key=lambda offset_ms: abs(offset_ms - offset_in_use_ms))

    def _is_jump(self, moved_ms: int) -> bool:
        return abs(moved_ms) > self._drift_ms_max

    def _is_skewed(self, offset_ms: int) -> bool:
        """Return True beyond the drift limit. For hysteresis, a correction ends only at half the limit.

        A smaller offset is not corrected: HLC timestamps need no more accuracy, and an estimate can be
        wrong by a round-trip time.
        """
        limit_ms = self._drift_ms_max // 2 if self.correction_ms else self._drift_ms_max
        return abs(offset_ms) > limit_ms


# -- the states, and their transitions between votes


@dataclass(frozen=True, slots=True)
class Unchecked:
    """Nothing is known about the wall clock, so the node uses it, even if it jumps."""


@dataclass(frozen=True, slots=True)
class Accurate:
    """The last vote confirmed the wall clock, so the node uses it until it jumps."""


@dataclass(frozen=True, slots=True)
class Corrected:
    """The wall clock was found to be wrong. The node adds ``offset_ms``, even after its peers go down."""

    offset_ms: int


@dataclass(frozen=True, slots=True)
class Jumped:
    """An accurate wall clock has jumped. The node adds ``offset_ms`` to cancel the jump.

    For example, an operator sets the clocks of A, B and C forward, one after another. A cancels its jump
    until its peers show the new time too.
    """

    offset_ms: int
    initial_offset_ms: int
    """The offset right after the jump, before it began to follow a peer's drift."""


@dataclass(frozen=True, slots=True)
class Restarted:
    """The node saved an offset before it restarted, but uses its wall clock until a peer confirms it.

    The clock may have been fixed since. A lone node would then use a wrong time with nobody to correct it.
    """

    saved_offset_ms: int


type ClockState = Unchecked | Accurate | Corrected | Jumped | Restarted


def after_clock_change(state: ClockState, moved_ms: int, *, is_jump: bool) -> ClockState:
    """Return the state after the wall clock has moved by ``moved_ms`` against the monotonic clock.

    An offset moves the opposite way, so that the corrected time is unaffected.
    """
    match state:
        case Accurate() if is_jump:
            return Jumped(-moved_ms, initial_offset_ms=-moved_ms)
        case Jumped(offset_ms) if is_jump:
            return Jumped(offset_ms - moved_ms, initial_offset_ms=offset_ms - moved_ms)
        case Jumped(offset_ms, initial_offset_ms):
            return Jumped(offset_ms - moved_ms, initial_offset_ms)
        case Corrected(offset_ms):
            return Corrected(offset_ms - moved_ms)
    return state


def after_only_peer(state: ClockState, peer_offset_ms: int, *, drift_ms_max: int) -> ClockState:
    """Return the state after a comparison with the only peer's clock.

    One peer cannot outvote this node. It can only confirm a time that the node already considers, by showing
    one within ``drift_ms_max`` of it.
    """

    def peer_matches(offset_ms: int) -> bool:
        return abs(peer_offset_ms - offset_ms) <= drift_ms_max

    match state:
        case Restarted() | Jumped() if peer_matches(0):  # both wall clocks show the same time
            return Unchecked()
        case Restarted(saved_offset_ms) if peer_matches(saved_offset_ms):
            return Corrected(peer_offset_ms)
        case Corrected(offset_ms) if peer_matches(offset_ms):
            return Corrected(peer_offset_ms)  # follow the peer, or the two would drift apart
        case Jumped(offset_ms, initial_offset_ms):
            # Follow a peer that drifts from -60 s to -50 s, and also if it is then reset to -60 s.
            # Stay ``Jumped``, because the operator may be about to set the peer's clock too.
            if peer_matches(offset_ms) or peer_matches(initial_offset_ms):
                return Jumped(peer_offset_ms, initial_offset_ms)
    return state
