"""Parses the times and versions that users pass to history operations.

A time is a duration that counts back from now (``10 minutes ago``), a Unix time (``@1798360200``), or a date
and a time of day, as people type them and as common programs print them::

    2026-12-27 9:30                    yesterday 2pm CET
    Sun Dec 27 09:30:00 2026 +0100     Sun, 27 Dec 2026 08:30:00 GMT
    27/Dec/2026:09:30:00 +0100         27 Dec 2026, 00:30:00 GMT-8

All of the text must be understood, and nothing depends on the locale or the time zone of the host.
"""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.duration import DAY, SECOND, lacks_unit, parse_duration_ms

RFC_3339 = re.compile(r"\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d(:\d\d(\.\d{1,9})?)?([Zz]|[+ -]\d\d:\d\d)", re.ASCII)
"""The offset may start with a space, which is a URL-decoded '+'."""
TIME_FORMATS = "a duration such as 10m or 2d, or a time with a zone such as 2026-12-26T10:04:11Z"
TIME_CHARS_MAX = 200
_EPOCH = datetime.fromtimestamp(0, UTC)
_MS = timedelta(milliseconds=1)
_NAMED_AGO_MS = {"now": 0, "yesterday": DAY.ms}
_UNIX_SECONDS = re.compile(r"@?(\d{10})(?:\.(\d{1,9}))?(?: [+-]\d{4})?")
"""``git log --date=raw`` appends an offset, which does not change the instant."""
_UNIX_MS = re.compile(r"@?(\d{13})(?:\.\d+)?")
"""Also matches the HLC timestamp in a ``Kv-Stamp`` header, whose logical counter follows a period."""


class ParsedTime(NamedTuple):
    """An instant in Unix milliseconds, and how it was written."""

    at_ms: int
    ago_ms: int | None = None
    """The duration, if the time counts back from now."""
    is_date_only: bool = False
    lacks_zone: bool = False
    """True if UTC was assumed."""


