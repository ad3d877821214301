"""The table of versions that ``kvgossip history`` prints."""

import sys
from collections.abc import Iterable, Sequence
from time import time

from kvgossip.cli.history.times import shown_time
from kvgossip.cli.history.values import description, text_of
from kvgossip.cli.terminal.output import LAST_WIDTH_MIN, escape, print_rows, table_lines, terminal_width
from kvgossip.client.history.results import Version

WRITER_CHARS_MIN = 4
CHANGE_CHARS_MIN = 24
CHANGE_CHARS_MAX = 60
_STATES = {
    "current": "current",
    "replaced": "",
    "lost": "lost to a concurrent write",
    "unknown": "unknown if replaced or lost",
}


class ShortIds:
    """Shortens version IDs to ``31c9…-88``, with as many digits as it takes to tell their writers apart."""

    def __init__(self, versions: Iterable[Version]) -> None:
        ids = (one for version in versions for one in (version.id, version.lost_to, *version.parents) if one)
        writers = {one.partition("-")[0] for one in ids}
        self._length = WRITER_CHARS_MIN
        while len({writer[: self._length] for writer in writers}) < len(writers):
            self._length += 1

    def __call__(self, version_id: str) -> str:
        writer, _, counter = version_id.partition("-")
        return (
            version_id if len(writer) <= self._length else f"{writer[: self._length]}{_ellipsis()}-{counter}"
        )


def print_table(versions: Sequence[Version], *, has_keys: bool) -> list[Version]:
    """Print one row for each version. Returns those whose text had to be shortened."""
    short = ShortIds(versions)
    header = ["TIME (UTC)", "ACCOUNT", "NODE", *["KEY"] * has_keys, "CHANGE", "VERSION", ""]
    rows = [[*_leading_cells(one, has_keys=has_keys), "", short(one.id), remarks(one)] for one in versions]
    width = terminal_width()
    room = (width or sys.maxsize) - sum(_widths(header, rows)) + len("CHANGE  ")
    room, shortened = min(max(room, CHANGE_CHARS_MIN), CHANGE_CHARS_MAX), []
    for version, row in zip(versions, rows, strict=True):
        row[-3] = _change(version, room + 1)
        if len(row[-3]) > room and text_of(version) is not None:
            row[-3] = row[-3][: room - len(_ellipsis())] + _ellipsis()
            shortened.append(version)
    # A narrow terminal would get a block of lines for each row, and a long history is unreadable that way.
    before_remarks = sum(_widths(header, rows)[:-1])
    can_fold = width is not None and width - before_remarks >= LAST_WIDTH_MIN
    print(*table_lines(header, rows, width if can_fold else None), sep="\n")
    return shortened


def print_plain(version: Version, *, has_keys: bool) -> None:
    """Print one line with tabs, in which nothing is shortened."""
    text = text_of(version)
    change = description(version) if text is None else text
    print_rows(
        "plain", (), [[*_leading_cells(version, has_keys=has_keys), change, version.id, version.state]]
    )


def heading(version: Version, short: ShortIds) -> str:
    """One line that introduces the value or the diff of a version."""
    account, node = _author(version)
    author = f"by {account} at {node}" if version.node else "by an unknown author"
    state = f" ({text})" if (text := remarks(version)) else ""
    return escape(f"{version.key} {short(version.id)}, {shown_time(version.time_ms)} UTC, {author}{state}")


def remarks(version: Version) -> str:
    is_expired = version.state == "current" and 0 < (version.expires_ms or 0) <= time() * 1_000
    state = "expired" if is_expired else _STATES.get(version.state, version.state)
    return ", ".join(filter(None, [state, "incremented or touched" * (version.source == "snapshot")]))


def _widths(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[int]:
    """The width of each column, with the gap after it."""
    return [max(map(len, column)) + 2 for column in zip(header, *rows, strict=True)]


def _leading_cells(version: Version, *, has_keys: bool) -> list[str]:
    return [shown_time(version.time_ms), *_author(version), *[version.key] * has_keys]


def _author(version: Version) -> tuple[str, str]:
    return (version.account or "anonymous", version.node) if version.node else ("unknown", "unknown")


def _change(version: Version, chars_max: int) -> str:
    """The start of the value, escaped. Quotes show edge spaces, and set it apart from ``(deleted)``."""
    text = text_of(version)
    if text is None:
        return description(version)
    is_unclear = not text or text.startswith("(") or text != text.strip(" ")
    return escape((f'"{text}"' if is_unclear else text)[:chars_max])


def _ellipsis() -> str:
    return "…" if (sys.stdout.encoding or "utf-8").lower() in ("utf-8", "utf8") else "..."
