"""Formats durations and times for people."""

from time import gmtime, strftime

from kvgossip.duration import DAY, HOUR, MINUTE, SECOND


def format_duration(ms: int, *, is_short: bool = False) -> str:
    """Return text such as ``2 hours``, or ``2 h`` with ``is_short``."""
    for unit in (DAY, HOUR, MINUTE, SECOND):
        if ms >= 2 * unit.ms:
            symbol = "min" if unit is MINUTE else unit.symbol
            return f"{ms // unit.ms} {symbol if is_short else unit.name + 's'}"
    return f"{ms} ms"


def format_time(time_ms: int) -> str:
    return strftime("%Y-%m-%d %H:%M:%S", gmtime(time_ms // 1_000))
