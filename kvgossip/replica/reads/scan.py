"""Lists and counts ranges of keys for clients.

A scan is not a snapshot: each step returns what is committed when it runs. Its position is a key and nothing
else, so a cursor survives writes and restarts, and works on every node.

Until the scan ``is_done``, the caller repeats one of three methods: ``step`` for the live keys and their
values, ``count_step`` for only their number, or ``raw_step`` for the undecoded rows.

With an index, ``step`` skips the deleted and expired elements, and ``count_step`` reads no elements at all.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.model.tokens.session_token import DotSpans, widen_spans
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.reads.view import RowSource, View, peek_element, read_collection_expiry, view_of
from kvgossip.store.element_index import ElementIndex

_KIND_BYTES = 1
STEP_ROWS = 64
STEP_BYTES = 1 << 20
COUNTED_ROWS = 1_024
"""The number of rows per ``count_step``. Counting an element costs a tenth as much as decoding it."""

INDEXED_ROWS_MIN = 32
"""A scan requests an index after reading this many avoidable rows of one set or map."""


class ScanStep(NamedTuple):
    views: list[View]
    """The live keys in order. Each group is represented by its first key."""
    dots: list[Dot]
    """The writes that the step has seen, deletes included, for the client's session token."""


class Scan:
    """The keys that start with ``prefix``, and are within ``start <= key < end``.

    ``allowed`` limits them to the sorted and disjoint prefixes that a client may read. Each is a *subrange*,
    and the scan jumps from one to the next, so the keys in between cost nothing.

    ``only_conflicts`` selects keys with several siblings.

    A ``separator`` works like the delimiter of an S3 listing. With ``/``, the keys ``a/1`` and ``a/2`` form
    the *group* ``a/``, which is returned once. Only the first separator after the prefix counts.

    With a zero byte as the separator, a scan lists each set or map once.
    """

    def __init__(
        self,
        prefix: Key,
        allowed: Iterable[bytes] | None = None,
        *,
        start: bytes = b"",
        end: bytes | None = None,
        reverse: bool = False,
        separator: bytes = b"",
        only_conflicts: bool = False,
    ) -> None:
        self.prefix = prefix
        # ``low <= key < high`` is still unread. A forward scan raises ``low``, and a reverse scan lowers
        # ``high``.
        self.low = Key(max(prefix, start))
        self.high = Key(upper_bound(prefix) if end is None else min(end, upper_bound(prefix)))
        self.reverse = reverse
        prefixes = [prefix] if allowed is None else list(allowed)
        if reverse:
            prefixes.reverse()
        # The allowed subranges that remain, as ``(start, end)`` in scan order.
        self._subranges = deque(
            (Key(allowed_prefix), upper_bound(allowed_prefix)) for allowed_prefix in prefixes
        )
        self.rows_read = 0
        self.bytes_read = 0
        self.next_step_rows = STEP_ROWS
        """The size of the next ``step``. A caller that needs only a few keys can lower it."""
        self.skipped_dots: DotSpans = {}
        """The dots of the writes whose rows an index let the scan skip, as a range per writer.

        The result reflects these writes, so the client's session token needs them besides ``ScanStep.dots``.
        """
        self._collection: Key | None = None
        self._avoidable_rows = 0
        self._separator = separator
        self._only_conflicts = only_conflicts

    @property
    def position(self) -> Key:
        return self.high if self.reverse else self.low

    @property
    def is_done(self) -> bool:
        """True if nothing is left. Check it before each read, to move on to a subrange with unread keys."""
        while self._subranges:
            start, end = self._unread_range()
            if start < end:
                return False
            self._subranges.popleft()
        return True

    def seek(self, position: Key) -> None:
        if self.reverse:
            self.high = position
        else:
            self.low = position

    def group_of(self, key: Key) -> bytes:
        """The common prefix of the group of ``key``; empty if it is in none."""
        if not self._separator:
            return b""
        # An element is grouped under its set or map even if the prefix extends past that name.
        search_from = _KIND_BYTES if is_element(key) else len(self.prefix)
        index = key.find(self._separator, search_from)
        return key[: index + len(self._separator)] if index >= 0 else b""

    def position_after(self, key: Key) -> Key:
        """Return the position at which the scan continues after returning ``key``."""
        group = self.group_of(key)
        if not group:
            return self._just_past(key)
        return Key(group) if self.reverse else upper_bound(group)

    def step(self, rows: RowSource, wall_ms: int) -> ScanStep:
        """Read the next rows, unless the scan ``is_done``. Raises ``CorruptRowError``."""
        rows_max, self.next_step_rows = self.next_step_rows, STEP_ROWS
        index = self.use_index(rows, wall_ms)
        if index is not None:
            return self._indexed_step(rows, index, wall_ms, rows_max)
        found = rows.scan(
            *self._unread_range(), rows_max=rows_max, bytes_max=STEP_BYTES, reverse=self.reverse
        )
        views, dots = step = ScanStep([], [])
        if not found:
            self._subranges.popleft()
            return step
        self.rows_read += len(found)
        expiries: dict[Key, Expiry | None] = {}
        group = b""  # of the last key that was returned
        for key, entry, version in found:
            if group and key.startswith(group):
                self.bytes_read += stored_bytes(entry)
                continue
            if isinstance(entry, LwwRegister):  # the common case, which needs a view only if it is live
                dot, timestamp, value, touch = entry
                dots.append(dot)
                if touch is not None:
                    dots.append(touch.dot)
                if value is None:
                    continue
                self.bytes_read += len(value.body)
                if 0 < value.expires_ms <= wall_ms or self._only_conflicts:
                    continue
                view = new_tuple(View, (key, value, version, timestamp, dot, entry, (), None))
            else:
                self.bytes_read += stored_bytes(entry)
                dots += entry.dots()
                expiry = _expiry_of_element(rows, key, expiries)
                if expiry is not None:
                    dots.append(expiry.dot)
                if (
                    (isinstance(entry, MvRegister) and entry.is_tombstone)
                    or (view := view_of(key, entry, version, wall_ms, expiry)).value is None
                    or (self._only_conflicts and len(view.siblings) < 2)
                ):
                    self._count_avoidable_rows(key, 1)
                    continue
            views.append(view)
            if self._separator:
                group = self.group_of(key)
        self.seek(self.position_after(key) if group and key.startswith(group) else self._just_past(key))
        return step

    def raw_step(self, rows: RowSource, rows_max: int) -> Sequence[tuple[Key, bytes]]:
        """Read the next rows of a forward scan without decoding them, tombstones included."""
        found = rows.scan_bytes(*self._unread_range(), rows_max=rows_max, bytes_max=STEP_BYTES)
        if found:
            last_key, _ = found[-1]
            self.seek(self._just_past(last_key))
        else:
            self._subranges.popleft()
        return found

    def count_step(self, rows: RowSource, wall_ms: int) -> tuple[int, list[Dot]]:
        """Like ``step``, but return only the number of live keys and the dots seen."""
        if not is_element(self.prefix):
            step = self.step(rows, wall_ms)
            return len(step.views), step.dots
        expiry, count = read_collection_expiry(rows, self.prefix), 0
        seen = [] if expiry is None else [expiry.dot]
        index = self.use_index(rows, wall_ms)
        if index is not None:
            start, end = self._indexed_range(index)
            self.seek(end)
            return index.count(start, end), seen
        # A short first page shows whether the collection is large enough for an index.
        found = self.raw_step(rows, COUNTED_ROWS if self.rows_read else INDEXED_ROWS_MIN)
        self.rows_read += len(found)
        self._count_avoidable_rows(self.prefix, len(found))
        for key, data in found:
            is_live, dots = peek_element(key, data, expiry, wall_ms)
            if is_live:
                count += 1
            seen += dots
        return count, seen

    def use_index(self, rows: RowSource, wall_ms: int) -> ElementIndex | None:
        """Return the index of the set or map in which the scan continues, or None to read its rows.

        The index reads rows on behalf of the scan, so they are added to ``rows_read`` and ``skipped_dots``.
        """
        start, _ = self._unread_range()
        if self.reverse or self._only_conflicts or not is_element(start):
            return None
        wants_index = self._avoidable_rows >= INDEXED_ROWS_MIN and collection_of(start) == self._collection
        index = rows.element_index(start, wall_ms, create=wants_index)
        if index is not None:
            self.rows_read += index.rows_read
            for writer, (first, last) in index.dot_spans.items():
                widen_spans(self.skipped_dots, writer, first, last)
        return index

    def _indexed_step(self, rows: RowSource, index: ElementIndex, wall_ms: int, rows_max: int) -> ScanStep:
        """Like ``step``, but read only the rows that ``index`` lists as live."""
        start, end = self._indexed_range(index)
        expiry = read_collection_expiry(rows, start)
        step = ScanStep(views=[], dots=[] if expiry is None else [expiry.dot])
        # With a separator, the whole set or map is one group, which its first element represents.
        keys = index.first_keys(start, end, 1 if self._separator else rows_max)
        if not keys:
            self.seek(end)
        bytes_before = self.bytes_read
        for key in keys:
            entry, version = rows.read(key) or (None, "")
            view = view_of(key, entry, version, wall_ms, expiry)
            if view.value is not None:  # a damaged disk may have lost the row
                step.views.append(view)
            self.seek(self.position_after(key))
            self.rows_read += 1
            self.bytes_read += stored_bytes(entry)
            if self.bytes_read - bytes_before >= STEP_BYTES:
                break
        return step

    def _unread_range(self) -> tuple[Key, Key]:
        low, high = self._subranges[0]
        return max(low, self.low), min(high, self.high)

    def _just_past(self, key: Key) -> Key:
        """Return the position that excludes ``key``. In reverse that is ``key``, as ``high`` is exclusive."""
        return key if self.reverse else Key(key + b"\0")

    def _indexed_range(self, index: ElementIndex) -> tuple[Key, Key]:
        start, end = self._unread_range()
        return start, min(end, index.end)

    def _count_avoidable_rows(self, key: Key, row_count: int) -> None:
        """Count rows that an index would have avoided. The count restarts with each set or map.

        An index costs memory, so it is built only once there are enough of them. For a listing, they are the
        deleted and expired elements. For a count, they are all elements.
        """
        if not is_element(key):
            return
        collection = collection_of(key)
        if collection != self._collection:
            self._collection, self._avoidable_rows = collection, 0
        self._avoidable_rows += row_count


def upper_bound(prefix: bytes) -> Key:
    """The least key above all that start with ``prefix``. UTF-8 has no byte 0xff, so there is no carry."""
    return Key(prefix[:-1] + bytes([prefix[-1] + 1]))


def stored_bytes(entry: Entry | None) -> int:
    """The bytes of all values in an entry, expired ones included."""
    if isinstance(entry, LwwRegister):
        return 0 if entry.value is None else len(entry.value.body)
    if isinstance(entry, MvRegister):
        return sum(len(sibling.value.body) for sibling in entry.siblings if sibling.value is not None)
    return stored_bytes(entry.register) if isinstance(entry, CounterEntry) else 0


def _expiry_of_element(rows: RowSource, key: Key, known: dict[Key, Expiry | None]) -> Expiry | None:
    """Return the TTL of an element's set or map. That is a separate row, which ``known`` caches."""
    if not is_element(key):
        return None
    collection = collection_of(key)
    if collection not in known:
        known[collection] = read_collection_expiry(rows, collection)
    return known[collection]
