"""Records which peers a bootstrapping node has met, and which of them have data.

A new node copies its cluster's data before it serves clients (``bootstrap.py``). It learns about each peer in
two ways:

* The peer's Hello (the handshake message) says which cluster it is in, and whether that cluster has data.
* The peer's gossiped member record says whether it is *complete*, that is, not bootstrapping itself.

For example, B and C start empty, so B's Hello to C announces no data. B's member record then shows that it is
copying from another node, and later that it is complete. C now knows that B has data, without a new Hello.
"""

from collections.abc import Sequence

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE, STARTING
from kvgossip.node.membership.cluster_check import ClusterCheck
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.protocol.swim.tracked_member import TrackedMember
from kvgossip.wire.messages import Hello

BOOTSTRAP_PROBLEMS = frozenset({STARTING, DATA_INCOMPLETE})
"""The health problems (``Member.troubles``) by which a node announces that it is bootstrapping."""


def reports_complete(peer: TrackedMember) -> bool:
    """Return True if the member record of ``peer``, which may be out of date, shows no bootstrap."""
    return BOOTSTRAP_PROBLEMS.isdisjoint(peer.member.troubles)


class BootstrapPeers:
    """What this node has learned about its peers' copies during its own bootstrap."""

    def __init__(self, table: MemberTable, cluster_check: ClusterCheck, scheduler: ExchangeScheduler) -> None:
        self._table = table
        self._cluster_check = cluster_check
        self._scheduler = scheduler
        self.hellos: dict[Address, Hello] = {}
        """The latest Hello of each peer. Empty until this node has met a peer."""
        self._with_data: set[Address] = set()
        """The peers whose Hello announced data, or that have finished copying since."""
        self._copying: set[Address] = set()
        """The peers that were copying when they were last checked."""
        self._synced_without_rows: set[Address] = set()
        """The peers that announced data, but with which a full sync left this node empty."""

    # -- which peers exist

    def live_addresses(self) -> set[Address]:
        # ``member.peer`` is the address of a member.
        return {peer.member.peer for peer in self._table.live()}

    def member_addresses(self) -> set[Address]:
        return {peer.member.peer for peer in self._table.peers.values()}

    def other_members(self) -> list[TrackedMember]:
        """Return all members except earlier replicas at this node's own address."""
        own_address = self._table.local_member.peer
        return [peer for peer in self._table.peers.values() if peer.member.peer != own_address]

    def may_another_node_exist(self) -> bool:
        """Return True if a Hello, a member or a seed suggests that there is another node."""
        return bool(self.hellos) or bool(self.other_members()) or self.has_seeds()

    def has_seeds(self) -> bool:
        """Return True if a seed or the target of a ``join`` may lead to another node."""
        return self.has_remote_address(self._cluster_check.contact_addresses)

    def has_remote_address(self, addresses: Sequence[Address]) -> bool:
        own_address = self._table.local_member.peer
        return any(address != own_address for address in addresses)

    def replica_at(self, address: Address) -> ReplicaId | None:
        """Return the replica ID in the last Hello from ``address``. A peer with a new disk has a new ID."""
        hello = self.hellos.get(address)
        return None if hello is None else hello.sender.replica

    def has_same_cluster_id(self, address: Address) -> bool:
        hello = self.hellos.get(address)
        return hello is not None and hello.cluster == self._cluster_check.local_cluster.identity.id

    def has_hello_from(self, peer: TrackedMember) -> bool:
        return self.replica_at(peer.member.peer) == peer.member.replica

    # -- which peers have data

    def has_data(self, address: Address) -> bool:
        return address in self._with_data

    def is_known_empty(self, peer: TrackedMember) -> bool:
        return self.has_hello_from(peer) and not self.has_data(peer.member.peer)

    def has_non_member_with_data(self) -> bool:
        """Return True if a peer has announced data in its Hello, and its member record has not arrived."""
        return bool(self._with_data - self.member_addresses())

    def record_hello(self, sender: Address, hello: Hello) -> None:
        self.hellos[sender] = hello
        if hello.has_data:
            self._with_data.add(sender)

    def assume_live_peers_have_data(self) -> None:
        self._with_data.update(self.live_addresses())

    def record_complete(self, address: Address) -> None:
        """Record that a peer is complete. If it was copying before, it has data, whatever its Hello said."""
        if address in self._copying:
            self._copying.remove(address)
            self._with_data.add(address)

    def handle_bootstrap_finished(self) -> None:
        self.hellos.clear()
        self._with_data.clear()
        self._copying.clear()

    # -- a cluster that announces data, but has no rows

    def is_cluster_confirmed_empty(self) -> bool:
        """Return True if syncs with all live peers that announced data have brought no rows.

        One such sync has two explanations. Either all keys were deleted and GC has removed their tombstones,
        or the cluster's first write has not reached that peer yet. Syncing with all rules out the second.
        Peers that are copying are exempt, because they would in turn wait for this node.
        """
        required = (self._with_data & self.live_addresses()) - self._copying
        return required <= self._synced_without_rows

    def record_sync_without_rows(self, address: Address) -> None:
        self._synced_without_rows.add(address)

    def record_copying(self, address: Address, now_ms: int) -> None:
        if address in self._copying:
            return
        self._copying.add(address)
        # This peer is now exempt, so the cluster may be confirmed empty. The bootstrap checks that only after
        # a sync, so repeat the earlier ones.
        for synced in sorted(self._synced_without_rows):
            self._scheduler.request(synced, now_ms)

    def handle_cluster_changed(self) -> None:
        """Discount the syncs so far, because they took place in this node's former cluster."""
        self._synced_without_rows.clear()
