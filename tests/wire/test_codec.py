"""The codec round-trips every message, and rejects any other input at a bounded cost."""

import tracemalloc
from collections.abc import Callable
from dataclasses import replace
from typing import Any, get_args

import msgpack
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import inspect

from kvgossip.config import FRAME_BYTES_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError
from kvgossip.model.ids import ROW_KEY_BYTES_MAX, Address, Generation, Key, ReplicaId, StartNumber
from kvgossip.model.member import Member, MemberClaim
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from kvgossip.wire.adapters import adapter_of
from tests.hypothesis_inputs import examples
from tests.model.strategies import LAWS, mutated
from tests.suites import cases
from tests.wire.strategies import MESSAGES, member_updates, messages

VERSION = bytes([WIRE_VERSION])
KEY = Key(b"\x01k")
HOSTILE_FRAME_COST_BYTES = 32 << 20
"""The peak memory allowed for decoding a 1 MiB frame, excluding the frame itself."""

FEW_EXAMPLES = settings(LAWS, max_examples=examples(50))
types = pytest.mark.parametrize("message_type", list(MESSAGES), ids=lambda cls: cls.__name__)


def leaves(union: object) -> set[type]:
    return {leaf for arm in get_args(union) for leaf in (leaves(arm) or {arm})}


def frame(*fields: Any) -> bytes:
    packed: bytes = msgpack.packb(fields)
    return VERSION + packed


def number_of(message: m.Message) -> int:
    number: int = raw_fields(message)[0]
    return number


def raw_fields(message: m.Message) -> list[Any]:
    """Return a message's fields as msgpack values, including empty trailing ones."""
    fields: list[Any] = msgpack.unpackb(msgspec.msgpack.encode(codec.all_fields(message)))
    return fields


def test_every_message_has_a_number_and_is_in_this_suite() -> None:
    assert set(MESSAGES) == leaves(m.Message)
    assert set(m.MESSAGE_TYPES.values()) == set(MESSAGES), "two messages have the same number"


@types
@FEW_EXAMPLES
@given(data=st.data())
def test_message_round_trips_and_may_be_extended_but_not_truncated(
    message_type: type, data: st.DataObject
) -> None:
    """The checks share their examples, because drawing a message costs far more than decoding it."""
    message = data.draw(MESSAGES[message_type])
    encoded, fields = codec.encode(message), raw_fields(message)
    decoded = codec.decode(encoded)
    assert decoded == message
    assert type(decoded) is message_type
    assert codec.encode(decoded) == encoded

    fields_of_a_later_version = [{"a": [1, 2.5]}, [[None]], msgpack.ExtType(5, b"x")]
    assert codec.decode(frame(*fields, *fields_of_a_later_version)) == message

    cut = data.draw(st.integers(0, len(encoded) - 1))
    with pytest.raises(EncodingError):
        codec.decode(encoded[:cut])
    required_count = len(fields) - len(message.__struct_defaults__)
    with pytest.raises(EncodingError, match=f"{required_count}, got {required_count - 1}"):
        codec.decode(frame(*fields[: required_count - 1]))


@pytest.mark.slow
@LAWS
@given(
    st.binary(max_size=200)
    | st.binary(max_size=200).map(lambda raw: VERSION + raw)
    | mutated(messages.map(codec.encode))
    | mutated(mutated(messages.map(codec.encode)))
)
def test_decoding_is_total(raw: bytes) -> None:
    """Any input yields an ``EncodingError`` or a message that round-trips."""
    try:
        message = codec.decode(raw)
    except EncodingError:
        return
    assert codec.decode(codec.encode(message)) == message


