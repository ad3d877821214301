"""History records and their encoding, and the change markers of data that has no history.

A record is the value of an ordinary last-write-wins row. The row's key sorts the versions of a key in
last-write-wins order:

    row key = RECORD  key  0xff  stamp  writer  counter  source
    value   = format  header-length  header  the client's value

UTF-8 has no byte 0xff, so the records of one key never mix with those of another. The header is a MessagePack
array of the fields in ``_RecordHeader``, followed by optional fields.

Sets and maps have no history, nor do ``mv`` keys under a policy for ``kv`` keys only. A revert can only warn
that they have changed, but GC removes the tombstones of a deleted set within minutes. It therefore leaves a
*change marker*, which lasts for the retention period of the policy on that name:

    row key = RECEIPT  kind  name
    value   = the time of the change in milliseconds

Markers share ``Kind.IDEMPOTENCY`` with idempotency records, because older releases replicate and expire such
rows without showing them to clients. The name of an idempotency record never starts with a kind byte, so the
two cannot collide.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

import msgpack

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import RECORD_SUFFIX_BYTES, Key, Kind, ReplicaId


class Source(IntEnum):
    """How a record was created. The numbers are part of the disk and wire formats."""

    WRITE = 0
    LATE = 1
    """Its author and parents are unknown, as for a value from before history was enabled."""
    SNAPSHOT = 2
    """The result of increments or changes of the TTL.

    operation                             when its result is saved                  ``has_author``
    the increment that creates a counter  at once                                   yes
    adding, removing or changing the TTL  at once                                   yes
    any other increment                   when the value is replaced or expires     no
    restarting the same TTL (heartbeat)   when the value is replaced or expires     no
    """


class VersionId(NamedTuple):
    """The timestamp and dot of a write. For the versions of one key, this is last-write-wins order."""

    timestamp: Timestamp
    dot: Dot


class Parent(NamedTuple):
    """A version that a write replaced, and whether a read returned a value for it at that moment."""

    id: VersionId
    had_value: bool


class Retention(NamedTuple):
    """The retention limits that applied to a record, and the dot of the write that set their policy.

    From ``policy_dot``, a node can tell that a record has arrived before its policy.
    """

    keep_ms: int
    versions_max: int
    policy_dot: Dot


class Record(NamedTuple):
    """One version of a key. ``value`` is None for a delete."""

    id: VersionId
    source: Source
    value: Value | None
    retention: Retention
    node: str = ""
    account: str = ""
    """With ``node``, the author: the client's account and the node that accepted the write."""
    parents: tuple[Parent, ...] = ()
    unknown_parents_until: Timestamp = TIMESTAMP_ZERO
    """The write may also have replaced versions up to this timestamp that its node no longer knew about.

    A write to a ``kv`` key without a row cannot tell whether the key is new, or was deleted and its tombstone
    garbage-collected. Only such a write sets this field. Without it, the forgotten version would be nobody's
    parent, and so be shown to the user as having lost to a concurrent write.
    """
    record_count: int = 1
    """The approximate number of records that the key has had, including this one.

    It tells the writer when to trim old versions, without counting their rows.
    """
    is_purged: bool = False
    """True if a purge has emptied the body of ``value``."""
    repeat_of: VersionId | None = None
    """For a repeat, the first write in its series. If v1, v2 and v3 store the same value, that is v1."""
    last_increment_timestamp: Timestamp = TIMESTAMP_ZERO
    """For a snapshot of a counter, the timestamp of the last increment. Release 0.4.0 does not set it.

    Most increments have no record. If a counter was last incremented at 12:05, this field tells a read as of
    12:00 that the counter was still changing, so that its value at 12:00 is unknown.
    """

    @property
    def is_snapshot(self) -> bool:
        return self.source is Source.SNAPSHOT

    @property
    def has_author(self) -> bool:
        """True if the record was committed with its operation, and not derived from the key's row later."""
        return bool(self.node)

    @property
    def is_cumulative_snapshot(self) -> bool:
        """True for a snapshot that was made afterwards, from any number of increments and TTL changes."""
        return self.is_snapshot and not self.has_author

    @property
    def has_increments(self) -> bool:
        return self.last_increment_timestamp != TIMESTAMP_ZERO

    @property
    def creates_counter(self) -> bool:
        """True for the snapshot of an increment whose node found the key missing or deleted."""
        is_increment = self.last_increment_timestamp == self.id.timestamp
        return is_increment and self.has_author  # no other increment is recorded at once

    @property
    def value_timestamp(self) -> Timestamp:
        """When the value's bytes were written. For a snapshot, that is the time of its parent, the PUT."""
        return self.parents[0].id.timestamp if self.is_snapshot and self.parents else self.id.timestamp

    def is_live(self, at_ms: int) -> bool:
        """True if this version has a value whose TTL has not run out by ``at_ms``."""
        return self.value is not None and not self.value.is_expired(at_ms)

    def is_covered_by_purge(self, purged_before: Timestamp) -> bool:
        """True if the value predates the purge. A later TTL change must not preserve a leaked secret."""
        return self.value_timestamp < purged_before

    def purged(self) -> Record:
        """This record without the bytes of its value."""
        if self.value is None:
            return self
        return self._replace(value=self.value._replace(body=b""), is_purged=True)


# -- row keys


_RECORD = bytes([Kind.RECORD])
_SUFFIX = struct.Struct(">BQQQB")
_SEPARATOR = 0xFF


def record_key(key: Key, version: VersionId, source: Source) -> Key:
    timestamp, (writer, counter) = version
    return Key(_RECORD + key + _SUFFIX.pack(_SEPARATOR, timestamp, writer, counter, source))


