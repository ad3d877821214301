"""The last-write-wins (LWW) register behind ``kv`` keys.

A merge takes the maximum under a total order: HLC timestamp, writer ID, latest touch, tombstone over value,
and finally the value itself. Timestamp and writer ID identify a write unless a node reissues a timestamp.
Even then all nodes pick the same winner, because the value breaks the tie.

A touch leaves the register with the timestamp of the original write, so it never helps a value win over a
later PUT or DELETE. Between two copies of the same write, the later touch wins, even if the other copy has
already expired and become a tombstone.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId


class TouchVersion(NamedTuple):
    """The dot and timestamp of a value's latest touch. The new expiry time is stored in the value."""

    dot: Dot
    timestamp: Timestamp
    original_expires_ms: int
    """The expiry time with which the value was written, or 0 for never. A tombstone always has 0.

    ``without_touch`` restores it, so that callers can recognize two entries that differ only by a touch.
    """


class LwwRegister(NamedTuple):
    """The winning write of a key. ``value`` is None in a tombstone.

    This class and its fields are named tuples because every read constructs them, and a frozen dataclass
    takes twice as long.
    """

    dot: Dot
    timestamp: Timestamp
    value: Value | None
    """Its ``expires_ms`` reflects the latest touch."""
    touch: TouchVersion | None = None

    @property
    def is_tombstone(self) -> bool:
        return self.value is None

    @property
    def last_timestamp(self) -> Timestamp:
        return self.timestamp if self.touch is None else max(self.timestamp, self.touch.timestamp)

    def dots(self) -> tuple[Dot, ...]:
        return (self.dot,) if self.touch is None else (self.dot, self.touch.dot)

    def value_dots(self) -> tuple[Dot, ...]:
        return (self.dot,)

    def known_dots(self) -> tuple[Dot, ...]:
        return self.dots()

    def merge(self, other: LwwRegister) -> LwwRegister:
        if other.timestamp != self.timestamp:  # decides nearly always, at a tenth of the cost of ``_rank``
            return other if other.timestamp > self.timestamp else self
        return other if other._rank() > self._rank() else self

    def live(self, wall_ms: int) -> Value | None:
        return None if self.value is None or self.value.is_expired(wall_ms) else self.value

    def after_expiry(self, expired_ms: int) -> LwwRegister:
        """Return a tombstone if the value had expired by ``expired_ms``, and otherwise ``self``.

        The tombstone keeps the dot and timestamp and wins a merge with the value, so every node can create it
        independently.
        """
        if self.value is None or not self.value.is_expired(expired_ms):
            return self
        return self.without_value()

    def without_value(self) -> LwwRegister:
        """The same write and touch, as a tombstone."""
        touch = None if self.touch is None else self.touch._replace(original_expires_ms=0)
        return LwwRegister(self.dot, self.timestamp, None, touch)

    def with_touch(self, dot: Dot, timestamp: Timestamp, expires_ms: int) -> LwwRegister:
        """Return this register with a new expiry time (0 for never)."""
        assert self.value is not None
        original_expires_ms = self.value.expires_ms if self.touch is None else self.touch.original_expires_ms
        value = Value(self.value.body, self.value.content_type, expires_ms)
        touch = TouchVersion(dot, timestamp, original_expires_ms)
        return LwwRegister(self.dot, self.timestamp, value, touch)

    def without_touch(self) -> LwwRegister:
        """Return this register with its original expiry time."""
        if self.touch is None:
            return self
        value = self.value
        if value is not None:
            value = Value(value.body, value.content_type, self.touch.original_expires_ms)
        return LwwRegister(self.dot, self.timestamp, value, None)

    def version(self, stored_version: str, wall_ms: int) -> str:
        return stored_version

    def _rank(self) -> tuple[object, ...]:
        """The merge order. The fields after the value only ensure that unequal entries never tie."""
        touch = self.touch or _UNTOUCHED
        is_tombstone, value = self.value is None, self.value or _NO_VALUE
        return (
            (self.timestamp, self.dot.writer, touch.timestamp, touch.dot),
            (is_tombstone, value, self.dot.counter, touch.original_expires_ms),
        )


_NO_VALUE = Value(b"")
_UNTOUCHED = TouchVersion(Dot(ReplicaId(0), 0), TIMESTAMP_ZERO, 0)
"""Sorts before every real touch."""
