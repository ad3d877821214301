"""The times, keys and prefixes in the arguments of ``history`` and ``revert``.

Times are printed in UTC, to the second. A time is sent as a plain duration or in RFC 3339. For example,
``10 minutes ago`` becomes ``10m``, which the node counts back from its own clock.
"""

import argparse
import re
from time import time

from kvgossip.cli.flags.key_selection import chosen_key_or_prefix
from kvgossip.duration import format_exact_duration
from kvgossip.service.history import parsing
from kvgossip.service.history.parsing import RFC_3339, VERSION_EXAMPLE, ParsedTime, is_version, parse_time
from kvgossip.terminal.exit_code import usage_error
from kvgossip.terminal.humanize import format_time

_TABLE_TIME = re.compile(r"(\d{4}-\d\d-\d\d[ T])?\d\d:\d\d:\d\d( ?UTC)?")
_WEB_UI_TIME = re.compile(r"\d\d? [A-Za-z]+ \d{4}(,| at) \d\d:\d\d:\d\d \S+")
"""The forms in which the table of ``kvgossip history`` and the web UI display a time."""
_EXAMPLES = "10m for ten minutes ago, '2026-12-26 10:04:11' in UTC, or 2026-12-26T11:04:11+01:00"
FORMS = (
    "a time such as 10m, '2 hours ago', yesterday, 14:30, or a date from the table, git or a log (in UTC"
    " unless it has a zone)"
)


def selected_keys(arguments: argparse.Namespace) -> tuple[str | None, str | None]:
    """Return the key and the prefix, at most one of which is set. Exits on a usage error."""
    if arguments.is_prefix and arguments.prefix is None and arguments.key is None:
        arguments.parser.error("--prefix needs a value, as in --prefix config/; --all selects all keys")
    return chosen_key_or_prefix(arguments)


def format_target(time_ms: int) -> str:
    """Format the time to which a revert rolls keys back, with milliseconds unless they are 0 or 999.

    ``to_text`` reads a printed 10:04:11 as 10:04:11.999. If 10:04:11.300 were printed that way, repeating the
    revert with the printed time would keep the later writes of that second.
    """
    fraction_ms = time_ms % 1_000
    return format_time(time_ms) + ("" if fraction_ms in (0, 999) else f".{fraction_ms:03}")


def since_text(text: str) -> str:
    """Convert ``--since`` to the API's time format. Raises ``CommandError``."""
    return _api_text(text, _parse(text, "a time", _EXAMPLES))


def to_text(text: str) -> str:
    """Convert ``--to`` to the API's time format. Raises ``CommandError``.

    The table of ``kvgossip history`` shows a version written at 10:04:11.600 as 10:04:11. A time copied from
    that table or the web UI therefore stands for the end of its second, so the revert includes that version.
    """
    if is_version(text):  # the ID of one write, such as 31c9-88
        return text
    examples = f"a version from `kvgossip history KEY` such as {VERSION_EXAMPLE}, {_EXAMPLES}"
    parsed = _parse(text, "a version or a time", examples)
    if parsed.is_date_only:
        raise usage_error(
            f"{text!r} could mean the start or the end of that day; add the time of day, in quotes, as in"
            f" '{text} 10:04:11'"
        )
    if _TABLE_TIME.fullmatch(text.strip()) or _WEB_UI_TIME.fullmatch(text.strip()):
        return parsing.format_time(parsed.at_ms + 999)
    return _api_text(text, parsed)


def _parse(text: str, expected: str, examples: str) -> ParsedTime:
    try:
        return parse_time(text, int(time() * 1_000))
    except ValueError as error:
        raise usage_error(f"{text!r} is not {expected}: {error}; write {examples}") from None


def _api_text(text: str, parsed: ParsedTime) -> str:
    if parsed.ago_ms is not None:
        return format_exact_duration(parsed.ago_ms)
    return text if RFC_3339.fullmatch(text) else parsing.format_time(parsed.at_ms)
