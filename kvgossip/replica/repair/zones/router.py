"""Routes anti-entropy between zones through their gateways, so that an entry enters each zone once.

A node receives entries from one exchange at a time, so no two peers send a gateway, and thus its zone, the
same entry. For example, when A2 wants to sync with zone B:

1. On A2, ``approve_outgoing`` refuses, and delegates the exchange to A1, which gets it in ``receive``.
2. A1 opens an exchange with B1, where ``approve_incoming`` accepts it.
3. Their data differs, so ``handle_difference`` reserves zone B: A1's exchanges with its other nodes wait.
4. ``handle_merged`` passes the repaired entries on to A1's neighbors.
5. ``handle_ended`` ends the reservation. If the exchange has failed, A1 tries another node of B.

The router only delays and redirects exchanges, and replaces a route that fails. In a cluster with one zone it
allows everything, sends nothing and draws no random numbers.
"""

from collections.abc import Callable
from random import Random

from kvgossip.config import Mechanism, RumorTargets, Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.zone_map import Reachability, ZoneMap, ZoneMember
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.replica.repair.zones.gateway import POLL_MS, GatewaySyncs, LocalRole, ScheduleExchange
from kvgossip.replica.repair.zones.reservations import ZoneReservations
from kvgossip.wire import messages

RETENTION_TIMEOUTS = 10
"""The minimum time for which a peer's failure is remembered, as a number of exchange timeouts.

A failed peer is avoided for this long or for one anti-entropy interval, whichever is longer. With too short a
time, unreachable peer B1 would be eligible again once B2 has failed, and B3 would never be tried.
"""
REJOIN_TIMEOUTS = 3
"""How long a node that has been away waits for an exchange in its own zone before it turns to others, in
multiples of ``exchange_timeout_ms``."""
CASCADES_MAX = 4
"""The budget of cascades after a membership change (see ``handle_merged``)."""
CASCADE_FANOUT = 2
"""The number of neighbors to which a node other than the gateway passes on a bulk repair."""


