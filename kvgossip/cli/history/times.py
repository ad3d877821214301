"""Formats times for ``history`` (UTC, to the second) and parses the times in its flags."""

import re
from time import gmtime, strftime

from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.service.history.parsing import VERSION_EXAMPLE, is_version, parse_time_ms

_TABLE_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d)(:\d\d)?(\.\d+)?(?: ?UTC)?", re.ASCII)
_DATE = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_NUMBER = re.compile(r"\d+(\.\d+)?", re.ASCII)
_EXAMPLES = "10m for ten minutes ago, '2026-12-26 10:04:11' in UTC, or 2026-12-26T11:04:11+01:00"
FORMS = "a duration ago such as 10m, an RFC 3339 time, or a time from the table, which is in UTC"


def format_time(time_ms: int) -> str:
    return strftime("%Y-%m-%d %H:%M:%S", gmtime(time_ms // 1_000))


def since_text(text: str) -> str:
    """Convert ``--since`` to the API's time format. Raises ``CommandError``."""
    return _with_zone(text, ".000", "a time", _EXAMPLES)


def to_text(text: str) -> str:
    """Convert ``--to`` to the API's time format. Raises ``CommandError``.

    The table of ``kvgossip history`` shows a version written at 10:04:11.600 as 10:04:11. A time copied from
    that table therefore stands for the end of its second, so that the revert includes that version.
    """
    if is_version(text):
        return text
    examples = f"a version from `kvgossip history KEY` such as {VERSION_EXAMPLE}, {_EXAMPLES}"
    return _with_zone(text, ".999", "a version or a time", examples)


def lacks_unit(text: str) -> bool:
    """True for a bare number, which a node would take as seconds although days may be meant."""
    return _NUMBER.fullmatch(text) is not None


def _with_zone(text: str, fraction: str, expected: str, examples: str) -> str:
    """Validate a time, and convert one without a time zone to RFC 3339 in UTC.

    ``fraction`` is appended to whole seconds. ``expected`` and ``examples`` are used in error messages.
    """
    if lacks_unit(text):
        raise CommandError(f"{text!r} needs a unit (s, m, h or d); write {examples}", ExitCode.USAGE)
    if _DATE.fullmatch(text):
        raise CommandError(f"add the time of day, in quotes, as in '{text} 10:04:11'", ExitCode.USAGE)
    match = _TABLE_TIME.fullmatch(text.strip())
    zoned = text
    if match is not None:
        seconds = f"{match[3]}{match[4] or fraction}" if match[3] else ":00"
        zoned = f"{match[1]}T{match[2]}{seconds}Z"
    if parse_time_ms(zoned, 0) is None:
        raise CommandError(f"{text!r} is not {expected}; write {examples}", ExitCode.USAGE)
    return zoned
