"""Sends new writes to one node in each other zone, which then spreads them within its zone.

Suppose that this node, A2, accepts a write. It keeps a ``RemoteZone`` for zone B, with three parts:

* ``queue`` says what to send. ``add`` queues the key, ``_flush`` pushes it, and
  ``handle_ack`` removes it.
* ``receivers`` says which node gets the pushes, here B1.
* ``route`` says whether they go directly to B, or through a relay.

If a push to B1 fails, ``_fail_pushes`` queues its keys again, and two searches run side by side:

* In case B1 is at fault, ``receivers`` sends reachability probes to B1 and B2 (``_apply_probe_result``).
* In case the link is at fault, ``route`` looks for a relay. If it finds zone C, the probing stops, and B's
  writes enter C's queue instead, marked for forwarding. C commits them, and then queues them for B like
  writes of its own.

If B1 is merely late, for example because of its disk, ``race`` probes B2, which takes over if it is faster.

While B is unreachable or relayed, its ``accepts_pushes`` is False. Any frame from B ends both conditions.

Writes that have no way to B are left to anti-entropy, as is the oldest key of a queue that overflows. A2
drops them from the queue and requests a sync with B1, which ``router.py`` normally delegates to A1.

An inner node (``membership/border``) has a single ``RemoteZone``: the border of its own zone, which sends its
writes to all other zones as if they were its own.

Invariants: every relay accepts pushes, and the queue of a relayed target is empty.
"""

from collections.abc import Sequence
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import VersionLineage
from kvgossip.replica.flow_control.fair_queue import Flow, traits_of
from kvgossip.replica.gossip.hot_rumors import uses_ring
from kvgossip.replica.gossip.pushes import Coalescer, ReadRow
from kvgossip.replica.gossip.zones.remote_zone import (
    ANNOUNCED_TIMEOUTS,
    ProbeResult,
    ReceiverRace,
    RemoteZone,
    ZoneReceivers,
    ZoneRoute,
    order_receivers,
)
from kvgossip.replica.gossip.zones.zone_queue import SendWindow, Update, ZonePush, ZoneQueue
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.zone_map import ZoneMap, ZoneMember
from kvgossip.wire.messages import RouteAnswer, RouteAsk, RumorAnswer
from kvgossip.wire.push_kinds import (
    BACKLOG_DELIVERED,
    BACKLOG_NOTICE,
    FIRST_CROSS_ZONE_SEQUENCE,
    PROBE,
    PushKind,
    push_kind,
)


