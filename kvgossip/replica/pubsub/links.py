"""Drives this node's pub/sub streams over its links, and relays those of other nodes.

Between zones, the replica's routes forward these frames like any other (``membership/border/routes.py``). The
relays here serve only where it has none: within a zone, and in a cluster with a node of 0.17.0.

Suppose that spokes A and B are both connected to hub H, but not to each other. A's frames to B are lost, so A
sends a loss probe. Having no link to B, A also hands the probe to the nodes to which it does have a link. H
forwards it and is the first to return B's response. H thereby becomes the stream's ``working_hop``, and
carries its frames until A has a link to B.

A stream is abandoned with its messages if the peer is down, or acknowledges nothing for ``ABANDON_MS``. Its
successor has a higher *epoch*, which makes the peer ignore the old stream. Both nodes then resend all their
counts.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from random import Random

from msgspec import structs

from kvgossip.model.ids import Address
from kvgossip.model.pubsub import ProcessId, Publication, Topic
from kvgossip.replica.pubsub.stream import IncomingStream, OutgoingStream
from kvgossip.replica.pubsub.subscriptions import RemoteSubscriptions
from kvgossip.wire.messages import (
    CHANNEL_RELAYS_MAX,
    ChannelAck,
    ChannelMessage,
    ChannelProbe,
    ChannelPush,
    StreamId,
)

RELAY_CANDIDATES = 16
"""The most relays that one probe tries if there is no link to its target."""
ABANDON_MS = 30_000
_DUE_AT_ONCE_MS = 0
_NO_LOSS = 0
"""The ``failed_attempt`` of an ack that requests no retransmission. Attempts are numbered from 1."""


class Links:
    """The live peers, the transport that reaches them, and this node's outgoing streams."""

    def __init__(
        self,
        local: ProcessId,
        send: Callable[[Address, ChannelMessage], None],
        has_link: Callable[[Address], bool],
        is_forwarded: Callable[[Address], bool],
        drops: Counter[str],
        rng: Random,
    ) -> None:
        """``drops`` counts the discarded messages by reason."""
        self.local = local
        self.live_peers: Mapping[ProcessId, Address] = {}
        self.send = send
        self._has_link = has_link
        self._is_forwarded = is_forwarded
        self._drops = drops
        self._rng = rng
        self.streams: dict[ProcessId, OutgoingStream] = {}
        self._last_epoch = 0
        self._local_counts: dict[Topic, int] = {}
        self._changed_topics: dict[Topic, None] = {}
        """An ordered set of the topics whose new counts have not been passed to the streams yet."""

    # -- subscriber counts

    @property
    def has_local_subscribers(self) -> bool:
        return bool(self._local_counts)

    def set_count(self, topic: Topic, count: int) -> None:
        if count:
            self._local_counts[topic] = count
        else:
            self._local_counts.pop(topic, None)
        self._changed_topics[topic] = None

    def announce_changes(self, now_ms: int) -> None:
        if self._changed_topics:
            for peer in self.live_peers:
                self.ensure_stream(peer, now_ms).counts.add(self._changed_topics)
            self._changed_topics = {}

    # -- opening and abandoning

    def ensure_stream(self, peer: ProcessId, now_ms: int) -> OutgoingStream:
        """Return the stream to ``peer``, opening it if necessary. A new stream first sends all counts."""
        if peer not in self.streams:
            self._last_epoch += 1
            stream_id = StreamId(self.local, peer, self._last_epoch)
            self.streams[peer] = OutgoingStream(stream_id, self._local_counts, now_ms)
        return self.streams[peer]

    def abandon(self, peer: ProcessId) -> None:
        stream = self.streams.pop(peer, None)
        if stream is not None:
            self._drops["unreachable-peer"] += stream.count_unconfirmed_messages()

    def is_working(self, stream: OutgoingStream, now_ms: int) -> bool:
        """Return False if the stream was abandoned or its peer is unresponsive."""
        is_open = self.streams.get(stream.id.target) is stream
        return is_open and stream.is_responsive(now_ms)

    def _reopen(self, stalled: OutgoingStream, now_ms: int) -> OutgoingStream:
        self.abandon(stalled.id.target)
        successor = self.ensure_stream(stalled.id.target, now_ms)
        successor.waiting_since_ms = stalled.waiting_since_ms  # the peer is still unresponsive
        return successor

    # -- sending

    def flush(self, now_ms: int) -> None:
        """Send the probes that are due, and at most one push to each peer, which keeps the call short."""
        self.announce_changes(now_ms)
        for stream in list(self.streams.values()):
            if stream.stalled_for_ms(now_ms) >= ABANDON_MS:
                stream = self._reopen(stream, now_ms)
            if stream.can_push:
                self.send(self._next_hop(stream), stream.take_push(now_ms))
            if stream.next_probe_ms is not None and stream.next_probe_ms <= now_ms:
                self._send_probe(stream.take_probe(now_ms))

    def handle_ack(self, last_hop: Address, ack: ChannelAck, now_ms: int) -> None:
        """Apply an ack that came from ``last_hop``: the peer itself, or a node that relays for it."""
        stream = self.streams.get(ack.stream.target)
        if stream is None or stream.id != ack.stream:
            return
        lost_pushes = stream.handle_ack(ack, now_ms)
        if lost_pushes:
            stream.working_hop = last_hop  # unlike the pushes, the probe got through on this route
        for push in lost_pushes:
            self.send(self._next_hop(stream), push)

    def next_deadline_ms(self) -> int | None:
        streams = self.streams.values()
        if self._changed_topics or any(stream.can_push for stream in streams):
            return _DUE_AT_ONCE_MS
        probes_ms = [stream.next_probe_ms for stream in streams if stream.next_probe_ms is not None]
        return min(probes_ms, default=None)

    def _reaches(self, address: Address) -> bool:
        return self._has_link(address) or self._is_forwarded(address)

    def _next_hop(self, stream: OutgoingStream) -> Address:
        """Return the stream's target or, without a link to it, the relay that last worked."""
        target = self.live_peers[stream.id.target]
        relay = stream.working_hop
        if relay is None or self._reaches(target):
            return target
        is_relay_live = relay in self.live_peers.values()
        return relay if is_relay_live else target

    def _send_probe(self, probe: ChannelProbe) -> None:
        """Send a probe to its target and, without a link to it, also through possible relays."""
        target = self.live_peers[probe.stream.target]
        self.send(target, probe)
        if not self._reaches(target):
            linked = [address for address in self.live_peers.values() if self._has_link(address)]
            for candidate in self._rng.sample(linked, min(len(linked), RELAY_CANDIDATES)):
                self.send(candidate, probe)

    # -- relaying

    def forward_to_target(self, frame: ChannelPush | ChannelProbe, now_ms: int) -> None:
        """Forward a frame between two nodes that have no link to each other.

        Each relay appends itself to the ``via`` list of a push or probe, and the ack retraces that path::

            push:  A --via=()-->  R1 --via=(R1)-->  R2 --via=(R1, R2)-->  B
            ack:   A <--via=()--  R1 <--via=(R1)--  R2 <--via=(R1, R2)--  B

        A relay queues nothing. It drops a frame that it cannot forward, and the origin retransmits.
        """
        target = frame.stream.target
        is_loop = self.local in frame.via
        is_path_full = len(frame.via) == CHANNEL_RELAYS_MAX
        if target not in self.live_peers or is_loop or is_path_full:
            return
        next_hop = self.live_peers[target]
        if not self._reaches(next_hop):
            # This node needs a relay too, so it uses the route of its own stream to the target. That stream
            # may be idle, and would not notice a broken route without a check.
            own_stream = self.ensure_stream(target, now_ms)
            own_stream.check_route(now_ms)
            next_hop = self._next_hop(own_stream)
        self.send(next_hop, structs.replace(frame, via=(*frame.via, self.local)))

    def forward_to_origin(self, ack: ChannelAck) -> None:
        if not ack.via:
            return
        earlier_relays = ack.via[:-1]  # the last relay is this node
        previous_node = earlier_relays[-1] if earlier_relays else ack.stream.origin
        address = self.live_peers.get(previous_node)
        if address is not None:
            self.send(address, structs.replace(ack, via=earlier_relays))


