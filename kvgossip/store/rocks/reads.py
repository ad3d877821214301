"""Consistent views of the committed rows, point reads and scans over them, and snapshots for backups.

While no batch is between ``write`` and ``publish``, the database itself is the committed view. Otherwise a
``PinnedView`` is. A synced write would need no such view, but holds the GIL during the sync. An in-memory
overlay would need a second implementation of every scan.

Each scan passes two functions to ``_with_iterator``: ``collect`` walks the iterator, and
``describe_position`` names the place if it hits a corrupt block. Two rules apply throughout:

* A scan requests an upper bound, because an iterator otherwise steps over all deleted but uncompacted rows
  until it finds a live one. It also checks that bound itself, because a pinned iterator predates the scan and
  has none.
* Iterators are dropped before any error is raised, and errors are raised outside ``except`` blocks, because a
  traceback that references an iterator would keep the directory locked.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import Lock
from typing import Protocol, TypeVar

from rocksdict import RdictIter

from kvgossip.errors import CorruptRowError, StoreError
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.model.ids import Key
from kvgossip.named_tuples import new_tuple
from kvgossip.store.interface import Batch, HashRow, RowSummary, StoredRow, TreePosition
from kvgossip.store.merkle_tree import Fingerprint
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.errors import read_error
from kvgossip.store.rocks.schema import (
    DIGEST_BYTES,
    GC_INDEX_PREFIX,
    HASH_BYTES,
    SUMMARY,
    Family,
    decode_summary,
    gc_index_key,
    meta_key,
    position_key,
)

_FAMILIES = tuple(Family)
"""Iterating over an enum is slow, and every commit pins a view."""

RowOrPosition = TypeVar("RowOrPosition", HashRow, TreePosition)
"""A result of a scan in hash order: a row's (key hash, key) position, with or without its summary."""


# -- views


class Scannable(Protocol):
    """A source of iterators over a point-in-time state."""

    def iterator(self, family: Family, end: bytes | None) -> RdictIter:
        """Return an iterator, which may omit keys from ``end`` on.

        It may be shared, so the caller must finish with it before requesting another.
        """
        ...


class ReadView(Scannable, Protocol):
    """A point-in-time view that also supports lookups by key."""

    def get(self, family: Family, key: bytes) -> bytes | None: ...

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """Look up ``keys`` in the *entries* family. Absent keys yield None."""
        ...

    def get_hash_records(self, positions: Sequence[TreePosition]) -> list[bytes | None]:
        """Look up ``positions`` in the *hashes* family. Absent rows yield None."""
        ...


class PinnedView:
    """A view that hides ``batch``. It must be created before the batch is written.

    Snapshots serve the rows that the batch changes, and iterators created before the write serve scans. (In
    rocksdict 0.3.29, a snapshot's iterators ignore the snapshot, but any iterator sees the state at its
    creation, wherever it seeks.) Unchanged rows are still read from the database, which supports multi-gets.
    The view retains files that compaction has replaced, so it is dropped as soon as the batch is published.
    """

    def __init__(self, database: Database, batch: Batch) -> None:
        self._database = database
        self._changed = {change.key for change in batch.changes}
        self._is_rehash = batch.digest_seed is not None
        self._snapshots = {family: database.snapshot(family) for family in _FAMILIES}
        self._iterators = {family: database.iterator(family) for family in _FAMILIES}

    def get(self, family: Family, key: bytes) -> bytes | None:
        if family is Family.ENTRIES and key not in self._changed:
            return self._database.get(family, key)
        try:
            value: bytes = self._snapshots[family][key]
        except Exception as error:
            # A missing key and a corrupt block raise the same class, and only the message differs.
            if str(error) == "key not found":
                return None
            raise
        return value

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        results = self._database.get_many(keys)
        for index, key in enumerate(keys):
            if key in self._changed:
                results[index] = self.get(Family.ENTRIES, key)
        return results

    def get_hash_records(self, positions: Sequence[TreePosition]) -> list[bytes | None]:
        if self._is_rehash:
            return [self.get(Family.HASHES, position_key(position)) for position in positions]
        results = self._database.get_hash_records(positions)
        for index, position in enumerate(positions):
            _, key = position
            if key in self._changed:
                results[index] = self.get(Family.HASHES, position_key(position))
        return results

    def iterator(self, family: Family, end: bytes | None) -> RdictIter:
        return self._iterators[family]

    def without_changed(self, rows: list[tuple[Key, bytes]]) -> list[tuple[Key, bytes]]:
        changed = self._changed
        return [row for row in rows if row[0] not in changed]


