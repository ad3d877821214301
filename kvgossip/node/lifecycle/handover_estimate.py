"""Estimates, without asking any peer, how many writes would be lost if this node disappeared now.

Anti-entropy exchanges reveal each peer's *node clock*, the set of writes that it has committed. The estimate
compares this node's writes with those clocks: ``a.count_beyond(b)`` counts the writes in ``a`` but not in
``b``. The clocks may be old, so a leave (``graceful_leave.py``) relies on them only until a peer responds.

There are two estimates. Suppose that three live peers lack 0, 3 and 8 of this node's writes:

* The optimistic estimate is 0, because one peer has everything. That is good enough to start a leave, which
  will still ask that peer to confirm.
* The pessimistic estimate is 3. It is used when no peer has confirmed. The first peer may then be gone, so 0
  would wrongly tell the operator that the data is safe. The next best peer lacks 3.

The *expected* members are all that have not left, even if they are down. ``member.peer`` is an address.
"""

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address
from kvgossip.model.member import STOPPING
from kvgossip.node.membership.peer_registry import PeerRegistry
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.peer_clocks import PeerClocks


class HandoverEstimate:
    """Counts unreplicated writes from the clocks of earlier exchanges."""

    def __init__(self, peers: PeerRegistry, group_commit: GroupCommit, peer_clocks: PeerClocks) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._group_commit = group_commit
        self._peer_clocks = peer_clocks

    def count_optimistically(self, to_hand_over: NodeClock) -> int:
        """Count the writes in ``to_hand_over`` that the most up-to-date live peer lacks.

        Peers that are stopping do not count. If no live peer remains, use the pessimistic estimate.
        """
        if not self.knows_members():
            # The writes would have to go to the seeds.
            return self.count_pessimistically(to_hand_over, self.seeds())
        # A member announces its shutdown by gossiping ``STOPPING`` among its health problems (``troubles``).
        staying = [
            peer
            for peer in self._table.expected_members()
            if STOPPING not in peer.member.troubles and peer.member.peer != self._table.local_member.peer
        ]
        clocks = [self._peer_clocks.get(peer.member.peer) for peer in staying if peer.is_live]
        if clocks:
            return min(map(to_hand_over.count_beyond, clocks))
        return self.count_pessimistically(to_hand_over, [peer.member.peer for peer in staying])

    def count_pessimistically(self, to_hand_over: NodeClock, targets: list[Address]) -> int:
        """Estimate the unreplicated writes from the clocks that ``targets`` last reported in anti-entropy.

        The result is 0 only if every target has every write, because an up-to-date target may have left
        unnoticed since its last exchange. Otherwise, assume that the up-to-date targets are gone, and count
        what the best remaining one lacks.
        """
        clocks = self._peer_clocks
        missing_counts = (to_hand_over.count_beyond(clocks.get(address)) for address in targets)
        return min((count for count in missing_counts if count > 0), default=0)

    def count_all_pessimistically(self) -> int:
        """Return the pessimistic estimate for all committed writes and all expected members."""
        members = [peer.member.peer for peer in self._table.expected_members()]
        return self.count_pessimistically(self._group_commit.committed_clock, members)

    def knows_members(self) -> bool:
        """Return True if this node knows any member that is not evictable."""
        # An evictable member is down or gone, and this node has only heard of it from others.
        return not all(peer.is_evictable for peer in self._table.peers.values())

    def seeds(self) -> list[Address]:
        """Return the seeds, except this node and those known to be in another cluster (``foreign_nodes``)."""
        cluster_check, own_address = self._peers.cluster_check, self._table.local_member.peer
        return [
            seed
            for seed in cluster_check.seed_discovery.seeds
            if seed != own_address and not cluster_check.foreign_nodes.is_at(seed)
        ]
