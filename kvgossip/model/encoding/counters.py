"""Binary encoding of counters, and of the expiry rows of sets and maps.

    counter           = 3 flags [expiry [history]] count shard* [expired*] [register]
    collection expiry = 4 expiry [history]

    expiry   = stamp dot at_ms permanent_cutoff
    history  = history_start count period+
    period   = first_stamp last_stamp dot at_ms previously_emptied_at
    shard    = writer latest_seq total stamp baseline_seq baseline_total
    expired  = count (seq total stamp)*        once per shard, newest first

The leading 3 or 4 is the format byte. Bits 0, 1 and 2 of ``flags`` say whether ``expiry``, ``history`` and
``expired`` are present. ``flags`` has 1 byte, ``count`` has 4, a dot has 16, and all other numbers have 8.
Totals are signed. The fields are those of the classes in ``model/crdt``, and ``register`` is encoded as in
``entries.py``.
"""

import struct
from collections.abc import Callable
from functools import lru_cache
from itertools import starmap

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.counter_shards import (
    EXPIRED_SNAPSHOTS_MAX,
    CounterShard,
    CounterShards,
    ShardAtExpiry,
)
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry, TtlPeriod, maximal_periods
from kvgossip.model.encoding.fields import (
    checked_dot,
    checked_timestamp,
    is_ascending,
    require,
    require_format,
)
from kvgossip.model.ids import ReplicaId

COUNTER_FORMAT = 3
COLLECTION_EXPIRY_FORMAT = 4

_HAS_EXPIRY = 1
_HAS_TTL_HISTORY = 2
_HAS_EXPIRED_TOTALS = 4
_SNAPSHOT = struct.Struct(">QqQ")
_TTL_HISTORY_HEADER = struct.Struct(">QI")
_PERIOD = struct.Struct(">QQQQQQ")
_EXPIRY = struct.Struct(">QQQQQ")
_SHARD = struct.Struct(">QQqQQq")
_U32 = struct.Struct(">I")


def encode_counter(entry: CounterEntry, encode_register: Callable[[Register], bytes]) -> bytes:
    flags = 0 if entry.expiry is None else _HAS_EXPIRY
    if entry.expiry is not None and entry.expiry.ttl_history:
        flags |= _HAS_TTL_HISTORY
    encoded_shards = []
    for writer, latest_seq, total, timestamp, baseline_seq, baseline_total, expired in entry.shards:
        encoded_shards.append(_SHARD.pack(writer, latest_seq, total, timestamp, baseline_seq, baseline_total))
        if expired:
            flags |= _HAS_EXPIRED_TOTALS
    parts = [bytes([COUNTER_FORMAT, flags])]
    if entry.expiry is not None:
        parts.append(_encode_expiry(entry.expiry))
    parts.append(_U32.pack(len(entry.shards)))
    parts += encoded_shards
    if flags & _HAS_EXPIRED_TOTALS:
        for shard in entry.shards:
            parts.append(_U32.pack(len(shard.expired)))
            parts += [_SNAPSHOT.pack(*snapshot) for snapshot in shard.expired]
    if entry.register is not None:
        parts.append(encode_register(entry.register))
    return b"".join(parts)


def decode_counter(data: bytes, decode_register: Callable[[bytes], Register]) -> CounterEntry:
    """Raises ``EncodingError``, ``struct.error`` or ``IndexError``."""
    flags = data[1]  # the caller has already checked the format byte
    expiry_flags = flags & ~_HAS_EXPIRED_TOTALS
    require(expiry_flags in (0, _HAS_EXPIRY, _HAS_EXPIRY | _HAS_TTL_HISTORY), "unknown flags")
    start = 2
    expiry = None
    if flags & _HAS_EXPIRY:
        expiry, start = _decode_expiry(data, start, has_ttl_history=bool(flags & _HAS_TTL_HISTORY))
    (count,) = _U32.unpack_from(data, start)
    start += 4
    stop = start + count * _SHARD.size
    require(stop <= len(data), "the shards are longer than the entry")
    shards = tuple(starmap(_checked_shard, _SHARD.iter_unpack(data[start:stop])))
    if flags & _HAS_EXPIRED_TOTALS:
        shards, stop = _with_expired_totals(shards, data, stop)
    require(bool(shards) or expiry is not None, "a bare register is encoded as a counter")
    if count > 1:
        require(is_ascending([shard.writer for shard in shards]), "the shards are not sorted by writer")
    return CounterEntry(decode_register(data[stop:]) if stop < len(data) else None, shards, expiry)


def encode_collection_expiry(row: CollectionExpiry) -> bytes:
    return bytes([COLLECTION_EXPIRY_FORMAT]) + _encode_expiry(row.expiry)


