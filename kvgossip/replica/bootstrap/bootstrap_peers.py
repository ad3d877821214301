"""What a bootstrapping node knows about its peers.

If a sync with a peer that is still copying ended the bootstrap, this node would mistake part of the data
for all of it. So a sync *counts* only if ``was_complete_at`` agrees. Looking at the peer's member record
when the sync ends is not enough. Suppose that B copies from time 1000 to 5000:

1. The record may be too new. A sync that covers what B had at 4000 must not count, even if it ends at
   6000::

       time   B's record shows   B is                  syncs that count
       0      no bootstrap       assumed complete      all
       1000   a bootstrap        in doubt              none
       5000   no bootstrap       complete since 5000   those from 5000 on

2. The record may be too old, because gossip takes time. If B's Hello reveals the bootstrap first, that
   also puts B in doubt.
3. Just after a restart or a join, this node has to expect old records. While B is in ``awaited_records``,
   no sync with it counts in any state.

When a doubt or that wait ends, new syncs are requested in place of those that did not count.
"""

from collections.abc import Callable, Iterable
from math import inf

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE, STARTING
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.wire.messages import Hello

BOOTSTRAP_PROBLEMS = frozenset({STARTING, DATA_INCOMPLETE})
DISCOVERY_MS = 1_000
"""The time allowed for a Hello or a member record to arrive, and the interval between repeated Hellos."""
SOURCE_TIMEOUT_MS = 30_000
"""How long a node waits for a source, which may be lost, before it names the remedy."""


def reports_complete(peer: TrackedMember) -> bool:
    """Return True if the member record of ``peer``, which may be out of date, shows no bootstrap."""
    return BOOTSTRAP_PROBLEMS.isdisjoint(peer.member.health_problems)


def awaits_data(hello: Hello) -> bool:
    """Return True if the sender knows of data but has none, as when its seed must be upgraded first."""
    return hello.incomplete_version > 0 and not hello.has_data


