"""A view of the store that includes the staged rows, for transactions.

A point read prefers the staged row. A scan merges the committed rows with a sorted index of the staged keys,
which the first scan of each kind of key builds.
"""

from bisect import bisect_left
from collections.abc import Sequence

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Change
from kvgossip.store.element_index import ElementIndexes
from kvgossip.store.interface import Store, StoredRow


class StagedStore:
    """A readable store overlaid with the staged rows. Call ``track`` for each change staged later."""

    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self.get = group_commit.find
        self.find_entry = group_commit.find_entry
        self._store = store
        self._group_commit = group_commit
        self._sorted_keys: dict[int, list[Key]] = {}
        """The staged keys of each kind (a key's first byte) in order, once a scan has needed them."""

    @property
    def digest_seed(self) -> int:
        return self._group_commit.digest_seed  # a rehash may end while a transaction is suspended

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        return [*map(self._group_commit.find, keys)]

    def track(self, changes: Sequence[Change]) -> None:
        """Add the keys of ``changes`` to the sorted index of staged keys, so that later scans find them."""
        if not self._sorted_keys:
            return
        for change in changes:
            key = change.key
            index = self._sorted_keys.get(key[0])
            if index is None:
                continue
            # A write to an element may also change the row that holds the TTL of its set or map.
            affected_keys = (key, collection_of(key)) if is_element(key) else (key,)
            for affected_key in affected_keys:
                position = bisect_left(index, affected_key)
                if position == len(index) or index[position] != affected_key:
                    index.insert(position, affected_key)

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[StoredRow]:
        """Return the first rows of a range, merging a page of committed rows with the staged keys.

        Both lists are limited in length. Beyond the end of a truncated list, rows could be missing, so the
        result stops at ``until``, the key below which both lists are complete. An empty result means the end
        of the range, so if staged removals cancel a whole page, the scan continues with the next page.

        The signature is that of ``Store.scan``, but only forward scans with an ``end`` are supported.
        """
        assert end is not None
        assert not reverse, "no transaction scans backward"
        while True:
            committed = self._store.scan(start, end, rows_max=rows_max, bytes_max=bytes_max)
            until = _successor(committed[-1].key) if committed else end
            staged = self._staged_keys(start, until, rows_max)
            if not staged:
                return committed
            if len(staged) == rows_max:
                until = _successor(staged[-1])
            merged: dict[Key, bytes | None] = {key: data for key, data in committed if key < until}
            merged.update((key, self._group_commit.find(key)) for key in staged)
            rows = [StoredRow(key, data) for key, data in sorted(merged.items()) if data is not None]
            if rows or until == end:
                return rows[:rows_max]
            start = until

    def staged_rows(self, start: Key, end: Key, count_max: int) -> dict[Key, bytes | None]:
        """Return the first staged rows in a range, with None for a removal."""
        return {key: self._group_commit.find(key) for key in self._staged_keys(start, end, count_max)}

    def _staged_keys(self, start: Key, end: Key, count_max: int) -> list[Key]:
        """Return the first staged keys in a range, which must lie within one key kind."""
        kind = start[0]
        index = self._sorted_keys.get(kind)
        if index is None:
            index = sorted({key for key in self._group_commit.staged_keys() if key[0] == kind})
            self._sorted_keys[kind] = index
        first = bisect_left(index, start)
        stop = min(first + count_max, bisect_left(index, end))
        return index[first:stop]


class StagedRowReader(RowReader):
    """The rows of a transaction. It shares decoded entries with the writes that follow its reads."""

    def __init__(self, store: StagedStore, indexes: ElementIndexes) -> None:
        super().__init__(store, indexes, store.staged_rows)
        self._find_entry = store.find_entry

    def get(self, key: Key) -> Entry | None:
        return self._find_entry(key)[1]


def _successor(key: Key) -> Key:
    return Key(key + b"\0")
