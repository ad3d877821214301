"""Decides whose identity survives when two clusters merge.

An identity is a cluster ID plus the hash seed of the cluster's Merkle trees (``digest_seed``).

Both nodes apply the same rule to what they announced in the handshake, so they agree without negotiating. The
node that is more committed to its cluster wins. From least to most committed:

1. It has no data.
2. ``LOOKING``: it has data, but one of its seed nodes has not responded yet.
3. ``ALONE``: it has data and no seed node left to wait for, but no peers either.
4. ``SETTLED``: it has found its cluster, normally by joining one with data or by gaining a peer in state 3.

In a tie, the older cluster wins. ``cluster_check.py`` makes the loser adopt the winner's identity.
"""

from typing import NamedTuple

from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.wire.messages import DiscoveryState

_NO_DATA_RANK = 0
"""Lower than every ``DiscoveryState``."""


class Contender(NamedTuple):
    """One side of a merge."""

    identity: ClusterIdentity
    discovery: DiscoveryState
    has_data: bool

    @property
    def is_settled(self) -> bool:
        return self.discovery is DiscoveryState.SETTLED

    @property
    def rank(self) -> int:
        return self.discovery if self.has_data else _NO_DATA_RANK

    def beats(self, other: "Contender") -> bool:
        if self.identity.id == other.identity.id:
            # One cluster can have two hash seeds, as after a restore. The lower one wins.
            return self.identity.digest_seed < other.identity.digest_seed
        if self.rank != other.rank:
            return self.rank > other.rank
        return is_older(self.identity, than=other.identity)


def is_older(identity: ClusterIdentity, *, than: ClusterIdentity) -> bool:
    return identity < than  # an ID starts with its creation time