def parse_time(text: str, wall_ms: int) -> ParsedTime:
    """Parse a time that a person typed or pasted. Raises ``ValueError`` with the reason."""
    text = _normalize(text)
    if not (0 < len(text) <= TIME_CHARS_MAX and text.isascii()):
        raise ValueError("the format is unknown")
    if match := _UNIX_MS.fullmatch(text):
        return ParsedTime(_clamp(int(match[1])))
    if match := _UNIX_SECONDS.fullmatch(text):
        fraction_ms = int((match[2] or "").ljust(3, "0")[:3])
        return ParsedTime(_clamp(int(match[1]) * SECOND.ms + fraction_ms))
    ago_ms = _parse_ago_ms(text)
    if ago_ms is not None:
        return ParsedTime(_clamp(wall_ms - ago_ms), ago_ms)
    moment, has_time_of_day, has_zone = _parse_calendar_time(text, _EPOCH + wall_ms * _MS)
    at_ms = _clamp((moment - _EPOCH) // _MS)
    return ParsedTime(at_ms, is_date_only=not has_time_of_day, lacks_zone=not has_zone)


def parse_time_ms(text: str, wall_ms: int) -> int | None:
    """Parse a time in an API request into Unix milliseconds, or return None if it is invalid.

    A bare number is a duration in seconds. A calendar time needs a zone, because a program would not notice
    that its local time was taken for UTC.
    """
    try:
        parsed = parse_time(f"{text}s" if lacks_unit(text) else text, wall_ms)
    except ValueError:
        return None
    return None if parsed.lacks_zone else parsed.at_ms


def format_time(wall_ms: int) -> str:
    return (_EPOCH + wall_ms * _MS).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _normalize(text: str) -> str:
    """Remove what comes along with a pasted time: padding, quotes, brackets and a ``Date:`` label."""
    text = " ".join(text.replace("\N{MINUS SIGN}", "-").split())
    text = re.sub(r"^(Author|Commit)?[Dd]ate: ", "", text).strip("\"'[], ")
    # Restore the '+' of a UTC offset that URL decoding has turned into a space.
    return re.sub(r" (?=\d\d:\d\d$)", "+", text) if RFC_3339.fullmatch(text) else text


def _parse_ago_ms(text: str) -> int | None:
    """Parse ``10m``, ``an hour ago``, ``last week``, git's ``2.days.ago`` or Grafana's ``now-1h``."""
    if re.search(r"\d ?M\b", text):
        raise ValueError("M is ambiguous, because it can mean minutes or months")
    text = text.lower()
    if text in _NAMED_AGO_MS:
        return _NAMED_AGO_MS[text]
    # Reduce each form to a plain duration: "2.days.ago" to "2 days", and "last week" to "1 week".
    text = re.sub(r"\.(?=[a-z])", " ", text)
    text = re.sub(r"^(an?|one|last) (?=[a-z])", "1 ", text)
    text = re.sub(r"^(now-|-|last )| ago$", "", text)
    if lacks_unit(text):
        raise ValueError("a duration needs a unit (s, m, h, d or w)")
    if re.search(r"\d ?(mo|months?|y|years?)\b", text):
        raise ValueError("months and years vary in length, unlike days and weeks")
    return parse_duration_ms(text)


def _clamp(at_ms: int) -> int:
    return min(max(at_ms, 0), TIMESTAMP_MS_MAX)


# -- versions


_ELLIPSIS = r"(?:…|\.\.\.)"
_VERSION = re.compile(rf"([0-9a-f]{{4,16}}){_ELLIPSIS}?-(?:([1-9][0-9]{{0,19}})|{_ELLIPSIS}([0-9]{{4,19}}))")
VERSION_EXAMPLE = "31c9-88"


def is_version(text: str) -> bool:
    return _VERSION.fullmatch(text) is not None


def matches_dot(text: str, dot: str) -> bool:
    """Return True if ``text`` is the dot or an abbreviation of it.

    The writer ID may be shortened to a prefix, and the counter to its last digits, as in ``31c9-...4567``.
    """
    match = _VERSION.fullmatch(text)
    if match is None:
        return False
    writer_prefix, full_counter, last_digits = match.groups()
    writer, _, counter = dot.partition("-")
    if not writer.startswith(writer_prefix):
        return False
    if full_counter:
        return counter == full_counter
    return counter[1:].endswith(last_digits)  # the ellipsis stands for at least one digit


# -- dates and times of day


_MONTHS = (
    *("january", "february", "march", "april", "may", "june"),
    *("july", "august", "september", "october", "november", "december"),
)
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DAYS_AGO = {"": 0, "today": 0, "yesterday": 1}
_ZONE_HOURS = {
    "z": 0,
    "ut": 0,
    "utc": 0,
    "gmt": 0,
    "wet": 0,
    "west": 1,
    "bst": 1,
    "cet": 1,
    "cest": 2,
    "eet": 2,
    "eest": 3,
    "msk": 3,
    "wat": 1,
    "cat": 2,
    "sast": 2,
    "eat": 3,
    "gst": 4,
    "pkt": 5,
    "wib": 7,
    "hkt": 8,
    "sgt": 8,
    "jst": 9,
    "kst": 9,
    "awst": 8,
    "acst": 9.5,
    "acdt": 10.5,
    "aest": 10,
    "aedt": 11,
    "nzst": 12,
    "nzdt": 13,
    "edt": -4,
    "est": -5,
    "cdt": -5,
    "mdt": -6,
    "mst": -7,
    "pdt": -7,
    "pst": -8,
    "akdt": -8,
    "akst": -9,
    "hst": -10,
}
"""UTC offsets by abbreviation. CST, IST and AST are left out, because each has several common meanings."""

_COMPACT_ISO = re.compile(r"^(\d{4})(\d\d)(\d\d)t(\d\d)(\d\d)(\d\d)")
"""Matches ``20261227t093000``. All patterns apply to lowercased text."""
_HOUR_ONLY = re.compile(r"(^| )(\d\d?) ?([ap]m)\b")
"""Matches ``2pm``, which is rewritten to ``2:00pm`` for ``_CLOCK``."""
_CLOCK = re.compile(
    r"(?:^|,? (?:at )?|(?<=\d)[t_]|(?<=\d{4}):)"  # what separates it from the date
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d{1,9}))?)?"
    r"(?: ?(?P<meridiem>[ap]m)\b)?"
)
_DATE_AFTER_CLOCK = re.compile(r" (19[7-9]\d|2\d{3}|today|yesterday)\b")
"""Matches the part of a date that follows the time, as in ``09:30:00 2026`` or ``2pm yesterday``."""
_OFFSET = re.compile(
    r"(?:utc|gmt)?(?P<sign>[+-])(?P<hours>[01]?\d|2[0-3])(?::?(?P<minutes>[0-5]\d))?"
    r"(?: [a-z]{3,5}| \([a-z ]+\))?"  # Go and JavaScript add the name of the zone
)
_DAY = r"(?P<day>\d\d?)(?:st|nd|rd|th)?"
_DATES = (
    re.compile(r"(?P<year>\d{4})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)"),
    re.compile(rf"{_DAY}[-/ ](?P<month>[a-z]+)(?:[-/ ](?P<year>\d{{4}}))?"),
    re.compile(rf"(?P<month>[a-z]+) {_DAY}(?: (?P<year>\d{{4}}))?"),
)
_RFC_850_DATE = re.compile(r"^([a-z]+day \d\d-[a-z]{3})-(\d\d)$")
"""Matches ``sunday 27-dec-26``, the only format with a two-digit year."""
_YEAR_LAST = re.compile(r"(\d\d?)[-/.](\d\d?)[-/.](\d{4})")


