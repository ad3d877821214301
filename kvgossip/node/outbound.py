"""Sending: the last step of a message, from the outbox of the machines to the bytes of a ``Send``."""

from dataclasses import replace

from kvgossip.config import CHUNK_BYTES, STAMP_MS_MAX
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import Lane, Now, Send
from kvgossip.node.membership.full_disks import is_full, without_values
from kvgossip.node.membership.peer_registry import MEMBER_TABLE_MESSAGES, WITH_RECORDS
from kvgossip.protocol.gossip.log_replay import MISSED_SEQUENCES
from kvgossip.wire import codec
from kvgossip.wire import messages as m

_BULK = (m.Compared, m.Fetched, m.Give)
_TIMED = (m.Ping, m.Ack)
_ABOUT_MEMBERS = (m.Hello, *MEMBER_TABLE_MESSAGES)


class Sending:
    """Drains the outbox. What must not leave yet is held by ``Peers``."""

    def __init__(self, machines: Components) -> None:
        self._outbox = machines.outbox
        self._peers = machines.peers
        self._traffic = machines.traffic
        self._journal = machines.journal
        self._news_bytes_max = machines.profile.tuning.news_bytes_max
        self._repair_bytes_per_s = machines.profile.tuning.repair_bytes_per_s

    def send_all(self, now: Now) -> None:
        for to, message in self._outbox.take():
            if isinstance(message, m.RumorPush) and is_full(self._peers, to):
                deletes = without_values(message)
                if deletes is None:
                    continue
                message = deletes
            for ready in self._peers.outgoing(to, message):
                if isinstance(ready, _TIMED):
                    ready = replace(ready, wall_ms=min(now.wall_ms, STAMP_MS_MAX))
                elif isinstance(ready, WITH_RECORDS):
                    ready = self._peers.with_ages(ready, now)
                elif isinstance(ready, m.Hello):
                    ready = replace(ready, repair_bytes_per_s=self._repair_bytes_per_s)
                data = codec.encode(ready, self._news_beside(ready, now))
                self._traffic.count_sent(ready, len(data), is_far=self._peers.is_far(to))
                self._outbox.backlog.note_frame(to, len(data), now.monotonic_ms)
                self._journal.add(Send(to, data, _lane_of(ready)))

    def _news_beside(self, message: m.Message, now: Now) -> m.MemberNews | None:
        """News of members rides along with every message that is not about members itself."""
        if isinstance(message, _ABOUT_MEMBERS):
            return None
        news = self._peers.membership.take_news(self._news_bytes_max)
        return None if news is None else self._peers.with_ages(news, now)


def _lane_of(message: m.Message) -> Lane:
    if isinstance(message, m.RumorPush):
        return Lane.BULK if message.sequence >= MISSED_SEQUENCES else Lane.WRITES
    if isinstance(message, m.Chunk):
        is_whole_entry = message.offset == 0 and len(message.data) < CHUNK_BYTES
        return Lane.WRITES if is_whole_entry else Lane.BULK
    return Lane.BULK if isinstance(message, _BULK) else Lane.CONTROL
