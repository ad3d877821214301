"""Remembers where searches for a live element ended, so that emptying a set takes linear time.

Removing the last element of a set or map clears its TTL, so each removal from a collection with a TTL
searches for a remaining element. Starting at the beginning would reread all earlier tombstones. Instead, each
search starts where the last one in the same set or map ended
(``node/write_path/datatypes/collection_lookup.py``). The positions are only hints, and every search reads the
rows again.
"""

from kvgossip.model.ids import Key

POSITIONS_MAX = 1_024


class ScanHints:
    """Where recent searches ended, and how many rows they have read in the present millisecond."""

    def __init__(self) -> None:
        self._positions: dict[Key, Key] = {}
        self._spent_at_ms = 0
        self._spent = 0

    def find_position(self, collection: Key) -> Key | None:
        return self._positions.get(collection)

    def record_position(self, collection: Key, element: Key) -> None:
        self._positions[collection] = element
        if len(self._positions) > POSITIONS_MAX:
            del self._positions[next(iter(self._positions))]

    def spend(self, cost: int, now_ms: int) -> int:
        """Add ``cost`` to the total for ``now_ms`` and return it. A request uses a single ``now_ms``.

        ``cost`` is measured in rows read. The total restarts whenever ``now_ms`` changes, so it approximates
        the work of one request, which the caller compares with its scan budget.
        """
        self._spent = cost + (self._spent if now_ms == self._spent_at_ms else 0)
        self._spent_at_ms = now_ms
        return self._spent