class ZoneSender:
    def __init__(self, tuning: Tuning, outbox: Outbox, load: ReadRow, load_offer: ReadRow) -> None:
        """``load`` reads an entry inline or as an offer, by its size. ``load_offer`` always offers it."""
        self._tuning = tuning
        self._outbox = outbox
        self._load = load
        self._load_offer = load_offer
        self._map = ZoneMap()
        self._zones: dict[str, RemoteZone] = {}
        self._zone_by_address: dict[Address, RemoteZone] = {}
        self._sequences = count(FIRST_CROSS_ZONE_SEQUENCE)
        """Numbers the pushes. Lower numbers identify the empty pushes, such as ``PROBE``."""
        self._coalescer = Coalescer(tuning)
        self._flush_ms: int | None = None
        """When to send the queued updates. On a busy node, they wait briefly for others."""
        self.peers_to_sync: list[Address] = []
        """One node of each zone to which anti-entropy has to deliver writes that were discarded here."""
        self.sent_count = 0
        self.useful_count = 0
        """How many of the sent entries were new to their receiver."""

    @property
    def backlog_count(self) -> int:
        """The unacknowledged keys of the zone that is furthest behind."""
        return max((len(zone.queue.unacked) for zone in self._zones.values()), default=0)

    def set_map(self, zone_map: ZoneMap, local_address: Address, now_ms: int) -> None:
        """Apply a membership change, and requeue the writes whose receiver or relay is no longer live."""
        previous, destinations, undelivered = self._zones, zone_map.other_zones, []
        if zone_map.is_inner:
            border = [peer for peer in zone_map.same_zone if not peer.is_inner]
            destinations = {zone_map.zone: border} if border else {}
        if zone_map.is_inner != self._map.is_inner:
            undelivered = [update for zone in previous.values() for update in zone.queue.take_all()]
        self._map = zone_map
        self._zones = {}
        self._zone_by_address = {}
        for name, members in destinations.items():
            zone = previous[name] if name in previous else self._new_zone(name, members[0].address)
            self._zones[name] = zone
            self._set_receivers(zone, members, local_address, now_ms)
        for name, zone in previous.items():
            if name not in self._zones:
                self._stop_relaying_through(zone, zone.queue.take_all(), now_ms)
        for zone in self._zones.values():
            self._schedule_search(zone, now_ms)
            zone.relay_seekers = [peer for peer in zone.relay_seekers if peer in self._zone_by_address]
        for update in undelivered:
            self.add(update.key, update.lineage, now_ms, size_hint=update.size_hint, flow=update.flow)

    @property
    def has_destinations(self) -> bool:
        return bool(self._zones)

    def add(
        self,
        key: Key,
        lineage: VersionLineage,
        now_ms: int,
        *,
        size_hint: int | None = None,
        flow: Flow = (),
    ) -> None:
        """Send the current version of ``key`` to every other zone."""
        targets_by_relay = {self._map.zone: [self._map.zone]}  # which the border takes for all zones
        for name, zone in self._zones.items():
            if zone.route.relay is not None:
                targets_by_relay.setdefault(zone.route.relay, []).append(name)
        for name, zone in self._zones.items():
            if name in targets_by_relay:
                relay_to = frozenset(targets_by_relay[name])
                self._enqueue(zone, Update(key, lineage, relay_to, size_hint, flow), now_ms)
            elif zone.route.relay is None:
                self._enqueue(zone, Update(key, lineage, frozenset(), size_hint, flow), now_ms)

    def record_replaced(self, key: Key, lineage: VersionLineage) -> None:
        """Extend the superseded dots of a queued update, because a peer's version has replaced its entry.

        Suppose that local write W1 is still queued when a peer's write W2 overwrites it. Entries are read
        when they are sent, so the push will carry W2, and must list the dot of W1 as superseded.
        ``lineage`` describes W2, and ``replacing`` adds W1 and the writes that W1 overwrote.
        """
        for zone in self._zones.values():
            update = zone.queue.unacked.get(key)
            if update is not None:
                update.lineage = lineage.replacing(update.lineage)

    def take_peers_to_sync(self) -> list[Address]:
        taken, self.peers_to_sync = self.peers_to_sync, []
        return taken

    def send_due(self, now_ms: int) -> None:
        """Send the updates that were just added, unless they wait for more."""
        if self._flush_ms is not None and self._flush_ms <= now_ms:
            self.handle_timer(now_ms)

    def flush_now(self, now_ms: int) -> None:
        """Send what is queued without waiting for more, because this node is about to leave."""
        for zone in self._zones.values():
            zone.queue.allowance.begin_handover()
            self._flush_by(now_ms)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Process the acknowledgment of a probe or a push, and send more if the window allows it.

        An ack that is late, duplicated or of the wrong length is ignored.
        """
        zone = self._zone_by_address.get(sender)
        if zone is None:
            return
        if push_kind(ack.sequence) is PushKind.ZONE_PROBE:
            zone.receivers.handle_probe_response(sender, now_ms)
            zone.queue.allowance.handle_probe_response(sender, now_ms)
            while zone.relay_seekers:
                self._outbox.send(zone.relay_seekers.pop(), RouteAnswer(zone.name, is_reachable=True))
            self._finish_race(zone, sender, now_ms)
            return
        is_small = ack.sequence in zone.queue.small_window.pushes
        window = zone.queue.small_window if is_small else zone.queue.large_window
        push = window.pushes.get(ack.sequence)
        if push is None or push.to != sender or len(push.updates) != len(ack.was_new):
            return
        zone.queue.acknowledge(window, ack.sequence, now_ms)
        zone.route.use_direct_link()
        if ack.sequence == zone.announced_sequence:
            zone.announced_sequence = None
            self._outbox.send(zone.gateway, BACKLOG_DELIVERED)
        if is_small:  # the delay of a large push includes the time to fetch its entries
            zone.route.record_round_trip(now_ms - push.started_ms)
        self.useful_count += sum(map(bool, ack.was_new))
        self._flush(zone, now_ms)

    def handle_early_ack(self, sender: Address, sequences: Sequence[int], now_ms: int) -> None:
        zone = self._zone_by_address.get(sender)
        if zone is None:
            return
        for window in zone.queue.windows:
            for sequence in sequences:
                if (push := window.pushes.get(sequence)) is not None and push.to == sender:
                    zone.queue.end_transit(window, push, now_ms)
        self._flush(zone, now_ms)

    def handle_chunk_requested(self, sender: Address, now_ms: int) -> None:
        """Restart the timeouts of the offers to ``sender``, because it is fetching their chunks."""
        zone = self._zone_by_address.get(sender)
        if zone is not None:
            zone.queue.record_chunk_request(sender, now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Record that a frame arrived from ``sender``, which restores the direct route to its zone.

        Return True if the zone was unreachable until now, so that it has missed writes.
        """
        zone = self._zone_by_address.get(sender)
        if zone is None:
            return False
        zone.queue.record_heard(sender, now_ms)
        zone.route.heard_ms = now_ms
        zone.route.use_direct_link()
        return zone.receivers.handle_peer_activity()

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        """Requeue the unacknowledged pushes, and release them without delay."""
        zone = self._zone_by_address.get(to)
        if zone is not None:
            for window in zone.queue.windows:
                self._fail_pushes(zone, window, to, now_ms)
            zone.receivers.handle_reconnected(to, now_ms)
            # The zone must not keep waiting for a lost push. If that is resent, it is announced again.
            wait_ms = ANNOUNCED_TIMEOUTS * self._tuning.exchange_timeout_ms
            if zone.was_announced_after(now_ms - wait_ms) and not zone.queue.small_window.pushes:
                self._outbox.send(zone.gateway, BACKLOG_DELIVERED)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        zone = self._zone_by_address.get(to)
        if zone is None:
            return
        zone.route.record_send_failed()
        for window in zone.queue.windows:
            self._fail_pushes(zone, window, to, now_ms)

    def handle_timer(self, now_ms: int) -> None:
        for zone in self._zones.values():
            for window in zone.queue.windows:
                push = window.oldest_push
                if push is not None and push.deadline_ms(self._tuning) <= now_ms:
                    self._fail_pushes(zone, window, push.to, now_ms)
        is_flush_due = self._flush_ms is not None and self._flush_ms <= now_ms
        if is_flush_due:
            self._flush_ms = None
        for zone in self._zones.values():
            if zone.anti_entropy_due_ms is not None and zone.anti_entropy_due_ms <= now_ms:
                zone.anti_entropy_due_ms = None
                self._leave_to_anti_entropy(zone)
            probe_result = zone.receivers.poll_probes(now_ms)
            if probe_result is not None:
                self._apply_probe_result(zone, probe_result, now_ms)
            self._start_race_if_due(zone, now_ms)
            if zone.route.is_timer_due(now_ms):
                self._handle_route_timer(zone, now_ms)
            if is_flush_due or probe_result is not None:
                self._flush(zone, now_ms)

    def next_deadline_ms(self) -> int | None:
        if not self._zones:
            return None
        deadlines = [self._flush_ms]
        for zone in self._zones.values():
            deadlines += [zone.receivers.probing_until_ms, zone.anti_entropy_due_ms, zone.route.deadline_ms]
            if (race := self._next_race(zone)) is not None:
                deadlines.append(race[0])
            for window in zone.queue.windows:
                push = window.oldest_push
                if push is not None:
                    deadlines.append(push.deadline_ms(self._tuning))
        return min([deadline_ms for deadline_ms in deadlines if deadline_ms is not None], default=None)

    def check_invariants(self) -> None:
        for zone in self._zones.values():
            if zone.route.relay is not None:
                assert self._zones[zone.route.relay].accepts_pushes, "a relay is out of reach"
                assert not zone.queue.unacked, "a write waits for a link that is not in use"
            is_probing = zone.receivers.probing_until_ms is not None
            zone.queue.check_invariants(is_flush_scheduled=self._flush_ms is not None or is_probing)

    # -- membership

    def _new_zone(self, name: str, gateway: Address) -> RemoteZone:
        queue = ZoneQueue(self._tuning, self._load, self._load_offer)
        receivers, race = ZoneReceivers(self._tuning, self._outbox), ReceiverRace(self._tuning, self._outbox)
        return RemoteZone(name, gateway, queue, receivers, ZoneRoute(self._tuning), race)

    def _set_receivers(
        self, zone: RemoteZone, members: Sequence[ZoneMember], local_address: Address, now_ms: int
    ) -> None:
        live = [member.address for member in members]
        zone.gateway = live[0]
        if uses_ring(self._tuning):
            live = order_receivers(members, local_address, is_large=zone.name in self._map.large_zones)
        standbys = [member.address for member in members if member.is_healthy]
        zone.receivers.set_members(live, standbys)
        for address in live:
            self._zone_by_address[address] = zone
        for window in zone.queue.windows:
            departed = [push.to for push in window.pushes.values() if push.to not in live]
            for address in departed:
                zone.queue.requeue(window, address)
                self._flush_by(now_ms)

    # -- sending

    def _enqueue(self, zone: RemoteZone, update: Update, now_ms: int) -> None:
        """Queue an update. If the zone accepts no pushes, request anti-entropy a little later instead.

        ``zone`` is the next hop: if C relays for B, callers pass C. So a zone that accepts no pushes here is
        unreachable and has no relay.
        """
        if not zone.accepts_pushes:
            # This node cannot reach the zone, but the local gateway, which runs the sync, may be able to.
            if zone.anti_entropy_due_ms is None:
                zone.anti_entropy_due_ms = now_ms + self._tuning.rumor_timeout_ms
            return
        zone.queue.add(update)
        if len(zone.queue.unacked) > self._tuning.rumors_hot_max:
            zone.queue.drop_oldest()
            self._leave_to_anti_entropy(zone)
        self._flush_by(self._coalescer.record_update(now_ms))

    def _flush_by(self, at_ms: int) -> None:
        self._flush_ms = at_ms if self._flush_ms is None else min(self._flush_ms, at_ms)

    def _flush(self, zone: RemoteZone, now_ms: int) -> None:
        to = zone.receivers.choose(now_ms)
        if to is None:
            return
        bytes_in_transit = zone.queue.small_window.bytes_in_transit
        if zone.queue.allowance.try_start_probe(to, bytes_in_transit=bytes_in_transit, now_ms=now_ms):
            self._outbox.send(to, PROBE)
        for window in zone.queue.windows:
            while zone.queue.has_sendable(window, now_ms) and window.has_capacity(self._tuning):
                self._push(zone, window, to, now_ms)
        # The loop serves the small window first. While serving the large one, it may find that an entry has
        # become small, and move its key to the small window. That key needs another flush. The next ack
        # triggers one, but if no small push is in flight, it must be scheduled here.
        if (zone.queue.small_window.unsent or zone.queue.held) and not zone.queue.small_window.pushes:
            self._flush_by(now_ms)
        self._schedule_search(zone, now_ms)  # look for a relay unless an ack arrives in time

    def _push(self, zone: RemoteZone, window: SendWindow, to: Address, now_ms: int) -> None:
        batch = zone.queue.take_batch(window, now_ms)
        updates = batch.updates
        if not updates:
            return
        sequence, ahead = next(self._sequences), window.in_transit
        window.pushes[sequence] = ZonePush(
            to,
            updates,
            batch.size,
            started_ms=now_ms,
            heard_ms=now_ms,
            sent_ms=now_ms,
            bytes_ahead=sum(push.size for push in ahead),
            head_start_ms=now_ms - max(ahead[0].sent_ms, window.arrived_ms) if ahead else 0,
        )
        self.sent_count += len(updates)
        # Announce a large or continuing transfer, so that the receiver delays anti-entropy.
        if batch.entries and (
            window.unsent or zone.queue.held or batch.size >= self._tuning.batch_bytes_max // 4
        ):
            self._outbox.send(to, BACKLOG_NOTICE)
            zone.announced_ms = now_ms
            if to != zone.gateway:
                zone.announced_sequence = sequence
                self._outbox.send(zone.gateway, BACKLOG_NOTICE)
        self._outbox.send(to, batch.to_message(sequence))

    # -- late receivers

    def _next_race(self, zone: RemoteZone) -> tuple[int, ZonePush] | None:
        """Return when a push becomes late, and that push, unless no node could replace its receiver."""
        expected = zone.queue.first_expected()
        if expected is None:
            return None
        delivered_ms, push = expected
        if push.was_raced or not zone.receivers.has_standby_for(push.to):
            return None
        return zone.race.start_at_ms(delivered_ms), push

    def _start_race_if_due(self, zone: RemoteZone, now_ms: int) -> None:
        if (race := self._next_race(zone)) is not None:
            start_at_ms, push = race
            if start_at_ms <= now_ms:
                zone.race.start(push, zone.receivers.choose_standbys(push.to, now_ms), now_ms)

    def _finish_race(self, zone: RemoteZone, responder: Address, now_ms: int) -> None:
        """Make ``responder`` the receiver if its probe has overtaken a late push."""
        push = zone.race.finish(responder, now_ms)
        if push is None or not any(window.oldest_push is push for window in zone.queue.windows):
            return
        zone.receivers.avoid(push.to, now_ms)
        zone.receivers.prefer([responder], now_ms)
        zone.queue.forget_link_speed()  # in case it is the link that has become slow
        for window in zone.queue.windows:
            zone.queue.requeue(window, push.to)
        self._flush_by(now_ms)

    # -- failures

    def _fail_pushes(self, zone: RemoteZone, window: SendWindow, to: Address, now_ms: int) -> None:
        had_pushes = zone.queue.requeue(window, to)
        if had_pushes:
            zone.receivers.handle_failed(to, now_ms)
            self._schedule_search(zone, now_ms)

    def _apply_probe_result(self, zone: RemoteZone, probe_result: ProbeResult, now_ms: int) -> None:
        """Decide what happens to the queued writes once the probes that follow a failed push have ended.

        * ``UNREACHABLE``: no node of the zone responded. All writes are left to anti-entropy.
        * ``RECOVERED``: the same receiver responded, so many writes may have arrived unacknowledged. A long
          queue of small entries is left to anti-entropy, which sends only the missing ones. A backlog that
          was only just announced is kept, because the zone would refuse anti-entropy. The exception is a long
          route, on which pushes take more round trips to reach full speed.
        * ``REPLACED``: another node becomes the receiver, and the queue is kept for it.
        """
        recent_ms = now_ms - self._tuning.exchange_timeout_ms
        if probe_result is ProbeResult.UNREACHABLE:
            undelivered = zone.queue.take_all()
            # If the zone was a relay, the updates that it should have forwarded go directly to their targets.
            self._stop_relaying_through(zone, undelivered, now_ms)
            self._schedule_search(zone, now_ms)
            self._leave_to_anti_entropy(zone)
        elif (
            probe_result is ProbeResult.RECOVERED
            and (zone.queue.allowance.is_route_long or not zone.was_announced_after(recent_ms))
            and len(zone.queue.unsent_small_keys) > self._tuning.hot_after_exchange_max
        ):
            zone.queue.drop_unsent_small_entries()
            self._leave_to_anti_entropy(zone)

    def _leave_to_anti_entropy(self, zone: RemoteZone) -> None:
        """Request a sync with the remote zone's gateway. ``take_peers_to_sync`` hands the request over."""
        gateways = [zone.gateway]
        if self._map.is_inner:
            gateways = [border[0].address for border in self._map.other_zones.values()]
        self.peers_to_sync += [gateway for gateway in gateways if gateway not in self.peers_to_sync]

    # -- using a relay

    def handle_route_response(self, sender: Address, response: RouteAnswer, now_ms: int) -> None:
        """Start or stop using the sender's zone as a relay, depending on whether it reaches the target."""
        target, relay = self._zones.get(response.zone), self._zone_by_address.get(sender)
        if target is None or relay is None or target is relay:
            return
        if response.is_reachable and target.route.is_searching and relay.accepts_pushes:
            self._switch_to_relay(target, relay, now_ms)
        elif not response.is_reachable and target.route.relay == relay.name:
            self._return_to_direct_link(target, now_ms)

    def _schedule_search(self, target: RemoteZone, now_ms: int) -> None:
        """Schedule a search for a relay, which starts unless ``target`` responds first."""
        has_third_zone = len(self._zones) > 1
        if has_third_zone and target.is_response_awaited:
            target.route.expect_response(now_ms, transit_ms=target.queue.transit_ms)

    def _handle_route_timer(self, target: RemoteZone, now_ms: int) -> None:
        route = target.route
        if route.relay is not None:
            route.schedule_direct_probe(now_ms)
            target.receivers.probe_link(now_ms)
        elif not target.is_response_awaited:
            route.use_direct_link()  # nothing is waiting for the target anymore
        else:
            if not route.is_searching:
                # The link may be fine, because a node can ignore a push, for example if its disk is full.
                target.receivers.probe_link(now_ms)
            for address in route.start_search_attempt(self._relay_candidates(target, now_ms), now_ms):
                self._outbox.send(address, RouteAsk(target.name))

    def _relay_candidates(self, target: RemoteZone, now_ms: int) -> list[Address]:
        """Return one node of each zone that might relay to ``target``, the most recently heard first."""
        zones = [zone for zone in self._zones.values() if zone is not target and zone.accepts_pushes]
        # A zone for which this node is also seeking a relay is silent, and so is a last resort.
        responsive = [zone for zone in zones if not zone.route.is_searching]
        if responsive:
            zones = responsive
        zones.sort(key=lambda zone: zone.route.heard_ms or 0, reverse=True)
        receivers = [zone.receivers.choose(now_ms) for zone in zones]
        return [receiver for receiver in receivers if receiver]

    def _switch_to_relay(self, target: RemoteZone, relay: RemoteZone, now_ms: int) -> None:
        """Send the unacknowledged and future writes for ``target`` through ``relay``."""
        target.route.use_relay(relay.name, now_ms)
        target.receivers.stop_probing()  # the link is at fault, so trying its other nodes would not help
        undelivered = target.queue.take_all()
        # ``target`` may itself be the relay for other zones, which it cannot remain without a direct link.
        self._stop_relaying_through(target, undelivered, now_ms)
        for update in undelivered:
            self._enqueue_by_route(target, update, now_ms)
        for zone in self._zones.values():
            if zone is not relay:
                zone.route.withdraw_allowance(now_ms)

    def _stop_relaying_through(self, zone: RemoteZone, undelivered: Sequence[Update], now_ms: int) -> None:
        """Return the targets for which ``zone`` is the relay, if any, to their direct links.

        The ``undelivered`` updates were on their way to ``zone``. Those that it should have forwarded are
        queued for their targets.
        """
        for target in self._zones.values():
            if target.route.relay == zone.name:
                self._return_to_direct_link(target, now_ms)
                for update in undelivered:
                    if target.name in update.relay_to:
                        self._enqueue(target, update.without_forwarding(), now_ms)

    def _return_to_direct_link(self, target: RemoteZone, now_ms: int) -> None:
        target.route.use_direct_link()
        self._schedule_search(target, now_ms)

    def _enqueue_by_route(self, target: RemoteZone, update: Update, now_ms: int) -> None:
        """Queue a write that only ``target`` still needs, directly or through its relay."""
        if target.route.relay is None:
            self._enqueue(target, update.without_forwarding(), now_ms)
        else:
            relay = self._zones[target.route.relay]
            self._enqueue(relay, update.as_request_to_forward(target.name), now_ms)

    # -- acting as a relay

    def handle_route_request(self, sender: Address, request: RouteAsk, now_ms: int) -> None:
        """Probe a zone for a peer that seeks a relay. Only a successful probe is reported."""
        target = self._zones.get(request.zone)
        if target is not None and sender in self._zone_by_address:
            if sender not in target.relay_seekers:
                target.relay_seekers.append(sender)
            target.receivers.probe_link(now_ms)

    def forward(
        self,
        sender: Address,
        target_names: Sequence[str],
        writes: Sequence[tuple[Key, VersionLineage]],
        now_ms: int,
    ) -> None:
        """Forward the writes of ``sender`` that this node has just committed.

        If this node cannot push to a target either, it tells ``sender`` to stop using it as the relay.
        Otherwise two zones could keep relaying through each other. ``sender`` has already handed these writes
        over, so they go through this node's own relay if it has one, and are otherwise left to anti-entropy.
        """
        traits = traits_of(len(writes))
        for name in sorted(self._zones.keys() & target_names):
            target = self._zones[name]
            if not target.accepts_pushes:
                self._outbox.send(sender, RouteAnswer(name, is_reachable=False))
            for key, lineage in writes:
                self._enqueue_by_route(target, Update(key, lineage, traits=traits), now_ms)