def record_bounds(key: Key) -> tuple[Key, Key]:
    """Return the key range that contains the records of ``key``."""
    return Key(_RECORD + key + b"\xff"), Key(_RECORD + key + b"\xff\xff")


def record_bounds_for_prefix(prefix: Key) -> tuple[Key, Key]:
    """Return the key range of the records of all keys under ``prefix``, whose first byte is a ``Kind``."""
    return Key(_RECORD + prefix), Key(_RECORD + prefix + b"\xff\xff")


def key_of(row_key: Key) -> Key:
    """The key that a record belongs to."""
    return Key(row_key[1:-RECORD_SUFFIX_BYTES])


def version_of(row_key: Key) -> tuple[VersionId, Source]:
    _, timestamp, writer, counter, source = _SUFFIX.unpack(row_key[-RECORD_SUFFIX_BYTES:])
    return VersionId(timestamp, Dot(writer, counter)), Source(source)


# -- row values


FORMAT = 1
_PREFIX = struct.Struct(">BI")  # format, header length


class _RecordHeader(NamedTuple):
    """The required fields, in encoded order. ``Record`` explains their meaning."""

    node: str
    account: str
    content_type: str | None
    """None for a delete."""
    expires_ms: int
    is_purged: bool
    parents: list[tuple[Timestamp, ReplicaId, int, bool]]
    """For each replaced version: its timestamp, writer and counter, and whether it had a value."""
    unknown_parents_until: Timestamp
    record_count: int
    keep_ms: int
    versions_max: int
    policy_writer: ReplicaId
    policy_counter: int


_FIELD_COUNT = len(_RecordHeader._fields)
_OPTIONAL_FIELD_COUNT = 4
"""``last_increment_timestamp``, and then the timestamp, writer and counter of ``repeat_of``."""
_RECORD_COUNT_FIELD = _RecordHeader._fields.index("record_count")


def encode_record(record: Record) -> bytes:
    value, retention = record.value, record.retention
    header = _RecordHeader(
        node=record.node,
        account=record.account,
        content_type=None if value is None else value.content_type,
        expires_ms=0 if value is None else value.expires_ms,
        is_purged=record.is_purged,
        parents=[(parent.id.timestamp, *parent.id.dot, parent.had_value) for parent in record.parents],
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
        header = _RecordHeader._make(fields[:_FIELD_COUNT])
        optional = fields[_FIELD_COUNT : _FIELD_COUNT + _OPTIONAL_FIELD_COUNT]
        last_increment_timestamp, repeat_of = _parse_optional_fields(optional)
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
        Parent(VersionId(timestamp, Dot(writer, counter)), bool(had_value))
        for timestamp, writer, counter, had_value in header.parents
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
        last_increment_timestamp,
    )


def record_count_of(body: bytes) -> int:
    """Read only ``record_count``, which is much cheaper than decoding. Return 1 if the record is garbled."""
    try:
        _, header_size = _PREFIX.unpack_from(body)
        fields = msgpack.unpackb(body[_PREFIX.size : _PREFIX.size + header_size])
        record_count = fields[_RECORD_COUNT_FIELD]
    except struct.error, ValueError, TypeError, LookupError:
        return 1
    return record_count if type(record_count) is int and 0 < record_count < 1 << 62 else 1


def _optional_fields(record: Record) -> tuple[int, ...]:
    """Return ``last_increment_timestamp`` and ``repeat_of`` as trailing fields, which 0.4.0 lacks."""
    if record.repeat_of is not None:
        return (record.last_increment_timestamp, record.repeat_of.timestamp, *record.repeat_of.dot)
    return (record.last_increment_timestamp,) if record.last_increment_timestamp else ()


def _parse_optional_fields(fields: tuple[int, ...]) -> tuple[Timestamp, VersionId | None]:
    """The inverse of ``_optional_fields``."""
    if not fields:
        return TIMESTAMP_ZERO, None
    last_increment_timestamp, *repeat_of = fields
    if not repeat_of:
        return Timestamp(last_increment_timestamp), None
    timestamp, writer, counter = repeat_of
    return Timestamp(last_increment_timestamp), VersionId(
        Timestamp(timestamp), Dot(ReplicaId(writer), counter)
    )


def _is_valid(header: _RecordHeader, optional: tuple[int, ...]) -> bool:
    """Check the types and ranges of decoded fields, which MessagePack does not guarantee."""
    numbers = [
        header.expires_ms,
        header.unknown_parents_until,
        header.record_count,
        header.keep_ms,
        header.versions_max,
    ]
    numbers += (header.policy_writer, header.policy_counter, *optional)
    for timestamp, writer, counter, _ in header.parents:
        numbers += (timestamp, writer, counter)
    content_type = header.content_type
    return (
        all(type(number) is int and number >= 0 for number in numbers)
        and max(header.expires_ms, header.keep_ms) <= TIMESTAMP_MS_MAX
        and type(header.node) is str
        and type(header.account) is str
        and (content_type is None or (content_type.isascii() and content_type.isprintable()))
    )


# -- change markers


def marker_key(key: Key) -> Key:
    """Return the row key of the marker for a set, a map or an ``mv`` key."""
    return Key(bytes([Kind.IDEMPOTENCY]) + key)


def marked_key(row_key: Key) -> Key:
    return Key(row_key[1:])


def encode_marker(changed_ms: int, *, expires_ms: int) -> Value:
    return Value(changed_ms.to_bytes(8, "big"), "", expires_ms)


def decode_marker(value: Value | None) -> int:
    """Return the time of the change, or 0 if there is no marker."""
    return 0 if value is None else int.from_bytes(value.body, "big")