def test_fields_that_a_later_version_appends_to_a_record_are_ignored() -> None:
    known = m.ReplicaInfo(ReplicaId(1), Generation(2), StartNumber(3), 4)
    cluster = bytes(range(16))
    hello = codec.decode(frame(1, (1, 2, 3, 4, "new"), (1, 2, 3, 4, {}), True, 3, cluster))
    assert hello == m.Hello(known, known, True, StartNumber(3), cluster, features=0)
    carried = codec.decode(frame(20, 7, [(KEY, b"data", [1])], []))
    assert carried == m.RumorPush(7, (m.InlineEntry(KEY, b"data"),), ())


def test_a_field_that_an_earlier_release_does_not_send_is_empty() -> None:
    assert codec.decode(frame(47, 1, 2, 3)) == m.Given(1, 2, 3, b"")
    assert codec.decode(frame(47, 1, 2, 3, bytes(8))) == m.Given(1, 2, 3, bytes(8))
    with pytest.raises(EncodingError, match="4, got 3"):
        codec.decode(frame(47, 1, 2))
    with pytest.raises(EncodingError, match="multiple of 8"):
        codec.decode(frame(47, 1, 2, 3, b"odd"))


def test_an_appended_field_that_is_empty_is_not_sent() -> None:
    assert codec.encode(m.Given(1, 2, 0)) == frame(47, 1, 2, 0), "a field that was always there is sent"
    assert codec.encode(m.Given(1, 2, 0, bytes(8))) == frame(47, 1, 2, 0, bytes(8))


def test_a_record_may_end_before_a_field_that_was_appended() -> None:
    number, [record], claims = member_update()
    for appended, expected in (((), (0, 0)), ((1,), (1, 0)), ((1, 2, 0, 0, 0, (), "new"), (1, 2))):
        member = codec.decode(frame(number, [(*record, *appended)], claims)).records[0].member
        assert (member.entries, member.staleness_ms) == expected


def test_every_default_is_empty() -> None:
    """An empty trailing field is not sent, so it would arrive as any other default."""
    for cls in MESSAGES:
        assert not any(cls.__struct_defaults__), cls


def check_bounded(declared: inspect.Type) -> None:
    match declared:
        case inspect.StructType():
            assert declared.array_like
            for field in declared.fields:
                check_bounded(field.type)
        case inspect.VarTupleType() | inspect.ListType():
            assert declared.max_length is not None
            check_bounded(declared.item_type)
        case inspect.IntType():
            assert declared.ge == 0
        case inspect.StrType():
            assert declared.max_length is not None
        case inspect.BytesType() | inspect.BoolType() | inspect.EnumType():
            pass
        case _:
            assert declared in (inspect.type_info(tuple[()]), inspect.type_info(int | float))


def test_every_field_is_bounded_and_every_record_is_an_array_that_may_grow() -> None:
    """msgspec would send a dataclass as a map, and reject a named tuple that a later release has extended."""
    for cls in MESSAGES:
        check_bounded(inspect.type_info(adapter_of(cls).wire_type))


@pytest.mark.parametrize("version", [0, WIRE_VERSION + 1, 0x93, 255])
def test_another_wire_version_is_rejected(version: int) -> None:
    with pytest.raises(EncodingError, match=f"wire version {version}"):
        codec.decode(bytes([version]) + frame(60, 1)[1:])


@pytest.mark.parametrize("number", [0, 6, 127, -1, 1 << 63])
def test_unknown_type_is_rejected(number: int) -> None:
    with pytest.raises(EncodingError, match="unknown"):
        codec.decode(frame(number, 1))


NOT_UINTS = [-1, -(1 << 63), True, False, 1.0, float("nan"), float("inf"), "1", b"1", None, [], [1], {}]
"""1, 1.0 and true are equal in Python."""
MALFORMED_FRAMES = [
    *(frame(not_a_type, 1) for not_a_type in (True, 60.0, "60", b"60", None, [60])),
    *(VERSION + not_an_array for not_an_array in (b"\x90", b"\xc0", b"\x3c", b"\x80", b"\xa1a", b"\xc1")),
    VERSION + b"\x81\x3c\x01",
    *(frame(60, 1) + trailing for trailing in (b"\x00", frame(60, 1)[1:], b"\x90")),
    *(frame(60, value) for value in NOT_UINTS),
]


