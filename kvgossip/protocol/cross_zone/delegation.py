"""Delegates anti-entropy with another zone to the gateway of the local zone.

The *gateway* is the one member of a zone that runs anti-entropy exchanges with other zones, so that data
crosses between zones only once (``zone_map.py``). ``local_role.py`` uses this module on the other members.

The node first syncs with the gateway, so that the gateway has all of its data. It then sends a sync request
(``GatewayAsk``) every ``POLL_MS`` until the gateway reports the outcome. So that a partial partition cannot
prevent convergence, the node may *bypass* the gateway and exchange with the other zone directly in two cases:

* The gateway does not respond, or the sync with it fails.
* The gateway cannot reach the other zone, although this node has heard from it.

If neither node can reach the zone, there is no bypass: the request waits for the first frame from that zone.
A bypass would make every node exchange with the zone as soon as the partition heals.

Invariant: there is at most one request per zone.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import GATEWAY_WAIT_MS_MAX, GatewayAnswer, GatewayAsk, GatewayOutcome

POLL_MS = 250
SILENT_TIMEOUTS = 2
"""A gateway is bypassed after this many times ``exchange_timeout_ms`` without a response."""
RECONNECT_TIMEOUTS = 2
"""Once a zone is back, a failing gateway gets this many times ``exchange_timeout_ms`` to reach it."""

SyncWith = Callable[[Address, int], None]
"""Starts an exchange with a peer soon."""
HandleOutcome = Callable[[str, bool, int], None]
"""Called with the zone, whether the gateway synced with it (False means bypass), and the time."""


class _Phase(Enum):
    SYNCING_WITH_GATEWAY = auto()
    """The gateway may still lack data that this node had when the request was made."""
    READY_TO_ASK = auto()
    """The next poll asks the gateway for a fresh attempt."""
    ASKING = auto()
    """Each poll asks for the outcome of that attempt."""
    WAITING_FOR_ZONE = auto()
    """Neither node can reach the zone, so polling has stopped."""


@dataclass(slots=True)
class _Request:
    """A request that the gateway sync with one zone."""

    since_ms: int
    """When the request was made."""
    poll_ms: int
    """When to contact the gateway next."""
    phase: _Phase = _Phase.SYNCING_WITH_GATEWAY
    first_sent_ms: int = 0
    """When the first ``GatewayAsk`` of the current ``ASKING`` phase was sent."""
    last_response_ms: int = 0
    zone_heard_ms: int | None = None
    """When the first frame from the zone arrived, or None if none has since the request was made."""

    @property
    def is_waiting_for_zone(self) -> bool:
        return self.phase is _Phase.WAITING_FOR_ZONE


class Delegation:
    """This node's outstanding requests to its gateway."""

    def __init__(
        self, tuning: Tuning, outbox: Outbox, sync_with: SyncWith, handle_outcome: HandleOutcome
    ) -> None:
        self._timeout_ms = tuning.exchange_timeout_ms
        self._outbox = outbox
        self._sync_with = sync_with
        self._handle_outcome = handle_outcome
        self._gateway: Address | None = None
        self._requests: dict[str, _Request] = {}
        self._retry_ms = 0
        """After a failed exchange with the gateway, no request starts another one before this."""

    def set_gateway(self, gateway: Address | None) -> list[str]:
        """Set the gateway. If it changed, cancel all requests and return their zones."""
        if gateway == self._gateway:
            return []
        zones = list(self._requests)
        self._gateway = gateway
        self._requests = {}
        self._retry_ms = 0
        return zones

    def keep_only(self, zones: Collection[str]) -> None:
        """Cancel the requests for all zones except ``zones``, without reporting an outcome."""
        self._requests = {zone: request for zone, request in self._requests.items() if zone in zones}

    def request(self, zone: str, now_ms: int) -> bool:
        """Ask the gateway to sync with ``zone``. Return False if such a request is already active."""
        request = self._requests.get(zone)
        if request is not None and not request.is_waiting_for_zone:
            return False
        self._requests[zone] = _Request(since_ms=now_ms, poll_ms=max(now_ms, self._retry_ms))
        return True

    def handle_contact(self, zone: str, now_ms: int) -> None:
        """Record that a frame arrived from ``zone``, and resume a request that was waiting for one."""
        request = self._requests.get(zone)
        if request is not None and request.is_waiting_for_zone:
            self._requests[zone] = _Request(since_ms=now_ms, poll_ms=now_ms, zone_heard_ms=now_ms)
        elif request is not None and request.zone_heard_ms is None:
            request.zone_heard_ms = now_ms

    def handle_synced(self, peer: Address, at_ms: int) -> None:
        """Record that an exchange with ``peer``, started at ``at_ms``, left no differences."""
        if peer != self._gateway:
            return
        for request in self._requests.values():
            if request.phase is _Phase.SYNCING_WITH_GATEWAY and at_ms >= request.since_ms:
                request.phase = _Phase.READY_TO_ASK
                request.poll_ms = at_ms  # due at once

    def handle_failed(self, peer: Address, now_ms: int) -> None:
        """Fail all requests if the failed exchange was with the gateway."""
        if peer != self._gateway:
            return
        self._retry_ms = now_ms + POLL_MS
        for zone in list(self._requests):
            self._finish(zone, now_ms, is_synced=False)

    def handle_response(self, sender: Address, response: GatewayAnswer, now_ms: int) -> None:
        """Finish the request if the gateway has synced. If it has failed, decide whether to bypass it."""
        request = self._requests.get(response.zone)
        if sender != self._gateway or request is None or request.phase is not _Phase.ASKING:
            return
        request.last_response_ms = now_ms
        if response.outcome is GatewayOutcome.PENDING:
            return
        if response.outcome is GatewayOutcome.SYNCED:
            self._finish(response.zone, now_ms, is_synced=True)
        elif request.zone_heard_ms is None:
            # The gateway failed, and this node has not heard from the zone either. Wait for a frame.
            request.phase = _Phase.WAITING_FOR_ZONE
        elif self._was_zone_up_for_attempt(request.zone_heard_ms, request, now_ms):
            # The fault is in the gateway's own link to the zone, so bypass the gateway.
            self._finish(response.zone, now_ms, is_synced=False)
        else:
            # The zone may have come back only after the gateway's attempt, so ask for another one.
            request.phase = _Phase.READY_TO_ASK

    def handle_timer(self, now_ms: int) -> None:
        """Advance each due request: sync with the gateway, then poll it, and bypass it if it is silent."""
        for zone, request in list(self._requests.items()):
            if request.is_waiting_for_zone or now_ms < request.poll_ms:
                continue
            assert self._gateway is not None
            request.poll_ms = now_ms + POLL_MS
            if request.phase is _Phase.SYNCING_WITH_GATEWAY:
                self._sync_with(self._gateway, now_ms)
                continue
            if request.phase is _Phase.READY_TO_ASK:
                request.phase = _Phase.ASKING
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

    def _was_zone_up_for_attempt(self, zone_heard_ms: int, request: _Request, now_ms: int) -> bool:
        """Return True if the zone has been up for so long that its outage cannot explain the failure."""
        was_heard_before_attempt = zone_heard_ms <= request.first_sent_ms
        had_time_to_reconnect = now_ms - zone_heard_ms >= RECONNECT_TIMEOUTS * self._timeout_ms
        return was_heard_before_attempt or had_time_to_reconnect

    def _finish(self, zone: str, now_ms: int, *, is_synced: bool) -> None:
        del self._requests[zone]
        self._handle_outcome(zone, is_synced, now_ms)
