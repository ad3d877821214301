"""The states of clock skew correction: whether a node trusts its wall clock, and which time it uses if not.

With two or more peers, a vote on the time makes the node ``Accurate`` or ``Corrected`` (``clock_skew.py``).
The functions here handle a jump of the wall clock between votes, and a node that has only one peer.

An *offset* is a time minus the local wall time. Two times *match* if they are within ``drift_ms_max``.
"""

from dataclasses import dataclass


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


ClockState = Unchecked | Accurate | Corrected | Jumped | Restarted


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

    One peer cannot outvote this node. It can only confirm a time that the node already considers.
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
