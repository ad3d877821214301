"""An index of a cached listing of keys, with which a hit rereads only the rows that changed or expired.

The cache holds the encoded body of a listing. Its index has, for each row that the scan read, the key, the
dots, the next expiry time, and the length of its item in the body. It holds no values and no second copy of
the items: an update splices the new item into the body.

A commit only notes its keys, so a listing that nobody reads again costs almost nothing. The next hit reads
those rows as they are then, which makes the order of the changes irrelevant. That includes changes that were
committed while the scan was running.

An update gives up if its result depends on rows that the scan did not read, as when a delete moves a key from
the next page to this one. The listing is then dropped and scanned again.

Invariant: the columns have one cell per key, in key order. Items and ``dots`` are in the order of the scan.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import chain, compress, count

import msgspec

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key
from kvgossip.replica.reads.scan import STEP_BYTES, STEP_ROWS, Scan, stored_bytes
from kvgossip.replica.reads.view import RowSource, View, view_of
from kvgossip.replica.watches.expiry import expiries

ROWS_MAX = 2_048
DOTS_MAX = 2 * ROWS_MAX
"""A renewed key has two dots. A hit adds all of them to a session in one step."""
UPDATED_ROWS_MAX = STEP_ROWS
"""An update does not yield to the event loop, so it reads no more than one step of a scan."""
CHANGES_MAX = 256
"""A listing is dropped after this many changes without a hit, so that it stops slowing commits."""
INDEX_BYTES = 1_200
ROW_BYTES = 70
DOT_BYTES = 130
"""The approximate memory use of the Python objects for an index, for each key in it, and for a dot."""

_NEVER = (1 << 64) - 1
_SEPARATOR = b", "
_split_array = msgspec.json.Decoder(list[msgspec.Raw]).decode


class ListingIndex:
    """Create it before ``scan`` starts, pass it the rows with ``add_rows``, and call ``finish`` at the end.

    The body must be a JSON object with one array, of up to ``limit`` items as ``encode_item`` returns them.
    Without ``encode_item``, it is an object with one number, the count of the keys. An update keeps any
    whitespace before the object.
    """

    def __init__(
        self, scan: Scan, limit: int, encode_item: Callable[[View], bytes] | None, *, only_conflicts: bool
    ) -> None:
        self._low, self._high, self._reverse = scan.low, scan.high, scan.reverse
        self._only_conflicts = only_conflicts
        self._limit = ROWS_MAX if encode_item is None else limit
        self._encode_item = encode_item
        self._has_next_page = False
        self._scanned: list[tuple[Key, tuple[Dot, ...], int, bool]] = []
        """The key, dots, next expiry and liveness of each row, until ``finish`` turns them into columns."""
        self._keys: list[Key] = []
        self._is_live = bytearray()
        self._expiries_ms = array("Q")
        self._dot_counts = array("I")
        self._item_sizes: array[int] | None = None
        """The bytes of each row's item and separator, or 0 if it has none. The first update measures them."""
        self._valid_from_ms = 0
        """The latest expiry that has passed. Its value would reappear if the clock were set back."""
        self._key_bytes = 0
        """The memory for ``_keys`` and the other columns."""
        self.dots: list[Dot] = []
        self.has_all_dots = True
        """False if deleted rows were left out to save memory. Their dots must then be kept elsewhere."""
        self.changed: list[Key] = []
        """The keys under the prefix that were committed since the last update, with repeats."""
        self.request = b""
        """What the listing is cached under."""

    @property
    def size_bytes(self) -> int:
        """The memory use, apart from ``changed``."""
        return INDEX_BYTES + self._key_bytes + DOT_BYTES * len(self.dots)

    @property
    def valid_period_ms(self) -> range | None:
        """The wall times at which no row has expired or reappeared, or None if no TTL matters."""
        next_expiry_ms = min(self._expiries_ms, default=_NEVER)
        if next_expiry_ms == _NEVER and not self._valid_from_ms:
            return None
        return range(self._valid_from_ms, next_expiry_ms)

    def add_rows(self, rows: Iterable[tuple[Key, Entry, str]], wall_ms: int) -> bool:
        """Add the rows of a scan step. Return False if there are too many to index."""
        scanned, lists_all = self._scanned, not self._only_conflicts
        for key, entry, version in rows:
            if isinstance(entry, LwwRegister):  # the common case, which needs no view
                dot, _, value, touch = entry
                dots = (dot,) if touch is None else (dot, touch.dot)
                if value is None:
                    if self.has_all_dots:
                        scanned.append((key, dots, _NEVER, False))
                elif 0 < value.expires_ms <= wall_ms:
                    scanned.append((key, dots, self._next_expiry_ms(entry, wall_ms), False))
                else:
                    scanned.append((key, dots, value.expires_ms or _NEVER, lists_all))
            else:
                is_live = self._is_listed(view_of(key, entry, version, wall_ms))
                scanned.append((key, entry.dots(), self._next_expiry_ms(entry, wall_ms), is_live))
        if len(scanned) > ROWS_MAX:
            self.has_all_dots = False
            scanned[:] = [row for row in scanned if row[3] or row[2] != _NEVER]
        return len(scanned) <= ROWS_MAX

    def finish(self, scan: Scan, *, has_next_page: bool) -> bool:
        """Complete the index after the scan. Return False if it is too large."""
        self._has_next_page = has_next_page
        if has_next_page and self._reverse:
            self._low = scan.position
        elif has_next_page:
            self._high = scan.position
        scanned, self._scanned = self._scanned, []
        if scanned:
            keys, dots, expiries_ms, is_live = zip(*scanned, strict=True)
            self.dots = [*chain.from_iterable(dots)]
            step = -1 if self._reverse else 1
            self._keys, self._is_live = list(keys[::step]), bytearray(is_live[::step])
            self._expiries_ms = array("Q", expiries_ms[::step])
            self._dot_counts = array("I", map(len, dots[::step]))
            self._key_bytes = ROW_BYTES * len(keys) + sum(map(len, keys))
        return len(self.dots) <= DOTS_MAX

    def note_changes(self, keys: list[Key]) -> bool:
        """Note committed keys for the next update. Return False if there are too many."""
        if len(self.changed) + len(keys) > CHANGES_MAX:
            return False
        self.changed += keys
        return True

    def update(self, body: bytes, rows: RowSource, wall_ms: int) -> bytes | None:
        """Return the body that a new scan would give, or None, after which the index is unusable."""
        keys = {key: None for key in self.changed if self._low <= key < self._high}
        self.changed.clear()
        if min(self._expiries_ms, default=_NEVER) <= wall_ms:
            keys |= dict.fromkeys(compress(self._keys, map(wall_ms.__ge__, self._expiries_ms)))
        if wall_ms < self._valid_from_ms or len(keys) > UPDATED_ROWS_MAX:
            return None
        if not keys:
            return body
        if self._encode_item is None:
            if not self._reread(keys, rows, wall_ms, bytearray()):
                return None
            return b"%b: %d}\n" % (body.partition(b":")[0], self._is_live.count(True))
        start, end = body.index(b"[") + 1, body.rindex(b"]")
        if self._item_sizes is None:
            self._item_sizes = self._measure_items(body[start - 1 : end + 1])
        items = bytearray(memoryview(body)[start:end])
        if items:
            items += _SEPARATOR
        if not self._reread(keys, rows, wall_ms, items):
            return None
        del items[-len(_SEPARATOR) :]
        return b"".join((body[:start], items, body[end:]))

    def check_invariants(self) -> None:
        assert self._keys == sorted(set(self._keys))
        assert len(self._keys) == len(self._is_live) == len(self._expiries_ms) == len(self._dot_counts)
        assert self._item_sizes is None or len(self._item_sizes) == len(self._keys) <= ROWS_MAX
        assert sum(self._dot_counts) == len(self.dots) <= DOTS_MAX
        assert self._key_bytes == sum(ROW_BYTES + len(key) for key in self._keys)
        assert len(self.changed) <= CHANGES_MAX

    def _measure_items(self, json_array: bytes) -> array[int]:
        sizes = array("I", [0]) * len(self._keys)
        live = [*compress(count(), self._is_live)]
        # If there is a next page, the last live rows are on it.
        for index, item in zip(live[::-1] if self._reverse else live, _split_array(json_array), strict=False):
            sizes[index] = len(item) + len(_SEPARATOR)
        return sizes

    def _reread(self, keys: Iterable[Key], rows: RowSource, wall_ms: int, items: bytearray) -> bool:
        """Replace the rows of ``keys``, here and in ``items``. Return False if that takes a scan."""
        read_bytes = 0
        for key in keys:
            try:
                entry, version = rows.read(key) or (None, "")
            except KvGossipError:
                return False  # the scan reports it
            read_bytes += stored_bytes(entry)
            if read_bytes > STEP_BYTES:
                return False
            if not self._replace_row(view_of(key, entry, version, wall_ms), wall_ms, items):
                return False
        fits_page = self._has_next_page or self._is_live.count(True) <= self._limit
        return fits_page and len(self._keys) <= ROWS_MAX and len(self.dots) <= DOTS_MAX

    def _replace_row(self, view: View, wall_ms: int, items: bytearray) -> bool:
        key, entry, is_live = view.key, view.entry, self._is_listed(view)
        index = bisect_left(self._keys, key)
        is_known = index < len(self._keys) and self._keys[index] == key
        if self._has_next_page and not (is_known and entry is not None and is_live == self._is_live[index]):
            return False  # the page would end elsewhere
        if not is_known:
            self._insert_row(index, key)
        self._is_live[index] = is_live
        self._expiries_ms[index] = self._next_expiry_ms(entry, wall_ms)
        dots, first_dot = view.dots(), self._offset_of(index, self._dot_counts)
        self.dots[first_dot : first_dot + self._dot_counts[index]] = dots
        self._dot_counts[index] = len(dots)
        sizes = self._item_sizes
        if sizes is not None and (sizes[index] or not self._has_next_page):
            assert self._encode_item is not None
            item = self._encode_item(view) + _SEPARATOR if is_live else b""
            offset = self._offset_of(index, sizes)
            items[offset : offset + sizes[index]] = item
            sizes[index] = len(item)
        if entry is None:
            self._remove_row(index)
        return True

    def _offset_of(self, index: int, sizes: array[int]) -> int:
        """Return the total size of the rows that the scan reads before the one at ``index``."""
        return sum(sizes[index + 1 :] if self._reverse else sizes[:index])

    def _insert_row(self, index: int, key: Key) -> None:
        self._keys.insert(index, key)
        self._key_bytes += ROW_BYTES + len(key)
        for column in (self._is_live, self._expiries_ms, self._dot_counts, self._item_sizes):
            if column is not None:
                column.insert(index, 0)

    def _remove_row(self, index: int) -> None:
        self._key_bytes -= ROW_BYTES + len(self._keys.pop(index))
        for column in (self._is_live, self._expiries_ms, self._dot_counts, self._item_sizes):
            if column is not None:
                del column[index]

    def _is_listed(self, view: View) -> bool:
        return view.value is not None and (not self._only_conflicts or len(view.siblings) > 1)

    def _next_expiry_ms(self, entry: Entry | None, wall_ms: int) -> int:
        """Return the first expiry time of a row after ``wall_ms``, and remember those that have passed."""
        next_ms = _NEVER
        for expires_ms in expiries(entry):
            if expires_ms > wall_ms:
                next_ms = min(next_ms, expires_ms)
            elif expires_ms > self._valid_from_ms:
                self._valid_from_ms = expires_ms
        return next_ms
