"""Collects the writes that enter the zone at this node into batches, and starts their rumors.

An idle node sends a write at once. Three delays let the writes of a busy node share a batch:

* A batch waits 2 ms for more writes (``Coalescer``).
* It waits until half of the targets have acknowledged the previous one, for at most
  ``PARTIAL_BATCH_DELAY_MS``, much as in Nagle's algorithm.
* If most targets respond slowly, ``WritePacer`` pauses between batches.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key
from kvgossip.replica.flow_control.fair_queue import QUANTUM_BYTES, Flow, flow_of
from kvgossip.replica.gossip.backpressure import Recipient, Room, measure_room
from kvgossip.replica.gossip.batch import RumorBatch
from kvgossip.replica.gossip.batch_link import BatchLink
from kvgossip.replica.gossip.batch_peers import Targets
from kvgossip.replica.gossip.batch_rumors import BatchRumors
from kvgossip.replica.gossip.pushes import (
    BUSY_DELAY_MS,
    PARTIAL_BATCH_DELAY_MS,
    Coalescer,
    encode_superseded,
)
from kvgossip.replica.gossip.write_buffer import WriteBuffer, WritePacer
from kvgossip.wire.messages import InlineEntry
from kvgossip.wire.push_kinds import BATCH_SEQUENCE_BASE

CUTS_MAX = 16
"""The most additional batches with which a few writes are separated from an import."""
_REPAIR_ID_OFFSET = 1 << 58


class BatchOrigin:
    """The ID of a batch is the position after its entries."""

    def __init__(self, tuning: Tuning, rumors: BatchRumors, process_id: int) -> None:
        """``process_id`` is a random 64-bit number, which makes the IDs unique in the zone."""
        self._tuning = tuning
        self._rumors = rumors
        self._peers = rumors.peers
        self.is_enabled = True
        """False if new writes must spread as single-key rumors."""
        first_position = BATCH_SEQUENCE_BASE + (process_id >> 5)
        self._writes = WriteBuffer(tuning, first_position)
        self._sent = first_position
        """The writes before this position are in batches. They are kept while a target may lack them."""
        self._repairs = WriteBuffer(tuning, first_position + _REPAIR_ID_OFFSET)
        self._coalescer = Coalescer(tuning)
        self._pacer = WritePacer(tuning)
        self._targets: Targets = []
        """They stay the same while writes are unsent, because a client may count on their acknowledgments."""
        self._pacing: list[BatchLink] = []
        self._latest: RumorBatch | None = None
        self.send_at_ms: int | None = None

    @property
    def has_peers(self) -> bool:
        """Without a ring, a node passes on the batches of others, but sends its own writes by key."""
        return self.is_enabled and bool(self._peers.links)

    @property
    def end(self) -> int:
        return self._writes.end

    @property
    def unsent_count(self) -> int:
        return self._writes.end - self._sent

    @property
    def backlog_count(self) -> int:
        """About how many writes some pacing peer has yet to acknowledge."""
        return self._writes.end - self._writes.first

    def room(self, now_ms: int) -> Room:
        unsent_bytes = self._writes.bytes_from(self._sent)
        if not unsent_bytes:
            self._choose_targets(now_ms)
        backlogs = [link.measure_backlog(unsent_bytes, now_ms) for link in self._pacing]
        return measure_room(backlogs, self._writes.first, self._tuning)

    def is_in_backlog(self, key: Key, room: Room) -> bool:
        return self._writes.has_key_from(room.backlog_start, key)

    def recipients_lacking(self, position: int) -> list[Recipient]:
        latest = self._latest
        acked_by = latest.known_by if latest is not None and position < latest.id else ()
        return [
            Recipient(link.address, link.replica, link.round_trip_ms)
            for link in self._pacing
            if link.address not in acked_by
        ]

    # -- inputs

    def add(
        self, entries: Sequence[InlineEntry], superseded: Mapping[int, tuple[Dot, ...]], now_ms: int
    ) -> None:
        start = self._writes.end
        self._writes.append(entries, superseded)
        self._pacer.record_writes(len(entries), size=self._writes.bytes_from(start), now_ms=now_ms)
        self._schedule(self._coalescer.record_update(now_ms))

    def offer_repaired(self, source: Address, entries: Sequence[InlineEntry], now_ms: int) -> None:
        """Pass on what anti-entropy has delivered. It is only offered, because the peers may have it."""
        repairs = self._repairs
        repairs.append(entries, {})
        while repairs.first < repairs.end:
            part, _ = repairs.batch_at(repairs.first)
            repairs.drop_before(repairs.first + len(part))
            batch = RumorBatch(repairs.first, part, (), now_ms, is_delayed=True, known_by={source})
            targets = [target for target in self._peers.own_targets(now_ms) if target[0].address != source]
            self._rumors.spread(batch, targets, now_ms)

    def end_pause(self, now_ms: int) -> None:
        self._pacer.suspend(now_ms)
        if self.send_at_ms is not None:
            self._schedule(now_ms + self._tuning.rumor_coalesce_ms)
            self.send_due(now_ms)

    def flush_now(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        for link in self._peers.links.values():
            link.allowance.begin_handover()
        if self.send_at_ms is not None:
            self.send_at_ms = now_ms

    def request_repair(self) -> None:
        for link in self._peers.links.values():
            link.request_repair()

    def handle_delivered(self, now_ms: int) -> None:
        """Send the writes that have waited for an acknowledgment. More are likely to join them."""
        self._drop_delivered()
        if self.send_at_ms is not None:
            busy_delay_ms = 0 if self._pacer.is_suspended(now_ms) else BUSY_DELAY_MS
            self._schedule(now_ms + (self._tuning.rumor_coalesce_ms or busy_delay_ms))
            self.send_due(now_ms)

    def send_due(self, now_ms: int) -> None:
        if self.send_at_ms is None or now_ms < self.send_at_ms:
            return
        self.send_at_ms = None
        if self._peers.is_small_zone or not all(link.is_usable for link in self._pacing):
            self._choose_targets(now_ms)
        self._pacer.record_round([link.round_trip_ms for link in self._pacing] or [0], now_ms)
        bytes_max = min([link.allowance.push_bytes_max(now_ms) for link in self._pacing], default=None)
        for end in self._cuts():
            while self._sent < end:
                entries, superseded = self._writes.batch_at(self._sent, end=end, bytes_max=bytes_max)
                self._sent += len(entries)
                self._latest = RumorBatch(
                    self._sent, entries, encode_superseded(superseded), now_ms, is_own=True
                )
                self._rumors.spread(self._latest, self._targets, now_ms)
        self._drop_delivered()

    def check_invariants(self) -> None:
        assert self.send_at_ms is not None or not self.unsent_count, "writes that nothing will send"
        assert self._writes.first <= self._sent <= self._writes.end
        self._writes.check_invariants()
        self._repairs.check_invariants()

    # -- private

    def _choose_targets(self, now_ms: int) -> None:
        self._targets = self._peers.own_targets(now_ms)
        self._pacing = [link for link, _ in self._targets if link.is_usable]

    def _schedule(self, at_ms: int) -> None:
        latest = self._latest
        is_in_flight = latest is not None and 2 * len(latest.known_by) < len(self._pacing)
        if latest is not None and is_in_flight and not self._writes.has_full_batch(self._sent):
            at_ms = max(at_ms, latest.since_ms + PARTIAL_BATCH_DELAY_MS)
        at_ms = max(at_ms, self._pacer.pause_ends_ms)
        if self.send_at_ms is None or at_ms < self.send_at_ms:
            self.send_at_ms = at_ms

    def _cuts(self) -> list[int]:
        """Return where batches must end, so that a few writes can overtake an import on a congested link."""
        end = self._writes.end
        if not [link for link in self._pacing if link.deliveries.bytes_waiting]:
            return [end]
        entries = self._writes.entries_from(self._sent)
        flows = [flow_of(entry.key, len(entry.data)) for entry in entries]
        sizes: Counter[Flow] = Counter()
        for flow, entry in zip(flows, entries, strict=True):
            sizes[flow] += len(entry.data)
        is_bulk = [sizes[flow] > QUANTUM_BYTES for flow in flows]
        changes = zip(count(self._sent + 1), is_bulk, is_bulk[1:])
        return [*[position for position, before, after in changes if before != after][:CUTS_MAX], end]

    def _drop_delivered(self) -> None:
        """A link's backlog also has other origins' writes, so this may keep more than the targets lack."""
        backlog_count = max([link.deliveries.entry_count for link in self._pacing], default=0)
        self._writes.drop_before(self._sent - backlog_count)