@pytest.mark.parametrize("raw", MALFORMED_FRAMES, ids=bytes.hex)
def test_malformed_frame_is_rejected(raw: bytes) -> None:
    with pytest.raises(EncodingError):
        codec.decode(raw)


def test_a_frame_has_two_bytes_at_least_and_a_mebibyte_at_most() -> None:
    overhead = len(codec.encode(m.Chunk(KEY, 0, 0, bytes(1 << 17)))) - (1 << 17)
    largest = codec.encode(m.Chunk(KEY, 0, 0, bytes(FRAME_BYTES_MAX - overhead)))
    assert len(largest) == FRAME_BYTES_MAX
    codec.decode(largest)
    for raw in (b"", VERSION, largest + b"\x00"):
        with pytest.raises(EncodingError, match=f"2 to {FRAME_BYTES_MAX}"):
            codec.decode(raw)


def member_update(**changes: object) -> list[Any]:
    """Return the fields of a valid ``MemberNews`` with one record, modified by ``changes``."""
    fields: dict[str, object] = {
        "replica": 1,
        "generation": 1,
        "version": 1,
        "name": "n",
        "peer": "a:1",
        "api": "a:1",
        "software": "0",
        "zone": "z",
        "wire_version": 1,
        "tags": [("rack", "7")],
        "health_problems": ["disk-full"],
        "load": (0, 0, 0, 0, 0),
        "root": bytes(16),
        "incarnation": 0,
        "state": 0,
    }
    assert set(changes) <= set(fields)
    return [13, [tuple((fields | changes).values())], []]


def test_unmodified_member_update_is_accepted() -> None:
    decoded = codec.decode(frame(*member_update()))
    assert isinstance(decoded, m.MemberNews)
    [record] = decoded.records
    assert record.member.tags == (("rack", "7"),)


def test_appended_member_fields_round_trip() -> None:
    member = Member(ReplicaId(1), Generation(1), 1, "n", Address("a:1"), "a:1", "0")
    later = replace(member, entries=7, staleness_ms=60_000)
    for sent in (member, later, replace(member, entries=7)):
        frame_ = codec.encode(m.MemberNews((m.MemberRecord(sent, MemberClaim(Generation(1))),), ()))
        decoded = codec.decode(frame_)
        assert isinstance(decoded, m.MemberNews)
        assert decoded.records[0].member == sent


MASS = (0.5, 1.0, (2.0,) * 5, (2,) * 5, (2,) * 5)


def aggregate(**changes: Any) -> list[Any]:
    """An ``AggregatePush`` with another mass."""
    names = ("weight", "count", "sums", "least", "greatest")
    return [70, 1, 1, 1, 1, [changes.get(name, field) for name, field in zip(names, MASS, strict=True)]]


def test_unmodified_mass_is_accepted() -> None:
    assert isinstance(codec.decode(frame(*aggregate())), m.AggregatePush)


