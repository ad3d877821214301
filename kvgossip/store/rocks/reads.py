"""Reads of a ``RocksStore``, each of one view of committed rows.

While no batch is in flight, the database itself is that view. Before a batch is handed to RocksDB, the view
is *pinned*: it is a snapshot of each family for the rows that the batch changes, and an iterator, made before
the write, for scans. (The iterators of a rocksdict 0.3.29 snapshot ignore the snapshot and show later writes;
but an iterator shows what there was when it was made, wherever it seeks.) All other rows are read from the
database, which can read many at a time. A pinned view keeps files that compaction has replaced, so it lives
only until the batch is published.

An iterator walks over all rows that were deleted and not yet compacted away, up to the next one that is left.
So each scan gives the bound at which that ends. (A pinned iterator has none: it was made before the scan.)
There is no such bound for the way back, on which each deleted row takes 1.2 µs. So a scan in reverse first
looks for the row at which it ends.

For a missing key and for a corrupt block a snapshot raises the same class; only the message differs. An
iterator that meets a corrupt block just ends, so every scan asks for its status. At its end its key is None
(``src/iter.rs`` of rocksdict). Iterators are dropped before anything is raised: see ``Database``.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol, TypeVar

from rocksdict import RdictIter

from kvgossip.errors import CorruptRowError
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch, HashRow, Row, RowSummary, TreePlace
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.errors import unreadable
from kvgossip.store.rocks.schema import (
    DIGEST_BYTES,
    HASH_BYTES,
    MARK,
    Family,
    decode_mark,
    due_name,
    place_name,
)

Placed = TypeVar("Placed", HashRow, TreePlace)
_new = tuple.__new__


class Scannable(Protocol):
    """Rows in order, as they were at one moment."""

    def rows(self, family: Family, end: bytes | None) -> RdictIter:
        """An iterator, which need not show what is at ``end`` or above.

        The caller must be done with it before it asks for the next one.
        """
        ...


class View(Scannable, Protocol):
    """The rows as they were at one moment."""

    def get(self, family: Family, key: bytes) -> bytes | None: ...

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """The values of ``keys`` in *entries*, None where there is none."""
        ...

    def get_places(self, places: Sequence[TreePlace]) -> list[bytes | None]:
        """The values at ``places`` in *hashes*, None where there is none."""
        ...


class PinnedView:
    """The rows as they were before ``batch`` was written. Made before the write."""

    def __init__(self, database: Database, batch: Batch) -> None:
        self._database = database
        self._changed = {change.key for change in batch.changes}
        self._snapshots = {family: database.snapshot(family) for family in Family}
        self._iterators = {family: database.rows(family) for family in Family}

    def get(self, family: Family, key: bytes) -> bytes | None:
        if family is Family.ENTRIES and key not in self._changed:
            return self._database.get(family, key)
        try:
            value: bytes = self._snapshots[family][key]
        except Exception as error:
            if str(error) == "key not found":
                return None
            raise
        return value

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        found = self._database.get_many(keys)
        for index, key in enumerate(keys):
            if key in self._changed:
                found[index] = self.get(Family.ENTRIES, key)
        return found

    def get_places(self, places: Sequence[TreePlace]) -> list[bytes | None]:
        found = self._database.get_places(places)
        for index, place in enumerate(places):
            if place[1] in self._changed:
                found[index] = self.get(Family.HASHES, place_name(place))
        return found

    def rows(self, family: Family, end: bytes | None) -> RdictIter:
        return self._iterators[family]


def get(view: View, family: Family, key: bytes) -> bytes | None:
    """The value of ``key``; None if there is none."""
    try:
        return view.get(family, key)
    except Exception as error:
        reason = str(error)
    raise unreadable(f"the row {key!r}", reason)


def get_many(view: View, keys: Sequence[Key]) -> list[bytes | None]:
    """The entries of ``keys``, None where there is none."""
    try:
        return view.get_many(keys)
    except Exception as error:
        reason = str(error)
    raise unreadable(f"one of the rows {keys[0]!r} to {keys[-1]!r}", reason)


def get_marks(view: View, places: Sequence[TreePlace]) -> list[RowSummary | None]:
    """The marks at ``places``, None where there is no row."""
    try:
        return [None if data is None else decode_mark(data) for data in view.get_places(places)]
    except Exception as error:
        reason = str(error)
    (_, first), (_, last) = places[0], places[-1]
    raise unreadable(f"the summary of one of the rows {first!r} to {last!r}", reason)


def scan(
    view: Scannable, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool
) -> list[Row]:
    found: list[Row] = []
    if reverse:
        with suppress(CorruptRowError):  # the way back shows what is behind such a row
            first = scan(view, start, end, rows_max=1, bytes_max=1, reverse=False)
            if not first:
                return found
            start = first[0].key

    def take(rows: RdictIter) -> None:
        bytes_read = 0
        if not reverse:
            rows.seek(start)
        elif end is None:
            rows.seek_to_last()
        else:
            rows.seek_for_prev(end)
            if rows.valid() and rows.key() == end:
                rows.prev()
        step = rows.prev if reverse else rows.next
        while rows.valid() and len(found) < rows_max and (not found or bytes_read < bytes_max):
            key = rows.key()
            if key < start if reverse else end is not None and key >= end:
                break
            data = rows.value()
            found.append(Row(key, data))
            bytes_read += len(data)
            if reverse and key == start:
                break
            step()

    def where() -> str:
        return f"{'before' if reverse else 'after'} {found[-1].key!r}" if found else f"from {start!r} on"

    _walk(view, Family.ENTRIES, end, take, where)
    return found


def scan_hashes(view: View, first: int, last: int, *, rows_max: int, after: Key | None) -> list[HashRow]:
    return _scan_by_hash(view, _take_hashes, first, last, rows_max, after)


def scan_places(view: View, first: int, last: int, *, rows_max: int, after: Key | None) -> list[TreePlace]:
    return _scan_by_hash(view, _take_places, first, last, rows_max, after)


def _scan_by_hash(
    view: View,
    take_rows: Callable[[RdictIter, int, int, list[Placed]], None],
    first: int,
    last: int,
    rows_max: int,
    after: Key | None,
) -> list[Placed]:
    found: list[Placed] = []
    start = first.to_bytes(HASH_BYTES, "big") + (after or b"")

    def take(rows: RdictIter) -> None:
        rows.seek(start)
        if after is not None and rows.valid() and rows.key() == start:
            rows.next()
        take_rows(rows, last, rows_max, found)

    _walk(
        view,
        Family.HASHES,
        _behind(last.to_bytes(HASH_BYTES, "big")),
        take,
        lambda: f"with the hash {found[-1][0] if found else first:#x} or above",
    )
    return found


def scan_ranges(view: View, bounds: Sequence[tuple[int, int]], *, rows_max: int) -> list[list[HashRow]]:
    """The rows of each (first, last) of ``bounds``, read with one iterator.

    Without ``bounds`` the iterator is not touched: a pinned one may still stand at a corrupt row.
    """
    found: list[list[HashRow]] = []
    if not bounds:
        return found

    def take(rows: RdictIter) -> None:
        for first, last in bounds:
            found.append([])
            rows.seek(first.to_bytes(HASH_BYTES, "big"))
            _take_hashes(rows, last, rows_max, found[-1])
            if not rows.valid():
                rows.status()

    _walk(
        view,
        Family.HASHES,
        _behind(max(last for _, last in bounds).to_bytes(HASH_BYTES, "big")),
        take,
        lambda: f"with the hash {bounds[len(found) - 1][0]:#x} or above",
    )
    return found


def _take_hashes(rows: RdictIter, last: int, rows_max: int, found: list[HashRow]) -> None:
    end, from_bytes = _behind(last.to_bytes(HASH_BYTES)), int.from_bytes
    for _ in range(rows_max - len(found)):
        place = rows.key()
        if place is None or place >= end:
            break
        digest, stamp = MARK.unpack_from(rows.value())
        row = from_bytes(place[:HASH_BYTES]), place[HASH_BYTES:], from_bytes(digest), stamp
        found.append(_new(HashRow, row))
        rows.next()


def _take_places(rows: RdictIter, last: int, rows_max: int, found: list[TreePlace]) -> None:
    end, from_bytes = _behind(last.to_bytes(HASH_BYTES)), int.from_bytes
    for _ in range(rows_max - len(found)):
        place = rows.key()
        if place is None or place >= end:
            break
        found.append((from_bytes(place[:HASH_BYTES]), place[HASH_BYTES:]))
        rows.next()


def scan_dues(
    view: View, start: bytes, last: int, *, rows_max: int, is_behind: bool
) -> list[tuple[int, Key]]:
    """From the name ``start`` on, or behind it, up to the due ``last``."""
    found: list[tuple[int, Key]] = []

    def take(records: RdictIter) -> None:
        records.seek(start)
        if is_behind and records.valid() and records.key() == start:
            records.next()
        end = due_name(last)
        while len(found) < rows_max and records.valid():
            name = records.key()
            if name[: len(end)] > end:
                break
            found.append((int.from_bytes(name[1 : len(end)], "big"), Key(name[len(end) :])))
            records.next()

    _walk(
        view,
        Family.META,
        _behind(due_name(last)),
        take,
        lambda: f"due at {found[-1][0] if found else start!r} or later",
    )
    return found


def read_digests(view: View, first: int, last: int) -> list[tuple[int, int]]:
    """(hash, digest) of all rows with first <= hash <= last."""
    found: list[tuple[int, int]] = []
    start, end, from_bytes = first.to_bytes(HASH_BYTES), _behind(last.to_bytes(HASH_BYTES)), int.from_bytes

    def take(rows: RdictIter) -> None:
        rows.seek(start)
        while (place := rows.key()) is not None and place < end:
            found.append((from_bytes(place[:HASH_BYTES]), from_bytes(rows.value()[:DIGEST_BYTES])))
            rows.next()

    _walk(
        view,
        Family.HASHES,
        end,
        take,
        lambda: f"with the hash {found[-1][0] if found else first:#x} or above",
    )
    return found


def scan_meta(view: Scannable, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """All records whose name starts with ``prefix``: the rest of the name, and the record."""
    found: list[tuple[bytes, bytes]] = []

    def take(records: RdictIter) -> None:
        records.seek(prefix)
        while records.valid():
            name = records.key()
            if not name.startswith(prefix):
                break
            found.append((name[len(prefix) :], records.value()))
            records.next()

    _walk(
        view,
        Family.META,
        _behind(prefix),
        take,
        lambda: f"of the record after {found[-1][0] if found else prefix!r}",
    )
    return found


def _behind(prefix: bytes) -> bytes:
    """A bound above every name that starts with ``prefix``: neither a key nor a text goes on with 255, and
    no page of a tree has so high a number."""
    return prefix + b"\xff"


def _walk(
    view: Scannable,
    family: Family,
    end: bytes | None,
    take: Callable[[RdictIter], None],
    where: Callable[[], str],
) -> None:
    """Let ``take`` use an iterator of the rows below ``end``.

    Raises ``CorruptRowError`` if it ended because a row cannot be read.
    """
    rows = view.rows(family, end)
    try:
        take(rows)
        rows.status()
    except Exception as error:
        reason = str(error)
    else:
        return
    finally:
        del rows
    raise unreadable(f"the row {where()}", reason)
