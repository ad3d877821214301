"""The listings of ``kvgossip history``: the versions of a key or a prefix, newest first.

A node lists a prefix in key order, so all versions must be read and sorted by time before the first is
printed. Only small values are part of that listing. The others are fetched one at a time, and only if the
output shows them.
"""

import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from difflib import unified_diff
from shlex import quote
from time import time
from typing import NamedTuple

from kvgossip.cli.history.policies import describe_keys, how_to_switch_on, is_recorded, other_kind_hint
from kvgossip.client.history import calls
from kvgossip.client.history.results import Version
from kvgossip.duration import SECOND
from kvgossip.formats.text import pluralize, value_json
from kvgossip.terminal.exit_code import ExitCode, usage_error
from kvgossip.terminal.humanize import format_time
from kvgossip.terminal.output import (
    display_width,
    escape,
    print_array,
    print_note,
    print_rows,
    table_lines,
    terminal_width,
)
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.expiry import node_time_ms

PREVIEW_BYTES_MAX = 16 << 10
"""The table describes a larger value by its type and size, and does not fetch it."""


NO_VALUE = "/dev/null"


class Query(NamedTuple):
    """Selects the versions to list. ``prefix`` applies if ``key`` is None."""

    kind: str
    key: str | None
    prefix: str
    since: str | None
    only_conflicts: bool


def show(client: Client, query: Query, output: str, *, with_diff: bool) -> ExitCode:
    """Print the versions that ``query`` selects. Return NOT_FOUND for a key that has no history at all."""
    versions, is_on = _read(client, query)
    differ = Differ(client, query.kind, versions) if with_diff else None
    with_bodies = (with_body(client, query.kind, version) for version in versions)
    if output == "json":
        print_array(_document(version, differ) for version in with_bodies)
    elif differ is not None:
        for index, version in enumerate(with_bodies):
            print("\n" * bool(index) + heading(version, differ.short_id))
            _print_lines(list(differ.lines(version)))
    elif output == "plain":
        for version in with_bodies:
            print_plain(version, has_keys=query.key is None)
    elif versions:
        _print_table(client, query, versions)
    is_missing = query.key is not None and not versions
    # The filters may have hidden every version, so ask again without them.
    if is_missing and (query.since or query.only_conflicts):
        is_missing = not _read(client, query._replace(since=None, only_conflicts=False))[0]
    if is_missing:
        _explain_missing(client, query, is_on=is_on)
    elif not is_on or not versions:
        _explain(client, query, is_on=is_on, is_empty=not versions)
    return ExitCode.NOT_FOUND if is_missing else ExitCode.OK


def _read(client: Client, query: Query) -> tuple[list[Version], bool]:
    """Return the versions, and whether history is on: a policy covers the key or the whole prefix."""
    kind, key, prefix, since, conflicts = query
    if key is not None:
        pages = [client.call(calls.versions(kind, raw(key), since, conflicts=conflicts))]
    else:
        pages = [
            client.call(call) for call in calls.version_pages(kind, raw(prefix), since, conflicts=conflicts)
        ]
    if since and pages[0].since:
        _report_since(client, pages[0].since)
    versions = [version for page in pages for version in page.versions]
    if key is None:
        # A stamp is written as "milliseconds.counter".
        versions.sort(key=lambda version: [*map(int, version.stamp.split("."))], reverse=True)
    return versions, pages[0].policy is not None


def _report_since(client: Client, since: str) -> None:
    """Print the instant that the node understood, or raise ``CommandError`` if it lies in the future."""
    since_ms = round(datetime.fromisoformat(since).timestamp() * 1_000)
    now_ms = node_time_ms(client)
    if since_ms < now_ms + SECOND.ms:  # the node's time is known only to the second
        print_note(f"listing the versions since {format_time(since_ms)} UTC")
    else:
        raise usage_error(
            f"--since {format_time(since_ms)} UTC is in the future; the node's time is {format_time(now_ms)}"
            " UTC. A time without a zone is in UTC, so add the offset to a local time, as in '14:30 +0100'"
        )


