"""Encodes a history record, one version of a key (``record.py``), as the value of its row.

    format  header-length  header  the client's value

The header is a MessagePack array of the fields in ``_Header``, followed by optional fields. The version's ID
and source are not repeated here, because they are part of the row's key.
"""

import struct
from typing import NamedTuple

import msgpack

from kvgossip.config import STAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Parent, Record, Retention, VersionId, version_of
from kvgossip.model.ids import Key, ReplicaId

FORMAT = 1
_PREFIX = struct.Struct(">BI")  # format, header length


class _Header(NamedTuple):
    """The required fields, in encoded order. ``Record`` explains their meaning."""

    node: str
    account: str
    content_type: str | None
    """None for a delete."""
    expires_ms: int
    is_purged: bool
    parents: list[tuple[Stamp, ReplicaId, int, bool]]
    """For each replaced version: its timestamp, writer and counter, and whether it had a value."""
    unknown_parents_until: Stamp
    """The write may also have replaced garbage-collected versions up to this timestamp."""
    record_count: int
    """The approximate number of records that the key has had."""
    # The limits of the history policy that applied, and the ID of the write that set that policy.
    keep_ms: int
    versions_max: int
    policy_writer: ReplicaId
    policy_counter: int


_FIELD_COUNT = len(_Header._fields)
_OPTIONAL_FIELD_COUNT = 4
"""``last_increment_stamp``, and then the timestamp, writer and counter of ``repeat_of``."""
_RECORD_COUNT_FIELD = _Header._fields.index("record_count")


def encode_record(record: Record) -> bytes:
    value, retention = record.value, record.retention
    header = _Header(
        node=record.node,
        account=record.account,
        content_type=None if value is None else value.content_type,
        expires_ms=0 if value is None else value.expires_ms,
        is_purged=record.is_purged,
        parents=[(parent.id.stamp, *parent.id.dot, parent.had_value) for parent in record.parents],
        unknown_parents_until=record.unknown_parents_until,
        record_count=record.record_count,
        keep_ms=retention.keep_ms,
        versions_max=retention.versions_max,
        policy_writer=retention.policy_dot.writer,
        policy_counter=retention.policy_dot.counter,
    )
    packed = msgpack.packb((*header, *_optional_fields(record)))
    return b"".join((_PREFIX.pack(FORMAT, len(packed)), packed, b"" if value is None else value.body))


def decode_record(row_key: Key, body: bytes) -> Record:
    """Decode a record, ignoring header fields added by later releases. Raises ``EncodingError``."""
    try:
        format_, header_size = _PREFIX.unpack_from(body)
        value_offset = _PREFIX.size + header_size
        fields = msgpack.unpackb(body[_PREFIX.size : value_offset], use_list=False)
        header = _Header._make(fields[:_FIELD_COUNT])
        optional = fields[_FIELD_COUNT : _FIELD_COUNT + _OPTIONAL_FIELD_COUNT]
        last_increment_stamp, repeat_of = _parse_optional_fields(optional)
        is_valid = format_ == FORMAT and _is_valid(header, optional)
    except (struct.error, ValueError, TypeError, KeyError, AttributeError) as error:
        raise EncodingError(f"a history record is corrupt: {error}") from None
    if not is_valid:
        raise EncodingError("a history record is corrupt, or has a format that this version does not know")

    version, source = version_of(row_key)
    value = None
    if header.content_type is not None:
        value = Value(body[value_offset:], header.content_type, header.expires_ms)
    policy_dot = Dot(header.policy_writer, header.policy_counter)
    parents = [
        Parent(VersionId(stamp, Dot(writer, counter)), bool(had_value))
        for stamp, writer, counter, had_value in header.parents
    ]
    return Record(
        version,
        source,
        value,
        Retention(header.keep_ms, header.versions_max, policy_dot),
        header.node,
        header.account,
        tuple(parents),
        header.unknown_parents_until,
        header.record_count,
        bool(header.is_purged),
        repeat_of,
        last_increment_stamp,
    )


def record_count_of(body: bytes) -> int:
    """Read only ``record_count``, which is much cheaper than decoding. Return 1 if the record is garbled."""
    try:
        _, header_size = _PREFIX.unpack_from(body)
        fields = msgpack.unpackb(body[_PREFIX.size : _PREFIX.size + header_size])
        record_count = fields[_RECORD_COUNT_FIELD]
    except (struct.error, ValueError, TypeError, LookupError):
        return 1
    return record_count if type(record_count) is int and 0 < record_count < 1 << 62 else 1


def _optional_fields(record: Record) -> tuple[int, ...]:
    """Return ``last_increment_stamp`` and ``repeat_of`` as trailing fields, which release 0.4.0 ignores.

    The first is the timestamp of a counter's last increment. The second is set if the write repeated the
    key's value, and names the version that first stored it.
    """
    if record.repeat_of is not None:
        return (record.last_increment_stamp, record.repeat_of.stamp, *record.repeat_of.dot)
    return (record.last_increment_stamp,) if record.last_increment_stamp else ()


def _parse_optional_fields(fields: tuple[int, ...]) -> tuple[Stamp, VersionId | None]:
    """The inverse of ``_optional_fields``."""
    if not fields:
        return STAMP_ZERO, None
    last_increment_stamp, *repeat_of = fields
    if not repeat_of:
        return Stamp(last_increment_stamp), None
    stamp, writer, counter = repeat_of
    return Stamp(last_increment_stamp), VersionId(Stamp(stamp), Dot(ReplicaId(writer), counter))


def _is_valid(header: _Header, optional: tuple[int, ...]) -> bool:
    """Check the types and ranges of decoded fields, which MessagePack does not guarantee."""
    numbers = [
        header.expires_ms,
        header.unknown_parents_until,
        header.record_count,
        header.keep_ms,
        header.versions_max,
    ]
    numbers += (header.policy_writer, header.policy_counter, *optional)
    for stamp, writer, counter, _ in header.parents:
        numbers += (stamp, writer, counter)
    content_type = header.content_type
    return (
        all(type(number) is int and number >= 0 for number in numbers)
        and max(header.expires_ms, header.keep_ms) <= STAMP_MS_MAX
        and type(header.node) is str
        and type(header.account) is str
        and (content_type is None or (content_type.isascii() and content_type.isprintable()))
    )
