"""The bytes of counted entries, and of the row of a set or map as a whole.

counted = 3 flags [end] count part* plain     flags bit 0: end. plain: a kv or mv entry, or nothing
end row = 4 end
end     = stamp writer counter at before
part    = writer count total stamp reset reset-total        the totals are signed
"""

import struct
from collections.abc import Callable

from kvgossip.config import STAMP_MS_MAX
from kvgossip.model.crdt.counter import CounterEntry, Plain
from kvgossip.model.crdt.counter_shards import Part
from kvgossip.model.crdt.expiry import CollectionExpiry, End
from kvgossip.model.encoding.registers import ascending, checked_dot, checked_stamp, require, require_format
from kvgossip.model.ids import ReplicaId

COUNTED_FORMAT = 3
END_ROW_FORMAT = 4

_HAS_END = 1
_END = struct.Struct(">QQQQQ")
_PART = struct.Struct(">QQqQQq")
_U32 = struct.Struct(">I")


def encode_counted(entry: CounterEntry, encode_plain: Callable[[Plain], bytes]) -> bytes:
    end, plain = entry.end, entry.plain
    head = bytes([COUNTED_FORMAT, end is not None]) + (b"" if end is None else _encode_end(end))
    parts = [_PART.pack(*part) for part in entry.parts]
    return b"".join([head, _U32.pack(len(parts)), *parts, b"" if plain is None else encode_plain(plain)])


def decode_counted(data: bytes, decode_plain: Callable[[bytes], Plain]) -> CounterEntry:
    """Raises ``EncodingError``, ``struct.error`` or ``IndexError``."""
    require(data[1] <= _HAS_END, "unknown flags")
    end, start = (_decode_end(data, 2), 2 + _END.size) if data[1] else (None, 2)
    (count,) = _U32.unpack_from(data, start)
    start += 4
    stop = start + count * _PART.size
    require(stop <= len(data), "the tally is longer than the entry")
    parts = tuple(_checked_part(*fields) for fields in _PART.iter_unpack(data[start:stop]))
    require(bool(parts) or end is not None, "a plain entry is encoded as a counted one")
    require(ascending([part.writer for part in parts]), "the tally is not in order of writer")
    return CounterEntry(decode_plain(data[stop:]) if stop < len(data) else None, parts, end)


def encode_end_row(row: CollectionExpiry) -> bytes:
    return bytes([END_ROW_FORMAT]) + _encode_end(row.end)


def decode_end_row(data: bytes) -> CollectionExpiry:
    """Raises ``EncodingError``, ``struct.error`` or ``IndexError``."""
    require_format(data[0], END_ROW_FORMAT, "end")
    require(len(data) == 1 + _END.size, "bytes follow the end")
    return CollectionExpiry(_decode_end(data, 1))


def _encode_end(end: End) -> bytes:
    return _END.pack(end.stamp, *end.dot, end.at_ms, end.before)


def _decode_end(data: bytes, start: int) -> End:
    stamp, writer, counter, at_ms, before = _END.unpack_from(data, start)
    require(at_ms <= STAMP_MS_MAX, "the end is beyond the year 3000")
    return End(checked_dot(writer, counter), checked_stamp(stamp), at_ms, checked_stamp(before))


def _checked_part(writer: int, count: int, total: int, stamp: int, reset: int, reset_total: int) -> Part:
    checked_dot(writer, count)
    require(reset <= count, "a part is reset beyond its last add")
    return Part(ReplicaId(writer), count, total, checked_stamp(stamp), reset, reset_total)
