"""The gateway's part in anti-entropy between zones, and how its neighbors rely on it.

``LocalRole`` determines whether this node is the gateway, and delegates its exchanges if it is not. On the
gateway, ``GatewaySyncs`` schedules the exchanges with other zones.

Suppose that A2 needs to sync with zone B. It delegates that to A1, with one of two outcomes:

* A1 succeeds, and A2 pulls the result from A1.
* A1 fails, and A2 bypasses it: A2 tries the nodes of B itself until one succeeds or all have failed.

A2 normally also turns down exchanges that B opens, so that A1 goes first. After either outcome A1 has had its
turn, so A2 accepts them for one anti-entropy interval.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.zones.remote_zone import PROBED_MAX
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.zone_map import Reachability, ZoneMap, ZoneMember
from kvgossip.replica.repair.zones.reservations import ZoneReservations
from kvgossip.wire.messages import GATEWAY_WAIT_MS_MAX, GatewayAnswer, GatewayAsk, GatewayOutcome
from kvgossip.wire.push_kinds import PROBE

POLL_MS = 250
SILENT_TIMEOUTS = 2
"""A gateway is bypassed after this many times ``exchange_timeout_ms`` without a response."""
RECONNECT_TIMEOUTS = 2
"""Once a zone is back, a failing gateway gets this many times ``exchange_timeout_ms`` to reach it."""

type ScheduleExchange = Callable[[Address, int], None]
"""Schedules an exchange with a peer for a certain time, without starting it."""


class LocalRole:
    """Tracks whether this node is the gateway and, if it is not, its requests to the gateway.

    The node first syncs with the gateway, so that the gateway has all of its data. It then sends a
    ``GatewayAsk`` every ``POLL_MS`` until the gateway reports the outcome. So that a partial partition cannot
    prevent convergence, the node bypasses the gateway in two cases:

    * The gateway does not respond, or the sync with it fails.
    * The gateway cannot reach the other zone, although this node has heard from it.

    If neither node can reach the zone, the request waits for the first frame from that zone. A bypass would
    make every node exchange with the zone as soon as the partition heals.
    """

    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        read_local_member: Callable[[], ZoneMember],
        schedule_exchange: ScheduleExchange,
        syncs: GatewaySyncs,
        reachability: Reachability,
    ) -> None:
        self._timeout_ms = tuning.exchange_timeout_ms
        self._interval_ms = tuning.exchange_interval_ms
        self._rng = rng
        self._outbox = outbox
        self._read_local_member = read_local_member
        self._schedule_exchange = schedule_exchange
        self._map = ZoneMap()
        self._syncs = syncs
        self._reachability = reachability
        self._gateway: Address | None = None
        """The gateway to which this node delegates, as of the last ``refresh_gateway``."""
        self._requests: dict[str, _SyncRequest] = {}
        """The outstanding requests, at most one per zone."""
        self._retry_ms = 0
        """After a failed exchange with the gateway, no request starts another one before this."""
        self._bypassed_zones: set[str] = set()
        """The zones for which this node bypasses its gateway, until it has synced or tried every node."""
        self._accepts_until_ms: dict[str, int] = {}
        """For each zone, the time until which this node accepts exchanges although it is not the gateway."""

    def set_map(self, zone_map: ZoneMap) -> None:
        self._map = zone_map
        live = zone_map.other_zones
        self._requests = {zone: request for zone, request in self._requests.items() if zone in live}
        self._accepts_until_ms = {
            zone: at_ms for zone, at_ms in self._accepts_until_ms.items() if zone in live
        }
        self._bypassed_zones.intersection_update(live)

    def refresh_gateway(self, now_ms: int) -> Address | None:
        """Return the gateway to delegate to, or None if this node has to act as the gateway itself.

        An unhealthy gateway is not used, because it may be unable to store or request anything. If the
        gateway has changed, the requests made to it are rescheduled.
        """
        best = self._map.own_gateway(self._read_local_member())
        gateway = best.address if best is not None and best.is_healthy else None
        if gateway != self._gateway:
            canceled = [zone for zone in self._requests if zone in self._map.other_zones]
            self._gateway, self._requests, self._retry_ms = gateway, {}, 0
            self._syncs.schedule(canceled, now_ms)
        return gateway

    def is_bypassing_for(self, zone: str) -> bool:
        return zone in self._bypassed_zones

    def accepts_exchanges_from(self, zone: str, now_ms: int) -> bool:
        return now_ms < self._accepts_until_ms.get(zone, 0)

    # -- delegating

    def delegate(self, zone: str, now_ms: int) -> None:
        """Delegate to the gateway, and meanwhile probe whether this node could reach ``zone`` itself.

        The acknowledgments of the probes show which nodes to try if the gateway fails.
        """
        request = self._requests.get(zone)
        if request is not None and not request.is_waiting_for_zone:
            return  # one is already active
        self._requests[zone] = _SyncRequest(since_ms=now_ms, poll_ms=max(now_ms, self._retry_ms))
        members = self._map.other_zones.get(zone, [])
        for member in self._rng.sample(members, min(PROBED_MAX, len(members))):
            self._outbox.send(member.address, PROBE)

    def handle_contact(self, zone: str, now_ms: int) -> None:
        """Record that a frame arrived from ``zone``, and resume a request that was waiting for one."""
        request = self._requests.get(zone)
        if request is not None and request.is_waiting_for_zone:
            self._requests[zone] = _SyncRequest(since_ms=now_ms, poll_ms=now_ms, zone_heard_ms=now_ms)
        elif request is not None and request.zone_heard_ms is None:
            request.zone_heard_ms = now_ms

    def handle_synced(self, peer: Address, at_ms: int) -> None:
        """Record that an exchange with ``peer``, started at ``at_ms``, left no differences."""
        if peer != self._gateway:
            return
        for request in self._requests.values():
            if request.phase is _GatewayPhase.SYNCING_WITH_GATEWAY and at_ms >= request.since_ms:
                request.phase = _GatewayPhase.READY_TO_ASK
                request.poll_ms = at_ms  # due at once

    def handle_failed(self, peer: Address, now_ms: int) -> None:
        if peer != self._gateway:
            return
        self._retry_ms = now_ms + POLL_MS
        for zone in list(self._requests):
            self._finish(zone, now_ms, is_synced=False)

    def handle_response(self, sender: Address, response: GatewayAnswer, now_ms: int) -> None:
        """Finish the request if the gateway has synced. If it has failed, decide whether to bypass it."""
        request = self._requests.get(response.zone)
        if sender != self._gateway or request is None or request.phase is not _GatewayPhase.ASKING:
            return
        request.last_response_ms = now_ms
        if response.outcome is GatewayOutcome.PENDING:
            return
        if response.outcome is GatewayOutcome.SYNCED:
            self._finish(response.zone, now_ms, is_synced=True)
        elif request.zone_heard_ms is None:
            # The gateway failed, and this node has not heard from the zone either. Wait for a frame.
            request.phase = _GatewayPhase.WAITING_FOR_ZONE
        elif self._was_zone_up_for_attempt(request.zone_heard_ms, request, now_ms):
            # The fault is in the gateway's own link to the zone, so bypass the gateway.
            self._finish(response.zone, now_ms, is_synced=False)
        else:
            # The zone may have come back only after the gateway's attempt, so ask for another one.
            request.phase = _GatewayPhase.READY_TO_ASK

    def handle_timer(self, now_ms: int) -> None:
        for zone, request in list(self._requests.items()):
            if request.is_waiting_for_zone or now_ms < request.poll_ms:
                continue
            assert self._gateway is not None
            request.poll_ms = now_ms + POLL_MS
            if request.phase is _GatewayPhase.SYNCING_WITH_GATEWAY:
                self._schedule_exchange(self._gateway, now_ms)
                continue
            if request.phase is _GatewayPhase.READY_TO_ASK:
                request.phase = _GatewayPhase.ASKING
                request.first_sent_ms = request.last_response_ms = now_ms
            if now_ms >= request.last_response_ms + SILENT_TIMEOUTS * self._timeout_ms:
                self._finish(zone, now_ms, is_synced=False)
            else:
                # The request's age tells the gateway which of its syncs are recent enough to count.
                waited_ms = min(now_ms - request.first_sent_ms, GATEWAY_WAIT_MS_MAX)
                self._outbox.send(self._gateway, GatewayAsk(zone, waited_ms))

    def next_deadline_ms(self) -> int | None:
        deadlines = [
            request.poll_ms for request in self._requests.values() if not request.is_waiting_for_zone
        ]
        return min(deadlines, default=None)

    def _was_zone_up_for_attempt(self, zone_heard_ms: int, request: _SyncRequest, now_ms: int) -> bool:
        """Return True if the zone has been up for so long that its outage cannot explain the failure."""
        was_heard_before_attempt = zone_heard_ms <= request.first_sent_ms
        had_time_to_reconnect = now_ms - zone_heard_ms >= RECONNECT_TIMEOUTS * self._timeout_ms
        return was_heard_before_attempt or had_time_to_reconnect

    def _finish(self, zone: str, now_ms: int, *, is_synced: bool) -> None:
        """Finish a delegation: pull what the gateway has received, or bypass the gateway if it failed."""
        del self._requests[zone]
        self._accepts_until_ms[zone] = now_ms + self._interval_ms
        gateway = self._map.own_gateway(self._read_local_member())
        if not is_synced:
            self._bypassed_zones.add(zone)
            self.try_another_node(zone, now_ms)
        elif gateway is not None:
            self._schedule_exchange(gateway.address, now_ms)

    # -- bypassing the gateway

    def try_another_node(self, zone: str, now_ms: int) -> None:
        """Schedule an exchange with a node of ``zone`` that has not failed, or else end the bypass."""
        address = self._reachability.choose(self._map.other_zones.get(zone, ()), now_ms)
        if address is None:
            self._bypassed_zones.discard(zone)
        else:
            self._schedule_exchange(address, now_ms)

    def end_bypass(self, zone: str) -> None:
        self._bypassed_zones.discard(zone)

    def bypass_if_cut_off(self, failed_peer: Address, now_ms: int) -> None:
        """After a failed exchange, turn to another zone if this node cannot rely on its own."""
        if failed_peer == self.refresh_gateway(now_ms) or self._has_lost_all_neighbors(now_ms):
            self._bypass_any(now_ms)

    def _has_lost_all_neighbors(self, now_ms: int) -> bool:
        """Return True if this zone has other nodes, and all of them currently count as unreachable."""
        neighbors = self._map.same_zone
        return bool(neighbors) and self._reachability.choose(neighbors, now_ms) is None

    def _bypass_any(self, now_ms: int) -> None:
        """Sync directly with some other zone, because the gateway or all neighbors are unreachable.

        One route to the rest of the cluster is enough, so nothing is started during another bypass.
        """
        members = [member for zone in self._map.other_zones.values() for member in zone]
        address = self._reachability.choose(members, now_ms)
        peer = None if address is None else self._map.find(address)
        if peer is not None and not self._bypassed_zones:
            self._bypassed_zones.add(peer.zone)
            self._schedule_exchange(peer.address, now_ms)


class _GatewayPhase(Enum):
    SYNCING_WITH_GATEWAY = auto()
    """The gateway may still lack data that this node had when the request was made."""
    READY_TO_ASK = auto()
    """The next poll asks the gateway for a fresh attempt."""
    ASKING = auto()
    """Each poll asks for the outcome of that attempt."""
    WAITING_FOR_ZONE = auto()
    """Neither node can reach the zone, so polling has stopped."""


@dataclass(slots=True)
class _SyncRequest:
    """A request that the gateway sync with one zone."""

    since_ms: int
    poll_ms: int
    """When to contact the gateway next."""
    phase: _GatewayPhase = _GatewayPhase.SYNCING_WITH_GATEWAY
    first_sent_ms: int = 0
    """When the first ``GatewayAsk`` of the current ``ASKING`` phase was sent."""
    last_response_ms: int = 0
    zone_heard_ms: int | None = None
    """When the first frame from the zone arrived, or None if none has since the request was made."""

    @property
    def is_waiting_for_zone(self) -> bool:
        return self.phase is _GatewayPhase.WAITING_FOR_ZONE


# -- the gateway's side


UNKNOWN_ZONE_TIMEOUTS = 2
"""For this many exchange timeouts, ``answer_misdirected`` tells a neighbor to keep waiting."""
REQUEST_JITTER_MS = 50
"""The allowance for varying network delay when a gateway works out when a neighbor first asked it to sync."""
ZONES_AT_ONCE_MAX = 8
"""The most exchanges that one call of ``schedule`` adds. With more zones, it picks a random sample."""


class GatewaySyncs:
    """Schedules a gateway's exchanges with other zones, and remembers their outcomes for its neighbors.

    A gateway syncs periodically, after the loss of a member, and when a neighbor asks it to.
    """

    def __init__(
        self, tuning: Tuning, rng: Random, reservations: ZoneReservations, schedule_exchange: ScheduleExchange
    ) -> None:
        self._timeout_ms = tuning.exchange_timeout_ms
        self._rng = rng
        self._reservations = reservations
        self._schedule_exchange = schedule_exchange
        self._map = ZoneMap()
        self._synced_ms: dict[str, int] = {}
        """When the last complete exchange with each zone's gateway began."""
        self._failed_ms: dict[str, int] = {}
        """When the last message of a failed exchange was sent to each zone."""
        self._opened_ms = 0
        self._round_count = 0

    def set_map(self, zone_map: ZoneMap) -> None:
        self._map = zone_map
        live = zone_map.other_zones
        self._synced_ms = {zone: at_ms for zone, at_ms in self._synced_ms.items() if zone in live}
        self._failed_ms = {zone: at_ms for zone, at_ms in self._failed_ms.items() if zone in live}

    # -- scheduling

    def schedule(self, zones: list[str], now_ms: int) -> None:
        """Schedule an exchange with the gateway (first member) of each zone, up to ``ZONES_AT_ONCE_MAX``."""
        if len(zones) > ZONES_AT_ONCE_MAX:
            zones = self._rng.sample(zones, ZONES_AT_ONCE_MAX)
        for zone in zones:
            self._schedule_exchange(self._map.other_zones[zone][0].address, now_ms)

    def schedule_next_zone(self, now_ms: int) -> None:
        zones = list(self._map.other_zones)
        self._round_count += 1
        self.schedule([zones[self._round_count % len(zones)]], now_ms)

    def resync_after_member_loss(self, previous: ZoneMap, now_ms: int) -> None:
        """Sync with other zones after the loss of a member.

        A lost neighbor may have had writes that reached only this zone, so this node syncs with all zones.
        If another zone's gateway has changed, the old one may not have passed on what it received, so this
        node syncs with that zone.
        """
        lost_neighbors = set(previous.same_zone) - set(self._map.same_zone)
        if lost_neighbors:
            self.schedule(list(self._map.other_zones), now_ms)
            return
        zones = [
            zone for zone in previous.other_zones if self._map.gateway_of(zone) != previous.gateway_of(zone)
        ]
        self.schedule([zone for zone in zones if zone in self._map.other_zones], now_ms)

    # -- outcomes

    def record_opened(self, now_ms: int) -> None:
        self._opened_ms = now_ms

    def record_synced(self, peer: ZoneMember, at_ms: int) -> None:
        """Record a complete exchange that began at ``at_ms``. Only a gateway stands for its whole zone."""
        if peer == self._map.gateway_of(peer.zone):
            self._synced_ms[peer.zone] = max(at_ms, self._synced_ms.get(peer.zone, at_ms))

    def record_failed(self, zone: str, now_ms: int) -> None:
        # Date the failure to the unanswered message, because the link may have healed during the timeout.
        self._failed_ms[zone] = max(self._opened_ms, now_ms - self._timeout_ms)

    # -- requests from neighbors

    def answer(self, request: GatewayAsk, gateway: ZoneMember, now_ms: int) -> GatewayOutcome:
        """Respond to a neighbor's request to sync with another zone, and schedule the exchange if needed.

        ``gateway`` is the gateway of that other zone.

        The neighbor repeats the request while the outcome is PENDING. Only a success or failure since its
        first request, ``waited_ms`` ago, counts. After FAILED, the neighbor may contact the zone itself.
        """
        requested_ms = now_ms - request.waited_ms - REQUEST_JITTER_MS
        if not gateway.is_bootstrapped:
            # No node there has a complete copy, so there is nothing to wait for and the zone counts as
            # synced, unless one of its nodes is copying from this node right now.
            is_serving = self._reservations.is_reserved(request.zone, now_ms)
            return GatewayOutcome.PENDING if is_serving else GatewayOutcome.SYNCED
        if request.zone in self._synced_ms and self._synced_ms[request.zone] >= requested_ms:
            return GatewayOutcome.SYNCED
        if request.zone in self._failed_ms and self._failed_ms[request.zone] >= requested_ms:
            return GatewayOutcome.FAILED
        self._schedule_exchange(gateway.address, now_ms)
        return GatewayOutcome.PENDING

    def answer_misdirected(self, request: GatewayAsk) -> GatewayOutcome:
        """Respond although this node is not the gateway, or does not know the zone.

        The member tables of the two nodes differ, so the neighbor waits a while for them to agree.
        """
        is_early = request.waited_ms < UNKNOWN_ZONE_TIMEOUTS * self._timeout_ms
        return GatewayOutcome.PENDING if is_early else GatewayOutcome.FAILED
