"""Reads the versions of a key, or of the keys with a prefix, from this node alone."""

import asyncio
from collections.abc import Sequence
from time import monotonic
from typing import NamedTuple

from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Record, key_of, record_bounds, record_bounds_for_prefix
from kvgossip.model.ids import Key, Kind
from kvgossip.model.permissions import Action
from kvgossip.replica.history.reader import HistoryReader, Version, VersionState, read_value
from kvgossip.replica.reads.scan import STEP_BYTES
from kvgossip.replica.reads.view import View
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history.parsing import (
    TIME_FORMATS,
    VERSION_EXAMPLE,
    is_version,
    matches_dot,
    parse_time_ms,
)
from kvgossip.service.history.policies import find_policy
from kvgossip.service.ranges import PageTooLargeError, decode_cursor, encode_cursor

PAGE_TIME_LIMIT_S = 0.5
"""After this time, a page ends as soon as the current key is complete."""
TRIAL_STEPS_MAX = 2
"""One step of records, and one that finds no more."""
VERSION_BYTES = 300
"""About what a listed version takes in addition to its key and value."""


class KeyHistory(NamedTuple):
    reader: HistoryReader
    versions: list[Version]
    """Newest first."""

    @property
    def current(self) -> View:
        """Its ``entry`` is None if the key has no row."""
        return self.reader.view

    @property
    def records(self) -> list[Record]:
        return [version.record for version in self.versions]

    @property
    def is_multi_value(self) -> bool:
        return self.reader.key[0] == Kind.MV


class VersionFilter(NamedTuple):
    """Which versions a listing returns. A conflict is a version that lost under last-write-wins."""

    since_ms: int = 0
    only_conflicts: bool = False

    def apply(self, versions: Sequence[Version]) -> list[Version]:
        return [
            version
            for version in versions
            if timestamp_ms(version.record.id.timestamp) >= self.since_ms
            if version.state is VersionState.LOST or not self.only_conflicts
        ]


class RecordedKeys:
    """Iterates from ``position`` over the readable keys with a prefix that have history records."""

    def __init__(self, caller: Caller, prefix: Key, position: Key | None) -> None:
        low, high = record_bounds_for_prefix(prefix)
        if position is not None and not low <= position <= high:
            detail = "the cursor belongs to another listing; send it with the same prefix as before"
            raise OperationError(Reason.BAD_CURSOR, detail)
        self.position = position or low
        self._caller = caller
        self._ranges = [
            record_bounds_for_prefix(Key(prefix[:1] + readable))
            for readable in caller.permit.readable_prefixes(prefix[1:])
        ]

    def next_key(self) -> Key | None:
        """The next key; None after the last one. Raises ``CorruptRowError``."""
        check_complete(self._caller)
        scan = self._caller.node.replica.rows.scan_bytes
        for low, high in self._ranges:
            start = max(low, self.position)
            rows = scan(start, high, rows_max=1, bytes_max=STEP_BYTES) if start < high else ()
            if rows:
                key = key_of(rows[0][0])
                self.position = record_bounds(key)[1]
                return key
        return None


def parse_filter(caller: Caller, since: str | None, *, only_conflicts: bool) -> VersionFilter:
    """Build the filter of a version listing. Raises ``OperationError`` if ``since`` is invalid."""
    since_ms = 0 if since is None else parse_time_ms(since, caller.wall_ms())
    if since_ms is None:
        raise OperationError(Reason.BAD_PARAMETER, f"since must be {TIME_FORMATS}")
    return VersionFilter(since_ms, only_conflicts)


async def read_history(caller: Caller, key: Key, *, bytes_max: int | None = None) -> KeyHistory:
    """Read all versions of a key, yielding to the event loop between steps. Raises ``KvGossipError``.

    Raises ``PageTooLargeError`` once the versions exceed about ``bytes_max``.
    """
    caller.permit.require_key(Action.READ, key)
    reader = HistoryReader(caller.node.replica.rows, key, find_policy(caller, key), caller.wall_ms())
    step_count = 0
    while not reader.is_done:
        caller.check_may_continue()
        check_complete(caller)
        reader.step()
        step_count += 1
        is_long = step_count >= TRIAL_STEPS_MAX and not reader.is_done
        if bytes_max is not None and (is_long or reader.view.size > bytes_max):
            raise PageTooLargeError
        await asyncio.sleep(0)
    caller.add_to_session(reader.view.dots())
    versions = reader.finish()
    if bytes_max is not None and _estimate_bytes(key, versions) > bytes_max:
        raise PageTooLargeError
    return KeyHistory(reader, versions)


async def read_page(
    caller: Caller,
    prefix: Key,
    selection: VersionFilter,
    cursor: str | None,
    limit: int,
    *,
    bytes_max: int | None = None,
) -> tuple[list[tuple[Key, Version]], str | None]:
    """Return about ``limit`` versions without splitting a key, and a cursor if more may follow."""
    keys = RecordedKeys(caller, prefix, decode_cursor(cursor, reverse=False) if cursor else None)
    items, deadline_s = list[tuple[Key, Version]](), monotonic() + PAGE_TIME_LIMIT_S
    size_bytes = 0
    while (key := keys.next_key()) is not None:
        reader, versions = await read_history(caller, key, bytes_max=bytes_max)
        selected = selection.apply(versions) if reader.scan.has_records else []
        items += [(key, version) for version in selected]
        if bytes_max is not None:
            size_bytes += _estimate_bytes(key, selected)
            if size_bytes > bytes_max:
                raise PageTooLargeError
        if len(items) >= limit or monotonic() >= deadline_s:
            return items, encode_cursor(keys.position, reverse=False)
    return items, None


def find_version(versions: Sequence[Version], text: str) -> Version:
    """Return the one version that ``text`` identifies, or raise ``OperationError``."""
    if not is_version(text):
        raise OperationError(
            Reason.BAD_PARAMETER, f"a version has the form 31c9f0a2b7d84e15-88, or {VERSION_EXAMPLE}"
        )
    matches = [version for version in versions if matches_dot(text, str(version.record.id.dot))]
    if len(matches) > 1:
        candidates = " or ".join(str(version.record.id.dot) for version in matches[:4])
        raise OperationError(Reason.BAD_PARAMETER, f"{text} is ambiguous; write {candidates}")
    if not matches:
        raise OperationError(
            Reason.UNKNOWN_VERSION,
            f"the history of this key has no version {text} on this node; it may belong to another key, or"
            " its record has expired or not arrived yet",
        )
    return matches[0]


def value_of(caller: Caller, key: Key, version: Version) -> Value:
    """Load the full value of a version. Raises ``OperationError`` if it has none."""
    value = read_value(caller.node.replica.rows, key, version, caller.wall_ms())
    if value is None:
        reason = "is a delete, so it has no value" if version.record.value is None else "has been purged"
        raise OperationError(Reason.NO_VERSION_VALUE, f"version {version.record.id.dot} {reason}")
    return value


def _estimate_bytes(key: Key, versions: Sequence[Version]) -> int:
    return sum(VERSION_BYTES + len(key) + version.size for version in versions)