WRONG_FIELDS: list[tuple[str, list[Any]]] = [
    ("a text where bytes are due", [21, 1, "news"]),
    ("bytes where a text is due", member_update(name=b"n")),
    ("a bool where an int is due", member_update(replica=True)),
    ("a text that is too long", member_update(name="n" * 65)),
    ("a text that could break a log line", member_update(name="a\nb")),
    ("a zone that is too long", member_update(zone="z" * 33)),
    ("a tag that is no pair", member_update(tags=[("rack",)])),
    ("more tags than are allowed", member_update(tags=[("rack", "7")] * 17)),
    ("a trouble without a name", member_update(health_problems=[""])),
    ("more troubles than are allowed", member_update(health_problems=["disk-full"] * 9)),
    ("a negative load", member_update(load=(-1, 0, 0, 0, 0))),
    ("a load beyond its bound", member_update(load=(1 << 63, 0, 0, 0, 0))),
    ("a load of four numbers", member_update(load=(0, 0, 0, 0))),
    ("replica 0", member_update(replica=0)),
    ("an incarnation beyond its bound", member_update(incarnation=1 << 24)),
    ("an incarnation of 2^63", member_update(incarnation=1 << 63)),
    ("a state that there is not", member_update(state=5)),
    ("a state that is a bool", member_update(state=True)),
    ("a claim of a state that there is not", [13, [], [(1, (1, 0, 5), 0)]]),
    ("a claim of an incarnation beyond its bound", [13, [], [(1, (1, 1 << 24, 1), 0)]]),
    ("a claim by nil", [13, [], [(1, (1, 0, 1), None)]]),
    ("a digest without a standing", [10, [(1, 1)], True]),
    ("an int where a bool is due", [10, [], 1]),
    ("a wall time beyond any stamp", [2, 1, 1, 1 << 45]),
    ("an empty key", [30, b"\x01", bytes(16), 0]),
    ("a key that is too long", [30, b"\x01" + b"k" * ROW_KEY_BYTES_MAX, bytes(16), 0]),
    ("a digest of 15 bytes", [30, KEY, bytes(15), 0]),
    ("a digest of 17 bytes", [30, KEY, bytes(17), 0]),
    ("an offset beyond any entry", [30, KEY, bytes(16), 1 << 40]),
    ("fingerprints of 7 bytes", [41, 1, bytes(16), 1, bytes(16), bytes(7)]),
    ("a range of 65 bits", [42, 1, 1, [(0, 65, b"")], []]),
    ("ranges of 8 bytes", [44, 1, 1, bytes(8), b""]),
    ("a position longer than a key", [44, 1, 1, b"", bytes(ROW_KEY_BYTES_MAX + 1)]),
    ("an entry without data", [20, 1, [(KEY,)], []]),
    ("an entry that is a map", [20, 1, [{b"k": b"v"}], []]),
    ("entries that are no array", [20, 1, b"", []]),
    ("entries that are nil", [20, 1, None, []]),
    ("a dot of one number", [20, 1, [], [(KEY, bytes(16), 1, [(1,)])]]),
    ("a Hello without who", [1, (), (), True, 0, bytes(16)]),
    ("a Hello with half a report", [1, (1, 2, 3, 4), (1, 2), True, 0, bytes(16)]),
    ("a Hello that ends before its cluster", [1, (1, 2, 3, 4), (), True, 0]),
    ("a Hello of no cluster", [1, (1, 2, 3, 4), (), True, 0, b""]),
    ("mass that is not a number", aggregate(weight=float("nan"))),
    ("mass without end", aggregate(sums=(float("inf"),) * 5)),
    ("mass below nothing", aggregate(count=-1.0)),
    ("mass of no node", aggregate(count=0.0)),
    ("mass of more nodes than any cluster has", aggregate(count=1e7)),
    ("mass that is an integer", aggregate(weight=1)),
    ("sums above what the greatest value allows", aggregate(sums=(1e30,) * 5)),
    ("sums of four metrics", aggregate(sums=(2.0,) * 4)),
    ("sums of six metrics", aggregate(sums=(2.0,) * 6)),
    ("a least value that is a float", aggregate(least=(2.0,) * 5)),
    ("an epoch beyond the last", [70, 1 << 48, 1, 1, 1, MASS]),
    ("an epoch that never ends", [70, 1, 1, 1, 1 << 32, MASS]),
    ("a nil where a record is due", [1, (1, 1, 1, 1), None, True]),
]


@pytest.mark.parametrize(
    "fields", [fields for _, fields in WRONG_FIELDS], ids=[name for name, _ in WRONG_FIELDS]
)
def test_field_of_another_type_or_out_of_bounds_is_rejected(fields: list[Any]) -> None:
    with pytest.raises(EncodingError):
        codec.decode(frame(*fields))


