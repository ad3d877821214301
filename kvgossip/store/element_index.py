"""In-memory indexes of the live elements of large sets and maps.

The store keeps no element count, and live elements lie among tombstones and expired rows. An index is the
sorted list of the live keys. With it, a count, a random choice or a search for the next live element takes
logarithmic time. If ``a`` to ``y`` were removed from a set and ``z`` remains, a scan goes straight to ``z``.

Reads build an index one page at a time, and commits keep it up to date. It is only a cache: a lookup may
return None at any time, and the reader then scans the rows.

A transaction must also see its staged rows. Its lookup applies them to the shared index, and the next lookup
by another reader takes them out again.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence

from sortedcontainers import SortedList

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.mv_registers import peek_sibling
from kvgossip.model.ids import Key, collection_of, element_bounds, is_element
from kvgossip.model.tokens.session_token import DotSpans, widen_spans
from kvgossip.store.interface import RowChange, Store

PAGE_ROWS = 512
"""The most rows that one lookup indexes. It also limits the staged and the expired rows that it applies."""
PAGE_BYTES = 1 << 20
COMMIT_ROWS_MAX = 4_096
"""A commit updates this many elements. Beyond that it drops their indexes, to bound its latency."""
MEMORY_BYTES_MAX = 32 << 20
"""The limit for all indexes together. The least recently used ones are dropped first."""
MEMORY_LIMIT_DIVISOR = 16
"""The indexes also take no more than the process's memory limit divided by this number."""

_INDEX_BYTES = 2_048
_KEY_OVERHEAD_BYTES = 56
_TTL_OVERHEAD_BYTES = 160

type StagedRows = Callable[[Key, Key, int], Mapping[Key, bytes | None]]
"""Returns the uncommitted rows between two keys, up to a number. None stands for a removed row."""


class ElementIndex:
    """The live elements of one set or map whose keys are below ``end``."""

    def __init__(self, store: Store, collection: Key, cutoff: Timestamp, memory_bytes_max: int) -> None:
        self._store = store
        self._memory_bytes_max = memory_bytes_max
        self._start, self._collection_end = element_bounds(collection)
        self.end = self._start
        self.live = LiveKeys(cutoff)
        self.keys = self.live.keys
        self.dot_spans: DotSpans = {}
        """The committed writes that the index reflects, deletes included, for session tokens."""
        self.rows_read = 0
        """The work of the latest lookup, which the reader counts toward its own limits."""
        self._wall_ms = 0
        """The time of the latest lookup."""
        self._staged: dict[Key, bytes | None] = {}
        """The uncommitted rows that the latest lookup applied in place of the committed ones."""

    @property
    def is_complete(self) -> bool:
        return self.end == self._collection_end

    @property
    def lists_all_deletable(self) -> bool:
        """True if deleting ``keys`` deletes the collection. That would miss any expired counter."""
        return self.is_complete and not self.live.has_counters

    @property
    def valid_from_ms(self) -> int:
        """A result that is cached from this index holds from this time until ``next_expiry_ms``."""
        return self.live.valid_from_ms

    @property
    def next_expiry_ms(self) -> int:
        return self.live.next_expiry_ms

    def count(self, start: Key, end: Key) -> int:
        return int(self.keys.bisect_left(end) - self.keys.bisect_left(start))

    def first_keys(self, start: Key, end: Key, count_max: int) -> list[Key]:
        first = self.keys.bisect_left(start)
        return list(self.keys[first : min(first + count_max, self.keys.bisect_left(end))])

    def catch_up(self, position: Key, wall_ms: int, staged_rows: StagedRows | None) -> bool:
        """Do a bounded amount of work for a reader at ``position``. Return True if it can use the index."""
        self._wall_ms = wall_ms
        self.rows_read = 0
        # Stop growing early enough that a huge collection does not evict itself.
        if position >= self.end and self.live.memory_bytes < 0.9 * self._memory_bytes_max:
            self._add_page()
        staged = {} if staged_rows is None else staged_rows(self._start, self.end, PAGE_ROWS)
        has_too_many_staged_rows = len(staged) == PAGE_ROWS  # the result may have been cut off
        if has_too_many_staged_rows:
            return False
        self._replace_staged(staged)
        return self._remove_expired() and position < self.end

    def apply_committed(self, key: Key, data: bytes | None) -> None:
        if key < self.end:
            self._staged.pop(key, None)
            for writer, counter in self.live.update(key, data, self._wall_ms):
                widen_spans(self.dot_spans, writer, counter, counter)

    def _add_page(self) -> None:
        rows = self._store.scan(self.end, self._collection_end, rows_max=PAGE_ROWS, bytes_max=PAGE_BYTES)
        is_last = len(rows) < PAGE_ROWS and sum(len(row.data) for row in rows) < PAGE_BYTES
        self.end = self._collection_end if is_last else Key(rows[-1].key + b"\0")
        self.rows_read += len(rows)
        for key, data in rows:
            self.apply_committed(key, data)

    def _replace_staged(self, staged: Mapping[Key, bytes | None]) -> None:
        """Undo the uncommitted rows of the previous reader, and apply those that this one sees."""
        for key in self._staged:
            if key not in staged:
                self.rows_read += 1
                self.live.update(key, self._store.get(key), self._wall_ms)
        for key, data in staged.items():
            if key not in self._staged or self._staged[key] != data:
                self.live.update(key, data, self._wall_ms)
        self.rows_read += len(staged) // 8  # comparing a row is much cheaper than reading it
        self._staged = dict(staged)

    def _remove_expired(self) -> bool:
        """Reread the elements whose TTL has passed. Return False if the lookup reaches a page of work first.

        Such an element stays live if it has a concurrent value with a longer TTL.
        """
        bytes_read = 0
        while (key := self.live.first_expired(self._wall_ms)) is not None:
            if self.rows_read >= PAGE_ROWS or bytes_read >= PAGE_BYTES:
                return False
            data = self._staged[key] if key in self._staged else self._store.get(key)
            self.rows_read += 1
            bytes_read += len(data or b"")
            self.live.update(key, data, self._wall_ms)
        return True


