"""Where recent searches for a live element ended, so that emptying a set takes linear time.

Removing the last element of a collection clears its TTL, so each removal from one with a TTL searches for
a remaining element (``datatypes/key_state.py``). Starting at the beginning would reread all earlier
tombstones. The positions are only hints, and every search reads the rows again.
"""

from kvgossip.model.ids import Key

POSITIONS_MAX = 1_024


class ScanHints:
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
        """Add ``cost``, in rows read, to the total for ``now_ms`` and return that total.

        A request uses a single ``now_ms``, so the total approximates the work of one request.
        """
        self._spent = cost + (self._spent if now_ms == self._spent_at_ms else 0)
        self._spent_at_ms = now_ms
        return self._spent