class CalendarTime(NamedTuple):
    moment: datetime
    """The defaults are today, midnight and UTC."""
    has_time_of_day: bool
    has_zone: bool


def _parse_calendar_time(text: str, now: datetime) -> CalendarTime:
    """Parse text whose words are separated by single spaces. Raises ``ValueError`` with the reason.

    The text is split at the time of day. The date comes before it and the zone after it, except that ``git``
    and ``date`` put the year next to the zone.
    """
    text = _COMPACT_ISO.sub(r"\1-\2-\3 \4:\5:\6", text.lower())
    text = _HOUR_ONLY.sub(r"\1\2:00\3", text.replace("noon", "12:00").replace("midnight", "00:00"))
    clock = _CLOCK.search(text)
    if clock is None:
        midnight = datetime.combine(_parse_date(text, now.date()), time(), UTC)
        return CalendarTime(midnight, has_time_of_day=False, has_zone=False)
    before, after = text[: clock.start()], text[clock.end() :]
    date_text = " ".join([before, *_DATE_AFTER_CLOCK.findall(after)]).strip()
    zone_text = _DATE_AFTER_CLOCK.sub("", after).strip()
    zone = _parse_zone(zone_text) if zone_text else UTC
    day = _parse_date(date_text, now.astimezone(zone).date())
    moment = datetime.combine(day, _time_of_day(clock), zone)
    return CalendarTime(moment, has_time_of_day=True, has_zone=bool(zone_text))


def _time_of_day(clock: re.Match[str]) -> time:
    hour = int(clock["hour"])
    if clock["meridiem"]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be from 1 to 12")
        hour = hour % 12 + (12 if clock["meridiem"] == "pm" else 0)
    microsecond = int((clock["fraction"] or "").ljust(6, "0")[:6])
    return time(hour, int(clock["minute"]), int(clock["second"] or 0), microsecond)


def _parse_zone(text: str) -> timezone:
    if text in _ZONE_HOURS:
        return timezone(timedelta(hours=_ZONE_HOURS[text]))
    match = _OFFSET.fullmatch(text)
    if match is None:
        raise ValueError(f"the zone {text.upper()!r} is ambiguous or unknown, unlike an offset such as +0100")
    offset = timedelta(hours=int(match["hours"]), minutes=int(match["minutes"] or 0))
    return timezone(-offset if match["sign"] == "-" else offset)


def _parse_date(text: str, today: date) -> date:
    """Parse a date, and verify its weekday if it starts with one."""
    text = _RFC_850_DATE.sub(r"\1-20\2", text.replace(",", ""))
    # "last monday" is recognized only to reject it with the same specific message as "monday".
    first_word, _, rest = text.removeprefix("last ").partition(" ")
    weekday = _number_of(first_word, _WEEKDAYS)
    if weekday is None:
        return _parse_plain_date(text, today)
    if not rest:
        raise ValueError("a weekday without a date is ambiguous")
    day = _parse_plain_date(rest, today)
    if day.isoweekday() != weekday:
        raise ValueError(f"{day} is a {_WEEKDAYS[day.weekday()].title()}")
    return day


def _parse_plain_date(text: str, today: date) -> date:
    if text in _DAYS_AGO:
        return today - timedelta(days=_DAYS_AGO[text])
    if match := _YEAR_LAST.fullmatch(text):
        # 27/12 and 12/27 are both clear, because 27 is no month, and so is 5/5. 3/4 is not.
        smaller, larger = sorted((int(match[1]), int(match[2])))
        if smaller < larger <= len(_MONTHS):
            raise ValueError("the order of day and month is ambiguous")
        return date(int(match[3]), month=smaller, day=larger)
    for pattern in _DATES:
        if match := pattern.fullmatch(text):
            month = int(match["month"]) if match["month"].isdigit() else _number_of(match["month"], _MONTHS)
            if month is not None:
                year = int(match["year"] or _implied_year(month, today))
                return date(year, month, int(match["day"]))
    raise ValueError("the format is unknown")


def _implied_year(month: int, today: date) -> int:
    """Return the year in which a month last began, so that a December log can be read in January."""
    return today.year if month <= today.month else today.year - 1


def _number_of(word: str, names: tuple[str, ...]) -> int | None:
    """Return the position, from 1, of the name that ``word`` spells or abbreviates."""
    if len(word) < 3:
        return None
    return next((number for number, name in enumerate(names, 1) if name.startswith(word)), None)
