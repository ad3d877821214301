"""Sends batches and their IDs to one peer, within the peer's allowance, and notices when it stops responding.

A batch is pushed at once if the link has room. Otherwise it is offered, and queued only if the peer then
requests it, because by the time it is sent, the peer could have it from another node. While such a backlog is
served in order (``fair_queue.py``), this node's own batches are offered behind it.

Nothing is retransmitted unasked. If a push is late, its ID is announced. Announcements are numbered, and
arrive in order with the pushes, so a request in response to one proves that the push was lost.

| ``BatchLinkState`` | the peer has not responded for | and is sent |
|---|---|---|
| TIMELY | less than a round | pushes and announcements |
| LATE | a round | the same, but it no longer counts as a successor |
| STALLED | two rounds after an announcement | announcements without IDs, until it responds to one |
| UNRESPONSIVE | ``TIMEOUTS_MAX`` timeouts | only a few of those; its next frame starts anti-entropy |

The limits for LATE and STALLED allow for two round trips as well. Those states follow from the clock, whereas
``give_up`` enters UNRESPONSIVE and ``handle_activity`` leaves it. A link that ``batch_peers.py`` has removed
stays UNRESPONSIVE.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.flow_control.allowance import Allowance, bytes_measured
from kvgossip.replica.flow_control.fair_queue import IN_ORDER_MS, FairQueue, Flow, flow_of
from kvgossip.replica.flow_control.retransmission import PushTimer
from kvgossip.replica.gossip.backpressure import PeerBacklog
from kvgossip.replica.gossip.batch import RumorBatch
from kvgossip.replica.gossip.pushes import (
    BACKLOG_BYTES_MAX,
    PROBE_INTERVAL_MS,
    PROBES_MAX,
    TIMEOUTS_MAX,
    WINDOW_BYTES_MAX,
)
from kvgossip.replica.gossip.ring import SUCCESSOR_TIMEOUTS, ring_point
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import NO_ARC, RUMOR_IDS_MAX, RumorIds, RumorPush


class BatchLinkState(Enum):
    """How well the peer responds. See the module's table."""

    TIMELY = auto()
    LATE = auto()
    STALLED = auto()
    UNRESPONSIVE = auto()


@dataclass(slots=True)
class BatchDelivery:
    batch: RumorBatch
    arc_end: int
    announcement: int = 0
    """The number of the link's latest announcement, when the batch was last offered or pushed."""
    sent_ms: int = 0
    bytes_ahead: int = 0
    head_start_ms: int = 0
    was_resent: bool = False

    @property
    def flow(self) -> Flow:
        return flow_of(self.batch.entries[0].key, self.batch.size)


