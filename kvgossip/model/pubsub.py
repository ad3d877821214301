"""The data types and size limits of publish/subscribe messaging."""

from enum import IntEnum
from typing import NamedTuple

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Generation, ReplicaId

TOPIC_BYTES_MAX = 2_048
PAYLOAD_BYTES_MAX = 1 << 20
_PUBLICATION_OVERHEAD_BYTES = 256


class TopicKind(IntEnum):
    CHANNEL = 0
    PATTERN = 1
    SHARD_CHANNEL = 2
    """A channel of Redis's SPUBLISH. These have a namespace of their own, and match no pattern."""


class Topic(NamedTuple):
    """What a client subscribes to, such as the channel ``news.eu`` or the pattern ``news.*``."""

    kind: TopicKind
    name: bytes


class WriteRange(NamedTuple):
    """The consecutive writes of one writer, from the counter ``first`` up to and including ``last``."""

    writer: ReplicaId
    first: int
    last: int

    @staticmethod
    def latest_of(writer: ReplicaId, clock: NodeClock) -> WriteRange | None:
        """Return the last gap-free run of the writer's writes in ``clock``, or None if it has none."""
        ranges = clock.ranges.get(writer)
        return WriteRange(writer, *ranges[-1]) if ranges else None

    def is_in(self, clock: NodeClock) -> bool:
        return clock.includes(NodeClock({self.writer: ((self.first, self.last),)}))


class Publication(NamedTuple):
    """A published message."""

    channel: Topic
    payload: bytes
    after: WriteRange | None = None
    """The writes of the publisher's node that a subscriber should be able to read when it gets this."""

    @property
    def size(self) -> int:
        """The approximate memory that it takes in a queue."""
        return len(self.channel.name) + len(self.payload) + _PUBLICATION_OVERHEAD_BYTES


class ProcessId(NamedTuple):
    """One run of a node. A restarted node has a new ID, so it gets no message meant for its previous run."""

    replica: ReplicaId
    generation: Generation
