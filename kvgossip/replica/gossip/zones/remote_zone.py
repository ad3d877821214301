"""This node's state for sending writes to one other zone: which node receives them, and by which route."""

from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from enum import Enum

from xxhash import xxh3_64_intdigest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.zones.zone_queue import ZonePush, ZoneQueue
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.zone_map import ZoneMember
from kvgossip.wire.push_kinds import (
    PROBE,
)

ANNOUNCED_TIMEOUTS = 8
"""How long to wait for an announced push, in multiples of ``exchange_timeout_ms``."""


@dataclass(slots=True)
class RemoteZone:
    name: str
    gateway: Address
    queue: ZoneQueue
    receivers: ZoneReceivers
    route: ZoneRoute
    race: ReceiverRace
    announced_sequence: int | None = None
    """The last unacknowledged push that was announced to the gateway, but sent to another receiver."""
    announced_ms: int | None = None
    """When a push was last announced, which makes the zone refuse anti-entropy (``reservations.py``)."""
    relay_seekers: list[Address] = field(default_factory=list)
    """The live peers that are looking for a relay, and wait to learn whether this node reaches the zone."""
    anti_entropy_due_ms: int | None = None
    """When to ask anti-entropy to deliver the writes that were made while the zone was unreachable."""

    @property
    def accepts_pushes(self) -> bool:
        """True unless the zone is relayed or unreachable. A search for a relay does not change that."""
        return self.route.relay is None and not self.receivers.is_unreachable

    @property
    def is_response_awaited(self) -> bool:
        """True if this node is waiting for an acknowledgment, or for the zone to come back."""
        return bool(self.queue.unacked) or self.receivers.is_unreachable

    def was_announced_after(self, since_ms: int) -> bool:
        return self.announced_ms is not None and self.announced_ms > since_ms


# -- the receiver

PROBED_MAX = 4
PROBE_ROUNDS = 2
"""How many times the probes are sent, one ``rumor_timeout_ms`` apart."""
AVOID_MS = 30_000
GATEWAY_ONLY_MEMBERS_MAX = 3
"""In a zone of up to this size, passing on all writes from other zones does not overload the gateway."""


def order_receivers(members: Sequence[ZoneMember], writer: Address, *, is_large: bool) -> list[Address]:
    """Return a zone's live ``members``, given by rank, with the preferred receiver of ``writer`` first.

    Rendezvous hashing spreads the writers over the healthy members, and moves few when one comes or goes.
    """
    addresses = [member.address for member in members]
    healthy = [member.address for member in members if member.is_bootstrapped and member.is_healthy]
    if healthy and (is_large or len(members) > GATEWAY_ONLY_MEMBERS_MAX):
        preferred = max(healthy, key=lambda address: xxh3_64_intdigest(f"{writer} {address}".encode()))
        addresses.sort(key=lambda address: address != preferred)
    return addresses


class ProbeResult(Enum):
    RECOVERED = "recovered"
    """The failed node has responded, so the network was at fault."""
    REPLACED = "replaced"
    """Only other nodes have responded, and one of them becomes the receiver."""
    UNREACHABLE = "unreachable"
    """No probed node of the zone has responded."""


@dataclass(slots=True)
class _ProbeState:
    failed: Address
    """The receiver whose missing acknowledgment started the probing."""
    deadline_ms: int
    """When to send the next round of probes or, after a response or the last round, to end the probing."""
    round_count: int = 0
    probed: list[Address] = field(default_factory=list)
    responders: list[Address] = field(default_factory=list)


