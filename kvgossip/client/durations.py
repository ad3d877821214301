"""Durations, which every argument of the client accepts as seconds or as a ``timedelta``."""

from datetime import timedelta
from typing import TypeAlias

Duration: TypeAlias = float | timedelta
"""A number of seconds, or a ``timedelta``."""
FOREVER_S = 2_000_000.0
"""About 23 days, which is close to the longest timeout that ``poll`` accepts."""


def seconds(duration: Duration) -> float:
    """Return ``duration`` in seconds. A number is returned unchanged; the caller checks its range."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def seconds_or_forever(duration: Duration | None) -> float:
    """Return a time-out in seconds. None, like infinity, becomes the longest wait that ``poll`` accepts."""
    return FOREVER_S if duration is None else min(seconds(duration), FOREVER_S)
