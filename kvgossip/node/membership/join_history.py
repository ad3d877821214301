"""Tells the bootstrap that this node has joined a cluster whose data it must now copy.

Every new node creates its own cluster ID. It *joins* when it replaces that ID with the ID of a cluster that
has data. The peer from which it takes the ID is its *introducer*. A node is *settled* once it has found its
cluster: it has joined one, or it has data and peers and has heard from all of its seeds.

If the introducer is still copying too, this node waits for it to finish, provided that the introducer was in
the cluster first (``joined_first``). It was, unless this node is returning to an ID that it had before. That
can happen because in a merge a settled node's ID beats an unsettled node's, whereas between settled nodes the
older ID wins. Suppose that X is older than Y:

1. A has data under the ID X, but is unsettled because one of its seeds is silent.
2. B joins X, which settles it, and starts to copy. It waits for its introducer A.
3. A's seed responds, and is settled on Y. So A joins Y, settles, and notes ``former_id = X``.
4. A and B meet again. Both are settled now, so X wins. A joins X, with B as its introducer.

Both are now copying, and if A waited for B, they would deadlock. But A recognizes X as its ``former_id``,
records ``joined_first=False``, and does not wait for B to finish.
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

        One ID is enough. Every later join leads to an older ID, so A can never return to Y.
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
        """Return True if this node was probably in use before the join, and not just started for it."""
        if not self._discovery.has_ever_had_data:
            return False
        # Data alone proves little, because a new node may accept a few writes before it finds its cluster.
        # Such a node is unsettled, and has the younger ID. A long-running single node is unsettled too, for
        # lack of peers, so an older ID also counts.
        return self._discovery.is_settled or is_older(old, than=new)
