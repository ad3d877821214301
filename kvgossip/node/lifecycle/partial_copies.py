"""Lets a bootstrap finish when no complete copy of the data is left in the cluster.

Suppose that B and C are copying from A, the only node with all the data, and A loses its disk. B and C would
wait forever for a complete peer. Instead, each syncs with the other, and they accept the union of their
partial copies as complete.

That is safe only once no node can have more, including nodes that are unreachable now. So this node waits:

    for                                  until
    the *introducer*, the peer that      it is removed from the cluster, returns with a new disk,
      said that the cluster has data       or is live and may have joined after this node
    a non-member that announced data     it becomes a member
    each member                          it is removed or replaced, or is known to be empty or bootstrapping
    after a restart: each seed           it has responded, or is a member
    after a restart: a complete peer     none has been reachable for 30 seconds

Then ``copy_progress.py`` calls ``record_sync`` for each sync, and finishes when no peer is left to sync
with. If a reason to wait reappears, it calls ``discard_syncs`` and starts over.
"""

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.lifecycle.bootstrap_peers import BootstrapPeers, reports_complete
from kvgossip.node.lifecycle.source_wait import SourceWait
from kvgossip.node.membership.introducer import Introducer
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.protocol.swim.tracked_member import TrackedMember


class PartialCopies:
    """Checks where a complete copy may still be, and tracks which partial copies this node has merged."""

    def __init__(
        self,
        table: MemberTable,
        discovery: SeedDiscovery,
        peers: BootstrapPeers,
        source_wait: SourceWait,
        *,
        is_resumed: bool,
    ) -> None:
        self._table = table
        self._discovery = discovery
        self._peers = peers
        self._source_wait = source_wait
        """Times out when no peer with a complete copy has been reachable for 30 seconds."""
        self._is_resumed = is_resumed
        """True if the copy began before a restart."""
        self._synced: set[ReplicaId] = set()
        """The peers that this node has synced with since it became clear that no complete copy exists."""

    # -- where a complete copy may be

    def may_any_node_have_all_data(self, introducer: Introducer | None) -> bool:
        """Return True if any node, even an unreachable one, may have all the data."""
        if introducer and self._may_introducer_have_data(introducer):
            return True
        if self._is_resumed and self._may_have_unrecorded_introducer():
            return True
        if self._peers.has_non_member_with_data():
            return True
        live_addresses = self._peers.live_addresses()
        return any(self._may_have_all_data(peer, live_addresses) for peer in self._peers.other_members())

    def _may_introducer_have_data(self, introducer: Introducer) -> bool:
        """Return True if this node should wait for the introducer.

        The introducer has the data or knows who does, so it is normally awaited until it is gone for good.
        """
        peer = self._table.peers.get(introducer.replica)
        # Wait for a live introducer only if it was in the cluster before this node.
        # Otherwise each may have introduced the other, and the two would wait for each other forever.
        if peer is not None and peer.is_live and not introducer.joined_first:
            return False
        is_removed_from_cluster = peer is not None and peer.is_forgotten
        replica_now = self._peers.replica_at(introducer.address)
        is_replaced = replica_now is not None and replica_now != introducer.replica
        return not (is_removed_from_cluster or is_replaced)

    def _may_have_unrecorded_introducer(self) -> bool:
        """Return True if this restarted node should wait for a peer that may have been its introducer.

        Releases up to 0.4.0 did not store the introducer. The check runs after every restart, whichever
        release began the copy.
        """
        known = {self._table.local_member.peer, *self._peers.hellos, *self._peers.member_addresses()}
        if self._discovery.seeds_other_than(known):
            return True  # it may have been this silent seed
        # It may have been a member that is still copying. This wait is limited, because restarted nodes would
        # otherwise wait for each other forever.
        return not self._source_wait.has_timed_out

    def _may_have_all_data(self, peer: TrackedMember, live_addresses: set[Address]) -> bool:
        # Rule out a member that was removed from the cluster, or that announces its own bootstrap.
        if peer.is_forgotten or not reports_complete(peer):
            return False
        if peer.is_live:
            return not self._peers.is_known_empty(peer)
        # An unreachable member may return with its data, unless a live member has taken its address.
        return peer.member.peer not in live_addresses

    # -- merging the partial copies

    def record_sync(self, address: Address) -> None:
        replica = self._peers.replica_at(address)
        if replica is not None:
            self._synced.add(replica)

    def discard_syncs(self) -> None:
        self._synced.clear()

    def handle_bootstrap_finished(self) -> None:
        self._is_resumed = False
        self._synced.clear()

    def unsynced_peers(self) -> list[Address]:
        """Return the live peers still to sync with: those that are copying and otherwise healthy."""
        # ``member.peer`` is a member's address, and ``troubles`` lists the problems that it reports.
        return [
            peer.member.peer
            for peer in self._table.live()
            if peer.member.troubles == (DATA_INCOMPLETE,) and peer.member.replica not in self._synced
        ]