@pytest.mark.slow
@LAWS
@given(data=st.data())
def test_any_field_replaced_by_anything_is_rejected_or_of_its_type(data: st.DataObject) -> None:
    fields = raw_fields(data.draw(messages))
    index = data.draw(st.integers(0, len(fields) - 1))
    fields[index] = data.draw(
        st.sampled_from([None, True, -1, 1 << 63, 1.5, float("nan"), "x", b"x", [], [[]], {}, {1: 2}])
        | st.lists(st.integers(0, 9) | st.binary(max_size=3), max_size=4)
    )
    try:
        codec.decode(frame(*fields))
    except EncodingError:
        return


def test_members_in_one_message_are_bounded() -> None:
    """Each record can trigger a message to its member."""
    member = Member(ReplicaId(1), Generation(1), 1, "n", Address("a:1"), "a:1", "0")
    record = m.MemberRecord(member, MemberClaim(Generation(1)))
    most = m.MemberAck2((record,) * m.MEMBER_ITEMS_MAX, ())
    assert codec.decode(codec.encode(most)) == most
    for many in (
        m.MemberAck2((record,) * (m.MEMBER_ITEMS_MAX + 1), ()),
        m.MemberNews((), (m.Claim(ReplicaId(1), record.claim, ReplicaId(2)),) * (m.MEMBER_ITEMS_MAX + 1)),
        m.MemberSyn((m.MemberDigest(ReplicaId(1), 1, record.claim),) * (m.MEMBER_ITEMS_MAX + 1), True),
    ):
        with pytest.raises(EncodingError, match=f"length <= {m.MEMBER_ITEMS_MAX}"):
            codec.decode(codec.encode(many))


# -- piggybacked membership updates ----------------------------------------------------------------------


@pytest.mark.slow
@LAWS
@given(messages, member_updates)
def test_piggybacked_updates_round_trip(message: m.Message, updates: m.MemberNews) -> None:
    encoded = codec.encode(message, updates)
    assert codec.decode_frame(encoded) == (message, updates)
    assert codec.decode(encoded) == message
    assert codec.decode_frame(codec.encode(message)) == (message, None)


@pytest.mark.slow
@LAWS
@given(messages, member_updates, st.data())
def test_frame_truncated_within_its_piggyback_is_rejected(
    message: m.Message, updates: m.MemberNews, data: st.DataObject
) -> None:
    first, combined = codec.encode(message), codec.encode(message, updates)
    cut = data.draw(st.integers(len(first) + 1, len(combined) - 1))
    with pytest.raises(EncodingError):
        codec.decode_frame(combined[:cut])


def test_only_one_membership_update_may_follow_a_message() -> None:
    nack, updates = codec.encode(m.Nack(1)), codec.encode(m.MemberNews((), ()))[1:]
    assert codec.decode_frame(nack + updates) == (m.Nack(1), m.MemberNews((), ()))
    for trailing in (nack[1:], updates + updates, updates + b"\x00"):
        with pytest.raises(EncodingError):
            codec.decode_frame(nack + trailing)


# -- bombs -------------------------------------------------------------------------------------------------


