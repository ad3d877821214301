"""The GC horizon, what it allows to be collected, and its encoding.

Without its expiry row, a leftover element of a set or map would look live. A set that expires at noon is
therefore removed in two phases:

1. A horizon's ``expired_ms`` reaches noon. No member can extend the TTL any more, so each deletes the
   elements. An expired counter is a single row, and needs only this phase.
2. A later horizon's ``cleared_ms`` reaches noon. All members have finished phase 1, so the expiry row can go.

A horizon replaces the previous one instead of merging with it. ``including`` is the only exception.
"""

import struct
from dataclasses import dataclass, field, replace

from xxhash import xxh3_64_intdigest

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_clock, encode_clock

HORIZON_FORMAT = 1
HORIZON_WITH_EXPIRY_FORMAT = 2
"""The format that also carries ``expired_ms`` and ``cleared_ms``."""
HORIZON_NUMBER_MAX = (1 << 32) - 1
NO_HORIZON = 0

_HEADER = struct.Struct(">BIQ")  # format, number, stable_stamp
_EXPIRY_TIMES = struct.Struct(">QQ")  # expired_ms, cleared_ms
_NOT_AGREED = 0
"""The value of ``expired_ms`` and ``cleared_ms`` until the cluster has agreed on such a time."""


@dataclass(frozen=True, slots=True)
class GcHorizon:
    number: int
    """A later round of agreement has a higher number."""
    seen: NodeClock = field(default_factory=NodeClock)
    stable_timestamp: Timestamp = TIMESTAMP_ZERO
    expired_ms: int = _NOT_AGREED
    """Phase 1: counters, sets and maps that had expired by this wall time may be deleted."""
    cleared_ms: int = _NOT_AGREED
    """Phase 2: every member has deleted the elements that had expired by this wall time."""
    id: int = field(init=False, compare=False)
    """``number`` in the high 32 bits, then a hash that distinguishes horizons with the same number."""

    def __post_init__(self) -> None:
        content_hash = xxh3_64_intdigest(self.encode()) >> 32
        object.__setattr__(self, "id", (self.number << 32) | content_hash)

    @property
    def allows_removing_collection_ttls(self) -> bool:
        """True if phase 2 has begun, so that members may have removed expiry rows."""
        return self.cleared_ms != _NOT_AGREED

    def including(self, writes: NodeClock) -> GcHorizon:
        """Return this horizon if it has these writes of an earlier one, or else a successor that adds them.

        Suppose that A and B are partitioned, remove each other from the cluster, and reach horizons 5 and 6.
        When A hears of 6, it makes a horizon 7 with the writes of both. That tells B to fetch A's deletes.

        This node must have applied ``writes``, so that it can supply them. Merging whole horizons in
        all cases would keep a write in ``seen`` even after all disks have lost it. No node could apply that
        write, so no later horizon could ever take effect.
        """
        seen = self.seen.join(writes)
        if seen is self.seen or self.number == HORIZON_NUMBER_MAX:
            return self
        return replace(self, number=self.number + 1, seen=seen)

    def can_collect(self, entry: Entry) -> bool:
        """Return True if ``entry`` holds no data, and all members have seen its writes."""
        if isinstance(entry, LwwRegister) and entry.value is not None:  # the common case
            return False
        if isinstance(entry, CollectionExpiry):
            is_garbage = self._are_elements_cleared(entry)
        elif entry.is_tombstone:
            is_garbage = True
        elif self.expired_ms != _NOT_AGREED and isinstance(entry, CounterEntry):
            is_garbage = entry.is_empty_at(self.expired_ms)
        else:
            is_garbage = False
        if not is_garbage:
            return False
        return entry.last_timestamp <= self.stable_timestamp and self.seen.covers_all(entry.known_dots())

    def _are_elements_cleared(self, entry: CollectionExpiry) -> bool:
        """Return True if all members have deleted the elements that this expiry row hides.

        A row that says "expires at noon" hides the elements written before noon (``at_ms``). A row that says
        "the whole set was deleted" hides those written before the row itself (``timestamp``). Its ``at_ms``
        is 0, which always passes the first test.
        """
        return entry.expiry.at_ms <= self.cleared_ms and entry.timestamp < timestamp_at(self.cleared_ms)

    def encode(self) -> bytes:
        """Return the header, then the two expiry times if they are agreed, and then ``seen``."""
        seen = encode_clock(self.seen)
        if self.expired_ms == _NOT_AGREED:
            return _HEADER.pack(HORIZON_FORMAT, self.number, self.stable_timestamp) + seen
        header = _HEADER.pack(HORIZON_WITH_EXPIRY_FORMAT, self.number, self.stable_timestamp)
        return header + _EXPIRY_TIMES.pack(self.expired_ms, self.cleared_ms) + seen

    @staticmethod
    def decode(data: bytes) -> GcHorizon:
        """Decode a horizon in either format. Raises ``EncodingError``."""
        (format_, number, stable_timestamp), rest = _unpack_prefix(_HEADER, data)
        is_known_format = format_ in (HORIZON_FORMAT, HORIZON_WITH_EXPIRY_FORMAT)
        if not is_known_format or number == 0 or stable_timestamp > TIMESTAMP_MAX:
            raise EncodingError("not a GC horizon that this version knows")
        if format_ == HORIZON_FORMAT:
            return GcHorizon(number, decode_clock(rest), Timestamp(stable_timestamp))

        (expired_ms, cleared_ms), rest = _unpack_prefix(_EXPIRY_TIMES, rest)
        if expired_ms == _NOT_AGREED or not cleared_ms <= expired_ms <= TIMESTAMP_MS_MAX:
            raise EncodingError("the GC horizon's expiry times are out of order or beyond the year 3000")
        return GcHorizon(number, decode_clock(rest), Timestamp(stable_timestamp), expired_ms, cleared_ms)


INITIAL_HORIZON = GcHorizon(1)
"""The horizon with which every node starts. It allows nothing to be collected."""


def _unpack_prefix(layout: struct.Struct, data: bytes) -> tuple[tuple[int, ...], bytes]:
    """Return the fields at the start of ``data``, and the remaining bytes."""
    if len(data) < layout.size:
        raise EncodingError("the GC horizon is truncated")
    return layout.unpack_from(data), data[layout.size :]


def horizon_number(horizon_id: int) -> int:
    return horizon_id >> 32
