"""Binary encoding of multi-value registers, which hold ``mv`` keys and the elements of sets and maps.

    format
    count (writer counter)*          the version vector
    [count (writer first last)*]     the dot cloud, only in CLOUD_FORMAT
    count sibling*

    sibling = writer counter timestamp flags [attributes body-length body]    a tombstone ends after flags

If a register has seen a writer's counters 1-3 and 7-9, the vector has 3, and the cloud has 7-9.

Truncated input raises ``struct.error`` or ``IndexError``, which ``entries.decode_entry`` converts.
"""

import struct

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.intervals import Intervals
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.fields import (
    ENTRY_FORMAT,
    EXPIRES_FLAG,
    TOMBSTONE_FLAG,
    checked_dot,
    checked_timestamp,
    decode_attributes,
    encode_attributes,
    is_ascending,
    require,
    require_format,
    value_flags,
)
from kvgossip.model.ids import ReplicaId

CLOUD_FORMAT = 2

_HEADER = struct.Struct(">BI")  # format, length of the version vector
_MV_SIBLING = struct.Struct(">QQQB")  # writer, counter, timestamp, flags
_DOT = struct.Struct(">QQ")  # writer, counter
_INTERVAL = struct.Struct(">QQQ")  # writer, first counter, last counter
_U32 = struct.Struct(">I")
_ONE_SIBLING = _U32.pack(1)
_COUNT_BYTES = _U32.size
_VECTOR_OFFSET = 1 + _COUNT_BYTES
"""Where the version vector of an ``mv`` entry starts: after the format byte and the count of its dots."""


def encode_mv(entry: MvRegister) -> bytes:
    vector, cloud = entry.version_vector.vector, entry.version_vector.cloud
    parts = [_HEADER.pack(CLOUD_FORMAT if cloud else ENTRY_FORMAT, len(vector))]
    parts += [_DOT.pack(*dot) for dot in vector]
    if cloud:
        parts.append(_U32.pack(len(cloud)))
        parts += [_INTERVAL.pack(*interval) for interval in cloud]
    parts.append(_U32.pack(len(entry.siblings)))
    parts += map(_encode_sibling, entry.siblings)
    return b"".join(parts)


def _encode_sibling(sibling: Sibling) -> bytes:
    writer, counter = sibling.dot
    value = sibling.value
    if value is None:
        return _MV_SIBLING.pack(writer, counter, sibling.timestamp, TOMBSTONE_FLAG)
    header = _MV_SIBLING.pack(writer, counter, sibling.timestamp, value_flags(value))
    return header + encode_attributes(value) + _U32.pack(len(value.body)) + value.body


def decode_mv(data: bytes) -> MvRegister:
    if data[0] != CLOUD_FORMAT:
        require_format(data[0], ENTRY_FORMAT, "entry")
    (count,) = _U32.unpack_from(data, 1)
    end = _VECTOR_OFFSET  # the end of what has been decoded so far
    require(count * _DOT.size <= len(data), "the version vector is longer than the entry")
    dots = tuple(checked_dot(*_DOT.unpack_from(data, end + i * _DOT.size)) for i in range(count))
    end += count * _DOT.size
    require(is_ascending([dot.writer for dot in dots]), "the version vector is not sorted by replica ID")
    intervals: dict[ReplicaId, Intervals] = {writer: ((1, counter),) for writer, counter in dots}
    if data[0] == CLOUD_FORMAT:
        end = _decode_cloud(data, end, intervals)
    (count,) = _U32.unpack_from(data, end)
    end += _COUNT_BYTES
    siblings: list[Sibling] = []
    for _ in range(count):
        sibling, end = _decode_sibling(data, end)
        siblings.append(sibling)
    require(end == len(data), "trailing bytes after the last sibling")
    require(is_ascending([sibling.dot for sibling in siblings]), "siblings are not sorted by dot")
    counters = dict(dots)
    are_covered = all(sibling.dot.counter <= counters.get(sibling.dot.writer, 0) for sibling in siblings)
    require(are_covered, "the version vector does not cover a sibling")
    return MvRegister(VersionVector(intervals), tuple(siblings))