def _print_table(client: Client, query: Query, versions: Sequence[Version]) -> None:
    """Print the table. With ``--conflicts``, lost text values that did not fit follow it in full."""
    previews = [
        with_body(client, query.kind, version) if version.size <= PREVIEW_BYTES_MAX else version
        for version in versions
    ]
    shortened = {version.id for version in print_table(previews, has_keys=query.key is None)}
    short_id = ShortIds.of_versions(versions)
    for version in previews if query.only_conflicts else ():
        if version.id in shortened or calls.is_missing_body(version):
            text = text_of(with_body(client, query.kind, version))
            if text is not None:
                print(f"\n{heading(version, short_id)}:")
                _print_lines([f"    {line}" for line in text.removesuffix("\n").split("\n")])


def _print_lines(lines: Sequence[str]) -> None:
    for line in lines:
        print("\t".join(map(escape, line.split("\t"))))


def _document(version: Version, differ: Differ | None) -> dict[str, object]:
    """Return a version in the HTTP API's JSON format, including its value even if that is large."""
    document: dict[str, object] = {
        "key": version.key,
        "version": version.id,
        "time_ms": version.time_ms,
        "stamp": version.stamp,
        "state": version.state,
        "source": version.source,
        "node": version.node,
        "account": version.account,
        "parents": version.parents,
        "deleted": version.is_deleted,
    }
    optional = {
        "lost_to": version.lost_to,
        "type": version.type,
        "purged": version.is_purged,
        "expires_ms": version.expires_ms,
        "diff": differ and "".join(f"{line}\n" for line in differ.lines(version)),
    }
    document |= {name: value for name, value in optional.items() if value}
    return (
        document if version.body is None else {**document, "size": version.size, **value_json(version.body)}
    )


def _explain_missing(client: Client, query: Query, *, is_on: bool) -> None:
    assert query.key is not None
    print_note(f"there are no versions of the key {quote(query.key)}; for the keys under it, use --prefix")
    if not is_on:
        _explain(client, query, is_on=False, is_empty=True)


def _explain(client: Client, query: Query, *, is_on: bool, is_empty: bool) -> None:
    """Say why a listing is empty, or that it will not grow because history is off."""
    kind, key, prefix = query.kind, query.key, query.prefix
    subject, name = (describe_keys(kind, prefix), prefix) if key is None else (quote(key), key)
    # No policy covers the whole prefix, but one for a longer prefix may cover some of its keys.
    if not is_on and key is None:
        is_on = is_recorded(client.call(calls.policies()), kind, prefix, is_prefix=True)
    if not is_on:
        hint = other_kind_hint(client, kind, name, is_prefix=key is None)
        print_note(f"history is off for {subject}; {how_to_switch_on(kind, name)}{hint}")
    elif is_empty:
        subject = subject.replace("all ", "any ", 1) if key is None and not prefix else subject
        noun = "lost writes" if query.only_conflicts else "versions"
        print_note(f"there are no {noun} of {subject}{' in that period' if query.since else ''}")


# -- the unified diffs of --diff


