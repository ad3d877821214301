"""Canonical encoding of entries and node clocks: each state has exactly one valid encoding.

Integers are big-endian and of fixed width, sequences are sorted, and the decoder accepts only what the
encoder can produce, so nothing needs normalizing. The first byte identifies the format.
``tests/model/encoding/test_golden.py`` pins these bytes.

    clock = format count (writer count (first last)*)*

``count`` is the length of the list that follows it. ``registers``, ``mv_registers`` and ``counters`` give the
layouts of entries. Decoding is total: any input yields a value or raises ``EncodingError``.
"""

import struct
from collections.abc import Callable

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.intervals import Intervals
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.counters import (
    COUNTER_FORMAT,
    decode_collection_expiry,
    decode_counter,
    encode_collection_expiry,
    encode_counter,
)
from kvgossip.model.encoding.fields import (
    ENTRY_FORMAT,
    EXPIRES_FLAG,
    TOMBSTONE_FLAG,
    is_ascending,
    require,
    require_format,
)
from kvgossip.model.encoding.mv_registers import decode_mv, encode_mv
from kvgossip.model.encoding.registers import decode_kv, encode_kv, strip_touch
from kvgossip.model.ids import COLLECTIONS, Key, Kind, ReplicaId, is_collection_key

CLOCK_FORMAT = 1

# Plain integers are faster than enum members. They are compared with ``key[0]``, the key's data type.
_KV, _MV = int(Kind.KV), int(Kind.MV)
_COUNTER_PREFIX = bytes([COUNTER_FORMAT])
_LWW_KINDS = frozenset(int(kind) for kind in Kind if kind is not Kind.MV and kind not in COLLECTIONS)
_UNTOUCHED_PREFIXES = frozenset(bytes([ENTRY_FORMAT, flags]) for flags in (0, TOMBSTONE_FLAG, EXPIRES_FLAG))
_NO_TIMESTAMP = bytes(8)
_RANGE = struct.Struct(">QQ")
_REPLICA_RANGES = struct.Struct(">QH")
_U32 = struct.Struct(">I")


def encode_entry(entry: Entry) -> bytes:
    if isinstance(entry, LwwRegister):
        return encode_kv(entry)
    if isinstance(entry, CounterEntry):
        return encode_counter(entry, encode_entry)
    return encode_collection_expiry(entry) if isinstance(entry, CollectionExpiry) else encode_mv(entry)


def decode_entry(key: Key, data: bytes) -> Entry:
    """Decode the entry of ``key`` from ``data``. Raises ``EncodingError``."""
    try:
        decode_register = _REGISTER_DECODERS[key[0]]
        if data[0] == COUNTER_FORMAT:
            return decode_counter(data, decode_register)
        # The first test only saves a call for the common ``kv`` and ``mv`` keys.
        if key[0] > _MV and is_collection_key(key):
            return decode_collection_expiry(data)
        return decode_register(data)
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise EncodingError(f"the entry is truncated or corrupt: {error}") from None


def encode_without_touch(entry: Entry, data: bytes) -> bytes:
    """Return the bytes that determine the entry's ETag, which ignores touches.

    ``data`` is the encoding of ``entry``, and is reused if possible.
    """
    if isinstance(entry, LwwRegister):
        return data if entry.touch is None else strip_touch(data)
    untouched = entry.without_touch()
    return data if untouched is entry else encode_entry(untouched)


def peek_timestamp(key: Key, data: bytes) -> Timestamp:
    """Read the timestamp of a ``kv`` LWW register without decoding it. Return 0 for any other entry.

    Anti-entropy uses it to tell which of two rows wins. Other entries have no single winner, and must be
    merged. ``data`` must be canonical, and is not validated.
    """
    return Timestamp(int.from_bytes(peek_timestamp_bytes(key, data)))


def peek_timestamp_bytes(key: Key, data: bytes) -> bytes:
    """Return the result of ``peek_timestamp`` as eight big-endian bytes."""
    if key[0] != _KV or data[:1] == _COUNTER_PREFIX:
        return _NO_TIMESTAMP
    # The timestamp follows the format and flags bytes.
    return data[2:10].rjust(8, b"\0")


def peek_dot_bytes(key: Key, data: bytes) -> bytes | None:
    """Read the only dot of an untouched LWW register, as 16 bytes that sort like the dot.

    Return None for any other entry. ``data`` must be canonical, and is not validated.
    """
    return data[10:26] if key[0] in _LWW_KINDS and data[:2] in _UNTOUCHED_PREFIXES else None


def encode_clock(clock: NodeClock) -> bytes:
    parts = [bytes([CLOCK_FORMAT]), _U32.pack(len(clock.ranges))]
    for replica in sorted(clock.ranges):
        ranges = clock.ranges[replica]
        parts.append(_REPLICA_RANGES.pack(replica, len(ranges)))
        parts += [_RANGE.pack(first, last) for first, last in ranges]
    return b"".join(parts)


def decode_clock(data: bytes) -> NodeClock:
    """Raises ``EncodingError`` if ``data`` is not a canonical clock."""
    try:
        require_format(data[0], CLOCK_FORMAT, "clock")
        (count,) = _U32.unpack_from(data, 1)
        end = 5  # after the format byte and the count
        clock: dict[ReplicaId, Intervals] = {}
        previous = 0
        for _ in range(count):
            replica, range_count = _REPLICA_RANGES.unpack_from(data, end)
            end += _REPLICA_RANGES.size
            require(replica > previous, "the clock is not sorted by replica ID, or contains replica ID 0")
            require(1 <= range_count <= CLOCK_RANGES_MAX, "no ranges, or too many")
            ranges = tuple(_RANGE.unpack_from(data, end + i * _RANGE.size) for i in range(range_count))
            end += range_count * _RANGE.size
            # With exclusive ends, the bounds strictly ascend only if the ranges are sorted and have gaps.
            # Adjacent ranges, such as 1-3 and 4-6, are invalid because the encoder writes them as one.
            bounds = [bound for first, last in ranges for bound in (first, last + 1)]
            require(bounds[0] > 0 and is_ascending(bounds), "ranges overlap, touch or are reversed")
            clock[ReplicaId(replica)] = ranges
            previous = replica
    except (struct.error, IndexError) as error:
        raise EncodingError(f"the clock is truncated: {error}") from None
    require(end == len(data), "trailing bytes after the clock")
    return NodeClock(clock)


_REGISTER_DECODERS: dict[int, Callable[[bytes], Register]] = {
    kind.value: decode_mv if kind is Kind.MV or kind in COLLECTIONS else decode_kv for kind in Kind
}
"""The register decoder for each kind, indexed by the first byte of the key."""
