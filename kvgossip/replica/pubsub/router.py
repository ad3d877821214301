"""Routes published messages to the nodes that have subscribers. For example:

1. A client of node A subscribes to ``news``. A calls ``set_count``, and takes a ``barrier``.
2. Node B records the count and acknowledges it. The barrier ``is_passed``, so A confirms the subscription.
3. A client of B publishes to ``news``. B queues the message for A, where ``receive`` returns it.

A stream is *working* while it is open and its peer is responsive. Clients wait only for working streams.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from random import Random
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.model.pubsub import ProcessId, Publication, Topic
from kvgossip.replica.pubsub.links import Links, StreamReceiver
from kvgossip.replica.pubsub.stream import OutgoingStream
from kvgossip.replica.pubsub.subscriptions import RemoteSubscriptions
from kvgossip.wire.messages import ChannelAck, ChannelMessage

_PAUSE_SHARE = 1 / 8
"""Publishers should pause once this much of a peer's queue is in use."""
_RESUME_SHARE = _PAUSE_SHARE / 2


class StreamPosition(NamedTuple):
    stream: OutgoingStream
    updates_queued: int
    """How many updates of subscriber counts the stream had queued since it was opened."""


Barrier = list[StreamPosition]
"""The position of every stream at one moment. It is passed once the peers have acknowledged that far."""


class PubSubRouter:
    """A sans-I/O state machine. After any input, call ``flush`` at ``next_deadline_ms``."""

    def __init__(
        self,
        local: ProcessId,
        limits: PubSubLimits,
        *,
        send: Callable[[Address, ChannelMessage], None],
        has_link: Callable[[Address], bool],
        is_forwarded: Callable[[Address], bool] = lambda address: False,
        drops: Counter[str],
        rng: Random,
    ) -> None:
        self.remote = RemoteSubscriptions(limits.table_bytes)
        self._limits = limits
        self._drops = drops
        self._links = Links(local, send, has_link, is_forwarded, drops, rng)
        self._receiver = StreamReceiver(self._links, self.remote)

    # -- membership

    def set_members(
        self, local: ProcessId, live: Mapping[ProcessId, Address], known: Collection[ProcessId], now_ms: int
    ) -> None:
        """Set the live peers that support pub/sub. ``known`` also includes the members that are down."""
        has_new_identity = local != self._links.local
        for peer in self._links.live_peers:
            if peer not in live or has_new_identity:
                self._links.abandon(peer)
                self.remote.forget(peer)
        self._links.local = local
        self._links.live_peers = live
        # A member that is down may return and repeat a message. Its stream is kept to detect the duplicate.
        self._receiver.keep_only(known)
        for peer in live:
            # A new stream tells the peer what this node subscribes to, and makes the peer do the same.
            if self._links.has_local_subscribers or self._receiver.has_stream_from(peer):
                self._links.ensure_stream(peer, now_ms)

    # -- subscribing

    def set_count(self, topic: Topic, count: int) -> None:
        """Record how many clients of this node subscribe to ``topic``."""
        self._links.set_count(topic, count)

    def barrier(self, now_ms: int) -> Barrier:
        self._links.announce_changes(now_ms)
        return [
            StreamPosition(stream, stream.counts.updates_queued) for stream in self._links.streams.values()
        ]

    def is_passed(self, barrier: Barrier, now_ms: int) -> bool:
        """Return True if all responsive peers have the counts that were set before ``barrier``."""
        for stream, updates_queued in barrier:
            is_behind = stream.counts.updates_acked < updates_queued
            if is_behind and self._links.is_working(stream, now_ms):
                return False
        return True

    # -- publishing

    def publish(
        self, publication: Publication, topics: Collection[Topic], now_ms: int
    ) -> list[OutgoingStream]:
        """Queue a message for the peers that subscribe to any of ``topics``. Return the congested streams.

        ``topics`` are the message's channel and the patterns that match it.
        """
        congested = []
        for peer in self._links.live_peers:
            if not self.remote.may_want(peer, topics):
                continue
            stream = self._links.ensure_stream(peer, now_ms)
            if stream.messages.size >= self._queue_bytes_max:
                self._drops["slow-peer"] += 1
                continue
            stream.messages.add(publication)
            is_filling_up = stream.messages.size > self._queue_bytes_max * _PAUSE_SHARE
            # A peer is lagging if publishers have already paused for it in vain.
            if is_filling_up and not stream.is_lagging:
                congested.append(stream)
        return congested

    def is_congested(self, stream: OutgoingStream, now_ms: int) -> bool:
        """Return True if publishers should still pause for a stream that ``publish`` has returned."""
        resume_at_bytes = self._queue_bytes_max * _RESUME_SHARE
        return stream.messages.size > resume_at_bytes and self._links.is_working(stream, now_ms)

    def has_messages_in_flight(self, now_ms: int) -> bool:
        streams = self._links.streams.values()
        return any(stream.is_responsive(now_ms) and stream.count_unconfirmed_messages() for stream in streams)

    # -- the network and the timer

    def receive(
        self, sender: Address, message: ChannelMessage, now_ms: int, *, has_room: bool = True
    ) -> list[Publication]:
        if isinstance(message, ChannelAck):
            self._receive_ack(sender, message, now_ms)
            return []
        if message.stream.origin not in self._links.live_peers:
            return []
        if message.stream.target != self._links.local:
            self._links.forward_to_target(message, now_ms)
            return []
        return self._receiver.receive(sender, message, now_ms, has_room=has_room)

    def flush(self, now_ms: int) -> None:
        self._links.flush(now_ms)

    def next_deadline_ms(self) -> int | None:
        return self._links.next_deadline_ms()

    # -- private

    def _receive_ack(self, sender: Address, ack: ChannelAck, now_ms: int) -> None:
        """Handle an ack, which travels from a stream's target back to its origin."""
        if ack.stream.target not in self._links.live_peers:
            return
        if ack.stream.origin == self._links.local:
            self._links.handle_ack(sender, ack, now_ms)
        else:
            self._links.forward_to_origin(ack)

    @property
    def _queue_bytes_max(self) -> int:
        return self._limits.outgoing_bytes // max(len(self._links.live_peers), 1)


# -- the memory budget


BUDGET_BYTES_MIN = 8 << 20
"""This leaves room for the largest message in each queue."""
BUDGET_BYTES_MAX = 128 << 20


class PubSubLimits(NamedTuple):
    published_bytes: int
    """The held and queued messages of local clients. Above it, PUBLISH fails."""
    outgoing_bytes: int
    """The send queues, of which each peer gets an equal share. Above it, that peer's messages are dropped."""
    received_bytes: int
    """The undelivered messages of other nodes. Above it, they have to keep their further messages."""
    table_bytes: int
    """The subscriptions of other nodes. A node whose subscriptions do not fit gets every message."""


def divide_budget(budget_bytes: int) -> PubSubLimits:
    """Divide the budget. A node with a memory limit of 256 MiB has 32 MiB, of which the send queues get 8."""
    eighth = min(max(budget_bytes, BUDGET_BYTES_MIN), BUDGET_BYTES_MAX) // 8
    return PubSubLimits(
        published_bytes=3 * eighth, outgoing_bytes=2 * eighth, received_bytes=eighth, table_bytes=2 * eighth
    )