def fill(head: bytes, unit: bytes) -> bytes:
    """A frame of 1 MiB: ``head``, then ``unit`` again and again."""
    available = FRAME_BYTES_MAX - 1 - len(head)
    return VERSION + head + (unit * (available // len(unit)))


def array(count: int) -> bytes:
    return b"\xdc" + count.to_bytes(2, "big")


PUSH = b"\x94\x14\x01"
OFFER = b"\x94" + b"\xc4\x02\x01k" + b"\xc4\x10" + bytes(16) + b"\x01"
MANY = 16_384

BOMBS: dict[str, bytes] = {
    "nested arrays": fill(b"", b"\x91"),
    "wide and nested arrays": fill(array(1_024), b"\x91" * 1_000 + b"\xc0"),
    "claims of arrays, nested": fill(b"", array(MANY)),
    "claims of large arrays, nested": fill(b"", b"\xdd\xff\xff\xff\xff"),
    "claims where entries are due": fill(PUSH, array(MANY)),
    "claims behind the last field": fill(b"\x9f\x3c\x01", array(0xFFFF)),
    "nested arrays behind the last field": VERSION + b"\x93\x3c\x01" + b"\x91" * 1_000_000 + b"\xc0",
    "arrays where a hash is due": VERSION + b"\x93\x40\x01\xdd\x00\x0f\x00\x00" + b"\x90" * 0xF0000,
    "nested maps": fill(b"", b"\x81\x01"),
    "claims of maps": fill(b"", b"\xdf\xff\xff\xff\xff"),
    "maps where entries are due": fill(PUSH + array(MANY), b"\x81\x01\x02"),
    "a lying length of bytes": VERSION + b"\x93\x15\x01\xc6\xff\xff\xff\xff",
    "a lying length of text": VERSION + b"\x93\x15\x01\xdb\xff\xff\xff\xff",
    "extension types": fill(PUSH, b"\xc7\xff\x01" + bytes(255)),
    "small texts": fill(PUSH + array(MANY), b"\xa2xy"),
    "empty arrays": fill(PUSH + array(MANY), b"\x90"),
    "small entries": fill(PUSH + array(MANY), b"\x92\xc4\x02\x01k\xc4\x02ab"),
    "an offer with more dots than are allowed": fill(
        PUSH + b"\x90\x91" + OFFER + b"\xdd\x00\x05\x00\x00", b"\x92\x01\x01"
    ),
    "small digests": fill(b"\x93\x0a" + array(MANY), b"\x93\x01\x01\x93\x01\x01\x01"),
    "small claims": fill(b"\x93\x0d\x90" + array(1_024), b"\x93\x01\x93\x01\x01\x01\x01"),
    "nested arrays behind a message": fill(b"\x92\x05\x01", b"\x91"),
    "small ranges": fill(b"\x95\x2a\x01\x01" + array(MANY), b"\x93\x01\x00\xc4\x00"),
    "huge integers": fill(b"\x96\x0b\x90\x90\x90" + array(1_024), b"\xcf" + b"\xff" * 8),
    "nothing but nil": fill(PUSH + array(MANY), b"\xc0"),
}


def reject(raw: bytes) -> None:
    with pytest.raises(EncodingError):
        codec.decode(raw)


def peak_memory(decode: Callable[[], object]) -> int:
    """Return the peak number of bytes allocated during the call."""
    tracemalloc.start()
    try:
        decode()
    finally:
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    return peak_bytes


@cases("name", BOMBS, quick=3)
def test_a_hostile_frame_costs_a_bounded_amount_of_memory(name: str) -> None:
    raw = BOMBS[name]
    assert len(raw) <= FRAME_BYTES_MAX
    assert peak_memory(lambda: reject(raw)) <= HOSTILE_FRAME_COST_BYTES


def test_small_frame_with_large_declared_lengths_is_cheap() -> None:
    """Plain msgpack preallocates every declared array, so 3 KB would cost 76 MiB."""
    raw = VERSION + array(MANY) * 1_000
    assert peak_memory(lambda: reject(raw)) < 200_000


@pytest.mark.slow
def test_most_expensive_valid_frame_is_within_the_memory_bound() -> None:
    dots = b"\x92\x01\x01" * MANY
    raw = VERSION + PUSH + b"\x90" + array(21) + (OFFER + array(MANY) + dots) * 21
    assert len(raw) <= FRAME_BYTES_MAX + 3
    assert peak_memory(lambda: codec.decode(raw)) <= HOSTILE_FRAME_COST_BYTES
