"""One listing of all data types, with a substring search, for the web UI's key browser.

A page reads a bounded number of rows and bytes, so it may be short or empty although more keys follow: only a
null cursor ends the listing. A page describes keys, but does not include their values. Since the size of a
set or map is not stored, its elements are counted, up to a limit.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, is_element, name_of
from kvgossip.replica.reads.scan import STEP_ROWS, Scan, upper_bound
from kvgossip.replica.reads.view import RowSource, expiry_ms, peek_element, read_collection_expiry, view_of
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.ranges import (
    PAGE_BYTES_MAX,
    PAGE_ROWS_MAX,
    PageTooLargeError,
    decode_cursor,
    encode_cursor,
)

COUNTER, FOLDER = "counter", "folder"
COUNTED_ROWS_MAX = 1_000
COUNTED_BYTES_MAX = 4 << 20
"""Counting the elements of one set or map stops after this many rows, or this many bytes."""
ITEM_BYTES = 50
"""About what an item takes in addition to its name."""
READ_AHEAD_FACTOR = 8

Item = dict[str, str | int]


@dataclass(frozen=True, slots=True)
class KeyFilter:
    """Selects the keys of a listing. ``search`` is case-folded.

    Names with one of the ``separators`` after the prefix are grouped into folders. ``only_conflicts`` selects
    keys with several siblings.
    """

    kinds: tuple[Kind, ...]
    prefix: bytes
    search: str
    separators: tuple[bytes, ...]
    only_counters: bool
    only_conflicts: bool

    def folder_of(self, name: bytes) -> bytes:
        """Return the prefix under which ``name`` is grouped, or empty bytes if it is listed itself."""
        ends = []
        for separator in self.separators:
            offset = name.find(separator, len(self.prefix))
            if offset >= 0:
                ends.append(offset + len(separator))
        return name[: min(ends, default=0)]


class Page(NamedTuple):
    """One page of the listing. The field names are JSON keys of the public API.

    ``scanned`` counts the names examined, including those filtered out. ``next_key`` is the name at which
    ``cursor`` continues.
    """

    items: list[Item]
    scanned: int
    next_key: str | None
    cursor: str | None


async def browse(
    caller: Caller, key_filter: KeyFilter, limit: int, cursor: str | None, *, bytes_max: int | None = None
) -> Page:
    """Return a page of up to ``limit`` items. Raises ``OperationError`` or ``CorruptRowError``.

    Raises ``PageTooLargeError`` once the items exceed about ``bytes_max``, or the rows that were read ahead
    take several times as much.
    """
    held_bytes_max = None if bytes_max is None else READ_AHEAD_FACTOR * bytes_max
    scan = MergedScan(caller, key_filter.kinds, key_filter.prefix, held_bytes_max=held_bytes_max)
    if cursor:
        scan.resume(_read_position(cursor, key_filter))
    items: list[Item] = []
    scanned = size_bytes = 0
    last_name = None
    while (row := await scan.peek()) is not None:
        is_over_budget = scan.rows_read >= PAGE_ROWS_MAX or scan.bytes_read >= PAGE_BYTES_MAX
        if len(items) == limit or (is_over_budget and scanned):
            break
        if (row.name, row.kind) != last_name:  # a set or map has many rows, but counts once
            scanned += 1
        last_name = row.name, row.kind
        item = await _consume_item(caller, scan, row, key_filter)
        if item is not None:
            items.append(item)
            size_bytes += ITEM_BYTES + len(row.name)
            if bytes_max is not None and size_bytes > bytes_max:
                raise PageTooLargeError
    if row is None:
        return Page(items, scanned, None, None)
    return Page(items, scanned, row.name.decode(), encode_cursor(row.key, reverse=False))


# -- scanning several kinds at once


class RawRow(NamedTuple):
    """A row with its undecoded entry. For an element, ``name`` is the name of its set or map."""

    name: bytes
    kind: Kind
    key: Key
    data: bytes


class MergedScan:
    """The readable rows of ``kinds`` whose names start with ``prefix``, by name, then kind, then element.

    The store keeps each kind in a separate range, so this merges one sorted scan per kind. Rows are not
    decoded, which makes a search by name cheap, and tombstones are included. The scan yields to the event
    loop before each read, and each read is bounded in rows and bytes. It is not a snapshot. Its position is a
    single key, which stays valid across writes and on every node.
    """

    def __init__(
        self, caller: Caller, kinds: Iterable[Kind], prefix: bytes, *, held_bytes_max: int | None = None
    ) -> None:
        self._caller = caller
        self._held_bytes_max = held_bytes_max
        self._scans = {kind: _KindScan(kind, caller.permit.readable_prefixes(prefix)) for kind in kinds}
        self.rows_read = 0
        self.bytes_read = 0

    async def peek(self) -> RawRow | None:
        """Return the next row without consuming it, or None at the end.

        Raises ``CorruptRowError``, or ``OperationError`` if the permission is revoked or the node stops.
        """
        for scan in self._scans.values():
            while not scan.rows and not scan.scan.is_done:
                await asyncio.sleep(0)
                self._caller.check_may_continue()
                check_complete(self._caller)
                scan.read(self._caller.node.replica.rows)
                self.rows_read += len(scan.rows)
                self.bytes_read += sum(len(row.data) for row in scan.rows)
                self._check_held_bytes()
        return min((scan.rows[0] for scan in self._scans.values() if scan.rows), default=None)

    def skip_row(self, row: RawRow) -> None:
        self._scans[row.kind].rows.popleft()

    def skip_name(self, row: RawRow) -> None:
        """Move past the key, or the whole set or map, that ``row`` belongs to."""
        self._scans[row.kind].seek(_bound(row.kind, row.name, is_after=True))

    def skip_prefix(self, prefix: bytes) -> None:
        for kind, scan in self._scans.items():
            scan.seek(_bound(kind, upper_bound(prefix), is_after=False))

    def resume(self, position: Key) -> None:
        """Continue at the row with the key ``position``, or where it would be."""
        name = _name_in(position)
        for kind, scan in self._scans.items():
            # For the same name, lower kinds have already been returned and higher kinds have not.
            scan.seek(position if kind == position[0] else _bound(kind, name, is_after=kind < position[0]))

    def _check_held_bytes(self) -> None:
        if self._held_bytes_max is not None:
            held_bytes = sum(len(row.data) for scan in self._scans.values() for row in scan.rows)
            if held_bytes > self._held_bytes_max:
                raise PageTooLargeError


class _KindScan:
    """The rows of one kind that were read ahead, and the scan that reads the rest."""

    def __init__(self, kind: Kind, prefixes: Iterable[bytes]) -> None:
        self._kind = kind
        # No set or map has a zero byte in its name: such a prefix would reach into the elements of one.
        allowed = [
            bytes([kind]) + prefix for prefix in prefixes if kind not in COLLECTIONS or 0 not in prefix
        ]
        self.scan = Scan(Key(bytes([kind])), allowed)
        self.rows = deque[RawRow]()

    def read(self, source: RowSource) -> None:
        rows = self.scan.raw_step(source, STEP_ROWS)
        self.rows.extend(RawRow(_name_in(key), self._kind, key, data) for key, data in rows)

    def seek(self, bound: Key) -> None:
        while self.rows and self.rows[0].key < bound:
            self.rows.popleft()
        self.scan.seek(max(bound, self.scan.position))


def _name_in(key: Key) -> bytes:
    return name_of(collection_of(key) if is_element(key) else key)


def _bound(kind: Kind, name: bytes, *, is_after: bool) -> Key:
    """The least key of ``kind`` whose name is at least ``name``, or greater if ``is_after``."""
    if kind in COLLECTIONS and (is_after or 0 in name):
        # All elements start with the name and 0x00, so the name and 0x01 is just past them.
        return Key(bytes([kind]) + name.partition(b"\0")[0] + b"\1")
    return Key(bytes([kind]) + name + (b"\0" if is_after else b""))


def _read_position(cursor: str, key_filter: KeyFilter) -> Key:
    position = decode_cursor(cursor, reverse=False)
    key_prefixes = tuple(bytes([kind]) + key_filter.prefix for kind in key_filter.kinds)
    if not position.startswith(key_prefixes):
        raise OperationError(
            Reason.BAD_CURSOR, "the cursor belongs to another listing: send it with the same prefix and kind"
        )
    return position


# -- describing keys


async def _consume_item(caller: Caller, scan: MergedScan, row: RawRow, key_filter: KeyFilter) -> Item | None:
    """Return the item for ``row``, or None if it is not listed, and skip all rows that it represents."""
    if key_filter.search and key_filter.search not in row.name.decode().casefold():
        scan.skip_name(row)
        return None
    scan.skip_row(row)
    wall_ms = caller.wall_ms()
    folder = key_filter.folder_of(row.name)
    if row.kind in COLLECTIONS:
        expiry = read_collection_expiry(caller.node.replica.rows, row.key) if is_element(row.key) else None
        if not _is_live_element(row, expiry, wall_ms):
            return None
        item = None if folder else await _describe_collection(scan, row, expiry, wall_ms)
    elif (item := _describe_key(row, key_filter, wall_ms)) is None:
        return None
    if folder:
        scan.skip_prefix(folder)
        return {"key": folder.decode(), "kind": FOLDER}
    return item


def _describe_key(row: RawRow, key_filter: KeyFilter, wall_ms: int) -> Item | None:
    """Return None if the key has no value or does not match the filter."""
    view = view_of(row.key, decode_entry(row.key, row.data), "", wall_ms)
    values = view.values
    kind = COUNTER if view.is_counter else row.kind.name.lower()
    values_min = 2 if key_filter.only_conflicts else 1
    if len(values) < values_min:
        return None
    if key_filter.only_counters and kind != COUNTER:
        return None
    item: Item = {"key": row.name.decode(), "kind": kind, "size": view.size}
    if row.kind is Kind.MV:
        item["siblings"] = len(values)
    if all(value.expires_ms for value in values):
        item["expires_ms"] = max(value.expires_ms for value in values)
    return item


async def _describe_collection(scan: MergedScan, first: RawRow, expiry: Expiry | None, wall_ms: int) -> Item:
    """Count from the ``first`` live element on, and move past the set or map."""
    count = 1
    rows_left = COUNTED_ROWS_MAX - 1
    bytes_left = COUNTED_BYTES_MAX - len(first.data)
    is_exact = True
    while (row := await scan.peek()) is not None and (row.name, row.kind) == (first.name, first.kind):
        if rows_left <= 0 or bytes_left <= 0:
            is_exact = False
            break
        if _is_live_element(row, expiry, wall_ms):
            count += 1
        rows_left -= 1
        bytes_left -= len(row.data)
        scan.skip_row(row)
    scan.skip_name(first)
    item: Item = {
        "key": first.name.decode(),
        "kind": first.kind.name.lower(),
        "count": count,
        "is_count_exact": is_exact,
    }
    if expires_ms := expiry_ms(expiry, wall_ms):
        item["expires_ms"] = expires_ms
    return item


def _is_live_element(row: RawRow, expiry: Expiry | None, wall_ms: int) -> bool:
    if not is_element(row.key):
        return False
    is_live, _ = peek_element(row.key, row.data, expiry, wall_ms)
    return is_live