class ElementIndexes:
    """The indexes of one store, within a memory limit."""

    def __init__(self, store: Store, process_limit_bytes: int | None = None) -> None:
        self._store = store
        self._memory_bytes_max = MEMORY_BYTES_MAX
        if process_limit_bytes is not None:
            self._memory_bytes_max = min(MEMORY_BYTES_MAX, process_limit_bytes // MEMORY_LIMIT_DIVISOR)
        self._indexes: OrderedDict[Key, ElementIndex] = OrderedDict()
        """By collection key, with the least recently used first."""
        self.memory_bytes = 0

    def look_up(
        self, position: Key, wall_ms: int, create: bool, staged_rows: StagedRows | None = None
    ) -> ElementIndex | None:
        """Return an index that covers the element key ``position``. It is valid until the next lookup.

        Without ``create``, only an existing index is used. A transaction passes its ``staged_rows``.
        """
        collection = collection_of(position)
        index = self._remove(collection)  # put back below as the most recently used, unless a row is corrupt
        if index is None and not create:
            return None
        try:
            cutoff = self._read_cutoff(collection, wall_ms, staged_rows)
            if index is not None:
                index.live.clear_if_all_expired(cutoff)
            if index is None or not index.live.is_valid_for(cutoff, wall_ms):
                index = ElementIndex(self._store, collection, cutoff, self._memory_bytes_max)
            is_usable = index.catch_up(position, wall_ms, staged_rows)
        except CorruptRowError, EncodingError:
            return None  # the reader gets the error from its own scan, if it needs that row
        self._indexes[collection] = index
        self.memory_bytes += index.live.memory_bytes
        self._evict()
        return index if is_usable else None

    def handle_committed(self, changes: Sequence[RowChange]) -> None:
        if not self._indexes:
            return
        applied_count = 0
        for change in changes:
            if not is_element(change.key):
                continue
            collection = collection_of(change.key)
            index = self._indexes.get(collection)
            if index is None:
                continue
            if applied_count == COMMIT_ROWS_MAX:
                self._remove(collection)
                continue
            applied_count += 1
            self.memory_bytes -= index.live.memory_bytes
            index.apply_committed(change.key, change.data)
            self.memory_bytes += index.live.memory_bytes
        self._evict()

    def clear(self) -> None:
        self._indexes.clear()
        self.memory_bytes = 0

    def _read_cutoff(self, collection: Key, wall_ms: int, staged_rows: StagedRows | None) -> Timestamp:
        elements_start, _ = element_bounds(collection)
        staged = {} if staged_rows is None else staged_rows(collection, elements_start, 1)
        data = staged[collection] if staged else self._store.get(collection)
        if data is None:
            return TIMESTAMP_ZERO
        row = decode_entry(collection, data)
        assert isinstance(row, CollectionExpiry)
        return row.expiry.read_cutoff(wall_ms)

    def _remove(self, collection: Key) -> ElementIndex | None:
        index = self._indexes.pop(collection, None)
        if index is not None:
            self.memory_bytes -= index.live.memory_bytes
        return index

    def _evict(self) -> None:
        while self.memory_bytes > self._memory_bytes_max:
            self._remove(next(iter(self._indexes)))


class LiveKeys:
    """The sorted keys of the live elements of one set or map.

    An element that has not been deleted can expire in two ways:

    * With its whole set or map, by the cutoff.
    * By a TTL of its own. The caller polls ``first_expired``, and passes that element's row to ``update``.

    Expired elements are forgotten. If the cutoff changes or the wall clock steps back, the list may therefore
    be wrong (``is_valid_for``), and the caller builds a new one.
    """

    def __init__(self, cutoff: Timestamp) -> None:
        self.keys: SortedList[Key] = SortedList()
        self.memory_bytes = _INDEX_BYTES
        self.has_counters = False
        """True if any row was a counter, whether live or not."""

        # The expiry of the whole set or map:
        self._cutoff = cutoff
        self._latest_timestamp = TIMESTAMP_ZERO
        """No live element was written after this timestamp."""

        # The TTLs of single elements:
        self._expires_ms: dict[Key, int] = {}
        self._expiry_queue: SortedList[tuple[int, Key]] = SortedList()
        self.valid_from_ms = 0
        """Before this time, an element that was left out as expired may still have been live."""

    @property
    def next_expiry_ms(self) -> int:
        """The earliest expiry time of a live element, or 0. It excludes the TTL of the collection."""
        return self._expiry_queue[0][0] if self._expiry_queue else 0

    def first_expired(self, wall_ms: int) -> Key | None:
        """Return a listed element whose own TTL has passed, if there is one."""
        if not self._expiry_queue:
            return None
        expires_ms, key = self._expiry_queue[0]
        return key if expires_ms <= wall_ms else None

    def clear_if_all_expired(self, cutoff: Timestamp) -> None:
        """Adopt a later ``cutoff`` if it hides every element, which saves rebuilding an empty list."""
        has_all_expired = cutoff > max(self._cutoff, self._latest_timestamp)
        if has_all_expired:
            self._cutoff = cutoff
            self.keys.clear()
            self._expires_ms.clear()
            self._expiry_queue.clear()
            self.memory_bytes = _INDEX_BYTES

    def is_valid_for(self, cutoff: Timestamp, wall_ms: int) -> bool:
        """Return False if the list must be rebuilt for a reader with this cutoff and time."""
        return cutoff == self._cutoff and wall_ms >= self.valid_from_ms

    def update(self, key: Key, data: bytes | None, wall_ms: int) -> Sequence[Dot]:
        """Add or remove an element according to its encoded row. Return the IDs of the writes in that row."""
        self._discard(key)
        if data is None:
            return ()
        sibling = peek_sibling(data)
        if sibling is not None:  # a single write without a TTL needs no decoding
            dot, timestamp, has_value = sibling
            if has_value and timestamp >= self._cutoff:
                self._latest_timestamp = max(self._latest_timestamp, timestamp)
                self._add(key, expires_ms=0)
            return (dot,)
        entry = decode_entry(key, data)
        assert not isinstance(entry, CollectionExpiry)
        self.has_counters |= isinstance(entry, CounterEntry)
        value = visible_value(entry, wall_ms, cutoff=self._cutoff)
        if value is not None:
            self._latest_timestamp = max(self._latest_timestamp, entry.last_timestamp)
            self._add(key, value.expires_ms)
        elif not entry.is_tombstone:  # it has expired, but a reader with an earlier time might see it
            self.valid_from_ms = wall_ms
        return entry.dots()

    def _add(self, key: Key, expires_ms: int) -> None:
        self.keys.add(key)
        self.memory_bytes += len(key) + _KEY_OVERHEAD_BYTES
        if expires_ms:
            self._expires_ms[key] = expires_ms
            self._expiry_queue.add((expires_ms, key))
            self.memory_bytes += _TTL_OVERHEAD_BYTES

    def _discard(self, key: Key) -> None:
        if key not in self.keys:
            return
        self.keys.remove(key)
        self.memory_bytes -= len(key) + _KEY_OVERHEAD_BYTES
        if key in self._expires_ms:
            self._expiry_queue.remove((self._expires_ms.pop(key), key))
            self.memory_bytes -= _TTL_OVERHEAD_BYTES
