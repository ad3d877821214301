"""Queues the rumors for one peer, and turns them into batches.

A *rumor* is a changed key that this node is gossiping, and a *push* is the message that carries one batch.
A rumor holds no data: its entry is read when the batch is built. A small entry is sent inline. A larger one
is sent as an *offer*, which the peer follows up by fetching the entry. An entry of ``CHUNK_BYTES`` or more
takes long to fetch, so its offer is *bulky*: it moves to a second queue, where it delays no other rumors.

A queued rumor is skipped if it is no longer *hot* (being spread), if its entry has gone, or if the peer has
meanwhile obtained it elsewhere.
"""

from collections import deque
from dataclasses import dataclass, field

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.hot_rumors import HotRumors, Rumor
from kvgossip.protocol.gossip.pushes import SUPERSEDED_DOT_BYTES, ReadRow
from kvgossip.protocol.gossip.rumor_policy import RumorPolicy
from kvgossip.wire.messages import InlineEntry, Offer


@dataclass(slots=True)
class RumorBatch:
    """The contents of one push."""

    is_bulky: bool
    entries: list[tuple[Rumor, InlineEntry]] = field(default_factory=list)
    offers: list[tuple[Rumor, Offer]] = field(default_factory=list)


class RumorQueue:
    """The rumors that wait to be sent to ``peer``.

    ``hot`` holds the rumors that are being spread, for all peers. Its ``cancel_delivery`` stops a rumor from
    waiting for this peer, and schedules another round of gossip if the rumor is still hot.
    """

    def __init__(self, peer: Address, tuning: Tuning, hot: HotRumors, policy: RumorPolicy) -> None:
        self._peer = peer
        self._tuning = tuning
        self._hot = hot
        self._policy = policy
        self.rumors: deque[Rumor] = deque()
        """Every rumor starts here, before the size of its entry is known."""
        self.bulky_offers: deque[tuple[Rumor, Offer]] = deque()

    def take_batch(self, load: ReadRow, now_ms: int) -> RumorBatch:
        """Dequeue rumors and read their entries, up to the batch limits. The batch may be empty.

        An offer counts with the full size of its entry, because the peer fetches that before acknowledging.
        """
        batch = RumorBatch(is_bulky=False)
        size = count = 0
        while self.rumors and size < self._tuning.batch_bytes_max and count < self._tuning.batch_rows_max:
            rumor = self.rumors[0]
            is_hot = self._hot.is_hot(rumor)
            item = load(rumor.key) if is_hot else None
            if is_hot and item is None:
                self._hot.retire(rumor)  # its entry has gone
            if item is None or self._is_redundant(rumor):
                self.rumors.popleft()
                self._hot.cancel_delivery(rumor, self._peer, now_ms)
                continue
            if isinstance(item, Offer) and item.size >= CHUNK_BYTES:
                self._queue_bulky(self.rumors.popleft(), item)
                continue
            size += item.size if isinstance(item, Offer) else len(item.key) + len(item.data)
            # A push also lists the dots (IDs) of overwritten writes, to close gaps in the peer's version
            # vector.
            size += SUPERSEDED_DOT_BYTES * len(rumor.lineage.superseded)
            # The last entry may take a batch over its limit, but not to more than twice that size.
            if count and size > 2 * self._tuning.batch_bytes_max:
                break  # this entry starts the next batch
            self.rumors.popleft()
            count += 1
            if isinstance(item, Offer):
                batch.offers.append((rumor, item))
            else:
                batch.entries.append((rumor, item))
        return batch

    def take_bulky_batch(self, now_ms: int) -> RumorBatch:
        """Dequeue bulky offers, up to the size of a batch. The batch may be empty."""
        batch = RumorBatch(is_bulky=True)
        size = 0
        while self.bulky_offers and size < self._tuning.batch_bytes_max:
            rumor, offer = self.bulky_offers.popleft()
            if self._hot.is_hot(rumor) and not self._is_redundant(rumor):
                batch.offers.append((rumor, offer))
                size += offer.size
            else:
                self._hot.cancel_delivery(rumor, self._peer, now_ms)
        return batch

    def cancel_all(self, now_ms: int) -> None:
        while self.rumors:
            self._hot.cancel_delivery(self.rumors.popleft(), self._peer, now_ms)
        while self.bulky_offers:
            rumor, _ = self.bulky_offers.popleft()
            self._hot.cancel_delivery(rumor, self._peer, now_ms)

    def _is_redundant(self, rumor: Rumor) -> bool:
        """Return True if the peer is known to have the rumor, and the gossip policy skips such peers."""
        return self._policy.skips_informed_peers and self._peer in rumor.known_by

    def _queue_bulky(self, rumor: Rumor, offer: Offer) -> None:
        """Queue an offer, and drop obsolete ones so that they do not pile up behind a slow transfer."""
        # At this length at least half of the queue is obsolete, which amortizes the cost of the scan.
        # An offer is obsolete if its rumor is no longer hot, and ``by_key`` holds all that still are.
        if len(self.bulky_offers) >= 2 * len(self._hot.by_key):
            self.bulky_offers = deque(
                (queued, its_offer) for queued, its_offer in self.bulky_offers if self._hot.is_hot(queued)
            )
        self.bulky_offers.append((rumor, offer))