class SnapshotIterators:
    """One iterator for rows and one for metadata. Both must be created while no batch is being written."""

    def __init__(self, database: Database) -> None:
        self._iterators = {
            family: database.uncached_iterator(family) for family in (Family.ENTRIES, Family.META)
        }

    def iterator(self, family: Family, end: bytes | None) -> RdictIter:
        return self._iterators[family]


class RocksSnapshot:
    """A ``Snapshot`` that shares the store's ``lock``, because another thread may close it during a read.

    Its iterators pin the files and memtables that they read, and keep the directory locked. The store
    therefore closes its snapshots before it closes a database. If a snapshot ``had_free_space`` when it was
    taken, the store also closes it as soon as the disk fills up, because the files that it pins may be the
    cause.
    """

    def __init__(self, source: Scannable, lock: Lock, *, had_free_space: bool) -> None:
        self.had_free_space = had_free_space
        self._source: Scannable | None = source
        self._lock = lock
        self._close_reason = ""

    @property
    def is_closed(self) -> bool:
        return self._source is None

    def scan(self, start: Key, *, rows_max: int, bytes_max: int) -> list[StoredRow]:
        with self._lock:
            return scan(
                self._require_open(), start, None, rows_max=rows_max, bytes_max=bytes_max, reverse=False
            )

    def scan_meta(self) -> list[tuple[str, bytes]]:
        with self._lock:
            records = scan_meta(self._require_open(), meta_key(""))
        return [(name.decode(), data) for name, data in records]

    def close(self) -> None:
        with self._lock:
            self.close_locked("the snapshot is closed")

    def close_locked(self, reason: str) -> None:
        """Close the snapshot while the caller holds the lock. Later reads fail with ``reason``."""
        if self._source is not None:
            self._source, self._close_reason = None, reason

    def _require_open(self) -> Scannable:
        if self._source is None:
            raise StoreError(self._close_reason)
        return self._source


# -- reads and scans, with the arguments of the ``Store`` methods


def get(view: ReadView, family: Family, key: bytes) -> bytes | None:
    try:
        return view.get(family, key)
    except Exception as error:
        reason = str(error)
    raise read_error(f"the row {key!r}", reason)


def get_many(view: ReadView, keys: Sequence[Key]) -> list[bytes | None]:
    try:
        return view.get_many(keys)
    except Exception as error:
        reason = str(error)
    raise read_error(f"one of the rows {keys[0]!r} to {keys[-1]!r}", reason)


def get_summaries(view: ReadView, positions: Sequence[TreePosition]) -> list[RowSummary | None]:
    try:
        return [None if data is None else decode_summary(data) for data in view.get_hash_records(positions)]
    except Exception as error:
        reason = str(error)
    (_, first), (_, last) = positions[0], positions[-1]
    raise read_error(f"the summary of one of the rows {first!r} to {last!r}", reason)


def scan(
    view: Scannable, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool
) -> list[StoredRow]:
    """Return the rows with ``start <= key < end``, up to the limits, in ascending or reverse order.

    An iterator has no lower bound. After the lowest live row of the range, a reverse scan would step over all
    deleted rows below it, at 1.2 µs each. It therefore first finds that row with a forward seek, and stops
    there.
    """
    results: list[StoredRow] = []
    if reverse:
        with suppress(CorruptRowError):  # the reverse scan can still return the rows after it
            first = scan(view, start, end, rows_max=1, bytes_max=1, reverse=False)
            if not first:
                return results
            start = first[0].key

    def collect(cursor: RdictIter) -> None:
        bytes_read = 0
        if reverse:
            _seek_before(cursor, end)
        else:
            cursor.seek(start)
        read_key, read_data, step = cursor.key, cursor.value, cursor.prev if reverse else cursor.next
        for _ in range(rows_max):
            key = read_key()
            if key is None or (key < start if reverse else end is not None and key >= end):
                break
            data = read_data()
            results.append(new_tuple(StoredRow, (key, data)))
            bytes_read += len(data)
            if reverse and key == start:
                break
            step()
            if bytes_read >= bytes_max:
                break

    def describe_position() -> str:
        if not results:
            return f"from {start!r} on"
        side = "before" if reverse else "after"
        return f"{side} {results[-1].key!r}"

    _with_iterator(view, Family.ENTRIES, end, collect, describe_position)
    return results


