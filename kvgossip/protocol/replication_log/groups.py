"""Splits a zone into groups, so that a write reaches all its members in two hops without overloading one.

The members are ordered by a hash of their address, and cut into about as many groups as each has members.
Every node computes the same groups from the same members, so no group is ever named in a message.

For example, nine members form the groups ABC, DEF and GHI. B sends its writes to A and C, and to the relays E
and H, which pass them on to D and F, and to G and I. C uses F and I as its relays, so that the work is
shared. No node sends a write to more than four peers.

The groups also give each node the successors of its rumors (``gossip/ring.py``): the next members of its own
group, and one member of the next group.
"""

from collections.abc import Collection
from itertools import pairwise
from math import ceil, sqrt

from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.ring import Successors, in_ring_order

Groups = list[list[Address]]


def split_into_groups(members: Collection[Address], fanout_max: int) -> Groups | None:
    """Return the groups of a zone, or None if a writer would have to send to more than ``fanout_max`` peers.

    ``members`` includes this node. The result is a single group if the writer can reach all others itself.
    """
    count = len(members)
    group_count = 1 if count - 1 <= fanout_max else round(sqrt(count))
    if (ceil(count / group_count) - 1) + (group_count - 1) > fanout_max:
        return None
    ordered = in_ring_order(members)
    bounds = [index * count // group_count for index in range(group_count + 1)]
    return [ordered[start:end] for start, end in pairwise(bounds)]


def successors_of(local: Address, groups: Groups) -> Successors:
    own_index = next(index for index, group in enumerate(groups) if local in group)
    own_group, *other_groups = (*groups[own_index:], *groups[:own_index])
    position = own_group.index(local)
    # Consecutive ranks spread the writers evenly over the members of each group.
    rank = sum(map(len, groups[:own_index])) + position
    return Successors(_rotated(own_group, position)[1:], [_rotated(group, rank) for group in other_groups])


def _rotated(group: list[Address], offset: int) -> list[Address]:
    offset %= len(group)
    return group[offset:] + group[:offset]
