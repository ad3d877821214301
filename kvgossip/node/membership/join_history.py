"""Tells the bootstrap that this node has joined a cluster whose data it must now copy.

Every new node creates its own cluster ID. It *joins* when it replaces that ID with the ID of a cluster that
has data. The peer from which it takes the ID is its *introducer*. A node is *settled* once it has found its
cluster: it has joined one, or it has data and peers and has heard from all of its seeds.

If the introducer is still copying too, this node waits for it to finish. That is safe only if the introducer
was in the cluster first, because otherwise each could wait for the other. It normally was, unless this node
is returning to an ID that it had before:

1. B takes the ID X from A. Neither has settled.
2. A joins a settled cluster with the younger ID Y. Meanwhile B gains data, and settles on X.
3. The two clusters merge. Between settled nodes the older ID wins, so B introduces A to X.
"""

from typing import NamedTuple

from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.node.membership.identity_precedence import is_older
from kvgossip.node.membership.introducer import Introducer
from kvgossip.node.membership.seed_discovery import SeedDiscovery


class Join(NamedTuple):
    introducer: Introducer
    was_established: bool
    """True if clients probably rely on this node already, so that it should keep serving while it copies."""


class JoinHistory:
    def __init__(self, discovery: SeedDiscovery, former_id: bytes | None) -> None:
        self._discovery = discovery
        self.former_id = former_id
        """The ID that this node gave up in the join that settled it (X in the example).

        A settled node moves only to older IDs, so it cannot return to any ID that it gives up later.
        """
        self.unhandled: Join | None = None
        """The last join, until the bootstrap takes it."""
        self.has_joined_since_startup = False

    def record(self, introducer: Introducer, *, old: ClusterIdentity, new: ClusterIdentity) -> None:
        """Record a join. Call this before the join settles the node."""
        is_returning = new.id == self.former_id
        introducer = introducer._replace(joined_first=not is_returning)
        self.unhandled = Join(introducer, self._is_established(old=old, new=new))
        self.has_joined_since_startup = True
        if not self._discovery.is_settled:
            self.former_id = old.id

    def take_unhandled(self) -> Join:
        join, self.unhandled = self.unhandled, None
        assert join is not None
        return join

    def _is_established(self, *, old: ClusterIdentity, new: ClusterIdentity) -> bool:
        if not self._discovery.has_ever_had_data:
            return False
        # Even a node that was just started to extend a cluster may have accepted some writes. But such a
        # node is unsettled, and its ID is younger than that cluster's.
        return self._discovery.is_settled or is_older(old, than=new)