def scan_hashes(view: ReadView, first: int, last: int, *, rows_max: int, after: Key | None) -> list[HashRow]:
    return _scan_by_hash(view, _collect_hash_rows, first, last, rows_max, after)


def scan_positions(
    view: ReadView, first: int, last: int, *, rows_max: int, after: Key | None
) -> list[TreePosition]:
    return _scan_by_hash(view, _collect_positions, first, last, rows_max, after)


def _scan_by_hash(
    view: ReadView,
    collect_rows: Callable[[RdictIter, int, int, list[RowOrPosition]], None],
    first: int,
    last: int,
    rows_max: int,
    after: Key | None,
) -> list[RowOrPosition]:
    """Scan the *hashes* family, which maps ``hash key`` to a row's summary."""
    results: list[RowOrPosition] = []
    start = first.to_bytes(HASH_BYTES, "big") + (after or b"")

    def collect(cursor: RdictIter) -> None:
        cursor.seek(start)
        if after is not None and cursor.valid() and cursor.key() == start:
            cursor.next()
        collect_rows(cursor, last, rows_max, results)

    _with_iterator(
        view,
        Family.HASHES,
        _upper_bound(last.to_bytes(HASH_BYTES, "big")),
        collect,
        lambda: f"with the hash {_reached(results, first):#x} or above",
    )
    return results


def scan_ranges(view: ReadView, bounds: Sequence[tuple[int, int]], *, rows_max: int) -> list[list[HashRow]]:
    """Return the rows of each (first, last) hash range, using a single iterator.

    With no ``bounds`` the iterator is not used at all. A pinned iterator is shared, and without a new seek it
    would report the error of an earlier scan.
    """
    results: list[list[HashRow]] = []
    if not bounds:
        return results

    def collect(cursor: RdictIter) -> None:
        for first, last in bounds:
            results.append([])
            cursor.seek(first.to_bytes(HASH_BYTES, "big"))
            _collect_hash_rows(cursor, last, rows_max, results[-1])
            # Raise now if the range ended at a corrupt block, because the next seek resets the status.
            if not cursor.valid():
                cursor.status()

    def describe_position() -> str:
        first, _ = bounds[len(results) - 1]  # the range that was being read
        return f"with the hash {first:#x} or above"

    highest_hash = max(last for _, last in bounds)
    end = _upper_bound(highest_hash.to_bytes(HASH_BYTES, "big"))
    _with_iterator(view, Family.HASHES, end, collect, describe_position)
    return results


def _collect_hash_rows(cursor: RdictIter, last: int, rows_max: int, results: list[HashRow]) -> None:
    end = _upper_bound(last.to_bytes(HASH_BYTES))
    from_bytes = int.from_bytes
    for _ in range(rows_max - len(results)):
        position = cursor.key()
        if position is None or position >= end:
            break
        digest, stamp = SUMMARY.unpack_from(cursor.value())
        hash_, key = from_bytes(position[:HASH_BYTES]), position[HASH_BYTES:]
        results.append(new_tuple(HashRow, (hash_, key, from_bytes(digest), stamp)))
        cursor.next()


def _collect_positions(cursor: RdictIter, last: int, rows_max: int, results: list[TreePosition]) -> None:
    end = _upper_bound(last.to_bytes(HASH_BYTES))
    from_bytes = int.from_bytes
    for _ in range(rows_max - len(results)):
        position = cursor.key()
        if position is None or position >= end:
            break
        hash_, key = from_bytes(position[:HASH_BYTES]), position[HASH_BYTES:]
        results.append((hash_, key))
        cursor.next()


