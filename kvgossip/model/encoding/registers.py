"""Binary encoding of last-write-wins registers, the entries of ``kv`` keys.

    format flags timestamp writer counter      the header
    [expiry time]                              with EXPIRES_FLAG
    [timestamp writer counter expiry time]     with TOUCH_FLAG
    [content-type-length content-type body]    unless TOMBSTONE_FLAG is set

An expiry time of 0 means never. Most values have no flags and no content type, so both directions have a fast
path for them. A touched value that is turned into a tombstone, as on expiry, keeps its touch.

Truncated input raises ``struct.error`` or ``IndexError``, which ``entries.decode_entry`` converts.
"""

import struct

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister, TouchVersion
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.fields import (
    ENTRY_FORMAT,
    EXPIRES_FLAG,
    TOMBSTONE_FLAG,
    U64,
    checked_dot,
    checked_timestamp,
    decode_attributes,
    decode_content_type,
    decode_expiry,
    encode_attributes,
    encode_content_type,
    require,
    require_format,
    value_flags,
)
from kvgossip.named_tuples import new_tuple

TOUCH_FLAG = 4


_KV_HEADER = struct.Struct(">BBQQQ")  # format, flags, timestamp, writer, counter
_TOUCH_BYTES = struct.Struct(">QQQQ")  # timestamp, writer, counter, new expiry time
_EXPIRING_HEADER = struct.Struct(">BBQQQQB")  # the header, expiry time, content type length
_NO_FLAGS_PREFIX = bytes([ENTRY_FORMAT, 0])
_EXPIRING_PREFIX = bytes([ENTRY_FORMAT, EXPIRES_FLAG])
_TOUCH_OFFSETS = {  # by the first two bytes of a touched value
    bytes([ENTRY_FORMAT, TOUCH_FLAG]): _KV_HEADER.size,
    bytes([ENTRY_FORMAT, TOUCH_FLAG | EXPIRES_FLAG]): _KV_HEADER.size + U64.size,
}


def encode_kv(entry: LwwRegister) -> bytes:
    value, dot, touch = entry.value, entry.dot, entry.touch
    if touch is not None:
        return _encode_touched(entry, touch)
    if value is None:
        return _KV_HEADER.pack(ENTRY_FORMAT, TOMBSTONE_FLAG, entry.timestamp, dot.writer, dot.counter)
    if not value.expires_ms and not value.content_type:  # fast path for the common case
        # The zero byte is the length of the empty content type.
        return _KV_HEADER.pack(ENTRY_FORMAT, 0, entry.timestamp, dot.writer, dot.counter) + b"\0" + value.body
    if not value.content_type:
        header = _EXPIRING_HEADER.pack(ENTRY_FORMAT, EXPIRES_FLAG, entry.timestamp, *dot, value.expires_ms, 0)
        return header + value.body
    header = _KV_HEADER.pack(ENTRY_FORMAT, value_flags(value), entry.timestamp, dot.writer, dot.counter)
    return header + encode_attributes(value) + value.body


def _encode_touched(entry: LwwRegister, touch: TouchVersion) -> bytes:
    """Encode the original write, with the touch inserted before the content type.

    In memory, the value has the current expiry time and the touch remembers the original one. The encoding is
    the other way around: the write keeps its original expiry time, and the touch carries the current one.
    """
    value, dot = entry.value, entry.dot
    expires = b"" if not touch.original_expires_ms else U64.pack(touch.original_expires_ms)
    flags = TOUCH_FLAG
    if value is None:
        flags |= TOMBSTONE_FLAG
    elif expires:
        flags |= EXPIRES_FLAG
    touch_expires_ms = 0 if value is None else value.expires_ms
    header = _KV_HEADER.pack(ENTRY_FORMAT, flags, entry.timestamp, dot.writer, dot.counter)
    touched = _TOUCH_BYTES.pack(touch.timestamp, *touch.dot, touch_expires_ms)
    rest = b"" if value is None else encode_content_type(value) + value.body
    return header + expires + touched + rest


