"""The units of time, and the parser for durations such as ``90``, ``500ms``, ``1h30m`` or ``2 weeks``.

Months and years are not units, because their length varies. Units are lowercase, so that ``1M`` is rejected
instead of being taken for a minute.
"""

import re
from typing import NamedTuple


class Unit(NamedTuple):
    ms: int
    symbol: str
    name: str
    abbreviations: tuple[str, ...] = ()


WEEK = Unit(604_800_000, "w", "week", ("wk", "wks"))
DAY = Unit(86_400_000, "d", "day")
HOUR = Unit(3_600_000, "h", "hour", ("hr", "hrs"))
MINUTE = Unit(60_000, "m", "minute", ("min", "mins"))
SECOND = Unit(1_000, "s", "second", ("sec", "secs"))
MILLISECOND = Unit(1, "ms", "millisecond", ("msec",))

_UNIT_BY_SPELLING = {
    spelling: unit
    for unit in (WEEK, DAY, HOUR, MINUTE, SECOND, MILLISECOND)
    for spelling in (unit.symbol, unit.name, f"{unit.name}s", *unit.abbreviations)
}
_INTEGER = re.compile(r"[0-9]{1,20}")
_NUMBER = re.compile(rf"{_INTEGER.pattern}(?:\.{_INTEGER.pattern})?")
_FLOAT = re.compile(rf"({_INTEGER.pattern})(?:\.([0-9]{{1,30}}))?(?:[eE](?:[+ ]|(-))?([0-9]{{1,3}}))?")
"""A space stands for a '+' that was not escaped in a URL."""
_PART = re.compile(rf"({_NUMBER.pattern}) ?({'|'.join(_UNIT_BY_SPELLING)})(?![a-z])")
_PARTS = re.compile(rf"{_PART.pattern}(?:(?: |, | and )?{_PART.pattern})*")


def parse_duration_ms(text: str) -> int | None:
    """Return milliseconds, rounded up, or None if ``text`` is invalid. The default unit is seconds."""
    if _INTEGER.fullmatch(text):  # the usual form of a TTL, which many writes have
        return int(text) * SECOND.ms
    if lacks_unit(text):
        return _to_ms(text, SECOND)
    if not _PARTS.fullmatch(text):
        return None
    return sum(_to_ms(number, _UNIT_BY_SPELLING[spelling]) for number, spelling in _PART.findall(text))


def parse_parameter_ms(text: str) -> int | None:
    """Like ``parse_duration_ms``, but also accept a printed float of seconds, such as ``2.592e+06``."""
    duration_ms = parse_duration_ms(text)
    if duration_ms is not None or (match := _FLOAT.fullmatch(text)) is None:
        return duration_ms
    integer, fraction, sign, exponent = match.groups("")
    zeros = "0" * (shift := int(exponent or 0))
    if sign:
        digits, point = zeros + integer + fraction, len(integer)
    else:
        digits, point = integer + fraction + zeros, len(integer) + shift
    return _to_ms(f"{digits[:point]}.{digits[point:]}", SECOND)


def lacks_unit(text: str) -> bool:
    """True for a bare number."""
    return _NUMBER.fullmatch(text) is not None


def format_exact_duration(duration_ms: int) -> str:
    """Format a duration without rounding, as in ``90m``. Nodes of every release can parse the result.

    The result uses the largest unit, up to days, that divides the duration evenly.
    """
    unit = next(unit for unit in (DAY, HOUR, MINUTE, SECOND, MILLISECOND) if duration_ms % unit.ms == 0)
    return f"{duration_ms // unit.ms}{unit.symbol}"


def _to_ms(number: str, unit: Unit) -> int:
    """Convert in exact integer arithmetic, and round up: 1.5 seconds are 15 * 1000 / 10 ms."""
    integer, _, fraction = number.partition(".")
    scale: int = 10 ** len(fraction)
    return (int(integer + fraction) * unit.ms + scale - 1) // scale