class Differ:
    """Compares versions with their parents, which it fetches if a filter has left them out of the listing."""

    def __init__(self, client: Client, kind: str, listed: Sequence[Version]) -> None:
        self.short_id = ShortIds.of_versions(listed)
        self._client = client
        self._kind = kind
        self._known = {(version.key, version.id): version for version in listed}
        self._complete_keys: set[str] = set()
        """The keys whose unfiltered history has already been fetched."""

    def lines(self, version: Version) -> Iterator[str]:
        """Yield the unescaped lines of a version's diff. Its body must already have been fetched."""
        if version.is_purged:
            yield "the value was purged"
            return
        if not version.parents:
            # Only a version that was recorded as it was written proves, by having no parents, that the key
            # was new. Other versions were recorded afterwards, from the stored value.
            if version.source != "write":
                yield "the previous version is not known"
            yield from self._compare(None, version)
        # If a kv version has two parents, the second is a snapshot of the first with later increments or
        # TTL changes applied. That is the value that the version replaced.
        for parent_id in version.parents if self._kind == "mv" else version.parents[-1:]:
            parent = self._find(version.key, parent_id)
            if parent is None or parent.is_purged:
                reason = "is not in the history" if parent is None else "was purged"
                yield f"the previous version, {self.short_id(parent_id)}, {reason}"
                parent = None
            yield from self._compare(parent, version)

    def _find(self, key: str, version_id: str) -> Version | None:
        if (key, version_id) not in self._known and key not in self._complete_keys:
            self._complete_keys.add(key)
            page = self._client.call(calls.versions(self._kind, raw(key.encode())))
            self._known |= {(key, version.id): version for version in page.versions}
        found = self._known.get((key, version_id))
        return found and with_body(self._client, self._kind, found)

    def _compare(self, parent: Version | None, version: Version) -> Iterator[str]:
        old, new = (None if side is None or side.is_deleted else side for side in (parent, version))
        if old is None and new is None:
            yield "deleted"
            return
        if old is not None and new is not None and old.type != new.type:
            yield f"content type: {old.type} -> {new.type}"
        if new is not None and (old and old.expires_ms) != new.expires_ms:
            yield f"expires: {f'{_expiry(old)} -> ' if old else ''}{_expiry(new)}"
        old_text, new_text = ("" if side is None else text_of(side) for side in (old, new))
        if old is not None and new is not None and old.body == new.body:
            yield "the value is unchanged"
            return
        yield f"--- {self._label(old)}"
        yield f"+++ {self._label(new)}"
        if old_text is None or new_text is None:
            yield from (
                sign + description(side) for sign, side in (("-", old), ("+", new)) if side is not None
            )
        else:
            yield from _hunks(old_text, new_text)

    def _label(self, version: Version | None) -> str:
        return NO_VALUE if version is None else f"{version.key}\t{self.short_id(version.id)}"


def _expiry(version: Version) -> str:
    return f"{format_time(version.expires_ms)} UTC" if version.expires_ms else "never"


def _hunks(old: str, new: str) -> Iterator[str]:
    """Yield the lines of a unified diff, without its file headers.

    Most values have no final newline, so its absence is marked only if the other side has one.
    """
    marks_end = bool(old and new) and old.endswith("\n") != new.endswith("\n")
    lines = unified_diff(_lines(old, marks_end=marks_end), _lines(new, marks_end=marks_end), lineterm="")
    for line in list(lines)[2:]:
        yield from line.split("\n")


def _lines(text: str, *, marks_end: bool) -> list[str]:
    lines = text.removesuffix("\n").split("\n") if text else []
    if marks_end and not text.endswith("\n"):
        lines[-1] += "\n\\ No newline at end of value"
    return lines


# -- printing the versions
#
# To fit a terminal, the table first shortens the values, then uses one word for each state, and finally puts
# the key and the value of each version on a second line. Keys, accounts and node names are never cut.


WRITER_CHARS_MIN = 4
COUNTER_CHARS_MIN = 6
"""Enough that a shortened version is very unlikely to match another one that a filter has left out."""
CHANGE_CHARS_MIN = 12
"""The narrowest CHANGE column, which shows the start of the value. With less room, rows take two lines."""
CHANGE_CHARS_PREFERRED = 24
CHANGE_CHARS_MAX = 60
_STATES = {
    "current": "current",
    "replaced": "",
    "lost": "lost to a concurrent write",
    "unknown": "unknown if replaced or lost",
}


