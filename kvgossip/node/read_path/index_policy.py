"""Decides when a scan should ask for an index of a set or map.

An index is a cached, sorted list of the live elements (``store/element_index.py``). It costs memory, so it is
built only once a scan has read enough rows that the index would have avoided. For a listing, these are the
deleted and expired elements. For a count, they are all elements.
"""

from kvgossip.model.ids import Key, collection_of, is_element

INDEXED_ROWS_MIN = 32
"""A scan requests an index after reading this many avoidable rows of one set or map."""


class IndexPolicy:
    """Counts the avoidable rows of the set or map that one scan is currently reading."""

    def __init__(self) -> None:
        self._collection: Key | None = None
        self._avoidable_rows = 0

    def record_avoidable_rows(self, key: Key, row_count: int) -> None:
        """Count avoidable rows toward an index. The count restarts with each set or map."""
        if not is_element(key):
            return
        collection = collection_of(key)
        if collection != self._collection:
            self._collection, self._avoidable_rows = collection, 0
        self._avoidable_rows += row_count

    def wants_index(self, element: Key) -> bool:
        """Return True if the set or map of ``element`` is worth indexing."""
        return self._avoidable_rows >= INDEXED_ROWS_MIN and collection_of(element) == self._collection