class BootstrapPeers:
    """The peers that this node has met during its bootstrap, and which of them have data or are complete.

    A peer can gain data without a new Hello. If B's Hello announces none, but its member record then shows a
    copy in progress and later its end, B has data.
    """

    def __init__(
        self,
        table: MemberTable,
        cluster_check: ClusterCheck,
        scheduler: ExchangeScheduler,
        *,
        has_rows: bool,
        is_local_incomplete: Callable[[], bool],
        is_local_serving: Callable[[], bool],
    ) -> None:
        self._table = table
        self._cluster_check = cluster_check
        self._scheduler = scheduler
        self._is_local_incomplete = is_local_incomplete
        """Returns True while this node is copying, or catching up after a restore or a loss of rows."""
        self._is_local_serving = is_local_serving
        """Returns True while this node serves provisionally, having found nothing to copy so far."""
        self.had_rows_before_peers = has_rows
        """True if this node already had rows of its own before it met any peer."""
        self.hellos: dict[Address, Hello] = {}
        """The latest Hello from each address. Empty until this node has met a peer."""
        self._with_data: set[Address] = set()
        """The peers whose Hello announced data, or that have finished copying since."""
        self._copying: set[Address] = set()
        """The peers that were copying when they were last checked."""
        self._synced_without_rows: set[Address] = set()
        """The peers that announced data, but with which a full sync left this node empty."""
        self._complete_since_ms: dict[Address, float] = {}
        """When each peer became complete, or infinity while it is in doubt. Others are assumed complete."""
        self.has_source = False
        self.has_bootstrapping_peer = False
        """True while the member record of a live peer shows a bootstrap."""
        self.awaited_records: frozenset[Address] = frozenset()
        """The peers whose member records may be out of date until ``records_due_ms``."""
        self.records_due_ms = 0

    # -- which peers exist

    def live_addresses(self) -> set[Address]:
        return {peer.member.peer for peer in self._table.live()}

    def member_addresses(self) -> set[Address]:
        return {peer.member.peer for peer in self._table.peers.values()}

    def other_members(self) -> list[TrackedMember]:
        """Return all members except earlier replicas at this node's own address."""
        own_address = self._table.local_member.peer
        return [peer for peer in self._table.peers.values() if peer.member.peer != own_address]

    def counted_members(self) -> list[TrackedMember]:
        """Return the other members that may still return with data, however long they have been down."""
        return [peer for peer in self.other_members() if peer.claim.is_counted]

    def may_another_node_exist(self) -> bool:
        """Return True if a Hello, a member or a seed suggests that there is another node."""
        return bool(self.hellos) or bool(self.other_members()) or self.has_seeds()

    def has_seeds(self) -> bool:
        """Return True if a seed or the target of a ``join`` may lead to another node."""
        return self._cluster_check.may_find_peers

    def has_outdated_seed(self) -> bool:
        return self._cluster_check.has_outdated_contact

    def replica_at(self, address: Address) -> ReplicaId | None:
        """Return the replica ID in the last Hello from ``address``. A peer with a new disk has a new ID."""
        hello = self.hellos.get(address)
        return None if hello is None else hello.sender.replica

    def has_same_cluster_id(self, address: Address) -> bool:
        hello = self.hellos.get(address)
        return hello is not None and hello.cluster == self._cluster_check.local_cluster.identity.id

    def has_hello_from(self, peer: TrackedMember) -> bool:
        return self.replica_at(peer.member.peer) == peer.member.replica

    def current_hellos(self) -> dict[Address, Hello]:
        """Return ``hellos`` without the duplicates of a member that has changed its address."""
        return {address: hello for address, hello in self.hellos.items() if not self._is_vacated(address)}

    def _is_vacated(self, address: Address) -> bool:
        hello = self.hellos.get(address)
        peer = None if hello is None else self._table.peers.get(hello.sender.replica)
        return peer is not None and peer.member.peer != address and self.has_hello_from(peer)

    # -- which peers have data

    def has_data(self, address: Address) -> bool:
        return address in self._with_data

    def is_known_empty(self, peer: TrackedMember) -> bool:
        return self.has_hello_from(peer) and not self.has_data(peer.member.peer)

    def has_non_member_with_data(self) -> bool:
        """Return True if a peer has announced data in its Hello, and its member record has not arrived."""
        return not all(map(self._is_vacated, self._with_data - self.member_addresses()))

    def assume_live_peers_have_data(self) -> None:
        self._with_data.update(self.live_addresses())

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

    def _record_copying(self, address: Address, now_ms: int) -> None:
        if address in self._copying:
            return
        self._copying.add(address)
        # This peer is now exempt, so the cluster may be confirmed empty. The bootstrap checks that only after
        # a sync, so repeat the earlier ones.
        for synced in sorted(self._synced_without_rows):
            self._scheduler.request(synced, now_ms)

    # -- which peers are complete

    def has_fresh_record(self, address: Address) -> bool:
        return address not in self.awaited_records

    def was_complete_at(self, address: Address, at_ms: int) -> bool:
        return self.has_fresh_record(address) and at_ms >= self._complete_since_ms.get(address, -inf)

    def handle_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        """Record a Hello, and check the peers again if it says anything new."""
        is_new_replica = self.replica_at(sender) != hello.sender.replica
        has_new_data = hello.has_data and not self.has_data(sender)
        was_contradicted = self._hello_contradicts_record(sender)
        self.hellos[sender] = hello
        if hello.has_data:
            self._with_data.add(sender)
        elif awaits_data(hello):  # its copy may end before a member record has shown it
            self._record_copying(sender, now_ms)
        if is_new_replica or has_new_data or was_contradicted != self._hello_contradicts_record(sender):
            self.refresh(now_ms)

    def handle_synced(self, address: Address) -> None:
        """Doubt the partner of an exchange if it is bootstrapping, down or not yet a member."""
        replica = self.replica_at(address)
        if not any(peer.member.replica == replica and reports_complete(peer) for peer in self._table.live()):
            self.doubt(address)

    def handle_cluster_changed(self) -> None:
        """Discount the syncs and doubt all live peers: what held in the former cluster proves nothing."""
        self._synced_without_rows.clear()
        self._complete_since_ms.clear()
        for peer in self._table.live():
            self.doubt(peer.member.peer)

    def refresh(self, now_ms: int) -> None:
        """Update the state of every live peer from its member record and its last Hello."""
        self.has_source = False
        self.has_bootstrapping_peer = False
        for peer in self._table.live():
            address = peer.member.peer
            if not reports_complete(peer):
                self.has_bootstrapping_peer = True
                self.doubt(address)
                if DATA_INCOMPLETE in peer.member.health_problems:  # it is copying, not just looking for data
                    self._record_copying(address, now_ms)
            elif not self.has_hello_from(peer):
                continue  # no Hello yet, or another replica has taken over its address
            elif self._hello_contradicts_record(address):
                self.doubt(address)
            else:
                if address in self._copying:  # it now has data, whatever its Hello said
                    self._copying.remove(address)
                    self._with_data.add(address)
                self.has_source |= self.has_data(address)
                self._end_doubt(address, now_ms)

    # -- waiting for fresh member records

    def await_fresh_records(self, addresses: Iterable[Address], now_ms: int) -> None:
        """Discount the exchanges with these peers for ``DISCOVERY_MS``. This replaces any earlier wait."""
        self.awaited_records = frozenset(addresses)
        self.records_due_ms = now_ms + DISCOVERY_MS

    def stop_awaiting_records_if_due(self, now_ms: int) -> None:
        if self.awaited_records and now_ms >= self.records_due_ms:
            self.awaited_records = frozenset()
            self._scheduler.request_each(now_ms)  # repeat the exchanges that did not count

    # -- doubt

    def doubt(self, address: Address) -> None:
        """Discount the exchanges with a peer until ``refresh`` finds it complete."""
        self._complete_since_ms[address] = inf

    def _end_doubt(self, address: Address, now_ms: int) -> None:
        if self._complete_since_ms.get(address) != inf:
            return
        self._complete_since_ms[address] = now_ms
        # Skip the exchange if neither side knows of any data. Otherwise, empty nodes that start together
        # would each sync with all the others.
        is_nothing_to_copy = not self.has_data(address) and self._is_local_serving()
        if not is_nothing_to_copy:
            self._scheduler.request(address, now_ms)

    def _hello_contradicts_record(self, address: Address) -> bool:
        """Return True if the peer's Hello is a reason to distrust a member record that shows no bootstrap.

        That is so if the Hello names another cluster, or reveals a copy that the record is too old to show.
        """
        if not self._is_local_incomplete():
            return False  # this node has no copy in progress that a wrong record could end too early
        if not self.has_same_cluster_id(address):
            return True  # the peer is complete only with respect to another cluster
        hello = self.hellos[address]
        if hello.incomplete_version == 0:
            return False
        # If the Hello says "copying as of version 7", a record of version 6 predates the copy, and only 8 or
        # later can show its end.
        incomplete_as_of = (hello.sender.generation, hello.incomplete_version)
        member = self._table.find(hello.sender.replica)
        return member is None or (member.generation, member.version) <= incomplete_as_of