class ShortIds:
    """Shortens version IDs to ``31c9…-88`` or ``31c9…-…203011``, with enough digits to tell them apart.

    A version ID has the form of a dot, ``WRITER-COUNTER``. The start of the writer ID and the end of the
    counter are kept.
    """

    def __init__(self, ids: Iterable[str]) -> None:
        dots = {version_id.partition("-")[::2] for version_id in ids}
        writers = {writer for writer, _ in dots}
        self._writer_chars, self._counter_chars = WRITER_CHARS_MIN, COUNTER_CHARS_MIN
        while len({writer[: self._writer_chars] for writer in writers}) < len(writers):
            self._writer_chars += 1
        while len({(writer, counter[-self._counter_chars :]) for writer, counter in dots}) < len(dots):
            self._counter_chars += 1

    @classmethod
    def of_versions(cls, versions: Iterable[Version]) -> ShortIds:
        return cls(
            version_id
            for version in versions
            for version_id in (version.id, version.lost_to, *version.parents)
            if version_id
        )

    def __call__(self, version_id: str) -> str:
        writer, _, counter = version_id.partition("-")
        if len(writer) > self._writer_chars:
            writer = writer[: self._writer_chars] + _ellipsis()
        if len(counter) > self._counter_chars + len(_ellipsis()):
            counter = _ellipsis() + counter[-self._counter_chars :]
        return f"{writer}-{counter}"


def print_table(versions: Sequence[Version], *, has_keys: bool) -> list[Version]:
    """Print one row for each version. Returns those whose text had to be shortened."""
    short_id, width = ShortIds.of_versions(versions), terminal_width() or sys.maxsize
    header = ["TIME (UTC)", "ACCOUNT", "NODE", *["KEY"] * has_keys, "VERSION", "STATE"]
    # Use the first one-line layout that leaves enough room for the values: full states, then brief ones.
    for is_brief, change_chars in ((False, CHANGE_CHARS_PREFERRED), (True, CHANGE_CHARS_MIN)):
        rows = [
            [*_leading_cells(item, has_keys=has_keys), short_id(item.id), remarks(item, is_brief=is_brief)]
            for item in versions
        ]
        value_width = width - sum(_widths(header, rows))
        if (
            max(len("CHANGE"), *(display_width(_truncated_change(item, change_chars)) for item in versions))
            <= value_width
        ):
            value_widths = [min(value_width, CHANGE_CHARS_MAX)] * len(versions)
            for row, version in zip(rows, versions, strict=True):
                row.insert(-2, _truncated_change(version, value_widths[0]))
            header.insert(-2, "CHANGE")
            print(*table_lines(header, rows, None), sep="\n")
            break
    else:
        value_widths = _print_on_two_lines(versions, short_id, width, has_keys=has_keys)
    return [
        item
        for item, value_width in zip(versions, value_widths, strict=True)
        if _is_truncated(item, value_width)
    ]


def _print_on_two_lines(
    versions: Sequence[Version], short_id: ShortIds, width: int, *, has_keys: bool
) -> list[int]:
    """Print the narrow layout, with two lines per version. Return the width available to each value."""
    rows = [
        [*_leading_cells(item, has_keys=False), short_id(item.id), remarks(item, is_brief=True)]
        for item in versions
    ]
    header, *lines = table_lines(["TIME (UTC)", "ACCOUNT", "NODE", "VERSION", "STATE"], rows, None)
    print(header, "  KEY  CHANGE" if has_keys else "  CHANGE", sep="\n")
    value_widths = []
    for version, line in zip(versions, lines, strict=True):
        start = f"  {escape(version.key)}  " if has_keys else "  "
        value_widths.append(min(max(width - display_width(start), CHANGE_CHARS_MIN), CHANGE_CHARS_MAX))
        print(line, start + _truncated_change(version, value_widths[-1]), sep="\n")
    return value_widths


