"""The two ends of one pub/sub stream.

Counts and messages wait in separate queues, and a push takes up to about ``PUSH_BYTES`` from each. A new
subscription therefore never waits behind queued messages. A large message is split into *parts*.

TCP alone is not enough, because frames are lost or reordered when a link is reopened or the relay changes.
The receiver therefore accepts only the next push in sequence, and the sender keeps its pushes in a window
until they are acknowledged (go-back-N).

A timeout sends only a loss probe, which travels behind the pushes. Suppose that pushes 4 to 6 precede it, and
the response still expects 5. Then 5 was lost, and 5 and 6 are sent again. A link that is merely slow never
carries a push twice.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.model.pubsub import PAYLOAD_BYTES_MAX, Publication, Topic
from kvgossip.wire.messages import (
    CHANNEL_ITEMS_MAX,
    ChannelAck,
    ChannelProbe,
    ChannelPush,
    MessagePart,
    StreamId,
    TopicCount,
)

PUSH_BYTES = 32 << 10
WINDOW_BYTES = 512 << 10
"""The limit on unacknowledged pushes, which also limits the stream's share of the transport's queue."""
PROBE_INTERVAL_MS = 200
UNRESPONSIVE_MS = 4_000
"""After this long without an acknowledgment, publishers stop waiting for the peer, and probes slow down.

