"""Tells a bootstrapping node which of its peers are complete, and since when.

A new node ends its bootstrap (``bootstrap.py``) after an anti-entropy exchange with a *source*: a peer that
has data and is *complete*, that is, not bootstrapping itself. If that peer was in fact still copying, this
node would mistake part of the data for all of it. So an exchange *counts* only if ``was_complete_at`` agrees.

A peer announces its bootstrap in its *member record*, the metadata that SWIM gossips about it. Looking at
that record when the exchange ends is not enough. Suppose that peer B copies from time 1000 to 5000:

1. The record may be too new. An exchange that covers what B had at 4000 must not count, even if it ends at
   6000. So ``_statuses`` remembers since when B has been complete:

       time   B's record shows   B's state                        exchanges that count
       0      no bootstrap       ASSUMED_COMPLETE (the default)   all
       1000   a bootstrap        IN_DOUBT                         none
       5000   no bootstrap       BECAME_COMPLETE                  those from 5000 on

2. The record may be too old, because gossip takes time. If B's Hello (the handshake message) reveals the
   bootstrap first, that also puts B in doubt (``_hello_contradicts_record``).

3. Just after this node has restarted or joined a cluster, it has to expect old records. It then lists B in
   ``awaited_records`` for one second (``DISCOVERY_MS``), during which no exchange with B counts in any state.
   After that second, B's record is presumed to be *fresh*.

When a doubt or that wait ends, new exchanges are requested in place of those that did not count.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.lifecycle.bootstrap_peers import BootstrapPeers, reports_complete
from kvgossip.node.lifecycle.seed_wait import DISCOVERY_MS
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.wire.messages import Hello


class _State(Enum):
    ASSUMED_COMPLETE = auto()
    IN_DOUBT = auto()
    BECAME_COMPLETE = auto()


class _PeerStatus(NamedTuple):
    state: _State
    became_complete_ms: int = 0


_INITIAL_STATUS = _PeerStatus(_State.ASSUMED_COMPLETE)


class SourceTracker:
    def __init__(
        self,
        table: MemberTable,
        peers: BootstrapPeers,
        scheduler: ExchangeScheduler,
        *,
        is_local_incomplete: Callable[[], bool],
        is_local_serving: Callable[[], bool],
    ) -> None:
        self._table = table
        self._peers = peers
        """Keeps each peer's last Hello, and knows which peers have data."""
        self._scheduler = scheduler
        self._is_local_incomplete = is_local_incomplete
        """Returns True while this node is copying, or catching up after a restore."""
        self._is_local_serving = is_local_serving
        """Returns True while this node serves provisionally, having found nothing to copy so far."""
        self._statuses: dict[Address, _PeerStatus] = {}
        self.has_source = False
        """True while a source is reachable."""
        self.has_bootstrapping_peer = False
        """True while the member record of a live peer shows a bootstrap."""
        self.awaited_records: frozenset[Address] = frozenset()
        """The peers whose member records may be out of date until ``records_due_ms``."""
        self.records_due_ms = 0

    def has_fresh_record(self, address: Address) -> bool:
        return address not in self.awaited_records

    def was_complete_at(self, address: Address, at_ms: int) -> bool:
        if not self.has_fresh_record(address):
            return False
        status = self._statuses.get(address, _INITIAL_STATUS)
        if status.state is _State.BECAME_COMPLETE:
            return at_ms >= status.became_complete_ms
        return status.state is _State.ASSUMED_COMPLETE

    # -- inputs

    def handle_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        """Record a Hello, and check the peers again if it says anything new."""
        is_new_replica = self._peers.replica_at(sender) != hello.sender.replica
        has_new_data = hello.has_data and not self._peers.has_data(sender)
        was_contradicted = self._hello_contradicts_record(sender)
        self._peers.record_hello(sender, hello)
        if is_new_replica or has_new_data or was_contradicted != self._hello_contradicts_record(sender):
            self.refresh(now_ms)

    def handle_synced(self, address: Address) -> None:
        """Doubt the partner of an exchange if it is bootstrapping, down or not yet a member."""
        replica = self._peers.replica_at(address)
        if not any(peer.member.replica == replica and reports_complete(peer) for peer in self._table.live()):
            self.doubt(address)

    def handle_cluster_changed(self) -> None:
        """Doubt all live peers. Having been complete in this node's former cluster proves nothing."""
        self._statuses.clear()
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
                if DATA_INCOMPLETE in peer.member.troubles:  # it is copying, not just looking for data
                    self._peers.record_copying(address, now_ms)
            elif not self._peers.has_hello_from(peer):
                continue  # no Hello yet, or another replica has taken over its address
            elif self._hello_contradicts_record(address):
                self.doubt(address)
            else:
                self._peers.record_complete(address)  # if it was seen copying, it now has data
                self.has_source |= self._peers.has_data(address)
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

    # -- transitions

    def doubt(self, address: Address) -> None:
        """Discount the exchanges with a peer until ``refresh`` finds it complete."""
        self._statuses[address] = _PeerStatus(_State.IN_DOUBT)

    def _end_doubt(self, address: Address, now_ms: int) -> None:
        if self._statuses.get(address, _INITIAL_STATUS).state is not _State.IN_DOUBT:
            return
        self._statuses[address] = _PeerStatus(_State.BECAME_COMPLETE, now_ms)
        # Skip the exchange if neither side knows of any data. Otherwise, empty nodes that start together
        # would each sync with all the others.
        is_nothing_to_copy = not self._peers.has_data(address) and self._is_local_serving()
        if not is_nothing_to_copy:
            self._scheduler.request(address, now_ms)

    def _hello_contradicts_record(self, address: Address) -> bool:
        """Return True if the peer's Hello is a reason to distrust a member record that shows no bootstrap.

        That is so if the Hello names another cluster, or reveals a copy that the record is too old to show.
        """
        if not self._is_local_incomplete():
            return False  # this node has no copy in progress that a wrong record could end too early
        if not self._peers.has_same_cluster_id(address):
            return True  # the peer is complete only with respect to another cluster
        hello = self._peers.hellos[address]
        # A sender that is copying puts the version of its member record in its Hello. Any other sends 0.
        if hello.incomplete_version == 0:
            return False
        # If the Hello says "copying as of version 7", a record of version 6 predates the copy, and only 8 or
        # later can show its end. The generation, which increases with each restart, is compared first.
        incomplete_as_of = (hello.sender.generation, hello.incomplete_version)
        member = self._table.find(hello.sender.replica)
        return member is None or (member.generation, member.version) <= incomplete_as_of
