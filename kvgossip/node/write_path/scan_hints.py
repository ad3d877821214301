"""What the searches for a live element remember, so that many removals from one set take linear time.

A search begins where the last one in the same set or map ended (``node/write_path/collection_expiry.py``). Positions are only
hints: each search reads the rows again.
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
        """Add to the cost of all searches at ``now_ms``, and return that. One request has one such time."""
        self._spent = cost + (self._spent if now_ms == self._spent_at_ms else 0)
        self._spent_at_ms = now_ms
        return self._spent
