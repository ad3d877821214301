"""Hybrid logical clock (HLC) timestamps: 48 bits of milliseconds and a 16-bit logical counter.

With both parts packed into one integer, the algorithm of Kulkarni et al. reduces to taking maxima. If 65,536
timestamps are issued within one millisecond, the logical counter carries into the milliseconds.

We deviate from the paper in one respect: a remote timestamp that is too far ahead does not advance the local
clock (``observe_timestamp``). One node with a wrong clock therefore cannot drag the others into the future.
"""

from typing import NewType

from kvgossip.config import TIMESTAMP_MS_MAX

Timestamp = NewType("Timestamp", int)

LOGICAL_BITS = 16
TIMESTAMP_ZERO = Timestamp(0)
TIMESTAMP_MAX = Timestamp((TIMESTAMP_MS_MAX << LOGICAL_BITS) - 1)


def timestamp_at(wall_ms: int) -> Timestamp:
    """The smallest stamp of the millisecond ``wall_ms``."""
    return Timestamp(wall_ms << LOGICAL_BITS)


def timestamp_ms(timestamp: Timestamp) -> int:
    return timestamp >> LOGICAL_BITS


def next_timestamp(last: Timestamp, *, wall_ms: int, above: Timestamp = TIMESTAMP_ZERO) -> Timestamp:
    """Return the timestamp for a new write.

    It exceeds both the ``last`` one issued and ``above``, the timestamp of the entry being replaced, and it
    is not behind the wall clock.
    """
    return Timestamp(max(last + 1, above + 1, wall_ms << LOGICAL_BITS))


def observe_timestamp(last: Timestamp, remote: Timestamp, *, wall_ms: int, drift_ms_max: int) -> Timestamp:
    """Return the clock after receiving ``remote``, which is ignored if it is too far ahead of ``wall_ms``."""
    if remote <= last or timestamp_ms(remote) > wall_ms + drift_ms_max:
        return last
    return remote


def format_timestamp(timestamp: Timestamp) -> str:
    """Format as ``milliseconds.logical``. It is a string because 64 bits do not fit a JavaScript number."""
    return f"{timestamp >> LOGICAL_BITS}.{timestamp & 0xFFFF}"
