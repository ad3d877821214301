"""Formats durations and counts for people."""

_UNITS = (
    (86_400_000, "days", "d"),
    (3_600_000, "hours", "h"),
    (60_000, "minutes", "min"),
    (1_000, "seconds", "s"),
)


def format_duration(ms: int, *, is_short: bool = False) -> str:
    """Return text such as ``2 hours``, or ``2 h`` with ``is_short``."""
    for unit_ms, unit, short in _UNITS:
        if ms >= 2 * unit_ms:
            return f"{ms // unit_ms} {short if is_short else unit}"
    return f"{ms} ms"


def pluralize(count: int, singular: str, plural: str | None = None) -> str:
    """Return text such as ``1 key`` or ``1,200 keys``. ``plural`` defaults to adding an s."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"
