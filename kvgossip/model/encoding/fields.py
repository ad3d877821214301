"""The fields and validity checks that the encodings of all entry types share.

The *attributes* of a value precede its body, and have this layout (sizes in bytes):

    [expiry time: 8, only with EXPIRES_FLAG]  content type length: 1  content type

An empty content type stands for the default one. Spelling the default out is invalid, so that equal values
have equal bytes. The flags are in an earlier byte of the entry, which the caller reads and writes.

Each decoder takes the offset at which its field starts, and also returns the offset at which the field ends.
"""

import struct
from collections.abc import Sequence
from functools import lru_cache

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, Timestamp
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import ReplicaId

ENTRY_FORMAT = 1
# The bits of the flags byte.
TOMBSTONE_FLAG = 1
EXPIRES_FLAG = 2

U64 = struct.Struct(">Q")


def value_flags(value: Value) -> int:
    return EXPIRES_FLAG if value.expires_ms else 0


def encode_attributes(value: Value) -> bytes:
    return (U64.pack(value.expires_ms) if value.expires_ms else b"") + encode_content_type(value)


def encode_content_type(value: Value) -> bytes:
    content_type = value.content_type.encode("ascii")
    return bytes([len(content_type)]) + content_type


def decode_attributes(data: bytes, flags: int, start: int) -> tuple[str, int, int]:
    """Return the content type, the expiry time and the offset of the body."""
    require(flags in (0, EXPIRES_FLAG), "unknown flags")
    expires_ms, start = decode_expiry(data, start) if flags == EXPIRES_FLAG else (0, start)
    content_type, end = decode_content_type(data, start)
    return content_type, expires_ms, end


def decode_expiry(data: bytes, start: int) -> tuple[int, int]:
    (expires_ms,) = U64.unpack_from(data, start)
    require(0 < expires_ms <= TIMESTAMP_MS_MAX, "the expiry is zero or beyond the year 3000")
    return expires_ms, start + 8


def decode_content_type(data: bytes, start: int) -> tuple[str, int]:
    end = start + 1 + data[start]
    require(end <= len(data), "the content type is longer than the entry")
    return _checked_content_type(data[start + 1 : end]), end


@lru_cache(maxsize=256)  # most values share a few types
def _checked_content_type(data: bytes) -> str:
    content_type = data.decode("ascii")
    require(content_type.isprintable(), "the content type is not printable")
    require(content_type != DEFAULT_CONTENT_TYPE, "the default content type is encoded explicitly")
    return content_type


def checked_dot(writer: int, counter: int) -> Dot:
    if writer == 0 or counter == 0:
        raise EncodingError("a dot of replica 0 or with counter 0")
    return Dot(ReplicaId(writer), counter)


def checked_timestamp(timestamp: int) -> Timestamp:
    if timestamp > TIMESTAMP_MAX:
        raise EncodingError("a timestamp is beyond the year 3000")
    return Timestamp(timestamp)


def is_ascending(items: Sequence[int] | Sequence[Dot]) -> bool:
    return all(items[i] < items[i + 1] for i in range(len(items) - 1))  # type: ignore[operator]


def require_format(version: int, supported: int, subject: str) -> None:
    if version != supported:
        raise EncodingError(f"{subject} format {version} is unknown: this version reads {supported}")


def require(condition: bool, message: str) -> None:
    if not condition:
        raise EncodingError(message)
