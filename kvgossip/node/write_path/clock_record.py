"""The node clock at rest: in two records, so that a commit writes what has changed and not all of it.

A node clock names every replica that ever wrote, also those that are gone for good. ``clock-rest`` has all of
them, as they were when it was written, and ``clock`` those that have changed since. Of a replica that stands
in both, ``clock`` counts. ``clock-rest`` is written anew after a while, so the other record stays short.

Release 0.1.0 wrote ``clock`` alone.
"""

from collections.abc import Callable, Iterable

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.store.interface import Store

META_CLOCK = "clock"
META_REST = "clock-rest"
REWRITE_FACTOR = 8
"""``clock-rest`` is written again when the commits since then wrote this many times as much."""


def read_clock(get_record: Callable[[str], bytes | None]) -> NodeClock:
    """The clock that both records make up. Raises ``EncodingError`` if one is garbled."""
    rest, changed = get_record(META_REST), get_record(META_CLOCK)
    return NodeClock(
        {
            **({} if rest is None else decode_clock(rest).ranges),
            **({} if changed is None else decode_clock(changed).ranges),
        }
    )


class ClockRecord:
    """What is written of the clock with each commit."""

    def __init__(self, store: Store) -> None:
        """Raises ``EncodingError`` for a garbled record."""
        recent = store.get_meta(META_CLOCK)
        self.clock = read_clock(store.get_meta)
        """As the store holds it."""
        self._changed: set[ReplicaId] = set() if recent is None else set(decode_clock(recent).ranges)
        self._written_count = 0
        self._begins_anew = store.get_meta(META_REST) is None

    def handle_lost(self) -> None:
        """Nobody knows what the disk has: the next commit writes everything."""
        self._begins_anew = True

    def records(self, clock: NodeClock, changed: Iterable[ReplicaId]) -> dict[str, bytes]:
        """The records of ``clock``, in which the replicas ``changed`` differ from the last one."""
        self._changed.update(changed)
        self._written_count += len(self._changed)
        if self._begins_anew or self._written_count > REWRITE_FACTOR * len(clock.ranges):
            self._changed.clear()
            self._written_count, self._begins_anew = 0, False
            return {META_CLOCK: encode_clock(NodeClock()), META_REST: encode_clock(clock)}
        recent = NodeClock({replica: clock.ranges[replica] for replica in self._changed})
        return {META_CLOCK: encode_clock(recent)}