class ZoneReceivers:
    """Selects the receiver among the live members of one other zone, and fails over if necessary.

    If the receiver fails to acknowledge a push, this node sends reachability probes to it and a few other
    nodes of the zone, and sends no data until one is acknowledged. If only the other nodes respond, the
    failed receiver is avoided for ``AVOID_MS``. If no node responds, the zone is *unreachable* until a frame
    arrives from it. Probing first avoids sending data into a partition, where it would be delivered after the
    heal and duplicate the work of anti-entropy.
    """

    def __init__(self, tuning: Tuning, outbox: Outbox) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self.members: Sequence[Address] = ()
        """The zone's live members, in the order of preference. Never empty after ``set_members``."""
        self._standbys: Sequence[Address] = ()
        self._avoided_until_ms: dict[Address, int] = {}
        self._probing: _ProbeState | None = None
        self.is_unreachable = False

    @property
    def probing_until_ms(self) -> int | None:
        """When ``poll_probes`` is next due, or None if no probing is in progress."""
        return None if self._probing is None else self._probing.deadline_ms

    def set_members(self, members: Sequence[Address], standbys: Sequence[Address]) -> None:
        """``standbys`` are the members that may replace a receiver that is merely late."""
        self.members, self._standbys = members, standbys
        self._avoided_until_ms = {a: ms for a, ms in self._avoided_until_ms.items() if a in members}

    def choose(self, now_ms: int) -> Address | None:
        """The node to push to; None while there is none."""
        if self._probing is not None or self.is_unreachable:
            return None
        return self._by_preference(now_ms)[0] if self._avoided_until_ms else self.members[0]

    def has_standby_for(self, receiver: Address) -> bool:
        return self._probing is None and any(address != receiver for address in self._standbys)

    def choose_standbys(self, receiver: Address, now_ms: int) -> list[Address]:
        """Return a few members that could replace ``receiver``, and have not been replaced themselves."""
        avoided = self._avoided_until_ms
        healthy = [a for a in self._standbys if a != receiver and avoided.get(a, now_ms) <= now_ms]
        return healthy[: PROBED_MAX - 1]

    def prefer(self, responders: Container[Address], now_ms: int) -> None:
        """Avoid every member that ranks ahead of the best responder, so that ``choose`` returns it."""
        for address in self.members:
            if address in responders:
                self._avoided_until_ms.pop(address, None)
                break
            self._avoided_until_ms[address] = now_ms + AVOID_MS

    def avoid(self, address: Address, now_ms: int) -> None:
        self._avoided_until_ms[address] = now_ms + AVOID_MS

    def handle_failed(self, address: Address, now_ms: int) -> None:
        """Start probing because a push was not acknowledged. ``poll_probes`` sends the first probes."""
        if self._probing is None and not self.is_unreachable:
            self._probing = _ProbeState(failed=address, deadline_ms=now_ms + self._tuning.rumor_interval_ms)

    def handle_reconnected(self, address: Address, now_ms: int) -> None:
        """A handshake with the failed node proves as much as its response to a probe."""
        if self._probing is not None and self._probing.failed == address:
            self._probing.probed.append(address)
            self.handle_probe_response(address, now_ms)

    def handle_probe_response(self, sender: Address, now_ms: int) -> None:
        """End the probing early: now if the failed node has responded, or else after a short wait for it."""
        probing = self._probing
        if probing is not None and sender in probing.probed and sender not in probing.responders:
            probing.responders.append(sender)
            wait_ms = 0 if sender == probing.failed else self._tuning.rumor_interval_ms
            probing.deadline_ms = min(probing.deadline_ms, now_ms + wait_ms)

    def probe_link(self, now_ms: int) -> None:
        """Send a single probe, whose acknowledgment shows that the direct link to the zone works."""
        self._outbox.send(self.choose(now_ms) or self.members[0], PROBE)

    def stop_probing(self) -> None:
        """Cancel probing, because a third zone now relays the writes."""
        self._probing = None

    def handle_peer_activity(self) -> bool:
        """Mark the zone as reachable, because a frame arrived. Return True if it was unreachable."""
        was_unreachable, self.is_unreachable = self.is_unreachable, False
        return was_unreachable

    def poll_probes(self, now_ms: int) -> ProbeResult | None:
        """Send the probes that are due. Returns the result when probing ends."""
        probing = self._probing
        if probing is None or now_ms < probing.deadline_ms:
            return None
        if not probing.responders and probing.round_count < PROBE_ROUNDS:
            self._probe(probing, now_ms)
            return None
        self._probing = None
        if not probing.responders:
            self.is_unreachable = True
            return ProbeResult.UNREACHABLE
        if probing.failed in probing.responders:
            return ProbeResult.RECOVERED
        self.prefer(probing.responders, now_ms)
        return ProbeResult.REPLACED

    def _probe(self, probing: _ProbeState, now_ms: int) -> None:
        """Probe the failed node and a few others, preferring those that have not been probed yet."""
        others = [address for address in self._by_preference(now_ms) if address != probing.failed]
        others.sort(key=lambda address: address in probing.probed)
        for address in (probing.failed, *others[: PROBED_MAX - 1]):
            probing.probed.append(address)
            self._outbox.send(address, PROBE)
        probing.round_count += 1
        probing.deadline_ms = now_ms + self._tuning.rumor_timeout_ms

    def _by_preference(self, now_ms: int) -> list[Address]:
        """Return the members, with those that are still being avoided moved to the end."""
        self._avoided_until_ms = {a: ms for a, ms in self._avoided_until_ms.items() if now_ms < ms}
        return sorted(self.members, key=lambda address: address in self._avoided_until_ms)


LATE_MS = 200
"""A push is late if it has taken this much longer than the link needs."""


class ReceiverRace:
    """Detects a receiver that is much slower than its neighbors, long before a push to it would fail.

    A receiver passes a write on only after committing it, so its slow or hung disk would delay its whole
    zone. When a push is late, standbys are therefore probed, while pushes continue. If one responds before
    the push is acknowledged, it takes over. In a partition or on a congested link, the probes fare no better
    than the push, and nothing changes. A push is raced only once, because a later probe might only reveal a
    heal.
    """

    def __init__(self, tuning: Tuning, outbox: Outbox) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._late_push: ZonePush | None = None
        self._probed: Sequence[Address] = ()
        self._started_ms = -tuning.rumor_timeout_ms
        self._round_trip_ms = 0
        """That of the last probe."""

    def start_at_ms(self, delivered_ms: int) -> int:
        """Return when to race a push that the link should have delivered by ``delivered_ms``."""
        late_ms = delivered_ms + self._round_trip_ms + LATE_MS
        return max(late_ms, self._started_ms + self._tuning.rumor_timeout_ms)

    def start(self, late_push: ZonePush, standbys: Sequence[Address], now_ms: int) -> None:
        late_push.was_raced = True
        self._late_push, self._probed, self._started_ms = late_push, standbys, now_ms
        for address in standbys:
            self._outbox.send(address, PROBE)

    def finish(self, responder: Address, now_ms: int) -> ZonePush | None:
        """Return the late push if ``responder`` is the first standby to respond in time, or else None."""
        if responder not in self._probed or now_ms - self._started_ms >= self._tuning.rumor_timeout_ms:
            return None
        late_push, self._late_push, self._probed = self._late_push, None, ()
        self._round_trip_ms = now_ms - self._started_ms
        return late_push