class BatchLink:
    def __init__(self, address: Address, replica: ReplicaId, tuning: Tuning, outbox: Outbox) -> None:
        self.address = address
        self.replica = replica
        self.point = ring_point(address)
        self._tuning = tuning
        self._outbox = outbox
        self.deliveries = Deliveries(tuning.rumors_hot_max)
        self._transit_ms = 0
        """Like ``round_trip_ms``, but up to the early acknowledgment if there is one."""
        self._in_order_until_ms = 0
        self.allowance = Allowance()
        self.round_trip_ms = 0
        """The smoothed acknowledgment delay. It rises immediately and decays gradually."""
        self._announcement = 0
        self._announced_ms: int | None = None
        """When the first announcement since the peer's last feedback was sent."""
        self._timer = PushTimer(address, TIMEOUTS_MAX * tuning.rumor_timeout_ms, outbox.backlog)
        self._recovering_until_ms = 0
        self._failure_count = 0
        self._probes_left = self._probe_at_ms = 0
        self.is_unresponsive = False
        self.can_store = True
        self.needs_repair = False
        """True if the peer's next frame must start anti-entropy."""
        self.repaired_until_ms = -1
        """The batches up to this time are left to anti-entropy."""
        self.sent_count = 0

    # -- queries

    def state(self, now_ms: int) -> BatchLinkState:
        if self.is_unresponsive:
            return BatchLinkState.UNRESPONSIVE
        round_ms, margin_ms = self._tuning.rumor_interval_ms, 2 * self.round_trip_ms
        if self._announced_ms is not None and now_ms - self._announced_ms > 2 * round_ms + margin_ms:
            return BatchLinkState.STALLED
        if self.delay_ms(now_ms) >= round_ms + margin_ms:
            return BatchLinkState.LATE
        return BatchLinkState.TIMELY

    @property
    def is_usable(self) -> bool:
        return self.can_store and not self.is_unresponsive

    @property
    def is_waiting(self) -> bool:
        """True if the link needs ``handle_timer`` in every round."""
        return bool(self.deliveries.in_flight or self._announced_ms is not None or self._probes_left)

    def delay_ms(self, now_ms: int) -> int:
        """Return how long the peer takes to respond: its round trip, or the current wait if longer."""
        since_ms = now_ms if self._announced_ms is None else self._announced_ms
        if self.deliveries.in_flight:
            since_ms = min(since_ms, next(iter(self.deliveries.in_flight.values())).sent_ms)
        return max(self.round_trip_ms, now_ms - since_ms)

    def measure_backlog(self, unsent_bytes: int, now_ms: int) -> PeerBacklog:
        """Return what is ahead of a new write, apart from the pushes that wait only for the peer's disk."""
        since_ms = now_ms if self._announced_ms is None else self._announced_ms
        if self.deliveries.in_transit:
            since_ms = min(since_ms, next(iter(self.deliveries.in_transit.values())).sent_ms)
        size = self.deliveries.bytes_waiting + self.deliveries.bytes_in_transit + unsent_bytes
        return self.allowance.size(now_ms), size, max(self._transit_ms, now_ms - since_ms)

    def is_recovering(self, now_ms: int) -> bool:
        return now_ms < self._recovering_until_ms

    # -- sending

    def push(self, batch: RumorBatch, arc_end: int, now_ms: int) -> None:
        """Send a batch in its first round, or offer it if it is delayed or has to wait."""
        if self.is_unresponsive or batch.id in self.deliveries:
            return
        delivery = BatchDelivery(batch, arc_end)
        if not self.can_store:  # it may still take the deletes, but is not waited for
            self._send(delivery)
            return
        was_congested = self.deliveries.bytes_waiting > 0
        if not self.deliveries.try_admit(batch):
            self.leave_to_anti_entropy(now_ms)
            return
        must_follow = was_congested and batch.is_own and now_ms < self._in_order_until_ms
        if batch.is_delayed or must_follow or not self._try_send(delivery, now_ms):
            if batch.is_own and not was_congested:
                self._in_order_until_ms = now_ms + IN_ORDER_MS
            self.deliveries.offer(delivery)
            self.announce([batch], now_ms)

    def announce(self, batches: Iterable[RumorBatch], now_ms: int) -> None:
        ids = []
        is_stalled = self.state(now_ms) is BatchLinkState.STALLED
        self._announcement += 1
        for batch in batches:
            if (offer := self.deliveries.offered.get(batch.id)) is not None:
                offer.announcement = self._announcement
            if not (batch.id in self.deliveries.requested or is_stalled):
                ids.append(batch.describe(is_offer=batch.id in self.deliveries))
        if not self.is_waiting:
            self._timer.restart(now_ms)
        if self._announced_ms is None:
            self._announced_ms = now_ms
        self._outbox.send(self.address, RumorIds(self._announcement, tuple(ids[:RUMOR_IDS_MAX])))

    # -- responses

    def handle_delivered(self, batch_id: int, now_ms: int, *, is_ack: bool) -> None:
        """Record that the peer has a batch. Only the acknowledgment of a push measures the link."""
        if (delivery := self.deliveries.remove_in_flight(batch_id)) is not None:
            self._timer.restart(now_ms)
            self._end_transit(batch_id, now_ms, is_ack=is_ack)
            if is_ack and not delivery.was_resent:
                self.round_trip_ms = max(now_ms - delivery.sent_ms, self.round_trip_ms * 7 // 8)
        elif not self.deliveries.remove_waiting(batch_id):
            return
        self._send_requested(now_ms)

    def handle_early_ack(self, batch_ids: Iterable[int], now_ms: int) -> None:
        for batch_id in batch_ids:
            self._end_transit(batch_id, now_ms, is_ack=True)
        self._send_requested(now_ms)

    def handle_request(self, batch_id: int, hot: RumorBatch | None, announcement: int, now_ms: int) -> None:
        """Send a batch that the peer lacked when ``announcement`` arrived. ``hot`` is that batch, if kept."""
        if (delivery := self.deliveries.in_flight.get(batch_id)) is not None:
            if delivery.announcement < announcement:
                delivery.was_resent = True
                self._send(delivery)
            return
        if (delivery := self.deliveries.take_offer(batch_id)) is None:
            if hot is None or batch_id in self.deliveries.requested or self.address in hot.known_by:
                return
            if not self.deliveries.try_admit(hot):
                self.leave_to_anti_entropy(now_ms)
                return
            delivery = BatchDelivery(hot, NO_ARC)
        must_follow = bool(self.deliveries.requested) and now_ms < self._in_order_until_ms
        if must_follow or not self._try_send(delivery, now_ms):
            self.deliveries.enqueue(delivery)

    def finish_feedback(self, announcement: int, now_ms: int) -> None:
        """Withdraw the offers that the peer has not taken up. Later rounds make sure that it gets them."""
        self.deliveries.withdraw_offers(announcement)
        if not self.deliveries.in_flight:
            self._timer.restart(now_ms)
        self._announced_ms = now_ms if self.deliveries.offered else None

    # -- failures

    def handle_activity(self, now_ms: int) -> bool:
        """Record a frame from the peer. Return True if it needs anti-entropy."""
        self._failure_count = 0
        if not self.needs_repair:
            return False
        if self.is_unresponsive:
            self.repaired_until_ms = now_ms - 1
        self.needs_repair = self.is_unresponsive = False
        self._probes_left = 0
        return True

    def handle_recovered(self, now_ms: int) -> None:
        """Ask about everything that an outage may have lost.

        Other batches wait for a round, because the nodes that had pushed them are now doing the same.
        """
        self._recovering_until_ms = now_ms + self._tuning.rumor_interval_ms
        self._announced_ms = None
        self._timer.restart(now_ms)
        if batches := self.deliveries.unanswered_batches():
            for batch in batches:
                batch.is_delayed = True
            self.announce(batches, now_ms)

    def handle_send_failed(self, now_ms: int) -> None:
        if self.is_waiting and not self.is_unresponsive:
            self._failure_count += 1
            if self._failure_count >= TIMEOUTS_MAX:
                self.give_up(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        oldest_ms = now_ms - SUCCESSOR_TIMEOUTS * self._tuning.rumor_timeout_ms
        if not self.is_unresponsive and self._timer.deadline_ms <= now_ms and not self._timer.extend(now_ms):
            self.give_up(now_ms)
        elif any(delivery.batch.since_ms <= oldest_ms for delivery in self.deliveries.requested.heads()):
            self.leave_to_anti_entropy(now_ms)
        if self._probes_left and self._probe_at_ms <= now_ms:
            self._probes_left -= 1
            self._probe_at_ms = now_ms + PROBE_INTERVAL_MS
            self._probe()

    def give_up(self, now_ms: int) -> None:
        """Send nothing more until the peer's next frame, which starts anti-entropy."""
        self.deliveries.clear()
        self._announced_ms = None
        self.leave_to_anti_entropy(now_ms)
        self.is_unresponsive = True
        self._probes_left, self._probe_at_ms = PROBES_MAX, now_ms + PROBE_INTERVAL_MS

    def leave_to_anti_entropy(self, now_ms: int) -> None:
        """Give up on the present batches. Anti-entropy sends each key once, and yields to new writes."""
        self.deliveries.drop_waiting()
        self.repaired_until_ms = now_ms
        self.request_repair()

    def request_repair(self) -> None:
        if not self.needs_repair:
            self.needs_repair = True
            self._probe()

    def check_invariants(self) -> None:
        self.deliveries.check_invariants()
        assert self.deliveries.in_flight or not self.deliveries.requested, (
            "requested batches that nothing will send"
        )
        assert self.is_waiting or not self.deliveries.offered, "offers that nothing will withdraw"
        if self.is_unresponsive:
            assert not self.deliveries.in_flight, "pushes to an unresponsive peer"
            assert self._announced_ms is None, "an announcement to an unresponsive peer"

    # -- private

    def _has_room(self, now_ms: int) -> bool:
        return self.deliveries.bytes_in_transit < min(self.allowance.size(now_ms), WINDOW_BYTES_MAX)

    def _try_send(self, delivery: BatchDelivery, now_ms: int) -> bool:
        if not self.deliveries.in_flight or self._has_room(now_ms):
            self.deliveries.requested.record_room()
        elif not self.deliveries.requested.try_overtake(delivery.flow, delivery.batch.size):
            return False
        self._start(delivery, now_ms)
        return True

    def _send_requested(self, now_ms: int) -> None:
        while self.deliveries.requested and self._has_room(now_ms):
            self.deliveries.requested.record_room()
            self._start(
                self.deliveries.requested.take_next(in_order=now_ms < self._in_order_until_ms), now_ms
            )

    def _start(self, delivery: BatchDelivery, now_ms: int) -> None:
        if not self.is_waiting:
            self._timer.restart(now_ms)
        self.deliveries.start(delivery, now_ms)
        self._send(delivery)

    def _send(self, delivery: BatchDelivery) -> None:
        batch, delivery.announcement = delivery.batch, self._announcement
        self.sent_count += len(batch.entries)
        push = RumorPush(
            batch.id, batch.entries, (), batch.superseded, arc_end=delivery.arc_end, wait_ms=batch.wait_ms
        )
        self._outbox.send(self.address, push)

    def _probe(self) -> None:
        """Make the peer send a frame, if it can be reached."""
        self._outbox.send(self.address, RumorIds(0, ()))

    def _end_transit(self, batch_id: int, now_ms: int, *, is_ack: bool) -> None:
        acked = self.deliveries.end_transit(batch_id, now_ms)
        if acked is None or not is_ack or acked.was_resent:
            return
        delay_ms = now_ms - acked.sent_ms
        self._transit_ms = max(delay_ms, self._transit_ms * 7 // 8)
        size = bytes_measured(
            acked.batch.size,
            bytes_ahead=acked.bytes_ahead,
            delay_ms=delay_ms,
            head_start_ms=acked.head_start_ms,
        )
        self.allowance.record_delivery(size, delay_ms=delay_ms, now_ms=now_ms)
        number = self._announcement + 1
        if self.allowance.try_start_probe(
            number, bytes_in_transit=self.deliveries.bytes_in_transit, now_ms=now_ms
        ):
            self._announcement = number
            self._outbox.send(self.address, RumorIds(number, ()))


class Deliveries:
    """The backlog of one ``BatchLink``: the stage that each batch has reached, and the totals.

    This class sends nothing. The link admits a batch with ``try_admit``, and then decides on its stages:

    | stage | the batch waits for | entered by | left by |
    |---|---|---|---|
    | offered | the peer's request | ``offer`` | ``take_offer``, ``withdraw_offers``, ``remove_waiting`` |
    | requested | room on the link | ``enqueue`` | ``requested.take_next``, ``remove_waiting`` |
    | in flight | the acknowledgment | ``start`` | ``remove_in_flight`` |

    Offered and requested batches are *waiting*. A batch in flight is also *in transit* until ``end_transit``
    records its arrival. After an early acknowledgment, it stays in flight until the peer has stored it.

    Invariant: the backlog is within ``entries_max`` entries and ``BACKLOG_BYTES_MAX`` bytes.
    """

    def __init__(self, entries_max: int) -> None:
        self._entries_max = entries_max
        self.offered: dict[int, BatchDelivery] = {}
        self.requested: FairQueue[int, BatchDelivery] = FairQueue()
        self.in_flight: dict[int, BatchDelivery] = {}
        self.in_transit: dict[int, BatchDelivery] = {}
        self.bytes_waiting = self.bytes_in_flight = self.bytes_in_transit = 0
        self.entry_count = 0
        """The number of entries in all stages."""
        self._first_in_line_ms = 0
        """Since when no push has been ahead of the oldest one in transit."""

    def __contains__(self, batch_id: int) -> bool:
        return batch_id in self.in_flight or batch_id in self.offered or batch_id in self.requested

    def unanswered_batches(self) -> list[RumorBatch]:
        return [each.batch for each in chain(self.in_flight.values(), self.offered.values())]

    def try_admit(self, batch: RumorBatch) -> bool:
        """Count a batch as waiting, if it fits. The caller must then offer, enqueue or start it."""
        count = self.entry_count + len(batch.entries)
        size = self.bytes_waiting + self.bytes_in_flight + batch.size
        if count > self._entries_max or size > BACKLOG_BYTES_MAX:
            return False
        self.entry_count = count
        self.bytes_waiting += batch.size
        return True

    def offer(self, delivery: BatchDelivery) -> None:
        self.offered[delivery.batch.id] = delivery

    def take_offer(self, batch_id: int) -> BatchDelivery | None:
        """Take an offer that the peer has accepted. The caller must then enqueue or start it."""
        return self.offered.pop(batch_id, None)

    def enqueue(self, delivery: BatchDelivery) -> None:
        self.requested.put(delivery.batch.id, delivery, delivery.flow, delivery.batch.size)

    def start(self, delivery: BatchDelivery, now_ms: int) -> None:
        batch = delivery.batch
        if not self.in_transit:
            self._first_in_line_ms = now_ms
        delivery.sent_ms, delivery.bytes_ahead = now_ms, self.bytes_in_transit
        delivery.head_start_ms = now_ms - self._first_in_line_ms
        self.bytes_waiting -= batch.size
        self.bytes_in_flight += batch.size
        self.bytes_in_transit += batch.size
        self.in_flight[batch.id] = self.in_transit[batch.id] = delivery

    def end_transit(self, batch_id: int, now_ms: int) -> BatchDelivery | None:
        if (delivery := self.in_transit.pop(batch_id, None)) is not None:
            self.bytes_in_transit -= delivery.batch.size
            self._first_in_line_ms = now_ms
        return delivery

    def remove_in_flight(self, batch_id: int) -> BatchDelivery | None:
        """Remove a push that the peer has stored. The caller must also end its transit."""
        if (delivery := self.in_flight.pop(batch_id, None)) is not None:
            self.bytes_in_flight -= delivery.batch.size
            self.entry_count -= len(delivery.batch.entries)
        return delivery

    def remove_waiting(self, batch_id: int) -> bool:
        """Remove an offered or requested batch. Return False if there is none."""
        delivery = self.offered.pop(batch_id, None) or self.requested.remove(batch_id)
        if delivery is None:
            return False
        self.bytes_waiting -= delivery.batch.size
        self.entry_count -= len(delivery.batch.entries)
        return True

    def withdraw_offers(self, announcement: int) -> None:
        """Remove the offers that were last made in ``announcement`` or before it."""
        for offer in [offer for offer in self.offered.values() if offer.announcement <= announcement]:
            self.remove_waiting(offer.batch.id)

    def drop_waiting(self) -> None:
        self.offered, self.requested, self.bytes_waiting = {}, FairQueue(), 0
        self.entry_count = sum(len(each.batch.entries) for each in self.in_flight.values())

    def clear(self) -> None:
        self.in_flight, self.bytes_in_flight = {}, 0
        self.in_transit, self.bytes_in_transit = {}, 0
        self.drop_waiting()

    def check_invariants(self) -> None:
        self.requested.check_invariants()
        assert self.bytes_in_flight == sum(each.batch.size for each in self.in_flight.values())
        assert self.bytes_in_transit == sum(self.in_flight[each].batch.size for each in self.in_transit)
        offered_bytes = sum(each.batch.size for each in self.offered.values())
        assert self.bytes_waiting == offered_bytes + self.requested.size_bytes
        assert self.bytes_waiting + self.bytes_in_flight <= BACKLOG_BYTES_MAX
        assert self.entry_count <= self._entries_max
