"""The frontier: which tombstones all members have had, so that they can go for good.

A tombstone is needed as long as something that it deleted may still arrive. ``seen`` is what any member had
seen at some moment. A frontier is agreed once every member has seen all of it, and takes effect only at nodes
that have. So each tombstone in it has done its work everywhere, and nothing that was on its way at that
moment can pass for news. No write of a member comes later with a stamp up to ``until``.

Frontiers are numbered, and the later one replaces the earlier one as a whole. Joined part by part, they would
stop for good if every disk that knew a dot of ``seen`` is gone.

**Ends** (``model/crdt/expiry.py``). A member that has not heard of an end can renew what is over. So that
keeps its bytes until nobody can do this any more: ``ended_ms`` says so. A number then goes as a row. The
elements of a set or map are removed as if they had been deleted, and their end row must outlive them at every
member. So it goes only once all members have removed what had ended by ``closed_ms``.
"""

import struct
from dataclasses import dataclass, field

from xxhash import xxh3_64_intdigest

from kvgossip.config import STAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_clock, encode_clock

HORIZON_FORMAT = 1
HORIZON_WITH_EXPIRY_FORMAT = 2
"""The format of a frontier by which something may go that has ended."""
HORIZON_NUMBER_MAX = (1 << 32) - 1
NO_HORIZON = 0
"""Names no frontier."""

_HEADER = struct.Struct(">BIQ")
_EXPIRY_TIMES = struct.Struct(">QQ")


@dataclass(frozen=True, slots=True)
class GcHorizon:
    """What may be forgotten. ``name`` tells one from another and is greater for the later one."""

    number: int
    seen: NodeClock = field(default_factory=NodeClock)
    until: Stamp = STAMP_ZERO
    expired_ms: int = 0
    """What ended by then is over for good; 0 if nothing is."""
    cleared_ms: int = 0
    """All members have removed the elements of sets and maps that had ended by then."""
    id: int = field(init=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "id", self.number << 32 | xxh3_64_intdigest(self.encode()) >> 32)

    def can_collect(self, entry: Entry) -> bool:
        """True if ``entry`` is a tombstone that nobody needs any more, or something that is over for good."""
        if isinstance(entry, LwwRegister) and entry.value is not None:  # nearly always
            return False
        is_garbage = entry.is_tombstone or (bool(self.expired_ms) and self._is_expired_counter(entry))
        if isinstance(entry, CollectionExpiry):
            is_garbage = entry.expiry.at_ms <= self.cleared_ms and entry.stamp < stamp_at(self.cleared_ms)
        return is_garbage and entry.last_stamp <= self.until and self.seen.covers_all(entry.known_dots())

    def _is_expired_counter(self, entry: Entry) -> bool:
        return isinstance(entry, CounterEntry) and entry.is_empty_at(self.expired_ms)

    def encode(self) -> bytes:
        clock = encode_clock(self.seen)
        if not self.expired_ms:
            return _HEADER.pack(HORIZON_FORMAT, self.number, self.until) + clock
        expiry_times = _EXPIRY_TIMES.pack(self.expired_ms, self.cleared_ms)
        return _HEADER.pack(HORIZON_WITH_EXPIRY_FORMAT, self.number, self.until) + expiry_times + clock

    @staticmethod
    def decode(data: bytes) -> "GcHorizon":
        """Raises ``EncodingError``."""
        try:
            format_, number, until = _HEADER.unpack_from(data)
            has_expiry_times = format_ == HORIZON_WITH_EXPIRY_FORMAT
            expired_ms, cleared_ms = (
                _EXPIRY_TIMES.unpack_from(data, _HEADER.size) if has_expiry_times else (0, 0)
            )
        except struct.error:
            raise EncodingError("the frontier ends early") from None
        if format_ not in (HORIZON_FORMAT, HORIZON_WITH_EXPIRY_FORMAT) or not number or until > STAMP_MAX:
            raise EncodingError("not a frontier that this version knows")
        if has_expiry_times and not (expired_ms and cleared_ms <= expired_ms <= STAMP_MS_MAX):
            raise EncodingError("the ends of the frontier are out of order, or beyond the year 3000")
        clock = decode_clock(data[_HEADER.size + has_expiry_times * _EXPIRY_TIMES.size :])
        return GcHorizon(number, clock, Stamp(until), expired_ms, cleared_ms)


INITIAL_HORIZON = GcHorizon(1)
"""Forgets nothing. Each node begins with it."""