def decode_kv(data: bytes) -> LwwRegister:
    version, flags, timestamp, writer, counter = _KV_HEADER.unpack_from(data)
    # One inline test spares valid entries three calls. The calls only serve to raise the specific error.
    if version != ENTRY_FORMAT or not writer or not counter or timestamp > TIMESTAMP_MAX:
        require_format(version, ENTRY_FORMAT, "entry")
        checked_dot(writer, counter)
        checked_timestamp(timestamp)
    dot = new_tuple(Dot, (writer, counter))
    end = _KV_HEADER.size
    if flags == 0 and data[end] == 0:  # neither expiry nor content type, as in most values
        value = new_tuple(Value, (data[end + 1 :], "", 0))
        return new_tuple(LwwRegister, (dot, timestamp, value, None))
    if flags == TOMBSTONE_FLAG:
        require(len(data) == end, "trailing bytes after a tombstone")
        return new_tuple(LwwRegister, (dot, timestamp, None, None))
    if flags & TOUCH_FLAG:
        return _decode_touched(data, flags & ~TOUCH_FLAG, dot, timestamp)
    content_type, expires_ms, end = decode_attributes(data, flags, end)
    value = new_tuple(Value, (data[end:], content_type, expires_ms))
    return new_tuple(LwwRegister, (dot, timestamp, value, None))


def peek_persistent_timestamp(data: bytes) -> Timestamp | None:
    """Return the timestamp of a live ``kv`` entry with no TTL and no touch, without decoding it.

    Return None for any other entry. ``data`` must be canonical, and is not validated.
    """
    if data[:2] != _NO_FLAGS_PREFIX or len(data) <= _KV_HEADER.size:
        return None
    timestamp: Timestamp = U64.unpack_from(data, 2)[0]
    return timestamp


def peek_expiring_value(data: bytes) -> tuple[Timestamp, int, bytes] | None:
    """Return the timestamp, expiry time and body of a ``kv`` value with a TTL and no touch.

    Return None for any other entry. ``data`` must be canonical, and is not validated.
    """
    if data[:2] != _EXPIRING_PREFIX or len(data) < _EXPIRING_HEADER.size:
        return None
    _, _, timestamp, _, _, expires_ms, content_type_size = _EXPIRING_HEADER.unpack_from(data)
    return timestamp, expires_ms, data[_EXPIRING_HEADER.size + content_type_size :]


def peek_renewed_expiry(old: bytes, new: bytes) -> int:
    """Return the expiry time of ``old`` if ``new`` only replaces its touch with a later one, and otherwise 0.

    ``new`` must be canonical, and is not validated.
    """
    start = _TOUCH_OFFSETS.get(new[:2])
    if start is None or old[:start] != new[:start]:
        return 0
    end = start + _TOUCH_BYTES.size
    if old[end:] != new[end:]:
        return 0
    old_timestamp, _, _, expires_ms = _TOUCH_BYTES.unpack_from(old, start)
    return expires_ms if old_timestamp < U64.unpack_from(new, start)[0] else 0


def strip_touch(data: bytes) -> bytes:
    """Return the encoding that a touched ``kv`` entry had before its touch. ``data`` must be canonical."""
    flags = data[1] & ~TOUCH_FLAG
    start = _KV_HEADER.size + (U64.size if flags == EXPIRES_FLAG else 0)
    return b"%c%c%b%b" % (ENTRY_FORMAT, flags, data[2:start], data[start + _TOUCH_BYTES.size :])


def _decode_touched(data: bytes, flags: int, dot: Dot, timestamp: Timestamp) -> LwwRegister:
    """Decode what follows the header of a touched ``kv`` entry. ``flags`` has ``TOUCH_FLAG`` cleared."""
    if flags not in (0, TOMBSTONE_FLAG, EXPIRES_FLAG):
        raise EncodingError("unknown flags")
    start = _KV_HEADER.size
    original_expires_ms, end = decode_expiry(data, start) if flags == EXPIRES_FLAG else (0, start)
    touch_timestamp, writer, counter, touch_expires_ms = _TOUCH_BYTES.unpack_from(data, end)
    # As in ``decode_kv``, the calls only serve to raise the specific error.
    if touch_expires_ms > TIMESTAMP_MS_MAX or not writer or not counter or touch_timestamp > TIMESTAMP_MAX:
        require(touch_expires_ms <= TIMESTAMP_MS_MAX, "the expiry is beyond the year 3000")
        checked_dot(writer, counter)
        checked_timestamp(touch_timestamp)
    touch = TouchVersion(Dot(writer, counter), touch_timestamp, original_expires_ms)
    end += _TOUCH_BYTES.size
    if flags == TOMBSTONE_FLAG:
        require(len(data) == end and not touch_expires_ms, "a tombstone has trailing bytes or an expiry time")
        return LwwRegister(dot, timestamp, None, touch)
    content_type, end = decode_content_type(data, end) if data[end] else ("", end + 1)
    return LwwRegister(dot, timestamp, Value(data[end:], content_type, touch_expires_ms), touch)
