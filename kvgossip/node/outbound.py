"""Encodes the messages in the components' outbox, and emits them as ``Send`` effects."""

from msgspec import structs

from kvgossip.config import STAMP_MS_MAX
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import Now, Send
from kvgossip.node.membership.handshake import MEMBER_TABLE_MESSAGES
from kvgossip.node.membership.peer_registry import MESSAGES_WITH_RECORDS, has_full_disk, without_values
from kvgossip.wire import codec, messages

_TIMESTAMPED = (messages.Ping, messages.Ack)
_MEMBERSHIP_MESSAGES = (messages.Hello, *MEMBER_TABLE_MESSAGES)


class OutboundSender:
    """Drains the outbox. ``PeerRegistry`` buffers the messages that must wait for a handshake."""

    def __init__(self, components: Components) -> None:
        self._outbox = components.outbox
        self._peers = components.peers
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
            # ``outgoing`` returns what may be sent now, given the state of the handshake with this peer.
            for ready in self._peers.handshake.outgoing(to, message):
                if isinstance(ready, _TIMESTAMPED):
                    ready = structs.replace(ready, wall_ms=min(now.wall_ms, STAMP_MS_MAX))
                elif isinstance(ready, MESSAGES_WITH_RECORDS):
                    ready = self._peers.absent_members.with_downtimes(ready, now)
                elif isinstance(ready, messages.Hello):
                    ready = structs.replace(ready, repair_bytes_per_s=self._repair_bytes_per_s)
                data = codec.encode(ready, self._piggybacked_updates(ready, now))
                self._traffic.count_sent(ready, len(data), is_cross_zone=self._peers.is_cross_zone(to))
                # A large frame occupies a slow link, which retransmission timeouts must allow for.
                self._outbox.backlog.record_frame(to, len(data), now.monotonic_ms)
                self._effects.add(Send(to, data, messages.lane_of(ready)))

    def _piggybacked_updates(self, message: messages.Message, now: Now) -> messages.MemberNews | None:
        """Return the SWIM updates to piggyback on ``message``, unless it is a membership message itself."""
        if isinstance(message, _MEMBERSHIP_MESSAGES):
            return None
        updates = self._peers.membership.take_piggyback(self._piggyback_bytes_max)
        return None if updates is None else self._peers.absent_members.with_downtimes(updates, now)
