"""Reads rows from a store as decoded entries.

An entry's *version* is the digest that clients see as an ETag. A touch is stored in the entry but must not
change the version, which is therefore computed from the encoding without the touch.
"""

from collections.abc import Sequence
from typing import Protocol

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.digest import entry_version
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.encoding.entries import decode_entry, encode_without_touch
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.ids import Key
from kvgossip.store.element_index import ElementIndex, ElementIndexes, StagedRows
from kvgossip.store.interface import StoredRow

type RowError = CorruptRowError | EncodingError
"""The errors for a row that the disk cannot read or that does not decode."""


class ReadableStore(Protocol):
    @property
    def digest_seed(self) -> int: ...

    def get(self, key: Key) -> bytes | None: ...

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]: ...

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[StoredRow]: ...


class RowReader:
    """Decodes the rows of one store. Its methods raise ``CorruptRowError`` for an unreadable row."""

    def __init__(
        self,
        store: ReadableStore,
        indexes: ElementIndexes | None = None,
        staged_rows: StagedRows | None = None,
    ) -> None:
        """``indexes`` list the live elements of large sets and maps, as of the last commit.

        If ``store`` includes staged rows, pass ``staged_rows``, so that index lookups take them into account.
        """
        self._store = store
        self._indexes = indexes
        self._staged_rows = staged_rows

    def get(self, key: Key) -> Entry | None:
        data = self._store.get(key)
        return None if data is None else decode_entry(key, data)

    def read(self, key: Key) -> tuple[Entry, str] | None:
        """Return an entry and its version, which is equal on all nodes that store the same entry."""
        data, seed = self._store.get(key), self._store.digest_seed
        if data is None:
            return None
        entry = decode_entry(key, data)
        # Byte 0 is the format and byte 1 has the flags. Only a counter or a flagged entry can contain a
        # touch.
        if data[0] == COUNTER_FORMAT or data[1] & TOUCH_FLAG:  # rare, and cheap to detect
            data = encode_without_touch(entry, data)
        return entry, entry_version(seed, key, data)

    def read_many(self, keys: Sequence[Key]) -> list[tuple[Entry, str] | RowError | None]:
        """Read several entries and versions in one batch. A key that fails yields its error.

        This is ``read``, inlined for speed. If the batch fails, the keys are reread one by one to find the
        corrupt ones.
        """
        seed = self._store.digest_seed
        results: list[tuple[Entry, str] | RowError | None] = [None] * len(keys)
        try:
            for index, data in enumerate(self._store.get_many(keys)):
                if data is None:
                    continue
                key = keys[index]
                entry = decode_entry(key, data)
                may_have_touch = data[0] == COUNTER_FORMAT or data[1] & TOUCH_FLAG
                untouched = encode_without_touch(entry, data) if may_have_touch else data
                results[index] = entry, entry_version(seed, key, untouched)
        except CorruptRowError, EncodingError:
            return [self._read_isolated(key) for key in keys]
        return results

    def _read_isolated(self, key: Key) -> tuple[Entry, str] | RowError | None:
        try:
            return self.read(key)
        except (CorruptRowError, EncodingError) as error:
            return error

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[tuple[Key, Entry, str]]:
        """Keys in order with their entries and versions, as ``Store.scan`` finds them."""
        seed = self._store.digest_seed
        results = []
        for key, data in self._store.scan(
            start, end, rows_max=rows_max, bytes_max=bytes_max, reverse=reverse
        ):
            entry = decode_entry(key, data)
            may_have_touch = data[0] == COUNTER_FORMAT or data[1] & TOUCH_FLAG
            untouched = encode_without_touch(entry, data) if may_have_touch else data
            results.append((key, entry, entry_version(seed, key, untouched)))
        return results

    def scan_bytes(
        self, start: Key, end: Key, *, rows_max: int, bytes_max: int
    ) -> Sequence[tuple[Key, bytes]]:
        """Like a forward ``scan``, but return the entries undecoded and without versions."""
        return self._store.scan(start, end, rows_max=rows_max, bytes_max=bytes_max)

    def element_index(self, position: Key, wall_ms: int, *, create: bool) -> ElementIndex | None:
        """Return an index of live elements that covers ``position`` (``store/element_index.py``)."""
        if self._indexes is None:
            return None
        return self._indexes.look_up(position, wall_ms, create, self._staged_rows)
