"""Passes published messages from Redis clients to local subscribers and to the other nodes.

A message takes these steps:

1. PUBLISH finds the channel and patterns that it matches, and *holds* it.
2. The connection *releases* it once the client's earlier writes are durable, or discards it if they fail.
3. A task delivers it to the local subscribers, and hands it to ``runtime/streams/pubsub.py``.
4. The broker of another node *receives* it, and delivers it once that node has the writes that preceded it.

Step 4 makes ``SET price 5`` followed by ``PUBLISH changed price`` work: the message is faster than
replication, and a subscriber would otherwise read the old price. Each origin has its own FIFO queue and task,
so a node whose writes are late delays only its own messages.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from time import monotonic
from typing import NamedTuple, Protocol

from kvgossip.model.pubsub import ProcessId, Publication, Topic, TopicKind, WriteRange
from kvgossip.resp.arguments import compile_glob
from kvgossip.resp.failover.announcements import SENTINEL_CHANNELS
from kvgossip.resp.replies import CommandError, encode
from kvgossip.runtime.node import Node

PAUSE_BYTES = 1 << 20
"""Above this many queued bytes, a publisher's connection pauses until its messages have left the queue."""
WRITES_WAIT_S = 1.0
"""How long a received message waits for the writes that preceded it."""
_WRITES_POLL_S = 0.001
_BATCH_SIZE = 64

_BATCH_BYTES = 32 << 10
"""Messages are collected up to this size, so that each subscriber gets them in one write."""
_BATCH_COPIES = 20_000
_TOPIC_BYTES = 64
_SPARE_MATCHERS = 1_024


class Delivery(NamedTuple):
    publication: Publication
    topics: list[Topic]

    @property
    def size(self) -> int:
        return self.publication.size + len(self.topics) * _TOPIC_BYTES


class _Received(NamedTuple):
    publication: Publication
    deadline_s: float


class Broker:
    def __init__(self, node: Node) -> None:
        self.subscribers = Subscribers(node)
        self._node = node
        self._limits = node.pubsub.limits
        self._published: deque[list[Delivery] | asyncio.Event] = deque()
        """The released messages. An event among them is set when it reaches the front."""
        self._published_bytes = 0
        self._received: dict[ProcessId, deque[_Received]] = {}
        self._received_bytes = 0
        self._tasks: set[asyncio.Task[None]] = set()
        node.pubsub.broker = self

    # -- messages from local clients

    @property
    def is_publishing(self) -> bool:
        return bool(self._published)

    @property
    def is_congested(self) -> bool:
        return self._published_bytes > PAUSE_BYTES

    def hold(self, held: list[Delivery], delivery: Delivery) -> None:
        """Add a message to a client's list, which must later be given to ``release`` or ``discard``."""
        if self._published_bytes + delivery.size > self._limits.published_bytes:
            raise CommandError(
                f"OOM {self._limits.published_bytes >> 20} MiB of published messages are waiting"
                " on this node; publish less at a time"
            )
        self._published_bytes += delivery.size
        held.append(delivery)

    def discard(self, held: list[Delivery]) -> None:
        self._published_bytes -= sum(delivery.size for delivery in held)
        held.clear()

    def release(self, held: list[Delivery]) -> None:
        if not self._published:
            self._spawn(self._send_published())
        self._published.append(held.copy())
        held.clear()

    async def wait_until_sent(self) -> None:
        """Wait until the messages that have been released so far have left the queue."""
        if self._published:
            reached = asyncio.Event()
            self._published.append(reached)
            await reached.wait()

    async def _send_published(self) -> None:
        while self._published:
            first = self._published[0]
            if isinstance(first, asyncio.Event):
                first.set()
            else:
                await self._send(first)
            self._published.popleft()

    async def _send(self, deliveries: list[Delivery]) -> None:
        replica = self._node.replica
        writes = WriteRange.latest_of(replica.group_commit.writer.id, replica.group_commit.committed_clock)
        await self.subscribers.deliver(deliveries)
        for publication, topics in deliveries:
            await self._node.streams.time_slices.take()
            await self._node.pubsub.publish(publication._replace(after=writes), topics)
        self.discard(deliveries)

    # -- messages from other nodes

    @property
    def has_room(self) -> bool:
        return self._received_bytes < self._limits.received_bytes

    def receive(self, origin: ProcessId, publication: Publication) -> None:
        if publication.channel.name in SENTINEL_CHANNELS:  # only this node may announce a failover
            return
        if origin not in self._received:
            self._received[origin] = deque()
            self._spawn(self._deliver_received(origin))
        self._received[origin].append(_Received(publication, monotonic() + WRITES_WAIT_S))
        self._received_bytes += publication.size

    async def _deliver_received(self, origin: ProcessId) -> None:
        queue = self._received[origin]
        while queue:
            batch: list[Delivery] = []
            while queue and len(batch) < _BATCH_SIZE and self._is_due(queue[0]):
                batch.append(await self._match(queue.popleft().publication))
            if batch:
                await self.subscribers.deliver(batch)
                self._received_bytes -= sum(delivery.publication.size for delivery in batch)
            else:
                await asyncio.sleep(_WRITES_POLL_S)
        del self._received[origin]

    def _is_due(self, received: _Received) -> bool:
        writes = received.publication.after
        return (
            writes is None
            or writes.is_in(self._node.replica.group_commit.committed_clock)
            or monotonic() >= received.deadline_s
        )

    async def _match(self, publication: Publication) -> Delivery:
        topics = []
        for topic in self.subscribers.candidates(publication.channel, includes_remote=False):
            await self._node.streams.time_slices.take()
            if self.subscribers.matches(topic, publication.channel):
                topics.append(topic)
        return Delivery(publication, topics)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class Subscriber(Protocol):
    def may_receive(self, channel: bytes) -> bool: ...

    def send_messages(self, messages: Sequence[bytes]) -> bool:
        """Send encoded arrays. Return False if the client was disconnected for not reading them."""