class StreamReceiver:
    def __init__(self, links: Links, subscriptions: RemoteSubscriptions) -> None:
        self._links = links
        self._subscriptions = subscriptions
        self._streams: dict[ProcessId, IncomingStream] = {}

    def has_stream_from(self, peer: ProcessId) -> bool:
        return peer in self._streams

    def keep_only(self, peers: Collection[ProcessId]) -> None:
        self._streams = {peer: stream for peer, stream in self._streams.items() if peer in peers}

    def receive(
        self, last_hop: Address, frame: ChannelPush | ChannelProbe, now_ms: int, *, has_room: bool
    ) -> list[Publication]:
        """Return the messages that ``frame`` completes, and acknowledge it by way of ``last_hop``.

        Without room for more messages, nothing is acknowledged, so the peer has to resend them.
        """
        stream = self._streams.get(frame.stream.origin)
        if stream is None or stream.epoch < frame.stream.epoch:
            stream = self._open(frame.stream, now_ms)
        is_obsolete = frame.stream.epoch < stream.epoch
        if is_obsolete or not has_room:
            return []
        if isinstance(frame, ChannelProbe):
            self._answer_probe(last_hop, frame, stream)
            return []
        return self._accept_push(last_hop, frame, stream)

    def _open(self, stream_id: StreamId, now_ms: int) -> IncomingStream:
        """Accept a new stream. Either node may have missed counts, so both send all of theirs again."""
        peer = stream_id.origin
        self._streams[peer] = IncomingStream(stream_id.epoch)
        self._subscriptions.forget(peer)
        self._links.ensure_stream(peer, now_ms).counts.add_snapshot()
        return self._streams[peer]

    def _answer_probe(self, last_hop: Address, probe: ChannelProbe, stream: IncomingStream) -> None:
        """Tell the peer which push is expected next, and whether any were lost.

        The peer numbers its rounds of transmission (*attempts*). A loss is reported by echoing that number,
        so that several reports of the same loss cause only one retransmission.
        """
        has_missed_pushes = stream.next_sequence < probe.next_sequence
        failed_attempt = probe.attempt if has_missed_pushes else _NO_LOSS
        self._links.send(last_hop, ChannelAck(probe.stream, stream.next_sequence, failed_attempt, probe.via))

    def _accept_push(self, last_hop: Address, push: ChannelPush, stream: IncomingStream) -> list[Publication]:
        if push.sequence != stream.next_sequence:
            return []
        peer = push.stream.origin
        for count in push.counts:
            self._subscriptions.set_count(peer, count.topic, count.subscriber_count)
        if push.ends_snapshot:  # the peer has now sent the counts of all of its topics
            self._subscriptions.mark_complete(peer)
        publications = stream.accept(push)
        self._links.send(last_hop, ChannelAck(push.stream, stream.next_sequence, _NO_LOSS, push.via))
        return publications
