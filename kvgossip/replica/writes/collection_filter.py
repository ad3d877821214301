"""A Bloom filter of the names of sets and maps, which spares most Redis writes the search for one.

SET, for example, must delete a hash or set of the same name. Proving that there is none takes a seek per
type, and the two seeks would add half to the cost of the command.

The filter has false positives, but no false negatives: once it is complete, it has the name of every staged
or committed row of a collection, including tombstones and expiry rows. It has a fixed size and is not stored.

* The first lookup allocates it, so a node without Redis writes pays nothing.
* Each lookup adds a few committed collections, until all are added. Until then, nothing is ruled out.
* A new row is added when it is staged, whether it comes from a client or a peer.
* Nothing is removed, so rollbacks, failed commits and GC only leave false positives. Once those may have
  accumulated, the filter is built again.

With a million collections, about one lookup in nine is a false positive.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from kvgossip.errors import CorruptRowError
from kvgossip.model.digest import key_hash
from kvgossip.model.ids import COLLECTIONS, Key, Kind, element_bounds
from kvgossip.store.interface import Store

SIZE_BYTES = 2 << 20
"""Each byte has four slots, and each slot has a bit for a set and a bit for a map."""
REBUILD_BITS_MIN = 2_000_000
"""The filter is built again once this many bits are set, and twice as many as after the last build."""
STEP_ROWS = 8
STEP_BYTES = 16 << 10

_FIRST_KIND = int(Kind.SET)
_END = Key(bytes([Kind.MAP + 1]))
_KINDS_BY_BITS = ((), (Kind.SET,), (Kind.MAP,), (Kind.MAP, Kind.SET))


class CollectionFilter:
    def __init__(self, store: Store, staged_keys: Callable[[], Iterable[Key]]) -> None:
        self._store = store
        self._staged_keys = staged_keys
        self._bits = bytearray()
        self._position: Key | None = None
        """The first committed row that may be missing from the filter, or None if it is complete."""
        self._set_bit_count = 0
        self._rebuild_at_count = 0

    def possible_kinds(self, name: bytes) -> Sequence[Kind]:
        """Return the kinds of collection that may have a row with this stored name, a map before a set."""
        if self._position is not None or self._set_bit_count >= self._rebuild_at_count:
            self._build_some()
            if self._position is not None:
                return _KINDS_BY_BITS[-1]
        slot = key_hash(0, Key(name))
        return _KINDS_BY_BITS[self._bits[(slot >> 3) % SIZE_BYTES] >> (slot & 6) & 3]

    def add(self, key: Key) -> None:
        """Record a row of a set or map: an element, or the expiry row."""
        if self._bits:
            slot = key_hash(0, Key(key[1:].partition(b"\0")[0]))
            index, bit = (slot >> 3) % SIZE_BYTES, 1 << ((slot & 6) + key[0] - _FIRST_KIND)
            if not self._bits[index] & bit:
                self._bits[index] |= bit
                self._set_bit_count += 1

    def _build_some(self) -> None:
        if self._position is None:
            self._bits, self._set_bit_count = bytearray(SIZE_BYTES), 0
            self._position = Key(bytes([_FIRST_KIND]))
            for key in self._staged_keys():
                if key[0] in COLLECTIONS:
                    self.add(key)
        # An unreadable row keeps the filter incomplete, but must not fail a write to another key.
        with suppress(CorruptRowError):
            rows = self._store.scan(self._position, _END, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
            for key, _ in rows:
                self.add(key)
            if rows:  # skip the other elements of the last collection
                _, self._position = element_bounds(Key(rows[-1].key.partition(b"\0")[0]))
            else:
                self._position = None
                self._rebuild_at_count = max(2 * self._set_bit_count, REBUILD_BITS_MIN)