class _Encoded(NamedTuple):
    """A message as the subscribers of one topic get it."""

    data: bytes
    channel: bytes
    current_subscribers: dict[Subscriber, None]


class Subscribers:
    """The subscriptions of this node's clients to *topics*, which are channels and patterns.

    Every change of a topic's number of subscribers is announced to the other nodes, so ``count`` and
    ``names`` cover the cluster. A client may unsubscribe while a delivery is paused.
    """

    def __init__(self, node: Node) -> None:
        self.local: dict[TopicKind, dict[bytes, dict[Subscriber, None]]] = {kind: {} for kind in TopicKind}
        self._cluster = node.pubsub
        self._time_slices = node.streams.time_slices
        self._drops = node.measures.pubsub_drops
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}

    def add(self, topic: Topic, subscriber: Subscriber) -> None:
        subscribers = self.local[topic.kind].setdefault(topic.name, {})
        subscribers[subscriber] = None
        self._cluster.set_count(topic, len(subscribers))

    def remove(self, topic: Topic, subscriber: Subscriber) -> None:
        subscribers = self.local[topic.kind][topic.name]
        del subscribers[subscriber]
        if not subscribers:
            del self.local[topic.kind][topic.name]
        self._cluster.set_count(topic, len(subscribers))

    def count(self, topic: Topic) -> int:
        local_count = len(self.local[topic.kind].get(topic.name, ()))
        return local_count + self._cluster.remote_counts(topic.kind).get(topic.name, 0)

    def names(self, kind: TopicKind) -> list[bytes]:
        return list({**self.local[kind], **self._cluster.remote_counts(kind)})

    def candidates(self, channel: Topic, *, includes_remote: bool) -> Iterator[Topic]:
        """Yield the topics that a message may match: its channel, and then all patterns."""
        yield channel
        if channel.kind is TopicKind.CHANNEL:
            kind = TopicKind.PATTERN
            for pattern in self.names(kind) if includes_remote else list(self.local[kind]):
                yield Topic(kind, pattern)

    def needs_compiling(self, topic: Topic) -> bool:
        return topic.kind is TopicKind.PATTERN and topic.name not in self._matchers

    def matches(self, topic: Topic, channel: Topic) -> bool:
        if topic.kind is not TopicKind.PATTERN:
            return topic == channel
        if self.needs_compiling(topic):
            pattern_count = len(self.local[topic.kind]) + len(self._cluster.remote_counts(topic.kind))
            if len(self._matchers) > 2 * pattern_count + _SPARE_MATCHERS:
                self._matchers.clear()  # most of them have no subscriber left
            try:
                self._matchers[topic.name] = compile_glob(topic.name)
            except CommandError:
                return False  # another node has accepted a pattern that exceeds this node's limits
        return bool(self._matchers[topic.name](channel.name))

    async def deliver(self, deliveries: Sequence[Delivery]) -> None:
        """Send messages to the local subscribers, in order. It never waits for a slow client."""
        batch: defaultdict[Subscriber, list[_Encoded]] = defaultdict(list)
        size = copy_count = 0
        for publication, topics in deliveries:
            for topic in topics:
                await self._time_slices.take()
                subscribers = self.local[topic.kind].get(topic.name)
                if subscribers is None:
                    continue
                message = _Encoded(_encode(topic, publication), publication.channel.name, subscribers)
                for subscriber in subscribers:
                    batch[subscriber].append(message)
                size += len(message.data)
                copy_count += len(subscribers)
                if size >= _BATCH_BYTES or copy_count >= _BATCH_COPIES:
                    await self._write(batch)
                    batch.clear()
                    size = copy_count = 0
        await self._write(batch)

    async def _write(self, batch: dict[Subscriber, list[_Encoded]]) -> None:
        for subscriber, messages in batch.items():
            await self._time_slices.take()
            wanted = [
                message.data
                for message in messages
                if subscriber in message.current_subscribers and subscriber.may_receive(message.channel)
            ]
            if wanted and not subscriber.send_messages(wanted):
                self._drops["slow-subscriber"] += len(wanted)


def _encode(topic: Topic, publication: Publication) -> bytes:
    match topic.kind:
        case TopicKind.CHANNEL:
            head = [b"message"]
        case TopicKind.PATTERN:
            head = [b"pmessage", topic.name]
        case TopicKind.SHARD_CHANNEL:
            head = [b"smessage"]
    return encode([*head, publication.channel.name, publication.payload], protocol=2)
