"""Decides whether this node may open an anti-entropy exchange with a peer in another zone.

To send each entry between two zones only once, one node per zone, its *gateway*, runs these exchanges. Take
zones A and B with gateways A1 and B1, and suppose that anti-entropy picks B2 as the peer:

* On A1, the exchange is redirected to B1, unless B1 has recently failed to respond.
* On A2, it is delegated to A1. Only if that fails does A2 *bypass* A1 and contact zone B itself.
* A node that is still *bootstrapping* (has no complete copy of the data) first tries the complete copies
  in its own zone, and then the gateways of the other zones.

Even an exchange between the right nodes is postponed while the same data may be arriving by another route.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.cross_zone.bootstrap_sources import BootstrapSources
from kvgossip.protocol.cross_zone.delegation import POLL_MS
from kvgossip.protocol.cross_zone.gateway_syncs import GatewaySyncs, ScheduleExchange
from kvgossip.protocol.cross_zone.local_role import LocalRole, Role
from kvgossip.protocol.cross_zone.reachability import Reachability
from kvgossip.protocol.cross_zone.rejoin_delay import RejoinDelay
from kvgossip.protocol.cross_zone.reservations import ZoneReservations
from kvgossip.protocol.cross_zone.zone_map import ZoneMap, ZoneMember


@dataclass(kw_only=True)
class OutgoingPolicy:
    tuning: Tuning
    read_local_member: Callable[[], ZoneMember]
    schedule_exchange: ScheduleExchange
    role: LocalRole
    syncs: GatewaySyncs
    """Records the times and outcomes of exchanges, to report them to the nodes that delegate to this one."""
    reachability: Reachability
    reservations: ZoneReservations
    """While data is arriving from one node of a zone, blocks exchanges with its other nodes."""
    rejoin_delay: RejoinDelay
    """Active after an outage, while this node catches up within its own zone."""
    bootstrap_sources: BootstrapSources
    _map: ZoneMap = field(default_factory=ZoneMap, init=False)
    _preapproved: set[Address] = field(default_factory=set, init=False)

    def set_map(self, zone_map: ZoneMap) -> None:
        self._map = zone_map
        self._preapproved &= zone_map.remote_addresses()

    def preapprove(self, peer: Address) -> None:
        """Let the next exchange with ``peer`` skip all checks, because it replaces one that ``peer`` opened.

        1. B1, which runs an older release, opens an exchange with A1. A1's ``IncomingPolicy`` approves it.
        2. A1 has a bandwidth limit. The initiator must enforce that, and B1 would ignore it.
        3. A1 therefore declines, calls this method, and opens the exchange with B1 itself.
        """
        if self._map.find_in_other_zone(peer) is not None:
            self._preapproved.add(peer)

    def approve(self, address: Address, now_ms: int) -> bool:
        """Return True if the exchange may start now. Otherwise redirect, delegate, postpone or drop it."""
        peer = self._map.find_in_other_zone(address)
        if peer is None:
            return True
        if address in self._preapproved:
            self._preapproved.remove(address)
            self.syncs.record_opened(now_ms)
            return True
        if not self.read_local_member().is_bootstrapped:
            return self._approve_bootstrap_source(address, now_ms)
        if not self._approve_route(peer, now_ms):
            return False
        if self._would_duplicate_transfer(peer, now_ms):
            self.schedule_exchange(address, now_ms + POLL_MS)
            return False
        self.syncs.record_opened(now_ms)
        return True

    def _approve_route(self, peer: ZoneMember, now_ms: int) -> bool:
        """Return True if this node and ``peer`` are the right nodes to sync their zones."""
        remote_gateway = self._map.gateway_of(peer.zone)
        if remote_gateway is None:
            return False  # the zone is down, and its return triggers an exchange anyway
        if not remote_gateway.is_bootstrapped:
            return False  # the zone has only new nodes, which open their own exchanges
        if self.role.refresh(now_ms) is Role.GATEWAY:
            return self._approve_or_redirect(peer, remote_gateway, now_ms)
        return self._approve_or_delegate(peer.zone, now_ms)

    def _approve_or_redirect(self, peer: ZoneMember, remote_gateway: ZoneMember, now_ms: int) -> bool:
        if peer == remote_gateway or self.reachability.has_failed(remote_gateway.address, now_ms):
            return True
        self.schedule_exchange(remote_gateway.address, now_ms)
        return False

    def _approve_or_delegate(self, zone: str, now_ms: int) -> bool:
        if self.role.is_bypassing_for(zone):
            return True
        self.role.delegate(zone, now_ms)
        return False

    def _approve_bootstrap_source(self, address: Address, now_ms: int) -> bool:
        """Return True if no better source is left to try. Otherwise schedule that source first."""
        source = self.bootstrap_sources.best_untried(now_ms)
        if source is None or source == address:
            return True
        self.schedule_exchange(source, now_ms)
        self.schedule_exchange(address, now_ms + self.tuning.exchange_timeout_ms)
        return False

    def _would_duplicate_transfer(self, peer: ZoneMember, now_ms: int) -> bool:
        """True while this node catches up within its zone, or has another transfer with the peer's zone."""
        return self.rejoin_delay.is_active(now_ms) or self.reservations.is_blocked(peer, now_ms)
