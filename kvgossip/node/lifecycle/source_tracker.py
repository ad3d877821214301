"""Tells a bootstrapping node which of its peers are complete, and since when.

A bootstrapping node first asks its seeds whether the cluster has data, and then *copies* that data.
A node is *complete* if it is doing neither. A *source* is a complete peer that has data. The bootstrap
(``bootstrap.py``) ends with an anti-entropy exchange with a source. If the peer was in fact still copying,
this node would mistake part of the data for all of it.

A peer announces its bootstrap in its *member record*, the metadata that SWIM gossips about it. That record
can mislead in two ways:

* It may be newer than the exchange. Suppose that an exchange covers what B had at 10:00:01, and B finishes
  its own copy at 10:00:02. B is complete now, but the exchange must not count. This node therefore notes when
  it saw B become complete, and requests another exchange at that moment.
* It may be too old to show a bootstrap that has just begun. This node therefore checks it against the peer's
  Hello (the handshake message). After a restart or a join, it also allows time for fresh records to arrive.

Once that time has passed, each peer is in one of three states:

    state              entered when                          exchanges that count
    ASSUMED_COMPLETE   the peer is first seen                all
    IN_DOUBT           anything suggests it is incomplete    none
    BECAME_COMPLETE    its record and Hello end that doubt   those from then on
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
        self._scheduler = scheduler
        self._is_local_incomplete = is_local_incomplete
        """Returns True while this node is copying, or catching up after a restore."""
        self._is_local_serving = is_local_serving
        """Returns True if this node has started to serve because it found nothing to copy."""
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
                if DATA_INCOMPLETE in peer.member.troubles:  # it is past asking its seeds
                    self._peers.record_copying(address, now_ms)
            elif not self._peers.has_hello_from(peer):
                continue  # no Hello yet, or another replica has taken over its address
            elif self._hello_contradicts_record(address):
                self.doubt(address)
            else:
                self._peers.record_complete(address)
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
        """Return True if the peer may be incomplete even though its member record shows no bootstrap."""
        if not self._is_local_incomplete():
            return False  # this node has no copy in progress that a wrong record could end too early
        if not self._peers.has_same_cluster_id(address):
            return True  # the peer is complete only with respect to another cluster
        hello = self._peers.hellos[address]
        # A sender that is copying puts the version of its member record in its Hello. Any other sends 0.
        if hello.incomplete_version == 0:
            return False
        # The Hello may have overtaken the gossip, so only a later member record counts. Member records are
        # ordered by generation (which increases with each restart), then by version.
        incomplete_as_of = (hello.sender.generation, hello.incomplete_version)
        member = self._table.find(hello.sender.replica)
        return member is None or (member.generation, member.version) <= incomplete_as_of
