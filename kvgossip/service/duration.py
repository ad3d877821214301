"""Parses durations such as ``90``, ``0.5``, ``500ms``, ``15m``, ``1h30m`` or ``7d``."""

import re

_UNITS_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_NUMBER = r"([0-9]{1,20})(?:\.([0-9]{1,20}))?"
_PART = re.compile(rf"{_NUMBER}(ms|[smhd])")
_DURATION = re.compile(rf"{_NUMBER}|(?:{_PART.pattern})+")


def parse_duration_ms(text: str) -> int | None:
    """Return milliseconds, rounded up, or None if ``text`` is invalid. The default unit is seconds."""
    if not _DURATION.fullmatch(text):
        return None
    parts = _PART.findall(text if text[-1].isalpha() else f"{text}s")
    # Exact integer arithmetic: "1.5s" is 15 * 1000 / 10, and ``-(-a // b)`` divides rounding up.
    return sum(
        -(-int(integer + fraction) * _UNITS_MS[unit] // 10 ** len(fraction))
        for integer, fraction, unit in parts
    )
