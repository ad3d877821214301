"""The message codec. A frame is a version byte and a msgpack array of the type number and fields.

Decoding is total: any input either yields a message whose fields all have their exact type and are within
bounds, or raises ``EncodingError``. A frame is read field by field according to its type, because msgpack
allocates every declared length before it sees the items: 3 KB of nested array headers would cost 76 MiB.
Arrays are accepted only where the schema expects one, and maps (and thus duplicate keys) and extension types
are rejected. A hostile 1 MiB frame costs at most about 25 MiB while it is decoded.

For compatibility, unknown trailing fields are skipped, but unknown message types are rejected. A field that
was added later is marked ``_appended``, and defaults to an empty value.

``_TABLE`` lists each message's fields in the order of its class, and drives both encoding and decoding. The
order of the attributes in ``wire/messages.py`` is therefore part of the wire format.

Entries remain opaque bytes here. They are decoded one at a time when they are merged, so a malformed entry
does not invalidate the rest of its frame.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import IntEnum
from math import inf
from typing import Any

import msgpack

from kvgossip.config import FRAME_BYTES_MAX, MERGED_ENTRY_BYTES_MAX, STAMP_MS_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError
from kvgossip.model.aggregate import METRICS, Mass
from kvgossip.model.causality.dot import Dot
from kvgossip.model.cluster_identity import ID_BYTES
from kvgossip.model.ids import ROW_KEY_BYTES_MAX, Key
from kvgossip.model.member import (
    ADDRESS_CHARS_MAX,
    HEALTH_PROBLEM_CHARS_MAX,
    HEALTH_PROBLEMS_MAX,
    INCARNATION_MAX,
    METRIC_VALUE_MAX,
    NODE_NAME_CHARS_MAX,
    TAG_KEY_CHARS_MAX,
    TAG_VALUE_CHARS_MAX,
    TAGS_MAX,
    ZONE_CHARS_MAX,
    Load,
    Member,
    MemberClaim,
    MemberState,
)
from kvgossip.wire import messages

_U64_MAX = (1 << 64) - 1
_ITEMS_MAX = 16_384
MEMBER_ITEMS_MAX = 1_024
"""The limit on each list in a membership message.

