"""The sorted keys of the live elements of one set or map, cached for counts and scans (``element_index.py``).

An element that has not been deleted can expire in two ways:

* With its whole set or map, which hides all writes whose timestamp is below a *cutoff*.
* By a TTL of its own. The caller polls ``first_expired``, and passes that element's row to ``update`` again.

Expired elements are forgotten. If the cutoff changes or the wall clock steps back, the list may therefore be
wrong (``is_valid_for``), and the caller builds a new one.
"""

from collections.abc import Sequence

from sortedcontainers import SortedList

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.mv_registers import peek_sibling
from kvgossip.model.ids import Key

_INDEX_BYTES = 2_048
_KEY_OVERHEAD_BYTES = 56
_TTL_OVERHEAD_BYTES = 160


class LiveKeys:
    def __init__(self, cutoff: Stamp) -> None:
        self.keys: SortedList[Key] = SortedList()
        self.memory_bytes = _INDEX_BYTES
        self.has_counters = False
        """True if any row was a counter, whether live or not."""

        # The expiry of the whole set or map:
        self._cutoff = cutoff
        self._latest_stamp = STAMP_ZERO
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

    def clear_if_all_expired(self, cutoff: Stamp) -> None:
        """Adopt a later ``cutoff`` if it hides every element, which saves rebuilding an empty list."""
        has_all_expired = cutoff > max(self._cutoff, self._latest_stamp)
        if has_all_expired:
            self._cutoff = cutoff
            self.keys.clear()
            self._expires_ms.clear()
            self._expiry_queue.clear()
            self.memory_bytes = _INDEX_BYTES

    def is_valid_for(self, cutoff: Stamp, wall_ms: int) -> bool:
        """Return False if the list must be rebuilt for a reader with this cutoff and time."""
        return cutoff == self._cutoff and wall_ms >= self.valid_from_ms

    def update(self, key: Key, data: bytes | None, wall_ms: int) -> Sequence[Dot]:
        """Add or remove an element according to its encoded row. Return the IDs of the writes in that row."""
        self._discard(key)
        if data is None:
            return ()
        sibling = peek_sibling(data)
        if sibling is not None:  # a single write without a TTL needs no decoding
            dot, stamp, has_value = sibling
            if has_value and stamp >= self._cutoff:
                self._latest_stamp = max(self._latest_stamp, stamp)
                self._add(key, expires_ms=0)
            return (dot,)
        entry = decode_entry(key, data)
        assert not isinstance(entry, CollectionExpiry)
        self.has_counters |= isinstance(entry, CounterEntry)
        value = visible_value(entry, wall_ms, cutoff=self._cutoff)
        if value is not None:
            self._latest_stamp = max(self._latest_stamp, entry.last_stamp)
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
