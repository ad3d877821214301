"""``kv``: a last-write-wins register, whose expiry can be renewed.

The merge is a maximum by one total order: stamp, then replica id, then the last touch, then tombstone over
value, then the value itself. A stamp and a replica id name one write unless a replica reissues a stamp, and
even then all nodes pick the same winner, because ties go down to the value.

A *touch* gives a value another expiry. It belongs to the write whose value it renews, so it never wins over
another write. It wins over a value that has expired elsewhere.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId


class Touch(NamedTuple):
    """The last renewal of a value."""

    dot: Dot
    stamp: Stamp
    original_expires_ms: int
    """When the value would expire without it: as it was written. 0 for never, and once the value is gone."""


class LwwRegister(NamedTuple):
    """One write of a key; ``value`` is None in a tombstone.

    A named tuple, like its parts: every read of a key makes one, and a frozen dataclass takes twice as long.
    """

    dot: Dot
    stamp: Stamp
    value: Value | None
    """With the expiry that the last touch has given it."""
    touch: Touch | None = None

    @property
    def is_tombstone(self) -> bool:
        return self.value is None

    @property
    def last_stamp(self) -> Stamp:
        """The greatest stamp in this entry, that of a renewal included."""
        return self.stamp if self.touch is None else max(self.stamp, self.touch.stamp)

    def dots(self) -> tuple[Dot, ...]:
        """The writes whose effect this entry is, renewals included."""
        return (self.dot,) if self.touch is None else (self.dot, self.touch.dot)

    def value_dots(self) -> tuple[Dot, ...]:
        """The writes that have made the value what it is: no renewal."""
        return (self.dot,)

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry."""
        return self.dots()

    def merge(self, other: "LwwRegister") -> "LwwRegister":
        """The later of two entries; ``self`` if they are equal."""
        if other.stamp != self.stamp:  # decides nearly always, at a tenth of the cost of ``_rank``
            return other if other.stamp > self.stamp else self
        return other if other._rank() > self._rank() else self

    def live(self, wall_ms: int) -> Value | None:
        """The value that a read at ``wall_ms`` sees."""
        return None if self.value is None or self.value.is_expired(wall_ms) else self.value

    def after_expiry(self, expired_ms: int) -> "LwwRegister":
        """This entry without a value that had expired by ``expired_ms``; the same object if there is none.

        Dot and stamp stay. A merge puts such a *husk* above the value, so every node may make it by itself.
        """
        if self.value is None or not self.value.is_expired(expired_ms):
            return self
        return self.without_value()

    def without_value(self) -> "LwwRegister":
        """The same write and touch, as a tombstone."""
        touch = None if self.touch is None else self.touch._replace(original_expires_ms=0)
        return LwwRegister(self.dot, self.stamp, None, touch)

    def with_touch(self, dot: Dot, stamp: Stamp, expires_ms: int) -> "LwwRegister":
        """This value with another expiry, 0 for never."""
        assert self.value is not None
        original_expires_ms = self.value.expires_ms if self.touch is None else self.touch.original_expires_ms
        value = self.value._replace(expires_ms=expires_ms)
        return LwwRegister(self.dot, self.stamp, value, Touch(dot, stamp, original_expires_ms))

    def without_touch(self) -> "LwwRegister":
        """This entry as it was written."""
        if self.touch is None:
            return self
        value = self.value
        if value is not None:
            value = value._replace(expires_ms=self.touch.original_expires_ms)
        return LwwRegister(self.dot, self.stamp, value)

    def version(self, stored_version: str, wall_ms: int) -> str:
        """The version that a read at ``wall_ms`` sees: always ``name``, the version of the entry's bytes."""
        return stored_version

    def _rank(self) -> tuple[object, ...]:
        touch = self.touch or _UNTOUCHED
        return (
            *(self.stamp, self.dot.writer, touch.stamp, touch.dot),
            *(self.is_tombstone, self.value or Value(b""), self.dot.counter, touch.original_expires_ms),
        )


_UNTOUCHED = Touch(Dot(ReplicaId(0), 0), STAMP_ZERO, 0)
"""Comes before every touch."""