The transport needs three seconds to notice a dead link, and this leaves time to find a relay after that.
"""
_UNRESPONSIVE_PROBE_INTERVAL_MS = 1_000
_ROUTE_CHECK_INTERVAL_MS = 5_000
_PUSH_OVERHEAD_BYTES = 512
_ITEM_OVERHEAD_BYTES = 64


class _Unacknowledged(NamedTuple):
    push: ChannelPush
    size: int


class OutgoingStream:
    def __init__(self, stream_id: StreamId, local_counts: Mapping[Topic, int], now_ms: int) -> None:
        self.id = stream_id
        self.counts = CountQueue(local_counts)
        self.counts.add_snapshot()  # a stream begins with the counts of all topics
        self.messages = MessageQueue()
        self._opened_ms = now_ms
        self.working_hop: Address | None = None
        """The node through which a probe last got through after a loss: a relay, or the peer itself."""
        self.waiting_since_ms: int | None = None
        """Since when an acknowledgment has been outstanding without any progress."""
        self.is_lagging = False
        """True from when a publisher gives up waiting for room in ``messages`` until that queue is empty.

        Meanwhile, other publishers do not wait for this peer either.
        """
        self._window: deque[_Unacknowledged] = deque()
        self._window_bytes = 0
        self._next_sequence = 0
        self._attempt = 1
        """Grows with each retransmission, so that the responses to earlier probes do not cause another."""
        self._next_probe_ms = 0
        self._next_route_check_ms = 0
        self._is_route_check_due = False

    @property
    def can_push(self) -> bool:
        has_content = self.counts.has_unsent or len(self.messages) > 0 or self._is_route_check_due
        return has_content and self._window_bytes < WINDOW_BYTES

    @property
    def next_probe_ms(self) -> int | None:
        return self._next_probe_ms if self._window else None

    def is_responsive(self, now_ms: int) -> bool:
        return self.waiting_since_ms is None or now_ms - self.waiting_since_ms < UNRESPONSIVE_MS

    def stalled_for_ms(self, now_ms: int) -> int:
        """Return how long this stream has waited for an ack, counting from its opening at the earliest.

        The caller replaces a stream that stalls for too long. The new one inherits ``waiting_since_ms``,
        because the peer is still unresponsive, but must not count as stalled at once.
        """
        if self.waiting_since_ms is None:
            return 0
        return now_ms - max(self.waiting_since_ms, self._opened_ms)

    def count_unconfirmed_messages(self) -> int:
        in_flight = sum(part.is_last for sent in self._window for part in sent.push.parts)
        return len(self.messages) + in_flight

    def check_route(self, now_ms: int) -> None:
        """Have an idle stream send an empty push. If that is lost, its probes find a new ``working_hop``."""
        if not self._window and now_ms >= self._next_route_check_ms:
            self._is_route_check_due = True

    def take_push(self, now_ms: int) -> ChannelPush:
        """Build the next push. Call it only if ``can_push``."""
        counts, counts_size = self.counts.take()
        ends_snapshot = self.counts.take_end_of_snapshot()
        parts, parts_size = self.messages.take()
        if not self.messages:
            self.is_lagging = False
        push = ChannelPush(self.id, self._next_sequence, counts, ends_snapshot, parts)
        self._next_sequence += 1
        self._is_route_check_due = False
        if self.waiting_since_ms is None:
            self._restart_timeout(now_ms)
        size = counts_size + parts_size + _PUSH_OVERHEAD_BYTES
        self._window.append(_Unacknowledged(push, size))
        self._window_bytes += size
        return push

    def take_probe(self, now_ms: int) -> ChannelProbe:
        interval_ms = PROBE_INTERVAL_MS if self.is_responsive(now_ms) else _UNRESPONSIVE_PROBE_INTERVAL_MS
        self._next_probe_ms = now_ms + interval_ms
        return ChannelProbe(self.id, self._next_sequence, self._attempt)

    def handle_ack(self, ack: ChannelAck, now_ms: int) -> list[ChannelPush]:
        """Release the acknowledged pushes, and return those that must be sent again."""
        while self._window and self._window[0].push.sequence < ack.next_sequence:
            push, size = self._window.popleft()
            self._window_bytes -= size
            self.counts.updates_acked += len(push.counts)
            self._next_route_check_ms = now_ms + _ROUTE_CHECK_INTERVAL_MS
            self._restart_timeout(now_ms)
        if not self._window:
            self.waiting_since_ms = None
        reports_new_loss = ack.failed_attempt == self._attempt
        if not reports_new_loss:
            return []
        self._attempt += 1
        return [sent.push for sent in self._window]

    def _restart_timeout(self, now_ms: int) -> None:
        self.waiting_since_ms = now_ms
        self._next_probe_ms = now_ms + PROBE_INTERVAL_MS


class CountQueue:
    """The topics whose number of local subscribers has to be sent to the peer.

    The number is read when it is sent, so a topic that changes ten times while it waits is one update.
    A *snapshot* is an update for every topic that has local subscribers.
    """

    def __init__(self, local_counts: Mapping[Topic, int]) -> None:
        self._local_counts = local_counts
        self._topics: dict[Topic, None] = {}
        """An ordered set."""
        self._is_sending_snapshot = False
        self.updates_queued = 0
        """How many updates were ever queued. The peer has acknowledged the first ``updates_acked``."""
        self.updates_acked = 0

    @property
    def has_unsent(self) -> bool:
        """True if a push is needed. Even an empty snapshot needs one, to tell the peer that it is over."""
        return bool(self._topics) or self._is_sending_snapshot

    def add(self, topics: dict[Topic, None]) -> None:
        length_before = len(self._topics)
        self._topics.update(topics)
        self.updates_queued += len(self._topics) - length_before

    def add_snapshot(self) -> None:
        """Queue all topics. Once the peer has them, it may skip the messages of any other topic."""
        self.add(dict.fromkeys(self._local_counts))
        self._is_sending_snapshot = True

    def take(self) -> tuple[tuple[TopicCount, ...], int]:
        """Dequeue the updates for one push. Return them and their size in bytes."""
        counts: list[TopicCount] = []
        size = 0
        for topic in list(islice(self._topics, CHANNEL_ITEMS_MAX)):
            del self._topics[topic]
            counts.append(TopicCount(topic, self._local_counts.get(topic, 0)))
            size += len(topic.name) + _ITEM_OVERHEAD_BYTES
            if size >= PUSH_BYTES:
                break
        return tuple(counts), size

    def take_end_of_snapshot(self) -> bool:
        """Return True once per snapshot, after its last topic has been taken."""
        has_ended = self._is_sending_snapshot and not self._topics
        if has_ended:
            self._is_sending_snapshot = False
        return has_ended


class MessageQueue:
    """The messages for the peer, in order. The parts of a large one go in successive pushes."""

    def __init__(self) -> None:
        self._queue: deque[Publication] = deque()
        self._payload_offset = 0
        """How much of the first queued message has been put into pushes."""
        self.size = 0
        """The memory that the queued messages take, in bytes."""

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, publication: Publication) -> None:
        self._queue.append(publication)
        self.size += publication.size

    def take(self) -> tuple[tuple[MessagePart, ...], int]:
        """Dequeue the parts for one push. Return them and their size in bytes."""
        parts: list[MessagePart] = []
        size = 0
        while self._queue and size < PUSH_BYTES and len(parts) < CHANNEL_ITEMS_MAX:
            message = self._queue[0]
            data = message.payload[self._payload_offset : self._payload_offset + PUSH_BYTES]
            self._payload_offset += len(data)
            is_last = self._payload_offset == len(message.payload)
            # ``after`` names the writes that a subscriber should be able to read when it gets the message.
            parts.append(MessagePart(message.channel, data, is_last, message.after))
            size += len(message.channel.name) + len(data) + _ITEM_OVERHEAD_BYTES
            if is_last:
                self._queue.popleft()
                self.size -= message.size
                self._payload_offset = 0
        return tuple(parts), size


@dataclass(slots=True)
class IncomingStream:
    """The receiving end, which reassembles the messages."""

    epoch: int
    next_sequence: int = 0
    """The only push that may be accepted next, which rules out duplicates and reordering."""
    _payload: bytearray = field(default_factory=bytearray)

    def accept(self, push: ChannelPush) -> list[Publication]:
        """Return the messages that ``push`` completes. One that exceeds the size limit is discarded."""
        self.next_sequence += 1
        publications = []
        for part in push.parts:
            if len(self._payload) <= PAYLOAD_BYTES_MAX:
                self._payload += part.data
            if part.is_last:
                if len(self._payload) <= PAYLOAD_BYTES_MAX:
                    publications.append(Publication(part.channel, bytes(self._payload), part.after))
                self._payload.clear()
        return publications
