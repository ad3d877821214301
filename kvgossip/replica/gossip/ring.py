"""The ring on which the members of a zone lie, and the arcs into which a node divides it.

Random contacts alone now and then miss a node. If each node that spreads a rumor also makes sure that its
successors have it, none is missed (Voulgaris and van Steen, "Hybrid Dissemination", 2007).

Arcs keep two nodes from pushing to the same peer. On the ring ABCDEFG with a fan-out of 2, A pushes to its
successor B and to a random peer, say E. The arc of B ends before E, and that of E before A. B then pushes to
C and D, and E to F and G. An arc ends at a point and not at a member, so the nodes need not agree on the
members.
"""

from collections.abc import Collection
from random import Random

from xxhash import xxh3_64_intdigest

from kvgossip.model.ids import Address

RING_SIZE = 1 << 64
SUCCESSOR_COUNT = 2
"""How many successors a node makes sure of. With two, one that does not gossip leaves no gap."""
SUCCESSOR_TIMEOUTS = 3
"""How long a rumor waits for successors, as a multiple of ``rumor_timeout_ms``."""
CUT_JITTER = 0.45
"""How far a random target may lie from the point that divides an arc evenly, as a fraction of one part."""


def ring_point(address: Address) -> int:
    """Place a member by a hash, because nodes with adjacent addresses tend to fail together."""
    return xxh3_64_intdigest(address.encode())


def in_ring_order(members: Collection[Address]) -> list[Address]:
    return sorted(members, key=lambda address: (ring_point(address), address))


def peers_after(local: Address, peers: Collection[Address]) -> list[Address]:
    """Return ``peers`` in ring order, starting with the successor of ``local``."""
    ordered = in_ring_order({local, *peers})
    position = ordered.index(local)
    return ordered[position + 1 :] + ordered[:position]


def is_in_arc(point: int, *, start: int, end: int) -> bool:
    """An arc excludes its end. One that ends at its start is the whole ring."""
    return (point - start) % RING_SIZE < ((end - start) % RING_SIZE or RING_SIZE)


def draw_cuts(rng: Random, *, peer_count: int, part_count: int) -> list[int]:
    """Divide the peers of an arc into at most ``part_count`` parts, and return the index of each first peer.

    The parts are of similar size, which keeps the number of hops near the logarithm of the zone's size.
    """
    if peer_count <= part_count:
        return list(range(peer_count))
    shares = [(part + rng.uniform(-CUT_JITTER, CUT_JITTER)) / part_count for part in range(1, part_count)]
    return sorted({0, *[round(share * peer_count) for share in shares]})