It is lower than ``_ITEMS_MAX``, because the receiver may send a message to every node that is listed.
"""
EPOCH_MAX = (1 << 48) - 1
EPOCH_MS_MAX = 60_000
"""The maximum remaining duration of an aggregation epoch."""
WRITE_WAIT_MS_MAX = 60_000
"""How long a node may be asked to wait for a write that it lacks."""

_new = tuple.__new__
"""Constructs a named tuple in a third of the usual time, by skipping its Python-level constructor."""


def _reject_container(*parts: object) -> None:
    raise EncodingError("unexpected container")


_SCALARS_ONLY: dict[str, Any] = {"max_array_len": 0, "max_map_len": 0, "max_ext_len": 0}
"""Restricts ``unpack`` to scalars. Expected arrays are read with ``read_array_header``."""
if msgpack.Unpacker.__module__ == "msgpack.fallback":
    # The pure-Python unpacker applies these limits to headers and skipped fields too. It does not
    # preallocate, so hooks are sufficient.
    _SCALARS_ONLY = {
        "list_hook": _reject_container,
        "object_pairs_hook": _reject_container,
        "ext_hook": _reject_container,
    }

_REQUIRED = object()
"""The ``default`` of a field that must be present."""


@dataclass(frozen=True, slots=True)
class _Field:
    """The reader and writer of one field. As a decorator, it turns a read function into a field."""

    read: Callable[[msgpack.Unpacker], Any]
    """Reads and validates the field."""
    write: Callable[[Any], Any] | None = None
    """Converts the value for msgpack. None if no conversion is needed."""
    default: Any = _REQUIRED


Fields = tuple[_Field, ...]


def encode(message: messages.Message, piggyback: messages.MemberNews | None = None) -> bytes:
    """Encode ``message`` as a frame, optionally followed by piggybacked membership updates."""
    return _VERSION + _pack_message(message) + (b"" if piggyback is None else _pack_message(piggyback))


def decode(frame: bytes) -> messages.Message:
    """Decode a frame, discarding any piggybacked updates. Raises ``EncodingError``."""
    return decode_frame(frame)[0]


def decode_frame(frame: bytes) -> tuple[messages.Message, messages.MemberNews | None]:
    """Return a frame's message and piggybacked updates. Raises ``EncodingError`` (the sender's fault)."""
    if not 2 <= len(frame) <= FRAME_BYTES_MAX:
        raise EncodingError(f"a frame has 2 to {FRAME_BYTES_MAX} bytes, this one {len(frame)}")
    if frame[0] != WIRE_VERSION:
        raise EncodingError(f"wire version {frame[0]}: this node speaks {WIRE_VERSION}")
    unpacker = msgpack.Unpacker(read_size=4096, max_buffer_size=FRAME_BYTES_MAX, **_SCALARS_ONLY)
    unpacker.feed(memoryview(frame)[1:])
    try:
        message = _read_message(unpacker)
        # Any bytes after the first message must be exactly one ``MemberNews``. The unpacker was not given the
        # version byte, so its input ends at ``len(frame) - 1``.
        piggyback = _read_message(unpacker) if unpacker.tell() != len(frame) - 1 else None
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
        raise EncodingError(f"not a message within the limits: {type(error).__name__}: {error}") from None
    if unpacker.tell() != len(frame) - 1 or not (
        piggyback is None or isinstance(piggyback, messages.MemberNews)
    ):
        raise EncodingError("bytes follow the message")
    return message, piggyback


def all_fields(message: messages.Message) -> tuple[Any, ...]:
    """Return the type number and all fields, including the empty trailing ones that ``encode`` omits.

    A later release sends all of these before any field that it adds.
    """
    number = _TYPE_NUMBERS[type(message)]
    return (number, *_WRITERS[number](message))


def _pack_message(message: messages.Message) -> bytes:
    fields = all_fields(message)
    # ``fields[0]`` is the type number, which is always sent in addition to the required fields.
    packed: bytes = _pack(_trim_empty_fields(fields, 1 + _REQUIRED_COUNTS[fields[0]]))
    return packed


def _trim_empty_fields(fields: tuple[Any, ...], required_count: int) -> tuple[Any, ...]:
    """Drop empty trailing fields, so that the encoding matches that of earlier releases."""
    while len(fields) > required_count and not fields[-1]:
        fields = fields[:-1]
    return fields


def _read_message(unpacker: msgpack.Unpacker) -> messages.Message:
    count = unpacker.read_array_header()
    number = unpacker.unpack() if count else None
    if type(number) is not int:
        raise EncodingError("a message is an array that begins with its type number")
    reader = _READERS.get(number)
    if reader is None:
        raise EncodingError(f"message type {number} is unknown")
    make, fields = reader
    try:
        message: messages.Message = make(*_read_fields(unpacker, count - 1, fields))
        return message
    except EncodingError as error:
        raise EncodingError(f"message type {number}: {error}") from None


# -- fields ------------------------------------------------------------------------------------------------


def _read_fields(unpacker: msgpack.Unpacker, count: int, fields: Fields) -> list[Any]:
    """Read an array of ``count`` fields, skipping any that a later release has added."""
    if count < len(fields):
        return _read_with_defaults(unpacker, count, fields)
    values = [field.read(unpacker) for field in fields]
    for _ in range(count - len(fields)):
        unpacker.skip()
    return values


def _read_with_defaults(unpacker: msgpack.Unpacker, count: int, fields: Fields) -> list[Any]:
    """Read an array whose trailing fields were omitted, because they are empty or unknown to the sender."""
    missing = [field.default for field in fields[count:] if field.default is not _REQUIRED]
    if count + len(missing) < len(fields):
        raise EncodingError(f"{count} fields instead of {len(fields)}")
    return [field.read(unpacker) for field in fields[:count]] + missing


def _writer(names: tuple[str, ...], fields: Fields) -> Callable[[Any], list[Any]]:
    """Return a function that lists the attributes ``names`` of an object, converted for msgpack."""
    writes = [(name, field.write) for name, field in zip(names, fields, strict=True)]
    return lambda x: [
        getattr(x, name) if write is None else write(getattr(x, name)) for name, write in writes
    ]


def _appended(field: _Field, default: Any) -> _Field:
    """Mark a field as a later addition to its message or record. If absent, it decodes as ``default``.

    ``default`` must be the empty value of its type. Empty trailing fields are not sent, so such a message has
    the same bytes as in a release without them.
    """
    assert not default
    return replace(field, default=default)


def _uint(maximum: int) -> _Field:
    def read(unpacker: msgpack.Unpacker) -> int:
        raw = unpacker.unpack()
        if type(raw) is not int or not 0 <= raw <= maximum:
            raise EncodingError(f"not an integer from 0 to {maximum}")
        return raw

    return _Field(read)


def _blob(maximum: int, *, multiple: int = 1) -> _Field:
    def read(unpacker: msgpack.Unpacker) -> bytes:
        raw = unpacker.unpack()
        if type(raw) is not bytes or len(raw) > maximum or len(raw) % multiple:
            raise EncodingError(f"not bytes of length at most {maximum}, a multiple of {multiple}")
        return raw

    return _Field(read)


def _text(chars_max: int) -> _Field:
    def read(unpacker: msgpack.Unpacker) -> str:
        raw = unpacker.unpack()
        if type(raw) is not str or len(raw) > chars_max:
            raise EncodingError(f"not a text of at most {chars_max} characters")
        return raw

    return _Field(read)


@_Field
def _flag(unpacker: msgpack.Unpacker) -> bool:
    raw = unpacker.unpack()
    if type(raw) is not bool:
        raise EncodingError("not a bool")
    return raw


@_Field
def _float(unpacker: msgpack.Unpacker) -> float:
    """Read a finite, non-negative float. The enclosing value checks any further constraints."""
    raw = unpacker.unpack()
    if type(raw) is not float or not 0 <= raw < inf:
        raise EncodingError("not a finite float from 0 on")
    return raw


def _enum(cls: type[IntEnum], description: str) -> _Field:
    last = max(cls)

    def read(unpacker: msgpack.Unpacker) -> IntEnum:
        raw = unpacker.unpack()
        if type(raw) is not int or not 0 <= raw <= last:
            raise EncodingError(f"not {description}")
        return cls(raw)

    return _Field(read)


@_Field
def _cluster(unpacker: msgpack.Unpacker) -> bytes:
    raw = unpacker.unpack()
    if type(raw) is not bytes or len(raw) != ID_BYTES:
        raise EncodingError("not the identity of a cluster")
    return raw


@_Field
def _key(unpacker: msgpack.Unpacker) -> Key:
    raw = unpacker.unpack()
    if type(raw) is not bytes or not 2 <= len(raw) <= ROW_KEY_BYTES_MAX:
        raise EncodingError(f"not a key of 2 to {ROW_KEY_BYTES_MAX} bytes")
    return Key(raw)


def _read_u128(unpacker: msgpack.Unpacker) -> int:
    raw = unpacker.unpack()
    if type(raw) is not bytes or len(raw) != 16:
        raise EncodingError("not 16 bytes")
    return int.from_bytes(raw, "big")


def _list_of(item: _Field, *, items_min: int = 0, items_max: int = _ITEMS_MAX) -> _Field:
    read, write = item.read, item.write

    def read_all(unpacker: msgpack.Unpacker) -> tuple[Any, ...]:
        count = unpacker.read_array_header()
        if not items_min <= count <= items_max:
            raise EncodingError(f"{count} items: at least {items_min} and at most {items_max} are allowed")
        return tuple([read(unpacker) for _ in range(count)])

    return _Field(read_all, None if write is None else lambda items: [write(value) for value in items])


def _array(make: Callable[..., Any], fields: Fields, write: Callable[[Any], Any] | None = None) -> _Field:
    """An array of ``fields``, which become the arguments of ``make``."""
    return _Field(lambda unpacker: make(*_read_fields(unpacker, unpacker.read_array_header(), fields)), write)


def _record(cls: Any, fields: Fields) -> _Field:
    """A dataclass or named tuple, with one of ``fields`` for each attribute.

    ``__match_args__`` provides the attribute names of either kind of class, in declaration order.
    """
    return _array(cls, fields, _writer(cls.__match_args__, fields))


def _optional_record(cls: Any, fields: Fields) -> _Field:
    """Like ``_record``, but an array without fields stands for None."""
    write = _writer(cls.__match_args__, fields)

    def read(unpacker: msgpack.Unpacker) -> Any:
        count = unpacker.read_array_header()
        return cls(*_read_fields(unpacker, count, fields)) if count else None

    return _Field(read, lambda x: () if x is None else write(x))


@_Field
def _inline_entry(unpacker: msgpack.Unpacker) -> messages.InlineEntry:
    """Read a key and its entry. This is inlined for speed, because a frame can have hundreds of them."""
    count = unpacker.read_array_header()
    key, data = unpacker.unpack(), unpacker.unpack()
    if count < 2 or type(key) is not bytes or type(data) is not bytes:
        raise EncodingError("not a key and an entry")
    if not 2 <= len(key) <= ROW_KEY_BYTES_MAX:
        raise EncodingError(f"not a key of 2 to {ROW_KEY_BYTES_MAX} bytes")
    for _ in range(count - 2):
        unpacker.skip()
    return _new(messages.InlineEntry, (key, data))


def _make_mass(*fields: Any) -> Mass:
    mass = Mass(*fields)
    mass.check()
    return mass


def _make_record(*fields: Any) -> messages.Record:
    """Build a membership record: a node's metadata and its *claim* (SWIM state and incarnation).

    The wire order is ``_MEMBER_FIELDS``, the claim, and then three fields that later releases appended. That
    is why ``entries`` and ``staleness_ms`` are separated from the other attributes of ``Member``.
    """
    *member_fields, incarnation, state, entries, staleness_ms, gone_ms = fields
    member = Member(*(*member_fields, entries, staleness_ms))
    member.check()
    return messages.Record(member, MemberClaim(member.generation, incarnation, state), gone_ms)


def _write_record(record: messages.Record) -> tuple[Any, ...]:
    """Flatten a membership record into the wire order that ``_make_record`` reads."""
    member, claim = record.member, record.claim
    fields = (*_write_member(member), claim.incarnation, claim.state)
    return _trim_empty_fields((*fields, member.entries, member.staleness_ms, record.gone_ms), len(fields))


# The field types of ``_TABLE``. Fields have no names here: ``wire/messages.py`` names and explains them, in
# the same order. A blob with a ``multiple`` is a packed list of items of that many bytes.
_u128 = _Field(_read_u128, lambda number: number.to_bytes(16, "big"))
_u64 = _uint(_U64_MAX)
_u16 = _uint((1 << 16) - 1)
_u32 = _uint((1 << 32) - 1)
_size = _uint(MERGED_ENTRY_BYTES_MAX)
"""The size of an encoded entry, or an offset into it."""
_bits = _uint(64)
"""The length of a key hash prefix, which is the depth of a Merkle tree node."""
_wall_ms = _uint(STAMP_MS_MAX)
_replica = _u64
_any_blob = _blob(FRAME_BYTES_MAX)
_fingerprints = _blob(FRAME_BYTES_MAX, multiple=4)
_hashes = _blob(FRAME_BYTES_MAX, multiple=8)
_pairs = _blob(FRAME_BYTES_MAX, multiple=16)
"""Hash ranges, each as its first and last hash."""
_ranges = _blob(FRAME_BYTES_MAX, multiple=9)
"""Hash ranges, each as a prefix (8 bytes) and its length in bits (1 byte)."""
_packed_rows = _blob(FRAME_BYTES_MAX)
_position = _blob(ROW_KEY_BYTES_MAX)
"""The key after which a fetch resumes. Unlike ``_key``, it may be empty."""

_dot = _array(Dot, (_replica, _u64))
_entries = _list_of(_inline_entry)
_offers = _list_of(_record(messages.Offer, (_key, _u128, _size, _list_of(_dot))))
"""Announcements of entries that are too large to send inline: key, digest, size and dots."""
_superseded = _list_of(_array(messages.SupersededWrites, (_u32, _any_blob)))
"""For an item of a gossip push: its index, and the encoded dots of the writes that it overwrote."""
_confirmation = _optional_record(messages.DeliveryConfirmation, (_u64, _u64, _u64, _u32))
"""The part of the sender's replication log that has reached all its peers."""
_REPLICA_INFO_FIELDS: Fields = (_replica, _u32, _u64, _u64)
_replica_info = _record(messages.ReplicaInfo, _REPLICA_INFO_FIELDS)
_optional_replica_info = _optional_record(messages.ReplicaInfo, _REPLICA_INFO_FIELDS)
_state = _enum(MemberState, "a state of a member")
_incarnation = _uint(INCARNATION_MAX)
_member_claim = _record(MemberClaim, (_u32, _incarnation, _state))
_digests = _list_of(
    _record(messages.MemberDigest, (_replica, _u64, _member_claim)), items_max=MEMBER_ITEMS_MAX
)
_claims = _list_of(_record(messages.Claim, (_replica, _member_claim, _replica)), items_max=MEMBER_ITEMS_MAX)
_metric = _uint(METRIC_VALUE_MAX)
_tag = _array(lambda key, value: (key, value), (_text(TAG_KEY_CHARS_MAX), _text(TAG_VALUE_CHARS_MAX)))
_name = _text(NODE_NAME_CHARS_MAX)
_address = _text(ADDRESS_CHARS_MAX)
_zone = _text(ZONE_CHARS_MAX)
_zones = _list_of(_zone)
_tags = _list_of(_tag, items_max=TAGS_MAX)
_health_problems = _list_of(_text(HEALTH_PROBLEM_CHARS_MAX), items_max=HEALTH_PROBLEMS_MAX)
_load = _record(Load, (_metric,) * 5)
_MEMBER_FIELDS = (
    _replica,  # replica
    _u32,  # generation
    _u64,  # version
    _name,  # name
    _address,  # peer
    _address,  # api
    _name,  # software
    _zone,  # zone
    _u16,  # features
    _tags,  # tags
    _health_problems,  # troubles
    _load,  # load
    _u128,  # root
)
"""The attributes of ``Member`` up to ``root``. On the wire, the remaining ones follow the claim."""
_write_member = _writer(Member.__match_args__[: len(_MEMBER_FIELDS)], _MEMBER_FIELDS)
_member_record = _array(
    _make_record, (*_MEMBER_FIELDS, _incarnation, _state, *(_appended(_metric, 0),) * 3), _write_record
)
_members = _list_of(_member_record, items_max=MEMBER_ITEMS_MAX)
_sums = _list_of(_float, items_min=len(METRICS), items_max=len(METRICS))
_extremes = _list_of(_metric, items_min=len(METRICS), items_max=len(METRICS))
_MASS_FIELDS = (_float, _float, _sums, _extremes, _extremes)
"""The push-sum state of ``model/aggregate.py``: weight, count, sums, minima and maxima."""
_mass = _array(_make_mass, _MASS_FIELDS, _writer(Mass.__match_args__, _MASS_FIELDS))
_epoch = _uint(EPOCH_MAX)
_requested = _list_of(_replica, items_max=MEMBER_ITEMS_MAX)
_children = _list_of(_record(messages.RangeChildren, (_u64, _bits, _fingerprints)))
_rows = _list_of(_record(messages.RangeRows, (_u64, _bits, _packed_rows)))


