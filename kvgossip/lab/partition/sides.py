"""The shape of a partition: which nodes are on which side, and in which directions messages are dropped.

In a *one-way* partition, only the messages from an earlier side to a later one are dropped, so the first side
can receive but not send. A connection needs both directions, so the other messages arrive only until it times
out.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, pairwise


@dataclass(frozen=True)
class Sides:
    """``groups`` has the indexes of the nodes on each of two or more sides."""

    groups: Sequence[Sequence[int]]
    is_one_way: bool = False

    @classmethod
    def separating(cls, side: Collection[int], node_count: int, *, is_one_way: bool = False) -> Sides:
        """Put the nodes in ``side`` on the first side, and all others on the second."""
        return cls((sorted(side), [node for node in range(node_count) if node not in side]), is_one_way)

    @cached_property
    def side_of(self) -> dict[int, int]:
        return {node: side for side, group in enumerate(self.groups) for node in group}

    @property
    def sizes(self) -> tuple[int, ...]:
        return tuple(map(len, self.groups))

    def drops(self, *, source: int, target: int) -> bool:
        """Return whether the partition drops the messages from one node to another."""
        sending, receiving = self.side_of[source], self.side_of[target]
        return sending < receiving if self.is_one_way else sending != receiving

    def zone_of(self, node: int) -> str:
        """The zone of a node, if each side is a zone."""
        return f"side{self.side_of[node] + 1}"


@dataclass(frozen=True, slots=True)
class Split:
    """The partition that the user asks for. Without ``sizes``, a cluster is cut in half."""

    sizes: tuple[int, ...] = ()
    is_one_way: bool = False

    def sides(self, node_count: int) -> Sides:
        """Fill the sides with the nodes in their order."""
        sizes = self.sizes or (node_count // 2, node_count - node_count // 2)
        assert sum(sizes) == node_count
        return Sides([range(*ends) for ends in pairwise(accumulate(sizes, initial=0))], self.is_one_way)


def format_sizes(sizes: Sequence[int]) -> str:
    return "+".join(map(str, sizes))