def _decode_cloud(data: bytes, start: int, intervals: dict[ReplicaId, Intervals]) -> int:
    """Decode the dot cloud at ``start`` into ``intervals``, check its order, and return its end offset."""
    count: int = _U32.unpack_from(data, start)[0]
    end = start + _COUNT_BYTES + count * _INTERVAL.size
    require(count > 0 and end <= len(data), "the dot cloud is empty, or longer than the entry")
    previous_writer = 0
    for writer, first, last in _INTERVAL.iter_unpack(data[start + _COUNT_BYTES : end]):
        earlier_intervals = intervals.get(writer, ())
        # An interval must leave a gap after the writer's previous one, or the encoder would have joined them.
        # For the same reason it cannot start at 1, which would make it part of the vector.
        covered_until = earlier_intervals[-1][1] if earlier_intervals else 0
        lacks_gap = first <= covered_until + 1
        is_writer_in_order = writer > 0 and writer >= previous_writer
        require(is_writer_in_order and not lacks_gap and first <= last, "the dot cloud is not sorted")
        intervals[writer] = (*earlier_intervals, (first, last))
        previous_writer = writer
    return end


def _decode_sibling(data: bytes, start: int) -> tuple[Sibling, int]:
    writer, counter, timestamp, flags = _MV_SIBLING.unpack_from(data, start)
    end = start + _MV_SIBLING.size
    dot = checked_dot(writer, counter)
    if flags == TOMBSTONE_FLAG:
        return Sibling(dot, checked_timestamp(timestamp), None), end
    content_type, expires_ms, end = decode_attributes(data, flags, end)
    (length,) = _U32.unpack_from(data, end)
    end += _COUNT_BYTES
    require(end + length <= len(data), "a body is longer than the entry")
    value = Value(data[end : end + length], content_type, expires_ms)
    return Sibling(dot, checked_timestamp(timestamp), value), end + length


def peek_sibling(data: bytes) -> tuple[Dot, Timestamp, bool] | None:
    """Return ``(dot, timestamp, has_value)`` of an element that has a single sibling and no TTL of its own.

    Return None for any other element. ``data`` must be canonical.
    """
    if data[0] != ENTRY_FORMAT:
        return None
    dot_count = int.from_bytes(data[1:_VECTOR_OFFSET], "big")
    start = _VECTOR_OFFSET + dot_count * _DOT.size  # the sibling count follows the version vector
    if data[start : start + _COUNT_BYTES] != _ONE_SIBLING:
        return None
    writer, counter, timestamp, flags = _MV_SIBLING.unpack_from(data, start + _COUNT_BYTES)
    # A sibling's flags are 0 for a plain value, ``EXPIRES_FLAG`` or ``TOMBSTONE_FLAG``.
    if flags == EXPIRES_FLAG:
        return None
    has_value = flags == 0
    return Dot(writer, counter), timestamp, has_value


def overwrite_element(old_data: bytes | None, written: Sibling) -> tuple[MvRegister, bytes]:
    """Build and encode an element whose only sibling is ``written``, without decoding the replaced one.

    ``old_data`` is None for a new element, or else an encoding that ``peek_sibling`` accepts.
    """
    vector: dict[ReplicaId, int] = {}
    if old_data is not None:
        (dot_count,) = _U32.unpack_from(old_data, 1)
        vector.update(_DOT.iter_unpack(old_data[_VECTOR_OFFSET : _VECTOR_OFFSET + dot_count * _DOT.size]))
    vector[written.dot.writer] = written.dot.counter
    intervals: dict[ReplicaId, Intervals] = {}
    parts = [_HEADER.pack(ENTRY_FORMAT, len(vector))]
    for writer, counter in sorted(vector.items()):
        intervals[writer] = ((1, counter),)
        parts.append(_DOT.pack(writer, counter))
    parts += (_ONE_SIBLING, _encode_sibling(written))
    return MvRegister(VersionVector(intervals), (written,)), b"".join(parts)