# -- the table: number, class and fields. Numbers are never reused. --------------------------------------

_TABLE: tuple[tuple[int, Any, Fields], ...] = (
    (
        1,
        messages.Hello,
        (
            _replica_info,  # sender
            _optional_replica_info,  # receiver
            _flag,  # has_receiver_report
            _u64,  # receiver_start
            _cluster,  # cluster
            _appended(_u64, 0),  # digest_seed
            _appended(_flag, False),  # is_same_cluster
            _appended(_flag, False),  # has_data
            _appended(_enum(messages.DiscoveryState, "a state of a search"), messages.DiscoveryState.UNKNOWN),
            _appended(_flag, False),  # is_unconditional
            _appended(_name, ""),  # name
            _appended(_u16, 0),  # features
            _appended(_u64, 0),  # repair_bytes_per_s
            _appended(_u64, 0),  # entry_count
            _appended(_u64, 0),  # incomplete_version
        ),
    ),
    (2, messages.Ping, (_u64, _replica, _wall_ms)),
    (3, messages.Ack, (_u64, _u64, _wall_ms)),
    (4, messages.PingReq, (_u64, _replica)),
    (5, messages.Nack, (_u64,)),
    (10, messages.MemberSyn, (_digests, _flag)),
    (11, messages.MemberAck, (_digests, _members, _claims, _requested, _flag)),
    (12, messages.MemberAck2, (_members, _claims)),
    (13, messages.MemberNews, (_members, _claims)),
    (
        20,
        messages.RumorPush,
        (
            _u64,
            _entries,
            _offers,
            _appended(_superseded, ()),
            _appended(_confirmation, None),
            _appended(_zones, ()),
        ),
    ),
    (21, messages.RumorAnswer, (_u64, _any_blob)),
    (22, messages.RumorPull, ()),
    (30, messages.ChunkAsk, (_key, _u128, _size)),
    (31, messages.Chunk, (_key, _u128, _size, _any_blob)),
    (
        40,
        messages.ExchangeOpen,
        (_u64, _u64, _u128, _u64, _u128, _appended(_u64, 0), _appended(_flag, False)),
    ),
    (41, messages.ExchangeOpened, (_u64, _u128, _u64, _u128, _fingerprints, _appended(_any_blob, b""))),
    (42, messages.Compare, (_u64, _u64, _children, _rows, _appended(_u32, 0))),
    (
        43,
        messages.Compared,
        (_u64, _u64, _children, _rows, _entries, _offers, _hashes, _ranges, _appended(_u32, 0)),
    ),
    (44, messages.Fetch, (_u64, _u64, _pairs, _position, _appended(_u32, 0))),
    (45, messages.Fetched, (_u64, _u64, _entries, _offers, _u32, _u64, _position)),
    (46, messages.Give, (_u64, _u64, _entries, _offers, _appended(_u32, 0))),
    (47, messages.Given, (_u64, _u64, _u32, _appended(_hashes, b""), _appended(_any_blob, b""))),
    (48, messages.ClockShare, (_u64, _u64, _u32, _any_blob, _u128)),
    (49, messages.ClockShared, (_u64, _u64, _u32, _any_blob, _u128)),
    (50, messages.ExchangeOver, (_u64, _flag)),
    (60, messages.RootAsk, (_u64,)),
    (61, messages.RootAnswer, (_u64, _u128, _u64, _u128)),
    (62, messages.WriterAsk, (_u64, _replica)),
    (63, messages.WriterAnswer, (_u64, _replica, _u64, _u64)),
    (64, messages.ClockAsk, (_u32, _u128)),
    (65, messages.ClockTold, (_u32, _u64, _u64, _any_blob, _appended(_wall_ms, 0))),
    (66, messages.FrontierDraft, (_u32, _any_blob)),
    (67, messages.FrontierCovered, (_u32,)),
    (68, messages.FrontierShare, (_any_blob,)),
    (70, messages.AggregatePush, (_epoch, _replica, _u32, _uint(EPOCH_MS_MAX), _mass)),
    (71, messages.AggregateAnswer, (_epoch, _replica, _u32)),
    (80, messages.WriteAsk, (_u64, _dot, _uint(WRITE_WAIT_MS_MAX))),
    (81, messages.WriteTold, (_u64, _flag)),
    (82, messages.HandoverAsk, ()),
    (83, messages.HandoverTold, (_u32, _flag, _any_blob)),
    (84, messages.GatewayAsk, (_zone, _u32)),
    (85, messages.GatewayAnswer, (_zone, _enum(messages.GatewayOutcome, "an outcome of a gateway"))),
    (86, messages.RangeAsk, (_u64, _dot, _uint(WRITE_WAIT_MS_MAX), _u64)),
    (87, messages.RouteAsk, (_zone,)),
    (88, messages.RouteAnswer, (_zone, _flag)),
)
"""In these released names, ``*Ask`` is a request, ``*Told`` a response, and ``Frontier`` the GC horizon."""

_VERSION = bytes([WIRE_VERSION])
_pack = msgpack.Packer(use_bin_type=True, autoreset=True).pack
_TYPE_NUMBERS: dict[type, int] = {cls: number for number, cls, _ in _TABLE}
_WRITERS = {number: _writer(cls.__match_args__, fields) for number, cls, fields in _TABLE}
_REQUIRED_COUNTS = {
    number: sum(field.default is _REQUIRED for field in fields) for number, _, fields in _TABLE
}
"""How many fields of each message are always sent."""
_READERS: dict[int, tuple[type, Fields]] = {number: (cls, fields) for number, cls, fields in _TABLE}
