"""The backlog of one ``BatchLink``: the stage that each batch has reached, and the totals.

This module sends nothing. The link admits a batch with ``try_admit``, and then decides on its stages:

| stage | the batch waits for | entered by | left by |
|---|---|---|---|
| offered | the peer's request | ``offer`` | ``take_offer``, ``withdraw_offers``, ``remove_waiting`` |
| requested | room on the link | ``enqueue`` | ``requested.take_next``, ``remove_waiting`` |
| in flight | the acknowledgment | ``start`` | ``remove_in_flight`` |

Offered and requested batches are *waiting*. A batch in flight is also *in transit* until ``end_transit``
records its arrival. After an early acknowledgment, it stays in flight until the peer has stored it.

Invariant: the backlog is within ``entries_max`` entries and ``BACKLOG_BYTES_MAX`` bytes.
"""

from dataclasses import dataclass
from itertools import chain

from kvgossip.protocol.flow_control.fair_queue import FairQueue, Flow, flow_of
from kvgossip.protocol.gossip.batch import Batch
from kvgossip.protocol.gossip.pushes import BACKLOG_BYTES_MAX


@dataclass(slots=True)
class Delivery:
    batch: Batch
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


class Deliveries:
    def __init__(self, entries_max: int) -> None:
        self._entries_max = entries_max
        self.offered: dict[int, Delivery] = {}
        self.requested: FairQueue[int, Delivery] = FairQueue()
        self.in_flight: dict[int, Delivery] = {}
        self.in_transit: dict[int, Delivery] = {}
        self.bytes_waiting = self.bytes_in_flight = self.bytes_in_transit = 0
        self.entry_count = 0
        """The number of entries in all stages."""
        self._first_in_line_ms = 0
        """Since when no push has been ahead of the oldest one in transit."""

    def __contains__(self, batch_id: int) -> bool:
        return batch_id in self.in_flight or batch_id in self.offered or batch_id in self.requested

    def unanswered_batches(self) -> list[Batch]:
        return [each.batch for each in chain(self.in_flight.values(), self.offered.values())]

    def try_admit(self, batch: Batch) -> bool:
        """Count a batch as waiting, if it fits. The caller must then offer, enqueue or start it."""
        count = self.entry_count + len(batch.entries)
        size = self.bytes_waiting + self.bytes_in_flight + batch.size
        if count > self._entries_max or size > BACKLOG_BYTES_MAX:
            return False
        self.entry_count = count
        self.bytes_waiting += batch.size
        return True

    def offer(self, delivery: Delivery) -> None:
        self.offered[delivery.batch.id] = delivery

    def take_offer(self, batch_id: int) -> Delivery | None:
        """Take an offer that the peer has accepted. The caller must then enqueue or start it."""
        return self.offered.pop(batch_id, None)

    def enqueue(self, delivery: Delivery) -> None:
        self.requested.put(delivery.batch.id, delivery, delivery.flow, delivery.batch.size)

    def start(self, delivery: Delivery, now_ms: int) -> None:
        batch = delivery.batch
        if not self.in_transit:
            self._first_in_line_ms = now_ms
        delivery.sent_ms, delivery.bytes_ahead = now_ms, self.bytes_in_transit
        delivery.head_start_ms = now_ms - self._first_in_line_ms
        self.bytes_waiting -= batch.size
        self.bytes_in_flight += batch.size
        self.bytes_in_transit += batch.size
        self.in_flight[batch.id] = self.in_transit[batch.id] = delivery

    def end_transit(self, batch_id: int, now_ms: int) -> Delivery | None:
        if (delivery := self.in_transit.pop(batch_id, None)) is not None:
            self.bytes_in_transit -= delivery.batch.size
            self._first_in_line_ms = now_ms
        return delivery

    def remove_in_flight(self, batch_id: int) -> Delivery | None:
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
