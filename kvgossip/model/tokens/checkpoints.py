"""Checkpoints: node clocks that a node remembers, so that a watch token can name one instead of listing it.

A token lists the writers that have written since a frontier. While a member is down no frontier is agreed,
and the list grows with every node that comes and goes. A token that would become too long names a checkpoint
instead, and lists only what was written since.

A checkpoint is named by the hash of its clock. The node that took it knows it, and so does any node that
holds exactly the same writes. At every other node the watch restarts with a ``reset``.
"""

from collections.abc import Iterator

from xxhash import xxh3_64_intdigest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock

CHECKPOINTS_MAX = 32
"""How many a node keeps. The one that was used least recently is dropped first."""
UNKNOWN_CHECKPOINT = -1
"""A name that no checkpoint has."""


class Checkpoints:
    """The checkpoints of one node since its start. Their names are negative, unlike those of frontiers."""

    def __init__(self) -> None:
        self._clocks: dict[int, NodeClock] = {}

    def __iter__(self) -> Iterator[tuple[int, NodeClock]]:
        """Names and clocks, the most recently used first."""
        return iter(list(reversed(self._clocks.items())))

    def add(self, clock: NodeClock) -> int:
        """Remember ``clock``, and return its name."""
        checkpoint_id = _id_of(clock)
        self._clocks[checkpoint_id] = clock
        self.mark_used(checkpoint_id)
        if len(self._clocks) > CHECKPOINTS_MAX:
            del self._clocks[next(iter(self._clocks))]
        return checkpoint_id

    def mark_used(self, checkpoint_id: int) -> None:
        self._clocks[checkpoint_id] = self._clocks.pop(checkpoint_id)

    def find(self, checkpoint_id: int, current: NodeClock) -> NodeClock | None:
        """The clock with this name, among the checkpoints and the node's ``present`` clock."""
        if checkpoint_id not in self._clocks and checkpoint_id == _id_of(current):
            self.add(current)
        return self._clocks.get(checkpoint_id)


def _id_of(clock: NodeClock) -> int:
    return UNKNOWN_CHECKPOINT - 1 - (xxh3_64_intdigest(encode_clock(clock)) >> 2)