def print_plain(version: Version, *, has_keys: bool) -> None:
    """Print one line with tabs, in which nothing is shortened."""
    text = text_of(version)
    change = description(version) if text is None else text
    print_rows(
        "plain", (), [[*_leading_cells(version, has_keys=has_keys), change, version.id, version.state]]
    )


def heading(version: Version, short_id: ShortIds) -> str:
    """One line that introduces the value or the diff of a version."""
    account, node = _author(version)
    author = f"by {account} at {node}" if version.node else "by an unknown author"
    state = f" ({text})" if (text := remarks(version)) else ""
    return escape(
        f"{version.key} {short_id(version.id)}, {format_time(version.time_ms)} UTC, {author}{state}"
    )


def remarks(version: Version, *, is_brief: bool = False) -> str:
    """Format the STATE cell: whether the version is current, expired or lost, and if it is a snapshot.

    A *snapshot* records the result of increments or touches, which get no versions of their own.
    """
    state = _STATES.get(version.state, version.state)
    if version.state == "current" and 0 < (version.expires_ms or 0) <= time() * 1_000:
        state = "expired"
    elif state and is_brief:
        state = version.state
    snapshot = "snapshot" if is_brief else "incremented or touched"
    return ", ".join(filter(None, [state, snapshot * (version.source == "snapshot")]))


def _widths(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[int]:
    """The width of each column, with the gap after it."""
    return [
        max(display_width(escape(cell)) for cell in column) + 2 for column in zip(header, *rows, strict=True)
    ]


def _leading_cells(version: Version, *, has_keys: bool) -> list[str]:
    return [format_time(version.time_ms), *_author(version), *[version.key] * has_keys]


def _author(version: Version) -> tuple[str, str]:
    return (version.account or "anonymous", version.node) if version.node else ("unknown", "unknown")


def _is_truncated(version: Version, value_width: int) -> bool:
    change = _change(version, value_width + 1)
    return text_of(version) is not None and max(len(change), display_width(change)) > value_width


def _truncated_change(version: Version, value_width: int) -> str:
    """Truncate a text value to ``value_width`` columns. Other values keep their full description."""
    change = _change(version, value_width + 1)
    if not _is_truncated(version, value_width):
        return change
    change = change[: value_width - len(_ellipsis())]
    while display_width(change + _ellipsis()) > value_width:
        change = change[:-1]
    return change + _ellipsis()


def _change(version: Version, chars_max: int) -> str:
    """Return the escaped start of the value for the CHANGE column.

    The value is quoted if it is empty, starts or ends with a space, or could be mistaken for a placeholder
    such as ``(deleted)``.
    """
    text = text_of(version)
    if text is None:
        return description(version)
    needs_quotes = not text or text.startswith("(") or text != text.strip(" ")
    return escape((f'"{text}"' if needs_quotes else text)[:chars_max])


def _ellipsis() -> str:
    return "…" if (sys.stdout.encoding or "utf-8").lower() in ("utf-8", "utf8") else "..."


# -- the value of a version


def with_body(client: Client, kind: str, version: Version) -> Version:
    """Return ``version`` with its value, fetching the value if the listing left it out.

    If the node no longer has the value, the version is reported as purged, as after ``history --purge``.
    """
    if not calls.is_missing_body(version):
        return version
    call = calls.get_body(kind, raw(version.key.encode()), version)
    return client.call(call) or replace(version, is_purged=True, size=0)


def text_of(version: Version) -> str | None:
    """The value if it is text, and otherwise None."""
    try:
        return None if version.body is None or 0 in version.body else version.body.decode()
    except UnicodeDecodeError:
        return None


def description(version: Version) -> str:
    """Return a placeholder for a value that is not displayed, such as ``(deleted)``."""
    if version.is_deleted or version.is_purged:
        return "(deleted)" if version.is_deleted else "(purged)"
    is_binary = version.body is not None and text_of(version) is None
    return f"({'binary' if is_binary else version.type.partition(';')[0]}, {pluralize(version.size, 'byte')})"