def scan_gc_deadlines(
    view: ReadView, start: bytes, last: int, *, rows_max: int, is_exclusive: bool
) -> list[tuple[int, Key]]:
    """Scan the GC index from the key ``start``, which ``is_exclusive`` skips, to the deadline ``last``."""
    results: list[tuple[int, Key]] = []

    def collect(cursor: RdictIter) -> None:
        cursor.seek(start)
        if is_exclusive and cursor.valid() and cursor.key() == start:
            cursor.next()
        last_prefix = gc_index_key(last)
        deadline_offset, key_offset = len(GC_INDEX_PREFIX), len(last_prefix)
        while len(results) < rows_max and cursor.valid():
            index_key = cursor.key()
            if index_key[:key_offset] > last_prefix:
                break
            deadline = int.from_bytes(index_key[deadline_offset:key_offset], "big")
            results.append((deadline, Key(index_key[key_offset:])))
            cursor.next()

    _with_iterator(
        view,
        Family.META,
        _upper_bound(gc_index_key(last)),
        collect,
        lambda: f"with the GC deadline {_reached(results, start)!r} or later",
    )
    return results


def read_fingerprints(view: ReadView, bounds: Sequence[tuple[int, int]]) -> list[Fingerprint]:
    """Sum the digests in each (first, last) hash range, using a single iterator."""
    results: list[Fingerprint] = []
    if not bounds:
        return results
    from_bytes = int.from_bytes

    def collect(cursor: RdictIter) -> None:
        read_key, read_summary, step = cursor.key, cursor.value, cursor.next
        position = next_hash = None
        for first, last in bounds:
            if first != next_hash:  # adjacent ranges need no seek
                cursor.seek(first.to_bytes(HASH_BYTES))
                position = read_key()
            end = last.to_bytes(HASH_BYTES) + b"\xff"  # ``_upper_bound``
            digest_sum = row_count = 0
            while position is not None and position < end:
                digest_sum += from_bytes(read_summary()[:DIGEST_BYTES])
                row_count += 1
                step()
                position = read_key()
            if position is None:
                cursor.status()  # raises at a corrupt block, which the next seek would hide
            results.append(new_tuple(Fingerprint, (digest_sum & DIGEST_MASK, row_count)))
            next_hash = last + 1

    def describe_position() -> str:
        first, _ = bounds[len(results)]  # the range that was being read
        return f"with the hash {first:#x} or above"

    highest_hash = max([last for _, last in bounds])
    _with_iterator(
        view, Family.HASHES, _upper_bound(highest_hash.to_bytes(HASH_BYTES)), collect, describe_position
    )
    return results


def scan_meta(view: Scannable, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """Return the metadata records under ``prefix``, with the prefix removed from their names."""
    results: list[tuple[bytes, bytes]] = []

    def collect(cursor: RdictIter) -> None:
        cursor.seek(prefix)
        while cursor.valid():
            name = cursor.key()
            if not name.startswith(prefix):
                break
            results.append((name[len(prefix) :], cursor.value()))
            cursor.next()

    _with_iterator(
        view,
        Family.META,
        _upper_bound(prefix),
        collect,
        lambda: f"of the record after {_reached(results, prefix)!r}",
    )
    return results


def _seek_before(cursor: RdictIter, end: Key | None) -> None:
    """Move to the last key below ``end``, or to the very last key if ``end`` is None."""
    if end is None:
        cursor.seek_to_last()
        return
    cursor.seek_for_prev(end)
    if cursor.valid() and cursor.key() == end:
        cursor.prev()


def _reached(results: Sequence[tuple[object, ...]], start: object) -> object:
    """Return how far a scan got: the field by which its last result is sorted, or else ``start``."""
    if not results:
        return start
    sort_field, *_ = results[-1]
    return sort_field


def _upper_bound(prefix: bytes) -> bytes:
    """Return a bound above every database key that starts with ``prefix``.

    No storage key, UTF-8 name or tree page number can continue with the byte 0xff.
    """
    return prefix + b"\xff"


def _with_iterator(
    view: Scannable,
    family: Family,
    end: bytes | None,
    collect: Callable[[RdictIter], None],
    describe_position: Callable[[], str],
) -> None:
    """Call ``collect`` with an iterator over the keys below ``end``.

    Raises ``CorruptRowError`` if the iteration stopped at an unreadable row. ``describe_position`` then
    supplies the place for the error message.

    An iterator simply ends at a corrupt block, and only its status reveals that. Once it has ended, its key
    is None (``src/iter.rs`` of rocksdict).
    """
    cursor = view.iterator(family, end)
    try:
        collect(cursor)
        cursor.status()
    except Exception as error:
        reason = str(error)
    else:
        return
    finally:
        del cursor
    raise read_error(f"the row {describe_position()}", reason)