# -- the route


SEARCH_AFTER_INTERVALS = 2
"""The search for a relay starts after a silence of this many gossip intervals (``rumor_interval_ms``)."""
SEARCH_AFTER_ROUND_TRIPS = 3
"""A link that is known to work may stay silent for this many round trips longer."""
CANDIDATES_PER_ATTEMPT = 3
"""How many zones are asked per attempt. Attempts are ``rumor_timeout_ms`` apart."""
DIRECT_PROBE_MS = 10_000
"""How often the direct link is probed while a relay is in use."""


class ZoneRoute:
    """The state and the timer of the route to one other zone. ``sender.py`` sends the messages.

    Suppose that this node cannot reach zone B, but zone C can. The route to B then goes through three states:

    1. *Direct*: this node pushes its writes to B, and expects a response before the timer expires.
    2. *Searching*: B has stayed silent. On each expiry, this node asks a few zones whether they can reach B
       (``RouteAsk``). C probes B, and says yes once B has acknowledged that (``RouteAnswer``).
    3. *Relayed*: C forwards the writes. On each expiry, this node probes B.

    If C responds while B is still silent, the link is at fault rather than the receiver in B. If B is merely
    slow, it is just as slow to answer C, so no relay is chosen and B is not sent a second copy of the writes.

    Any frame from B makes the route direct again. So does the loss of the relay.
    """

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.relay: str | None = None
        """The name of the zone that forwards the writes, or None unless the route is relayed."""
        self.heard_ms: int | None = None
        """When the last frame from the zone arrived, or None if the link is not known to work."""
        self.deadline_ms: int | None = None
        self._earliest_search_ms = 0
        """What the search timer would be without its allowance for round trips and transit."""
        self._round_trip_ms = 0
        self._attempt_count = 0

    @property
    def is_searching(self) -> bool:
        return self._attempt_count > 0

    def is_timer_due(self, now_ms: int) -> bool:
        return self.deadline_ms is not None and self.deadline_ms <= now_ms

    def record_send_failed(self) -> None:
        """Stop assuming that the link works, so that the next search for a relay starts sooner."""
        self.heard_ms = None

    def expect_response(self, now_ms: int, *, transit_ms: int = 0) -> None:
        """Start the search timer, unless it is running. ``transit_ms`` is the time to transmit a large batch.

        The search for a relay begins when the timer expires. A link that is not known to work (``heard_ms``
        is None) gets no allowance for round trips or transit.
        """
        if self.deadline_ms is None:
            self.deadline_ms = now_ms + SEARCH_AFTER_INTERVALS * self._tuning.rumor_interval_ms
            self._earliest_search_ms = self.deadline_ms
            if self.heard_ms is not None:
                self.deadline_ms += SEARCH_AFTER_ROUND_TRIPS * self._round_trip_ms + transit_ms

    def withdraw_allowance(self, now_ms: int) -> None:
        """Stop attributing the current silence to a slow link, because the link to another zone is cut.

        The round-trip time may stem from a stall long ago, since only this node's pushes measure it.
        """
        if self.deadline_ms is not None and self.relay is None and not self.is_searching:
            self.deadline_ms = min(self.deadline_ms, max(self._earliest_search_ms, now_ms))

    def record_round_trip(self, round_trip_ms: int) -> None:
        """Update the moving average of the round-trip time, in which the new sample counts half."""
        self._round_trip_ms = (self._round_trip_ms + round_trip_ms) // 2

    def start_search_attempt(self, candidates: Sequence[Address], now_ms: int) -> list[Address]:
        """Start an attempt, and return the candidates to ask. Successive attempts rotate through them.

        The ``candidates`` are nodes in third zones that could become the relay.
        """
        first = self._attempt_count * CANDIDATES_PER_ATTEMPT % max(len(candidates), 1)
        self._attempt_count += 1
        self.deadline_ms = now_ms + self._tuning.rumor_timeout_ms
        return [*candidates[first:], *candidates[:first]][:CANDIDATES_PER_ATTEMPT]

    def use_relay(self, relay: str, now_ms: int) -> None:
        self.relay = relay
        self._attempt_count = 0
        self.schedule_direct_probe(now_ms)

    def schedule_direct_probe(self, now_ms: int) -> None:
        self.deadline_ms = now_ms + DIRECT_PROBE_MS

    def use_direct_link(self) -> None:
        self.relay = None
        self.deadline_ms = None
        self._attempt_count = 0
