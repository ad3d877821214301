"""A time that has passed or is left, as people say it."""

_UNITS = (
    (86_400_000, "days", "d"),
    (3_600_000, "hours", "h"),
    (60_000, "minutes", "min"),
    (1_000, "seconds", "s"),
)


def format_duration(ms: int, *, is_short: bool = False) -> str:
    """``2 hours``, or ``2 h`` where a table has little room."""
    for unit_ms, unit, short in _UNITS:
        if ms >= 2 * unit_ms:
            return f"{ms // unit_ms} {short if is_short else unit}"
    return f"{ms} ms"


# MERGED: A count with its noun in the right number.


def pluralize(count: int, singular: str, plural: str | None = None) -> str:
    """For example ``1 key`` or ``1,200 keys``. ``plural`` is needed unless it is ``singular`` with an s."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"
