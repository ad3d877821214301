"""Encodes the messages in the components' outbox, routes them, and emits them as ``Send`` effects."""

from msgspec import structs

from kvgossip.config import FRAME_BYTES_MAX, TIMESTAMP_MS_MAX
from kvgossip.model.ids import Address
from kvgossip.replica.components import Components
from kvgossip.replica.interface.effects import Now, Send
from kvgossip.replica.membership.handshake import MEMBER_MESSAGES, MEMBER_TABLE_MESSAGES
from kvgossip.replica.membership.peer_registry import MESSAGES_WITH_RECORDS, has_full_disk, without_values
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Traffic

_TIMESTAMPED = (messages.Ping, messages.Ack)
_MEMBERSHIP_MESSAGES = (messages.Hello, *MEMBER_TABLE_MESSAGES)
_LINK_MESSAGES = (messages.Hello, *MEMBER_MESSAGES)
"""These test links, so they go directly if they have no route, or if they answer a direct frame."""
_REPLICATION = (Traffic.RUMOR, Traffic.EXCHANGE)
"""These never pass through a third zone, which stores a write itself and passes it on to all others."""
_FORWARDED_BYTES_MAX = FRAME_BYTES_MAX - (16 << 10)
"""Leaves room for the longest path, and for piggybacked updates."""


class OutboundSender:
    """Drains the outbox. ``PeerRegistry`` buffers the messages that must wait for a handshake."""

    def __init__(self, components: Components) -> None:
        self._outbox = components.outbox
        self._peers = components.peers
        self._table = components.peers.membership.table
        self._traffic = components.traffic
        self._effects = components.effects
        self._piggyback_bytes_max = components.profile.tuning.news_bytes_max
        self._repair_bytes_per_s = components.profile.tuning.repair_bytes_per_s

    def send_all(self, now: Now) -> None:
        """Send all queued messages, and fill in the fields that are set at send time.

        SWIM probes get the raw wall time, without skew correction, so that peers can measure the skew.
        Messages with member records say how long each absent member has been gone, so that it is eventually
        forgotten. The handshake (``Hello``) gets the bandwidth limit for repair. Gossip to a peer with a full
        disk is reduced to its deletes.
        """
        for to, message in self._outbox.take():
            if isinstance(message, messages.RumorPush) and has_full_disk(self._peers, to):
                deletes = without_values(message)
                if deletes is None:
                    continue
                message = deletes
            if (hop := self._next_hop(to, message, now.monotonic_ms)) is not None:
                self._send(to, hop, message, now)

    def route(self, to: Address, message: messages.Message, now_ms: int) -> Send | None:
        """Return the frame for a message that needs no handshake, or None if it has no route."""
        if (hop := self._next_hop(to, message, now_ms)) is None:
            return None
        if hop != to:
            message = self._wrap(to, message)
        data = codec.encode(message)
        self._traffic.count_sent(message, len(data), is_cross_zone=self._peers.is_cross_zone(hop))
        return Send(hop, data, messages.lane_of(message))

    def _next_hop(self, to: Address, message: messages.Message, now_ms: int) -> Address | None:
        routes = self._peers.routes
        if to not in self._table.layout.far or isinstance(message, messages.Via):  # which has been routed
            return to
        hop = routes.next_hop(to, now_ms, may_transit=message.traffic not in _REPLICATION)
        is_direct = isinstance(message, _LINK_MESSAGES) and (
            hop is None or routes.is_testing_link(to, now_ms)
        )
        return to if is_direct else hop

    def _send(self, to: Address, hop: Address, message: messages.Message, now: Now) -> None:
        # ``outgoing`` returns what may be sent now, given the state of the handshake with this peer.
        for ready in self._peers.handshake.outgoing(to, message):
            if isinstance(ready, _TIMESTAMPED):
                ready = structs.replace(ready, wall_ms=min(now.wall_ms, TIMESTAMP_MS_MAX))
                if isinstance(ready, messages.Ack) and self._table.layout.large_zones:
                    zones = self._peers.summaries.summarize_for(to, now.monotonic_ms, ready.wall_ms)
                    ready = structs.replace(ready, zones=zones)
            elif isinstance(ready, MESSAGES_WITH_RECORDS):
                ready = self._peers.absent_members.with_downtimes(ready, now)
            elif isinstance(ready, messages.Hello):
                ready = structs.replace(ready, repair_bytes_per_s=self._repair_bytes_per_s)
            if hop != to and len((via := self._wrap(to, ready)).frame) <= _FORWARDED_BYTES_MAX:
                self._outbox.backlog.record_frame(to, len(via.frame), now.monotonic_ms)
                self._send(hop, hop, via, now)
                if not (isinstance(ready, messages.Ping) and self._table.watches(self._table.layout.far[to])):
                    continue  # a ping also finds out whether the direct link works again
            data = codec.encode(ready, self._piggybacked_updates(ready, now))
            self._traffic.count_sent(ready, len(data), is_cross_zone=self._peers.is_cross_zone(to))
            # A large frame occupies a slow link, which retransmission timeouts must allow for.
            self._outbox.backlog.record_frame(to, len(data), now.monotonic_ms)
            self._effects.add(Send(to, data, messages.lane_of(ready)))

    def _wrap(self, to: Address, message: messages.Message) -> messages.Via:
        path, lane = (self._table.local_member.peer,), messages.lane_of(message)
        return messages.Via(path, to, codec.encode(message), lane, message.traffic not in _REPLICATION)

    def _piggybacked_updates(self, message: messages.Message, now: Now) -> messages.MemberNews | None:
        """Return the SWIM updates to piggyback on ``message``, unless it is a membership message itself."""
        if isinstance(message, _MEMBERSHIP_MESSAGES):
            return None
        updates = self._peers.membership.take_piggyback(self._piggyback_bytes_max)
        return None if updates is None else self._peers.absent_members.with_downtimes(updates, now)
