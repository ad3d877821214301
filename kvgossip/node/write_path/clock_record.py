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
META_CLOCK_BASE = "clock-rest"
REWRITE_FACTOR = 8
"""``clock-rest`` is written again when the commits since then wrote this many times as much."""


def read_clock(get_record: Callable[[str], bytes | None]) -> NodeClock:
    """The clock that both records make up. Raises ``EncodingError`` if one is garbled."""
    base, delta = get_record(META_CLOCK_BASE), get_record(META_CLOCK)
    return NodeClock(
        {
            **({} if base is None else decode_clock(base).ranges),
            **({} if delta is None else decode_clock(delta).ranges),
        }
    )


class ClockRecord:
    """What is written of the clock with each commit."""

    def __init__(self, store: Store) -> None:
        """Raises ``EncodingError`` for a garbled record."""
        delta = store.get_meta(META_CLOCK)
        self.clock = read_clock(store.get_meta)
        """As the store holds it."""
        self._changed: set[ReplicaId] = set() if delta is None else set(decode_clock(delta).ranges)
        self._written_count = 0
        self._needs_full_write = store.get_meta(META_CLOCK_BASE) is None

    def force_full_write(self) -> None:
        """Nobody knows what the disk has: the next commit writes everything."""
        self._needs_full_write = True

    def records(self, clock: NodeClock, changed: Iterable[ReplicaId]) -> dict[str, bytes]:
        """The records of ``clock``, in which the replicas ``changed`` differ from the last one."""
        self._changed.update(changed)
        self._written_count += len(self._changed)
        if self._needs_full_write or self._written_count > REWRITE_FACTOR * len(clock.ranges):
            self._changed.clear()
            self._written_count, self._needs_full_write = 0, False
            return {META_CLOCK: encode_clock(NodeClock()), META_CLOCK_BASE: encode_clock(clock)}
        delta = NodeClock({replica: clock.ranges[replica] for replica in self._changed})
        return {META_CLOCK: encode_clock(delta)}