@lru_cache(maxsize=1)  # a request reads the same row for each element that it accesses
def decode_collection_expiry(data: bytes) -> CollectionExpiry:
    """Raises ``EncodingError``, ``struct.error`` or ``IndexError``."""
    require_format(data[0], COLLECTION_EXPIRY_FORMAT, "expiry")
    # This row has no flags, so only its length shows whether periods follow.
    expiry, stop = _decode_expiry(data, 1, has_ttl_history=len(data) > 1 + _EXPIRY.size)
    require(stop == len(data), "trailing bytes after the expiry")
    return CollectionExpiry(expiry)


def _encode_expiry(expiry: Expiry) -> bytes:
    parts = [_EXPIRY.pack(expiry.timestamp, *expiry.dot, expiry.at_ms, expiry.permanent_cutoff)]
    if expiry.ttl_history:
        parts.append(_TTL_HISTORY_HEADER.pack(expiry.history_start, len(expiry.ttl_history)))
        for first_timestamp, last_timestamp, dot, at_ms, previously_emptied_at in expiry.ttl_history:
            parts.append(_PERIOD.pack(first_timestamp, last_timestamp, *dot, at_ms, previously_emptied_at))
    return b"".join(parts)


def _decode_expiry(data: bytes, start: int, *, has_ttl_history: bool) -> tuple[Expiry, int]:
    """Return the expiry at ``start``, and the offset of its end."""
    timestamp, writer, counter, at_ms, permanent_cutoff = _EXPIRY.unpack_from(data, start)
    require(at_ms <= TIMESTAMP_MS_MAX, "the expiry is beyond the year 3000")
    expiry = Expiry(
        checked_dot(writer, counter), checked_timestamp(timestamp), at_ms, checked_timestamp(permanent_cutoff)
    )
    start += _EXPIRY.size
    if not has_ttl_history:
        return expiry, start
    history_start, count = _TTL_HISTORY_HEADER.unpack_from(data, start)
    start += _TTL_HISTORY_HEADER.size
    stop = start + count * _PERIOD.size
    require(start < stop <= len(data), "the lifetimes are missing, or longer than the entry")
    periods = tuple(starmap(_checked_period, _PERIOD.iter_unpack(data[start:stop])))
    is_canonical = periods == maximal_periods(periods, history_start=history_start)
    require(is_canonical, "the lifetimes are unsorted or redundant")
    require(periods[-1].last_timestamp <= timestamp, "a lifetime is later than its expiry")
    return Expiry(expiry.dot, timestamp, at_ms, permanent_cutoff, periods, history_start), stop


def _with_expired_totals(shards: CounterShards, data: bytes, start: int) -> tuple[CounterShards, int]:
    """Return the shards with the expired totals at ``start``, and the offset at which those end."""
    completed = []
    for shard in shards:
        (count,) = _U32.unpack_from(data, start)
        require(count <= EXPIRED_SNAPSHOTS_MAX, "a shard has too many expired totals")
        start += _U32.size
        expired = []
        for _ in range(count):
            seq, total, timestamp = _SNAPSHOT.unpack_from(data, start)
            expired.append(ShardAtExpiry(seq, total, checked_timestamp(timestamp)))
            start += _SNAPSHOT.size
        if expired:
            seqs = [
                shard.baseline_seq,
                *(snapshot.seq for snapshot in reversed(expired)),
                shard.latest_seq,
            ]
            require(is_ascending(seqs), "the expired totals are unsorted or lie outside their shard")
        completed.append(shard._replace(expired=tuple(expired)))
    require(any(shard.expired for shard in completed), "no shard has an expired total")
    return tuple(completed), start


def _checked_period(
    first_timestamp: int,
    last_timestamp: int,
    writer: int,
    counter: int,
    at_ms: int,
    previously_emptied_at: int,
) -> TtlPeriod:
    require(first_timestamp <= last_timestamp, "a lifetime's last write precedes its first")
    require(at_ms <= TIMESTAMP_MS_MAX, "a lifetime ends beyond the year 3000")
    dot = checked_dot(writer, counter)
    return TtlPeriod(
        checked_timestamp(first_timestamp),
        checked_timestamp(last_timestamp),
        dot,
        at_ms,
        checked_timestamp(previously_emptied_at),
    )


def _checked_shard(
    writer: int, latest_seq: int, total: int, timestamp: int, baseline_seq: int, baseline_total: int
) -> CounterShard:
    checked_dot(writer, latest_seq)
    require(baseline_seq <= latest_seq, "a shard is reset beyond its last increment")
    return CounterShard(
        ReplicaId(writer), latest_seq, total, checked_timestamp(timestamp), baseline_seq, baseline_total
    )
