"""The peers' counts, which tell a publisher where to send a message.

A publisher calls ``may_want`` to skip the peers without a subscriber. That is safe only if all of a peer's
topics are known. After a start or a partition, the peer sends them all (``set_count``), and then signals the
end of the list (``mark_complete``). Until then, the peer gets every message.
"""

from collections.abc import Iterable

from kvgossip.model.pubsub import ProcessId, Topic, TopicKind

_ENTRY_OVERHEAD_BYTES = 256


class RemoteSubscriptions:
    def __init__(self, bytes_max: int) -> None:
        self.totals: dict[TopicKind, dict[bytes, int]] = {kind: {} for kind in TopicKind}
        """The subscribers of each topic on all other nodes together."""
        self._counts: dict[ProcessId, dict[Topic, int]] = {}
        self._complete: set[ProcessId] = set()
        """The peers that have sent all their topics."""
        self._overflowed: set[ProcessId] = set()
        """The peers with a topic that did not fit in ``bytes_max``. They get every message."""
        self._size = 0
        self._bytes_max = bytes_max

    def may_want(self, peer: ProcessId, topics: Iterable[Topic]) -> bool:
        """Return False only if ``peer`` is known to have no subscriber of any of ``topics``."""
        if peer not in self._complete or peer in self._overflowed:
            return True
        return not self._counts.get(peer, {}).keys().isdisjoint(topics)

    def set_count(self, peer: ProcessId, topic: Topic, count: int) -> None:
        counts = self._counts.setdefault(peer, {})
        entry_size = len(topic.name) + _ENTRY_OVERHEAD_BYTES
        previous = counts.pop(topic, 0)
        if previous:
            self._size -= entry_size
        if count:
            if self._size + entry_size > self._bytes_max:
                # Only a new topic can fail to fit, so ``totals`` has no previous count to remove.
                self._overflowed.add(peer)
                return
            counts[topic] = count
            self._size += entry_size
        totals = self.totals[topic.kind]
        total = totals.pop(topic.name, 0) + count - previous
        if total:
            totals[topic.name] = total

    def mark_complete(self, peer: ProcessId) -> None:
        self._complete.add(peer)

    def forget(self, peer: ProcessId) -> None:
        for (kind, name), count in self._counts.pop(peer, {}).items():
            self._size -= len(name) + _ENTRY_OVERHEAD_BYTES
            totals = self.totals[kind]
            totals[name] -= count
            if not totals[name]:
                del totals[name]
        self._complete.discard(peer)
        self._overflowed.discard(peer)
