"""A set of replica IDs that supports random selection in constant time.

Invariant: ``_index`` maps each replica to its position in ``_order``. Removal moves the last element into the
gap, so the order is determined by the sequence of operations alone.
"""

from collections.abc import Sequence

from kvgossip.model.ids import ReplicaId


class ReplicaPool:
    """An indexable set with constant-time insertion, removal and lookup."""

    __slots__ = ("_index", "_order")

    def __init__(self) -> None:
        self._order: list[ReplicaId] = []
        self._index: dict[ReplicaId, int] = {}

    @property
    def order(self) -> Sequence[ReplicaId]:
        """A live view of all replicas, for random selection."""
        return self._order

    def __len__(self) -> int:
        return len(self._order)

    def __contains__(self, replica: ReplicaId) -> bool:
        return replica in self._index

    def add(self, replica: ReplicaId) -> None:
        if replica not in self._index:
            self._index[replica] = len(self._order)
            self._order.append(replica)

    def discard(self, replica: ReplicaId) -> None:
        index = self._index.pop(replica, None)
        if index is None:
            return
        last = self._order.pop()
        if last != replica:
            self._order[index] = last
            self._index[last] = index
