"""Stamps of a hybrid logical clock: 48 bits of milliseconds and a 16-bit logical counter, as one integer.

Source: Kulkarni, Demirbas, Madappa, Avva, Leone, "Logical Physical Clocks" (2014). On one integer the
algorithm is nothing but maxima. When the wall clock stands still for 65,536 stamps, the logical counter
carries into the milliseconds by itself.

We leave the paper in one place: a stamp from elsewhere that is further ahead than a limit does not pull the
clock along (``observe_stamp``), so one node with a wrong clock does not drag the others into its future.
"""

from typing import NewType

from kvgossip.config import STAMP_MS_MAX

Stamp = NewType("Stamp", int)

LOGICAL_BITS = 16
STAMP_ZERO = Stamp(0)
STAMP_MAX = Stamp((STAMP_MS_MAX << LOGICAL_BITS) - 1)


def stamp_at(wall_ms: int) -> Stamp:
    """The smallest stamp of the millisecond ``wall_ms``."""
    return Stamp(wall_ms << LOGICAL_BITS)


def stamp_ms(stamp: Stamp) -> int:
    """The wall time of a stamp, in milliseconds."""
    return stamp >> LOGICAL_BITS


def next_stamp(last: Stamp, *, wall_ms: int, above: Stamp = STAMP_ZERO) -> Stamp:
    """The stamp of a new write: above the ``last`` one and that of the entry it replaces (``above``), and not
    behind the wall clock."""
    return Stamp(max(last + 1, above + 1, wall_ms << LOGICAL_BITS))


def observe_stamp(last: Stamp, remote: Stamp, *, wall_ms: int, drift_ms_max: int) -> Stamp:
    """The clock after ``seen`` came from a peer. A stamp too far ahead of ``wall_ms`` does not move it."""
    if remote <= last or stamp_ms(remote) > wall_ms + drift_ms_max:
        return last
    return remote


def format_stamp(stamp: Stamp) -> str:
    """``milliseconds.logic``: a string, because 64 bits do not fit a JavaScript number."""
    return f"{stamp >> LOGICAL_BITS}.{stamp & 0xFFFF}"