class ZoneRouter:
    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        read_local_member: Callable[[], ZoneMember],
        schedule_exchange: ScheduleExchange,
    ) -> None:
        self._tuning = tuning
        self._timeout_ms = tuning.exchange_timeout_ms
        self._outbox = outbox
        self._schedule_exchange = schedule_exchange
        self._read_local_member = read_local_member
        self._map = ZoneMap()

        # What this node knows: which zones are busy with a transfer, and which peers have failed.
        self._reservations = ZoneReservations(tuning)
        retention_ms = max(tuning.exchange_interval_ms, RETENTION_TIMEOUTS * tuning.exchange_timeout_ms)
        self._reachability = Reachability(retention_ms, rng)

        # What this node does, as the gateway or as one of its neighbors.
        self._gateway_syncs = GatewaySyncs(tuning, rng, self._reservations, schedule_exchange)
        self._role = LocalRole(
            tuning, rng, outbox, read_local_member, schedule_exchange, self._gateway_syncs, self._reachability
        )
        self._cascade_budget = 0
        self._last_cascade: tuple[Address, int] | None = None
        """The peer and session of the last exchange that was allowed to trigger others."""

        # The exceptions to the normal route.
        self._preapproved: set[Address] = set()
        """The peers in other zones with which the next outgoing exchange skips all checks."""
        self._leaving: set[Address] = set()
        """The peers in other zones that are shutting down."""
        self._copied: set[Address] = set()
        """The live peers whose data this node has copied during its bootstrap."""
        self._rejoin_until_ms: int | None = None
        """After an outage, other zones wait until this time or the first complete sync with a neighbor."""

    # -- membership

    def set_map(self, zone_map: ZoneMap, now_ms: int) -> None:
        previous, self._map = self._map, zone_map
        remote = zone_map.remote_addresses()
        self._preapproved &= remote
        self._leaving &= remote
        if not (zone_map.has_other_zones or previous.has_other_zones):
            return
        self._reservations.set_map(zone_map)
        self._reachability.set_map(zone_map)
        self._gateway_syncs.set_map(zone_map)
        self._role.set_map(zone_map)
        self._cascade_budget = CASCADES_MAX
        self._copied &= remote | {peer.address for peer in zone_map.same_zone}
        self._delay_if_rejoining(previous, now_ms)
        if self._is_gateway(now_ms):
            # A member that is gone may not have passed its writes on.
            self._gateway_syncs.resync_after_member_loss(previous, now_ms)

    def handle_leaving(self, peer: Address) -> None:
        """Exempt a leaving peer from all delays, because it has only seconds to hand over its writes."""
        if self._map.find_in_other_zone(peer) is not None:
            self._leaving.add(peer)

    def approve_next(self, peer: Address) -> None:
        """Approve the next exchange with ``peer``, because a read waits for it."""
        if self._map.find_in_other_zone(peer) is not None:
            self._preapproved.add(peer)

    def sync_directly(self, now_ms: int) -> None:
        """Sync with every other zone, because this node has taken over from a failed border."""
        for border in self._map.other_zones.values():
            self._preapproved.add(border[0].address)
            self._schedule_exchange(border[0].address, now_ms)

    def handle_newer_horizon(self, address: Address) -> None:
        """Approve the next exchange with a peer that has a newer GC horizon, if its zone has only new nodes.

        Such nodes normally open their own exchanges. But this node must decline them until it has their
        horizon, which it gets only as the initiator.
        """
        peer = self._map.find_in_other_zone(address)
        gateway = None if peer is None else self._map.gateway_of(peer.zone)
        if gateway is not None and not gateway.is_bootstrapped:
            self._preapproved.add(address)

    # -- decisions

    def is_in_other_zone(self, address: Address) -> bool:
        return self._map.find_in_other_zone(address) is not None

    def approve_outgoing(self, address: Address, now_ms: int) -> bool:
        """True if an exchange with ``address`` may start now.

        The caller need not retry a refused exchange. The router delegates it to the gateway, redirects it to
        another peer, postpones it, or drops it as unnecessary.
        """
        peer = self._map.find_in_other_zone(address)
        if peer is None:
            return True
        if address in self._preapproved:
            self._preapproved.remove(address)
            self._gateway_syncs.record_opened(now_ms)
            return True
        if not self._read_local_member().is_bootstrapped:
            return self._approve_bootstrap_source(address, now_ms)
        if not self._approve_route(peer, now_ms):
            return False
        # Even the right nodes wait while the same data may be arriving by another route.
        if self._is_rejoining(now_ms) or self._reservations.is_blocked(peer, now_ms):
            self._schedule_exchange(address, now_ms + POLL_MS)
            return False
        self._gateway_syncs.record_opened(now_ms)
        return True

    def approve_incoming(self, sender: Address, now_ms: int) -> bool:
        """True if ``sender``, whose data differs from this node's, may start an exchange now.

        Suppose that B1 gets no response from A1, and opens an exchange with A2 instead. A2 declines, and asks
        A1 to sync with B. Once A1 has succeeded or failed, A2 accepts exchanges from B for a while.
        """
        peer = self._map.find(sender)
        if peer is None:
            # The sender's membership data has not arrived yet, so it may be in any zone. If zones are in use,
            # decline until that is known, or the sender might bypass the gateway.
            has_configured_zone = self._map.zone != ""
            return not has_configured_zone
        if peer.zone == self._map.zone or sender in self._leaving:
            return True
        if self._reservations.is_blocked(peer, now_ms):
            return False
        if not self._read_local_member().is_healthy:
            return True  # a node with a failed disk can respond, but cannot sync with its gateway
        if not self._is_gateway(now_ms) and not self._role.accepts_exchanges_from(peer.zone, now_ms):
            self._role.delegate(peer.zone, now_ms)
            # The zone is evidently up, so this node may contact it directly if the gateway fails to.
            self._role.handle_contact(peer.zone, now_ms)
            return False
        return not self._is_rejoining(now_ms)

    def may_continue(self, address: Address, now_ms: int) -> bool:
        """False if another exchange has reserved the peer's zone since the one with ``address`` opened."""
        peer = self._map.find_in_other_zone(address)
        if peer is None or not self._reservations.is_blocked(peer, now_ms):
            return True
        # A node with a problem such as a failed disk is exempt: it may be unable to sync through its gateway.
        return not self._read_local_member().is_healthy

    # -- events

    def handle_periodic_round(self, now_ms: int) -> None:
        """In addition to its random peer, a gateway syncs with the other zones in turn."""
        self._cascade_budget = max(self._cascade_budget, 1)
        if self._map.same_zone and self._map.other_zones and self._is_gateway(now_ms):
            self._gateway_syncs.schedule_next_zone(now_ms)

    def handle_difference(self, address: Address, now_ms: int) -> None:
        peer = self._map.find_in_other_zone(address)
        if peer is not None:
            self._reservations.reserve(peer, now_ms)

    def observe(self, sender: Address, message: messages.Message, now_ms: int) -> None:
        if not self._map.has_other_zones:
            return
        self._reachability.record_heard(sender, now_ms)  # a failover prefers peers heard from recently
        peer = self._map.find_in_other_zone(sender)
        if peer is None:
            return
        self._role.handle_contact(peer.zone, now_ms)  # resumes a request that waited for this zone
        self._reservations.observe(peer, message, now_ms)  # tracks the progress of the peer's transfer

    def handle_synced(self, address: Address, at_ms: int) -> None:
        """Record that an exchange, started by either side at ``at_ms``, left no differences."""
        peer = self._find_if_multi_zone(address)
        if peer is None:
            return
        self._reachability.record_reached(address)  # clears any earlier failure
        if peer.is_bootstrapped and not self._read_local_member().is_bootstrapped:
            self._copied.add(address)  # if the bootstrap goes on, it tries other peers
        if peer.zone == self._map.zone:
            self._rejoin_until_ms = None
            self._role.handle_synced(address, at_ms)  # delegating begins with a sync with the gateway
        else:
            self._role.end_bypass(peer.zone)
            self._gateway_syncs.record_synced(peer, at_ms)

    def handle_ended(self, address: Address, phase: ExchangePhase, now_ms: int) -> None:
        """Record the outcome of an exchange that this node initiated, and fail over if it failed."""
        peer = self._find_if_multi_zone(address)
        if peer is None:
            return
        # One side was busy with another exchange, which is not a failure.
        if phase is ExchangePhase.POSTPONED:
            self._reachability.record_reached(address)
            return
        self._reservations.record_ended(peer, now_ms)
        if phase is not ExchangePhase.COMPLETE:
            self._fail_over(peer, now_ms)

    def receive(
        self, sender: Address, message: messages.GatewayAsk | messages.GatewayAnswer, now_ms: int
    ) -> None:
        if isinstance(message, messages.GatewayAnswer):
            self._role.handle_response(sender, message, now_ms)
            return
        remote_gateway = self._map.gateway_of(message.zone)
        if remote_gateway is not None and self._is_gateway(now_ms):
            outcome = self._gateway_syncs.answer(message, remote_gateway, now_ms)
        else:
            outcome = self._gateway_syncs.answer_misdirected(message)
        self._outbox.send(sender, messages.GatewayAnswer(message.zone, outcome))

    def handle_timer(self, now_ms: int) -> None:
        self._role.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        return self._role.next_deadline_ms()

    # -- cascades

    def handle_merged(self, sender: Address, session: int, *, is_bulk: bool, now_ms: int) -> None:
        """Schedule exchanges that pass on newly repaired entries. ``is_bulk`` means too many to gossip.

        Suppose that A1 receives many entries from zone B. A1 then syncs with each neighbor, and with the
        remaining zones. Each neighbor in turn syncs with a few of its own neighbors.

        Under load every exchange finds a difference, so exchanges could trigger each other forever. Each
        cascade therefore costs one unit of a *budget*. A membership change resets the budget to
        ``CASCADES_MAX``, and a periodic round of anti-entropy raises an empty budget to 1.
        """
        if not self._map.has_other_zones:
            return
        remote_sender = self._map.find_in_other_zone(sender)
        neighbors = [peer.address for peer in self._map.same_zone if peer.address != sender]
        # Gossip will not spread these entries if they are too many, or with direct mail.
        is_forwarded = self._tuning.rumor_targets is not RumorTargets.MAIL
        will_gossip_spread = (
            not is_bulk and is_forwarded and self._tuning.mechanism is not Mechanism.ANTI_ENTROPY
        )
        if remote_sender is not None and not will_gossip_spread:
            for address in neighbors:
                self._schedule_exchange(address, now_ms)
        # The exchanges above are exempt from the budget. They stay within the zone, and only an exchange with
        # another zone triggers them, so they cannot trigger each other.
        if not self._charge_cascade(sender, session):
            return
        if self._is_gateway(now_ms):
            # Entries from a neighbor go to all other zones, and those from another zone to all but that one.
            source_zone = None if remote_sender is None else remote_sender.zone
            zones = [zone for zone in self._map.other_zones if zone != source_zone]
            self._gateway_syncs.schedule(zones, now_ms)
        elif is_bulk and neighbors:  # in a large zone, this is faster than waiting for the gateway
            # Seeding with the session ID picks the same neighbors for every batch of the exchange.
            for address in Random(session).sample(neighbors, min(CASCADE_FANOUT, len(neighbors))):
                self._schedule_exchange(address, now_ms)

    def _charge_cascade(self, sender: Address, session: int) -> bool:
        """Charge an exchange to the cascade budget, once for all its batches. False if none is left."""
        if self._last_cascade == (sender, session):
            return True
        if self._cascade_budget == 0:
            return False
        self._cascade_budget -= 1
        self._last_cascade = sender, session
        return True

    # -- routes

    def _approve_route(self, peer: ZoneMember, now_ms: int) -> bool:
        """Return True if this node and ``peer`` are the right nodes to sync their zones."""
        remote_gateway = self._map.gateway_of(peer.zone)
        if remote_gateway is None:
            return False  # the zone is down, and its return triggers an exchange anyway
        if not remote_gateway.is_bootstrapped:
            return False  # the zone has only new nodes, which open their own exchanges
        if self._is_gateway(now_ms):
            if peer == remote_gateway or self._reachability.has_failed(remote_gateway.address, now_ms):
                return True
            self._schedule_exchange(remote_gateway.address, now_ms)  # redirect the exchange
            return False
        if self._role.is_bypassing_for(peer.zone):
            return True
        self._role.delegate(peer.zone, now_ms)
        return False

    def _approve_bootstrap_source(self, address: Address, now_ms: int) -> bool:
        """Return True if no better source is left to try. Otherwise schedule that source first."""
        source = self._best_bootstrap_source(now_ms)
        if source is None or source == address:
            return True
        self._schedule_exchange(source, now_ms)
        self._schedule_exchange(address, now_ms + self._timeout_ms)
        return False

    def _best_bootstrap_source(self, now_ms: int) -> Address | None:
        """Return the best source that was not copied and has not failed recently, or None if any will do.

        A new node prefers a complete copy in its own zone. Without one, all new nodes try the gateways of the
        other zones in the same order. They therefore meet at one gateway, which serves them one at a time.
        The nodes that had to wait can then copy from the neighbor that was served first.
        """
        gateways = [members[0] for members in self._map.other_zones.values()]
        for peer in (*self._map.same_zone, *gateways):
            was_tried = peer.address in self._copied or self._reachability.has_failed(peer.address, now_ms)
            if peer.is_bootstrapped and not was_tried:
                return peer.address
        return None

    def _delay_if_rejoining(self, previous: ZoneMap, now_ms: int) -> None:
        """Make other zones wait if this node seems to have been away, because it has had no live neighbor.

        Its neighbors have all the writes that it missed, which should not cross between zones a second time.
        """
        current = self._map
        found_first_neighbor = bool(current.same_zone) and not previous.same_zone
        found_first_other_zone = bool(current.other_zones) and not previous.other_zones
        all_neighbors_seem_down = current.has_neighbors and not current.same_zone
        if found_first_neighbor:
            self._rejoin_until_ms = now_ms + REJOIN_TIMEOUTS * self._timeout_ms
        elif found_first_other_zone and all_neighbors_seem_down:
            # A neighbor may be found next, but it may also never return, so this wait is shorter.
            self._rejoin_until_ms = now_ms + self._timeout_ms

    def _is_rejoining(self, now_ms: int) -> bool:
        return self._rejoin_until_ms is not None and now_ms < self._rejoin_until_ms

    def _fail_over(self, failed: ZoneMember, now_ms: int) -> None:
        self._reachability.record_failed(failed.address, now_ms)
        self._role.handle_failed(failed.address, now_ms)  # if it is the gateway, all requests fail
        if failed.zone in self._map.other_zones:
            self._gateway_syncs.record_failed(failed.zone, now_ms)
            self._role.try_another_node(failed.zone, now_ms)
        else:
            # A neighbor has failed. If that leaves no way to the gateway, sync with another zone directly.
            self._role.bypass_if_cut_off(failed.address, now_ms)

    def _is_gateway(self, now_ms: int) -> bool:
        """Bring this node's role up to date, and return True if it is its zone's gateway."""
        return self._role.refresh_gateway(now_ms) is None

    def _find_if_multi_zone(self, address: Address) -> ZoneMember | None:
        """Look up a peer. With a single zone there is nothing to track, so return None."""
        return self._map.find(address) if self._map.has_other_zones else None
