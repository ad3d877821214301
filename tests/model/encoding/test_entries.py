"""The decoder accepts only canonical entries, and keys are validated."""

import tracemalloc

import pytest

from kvgossip.config import KEY_BYTES_MAX, TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError, KeyNameError, LimitError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.intervals import Intervals
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.encoding.entries import decode_clock, decode_entry, encode_entry, peek_timestamp
from kvgossip.model.ids import (
    Key,
    Kind,
    ReplicaId,
    check_key,
    collection_of,
    element_bounds,
    element_name,
    is_collection_key,
    is_element,
    kind_of,
    make_collection_key,
    make_element_key,
    make_key,
    name_of,
)
from tests.model.strategies import KEYS

R1, R2 = ReplicaId(1), ReplicaId(2)
DOT = Dot(R1, 1)
STAMP = Timestamp(1 << 16)
KV = LwwRegister(DOT, STAMP, Value(b"body", "text/plain", 9))
PUT = Sibling(DOT, STAMP, Value(b"a"))
DELETE = Sibling(Dot(R1, 2), STAMP, None)
VECTOR = VersionVector.up_to([Dot(R1, 2), Dot(R2, 1)])
MV = MvRegister(VECTOR, (PUT, DELETE))


def assert_rejected(entry: Entry, kind: Kind, match: str) -> None:
    with pytest.raises(EncodingError, match=match):
        decode_entry(KEYS[kind], encode_entry(entry))


@pytest.mark.parametrize(("kind", "entry"), [(Kind.KV, KV), (Kind.MV, MV)])
def test_every_truncation_is_rejected_or_is_another_entry(kind: Kind, entry: Entry) -> None:
    data = encode_entry(entry)
    for length in range(len(data)):
        try:
            shorter = decode_entry(KEYS[kind], data[:length])
        except EncodingError:
            continue
        assert kind is Kind.KV, "only a kv body may be cut unnoticed: its length is that of the row"
        assert encode_entry(shorter) == data[:length]


@pytest.mark.parametrize(("kind", "entry"), [(Kind.KV, KV), (Kind.MV, MV)])
def test_another_format_version_is_rejected(kind: Kind, entry: Entry) -> None:
    with pytest.raises(EncodingError, match="format 9"):
        decode_entry(KEYS[kind], b"\x09" + encode_entry(entry)[1:])


def test_default_content_type_has_one_encoding() -> None:
    assert_rejected(LwwRegister(DOT, STAMP, Value(b"", DEFAULT_CONTENT_TYPE)), Kind.KV, "encoded explicitly")


def test_content_type_that_could_split_a_header_is_rejected() -> None:
    assert_rejected(LwwRegister(DOT, STAMP, Value(b"", "a\r\nSet-Cookie: b")), Kind.KV, "printable")
    data = encode_entry(LwwRegister(DOT, STAMP, Value(b"", "ab")))
    with pytest.raises(EncodingError):
        decode_entry(KEYS[Kind.KV], data.replace(b"ab", b"a\xff"))


def test_expiry_beyond_the_year_3000_is_rejected() -> None:
    latest = LwwRegister(DOT, STAMP, Value(b"", "", TIMESTAMP_MS_MAX))
    assert decode_entry(KEYS[Kind.KV], encode_entry(latest)) == latest
    assert_rejected(LwwRegister(DOT, STAMP, Value(b"", "", TIMESTAMP_MS_MAX + 1)), Kind.KV, "expiry")


def test_expiry_of_zero_has_one_encoding() -> None:
    data = bytearray(encode_entry(LwwRegister(DOT, STAMP, Value(b"", "", 9))))
    data[data.index(9)] = 0
    with pytest.raises(EncodingError, match="expiry"):
        decode_entry(KEYS[Kind.KV], bytes(data))


def test_trailing_bytes_after_a_tombstone_are_rejected() -> None:
    tombstone = encode_entry(LwwRegister(DOT, STAMP, None))
    with pytest.raises(EncodingError, match="tombstone"):
        decode_entry(KEYS[Kind.KV], tombstone + b"\0")


@pytest.mark.parametrize("flags", [2 | 1, 4 | 2 | 1, 0x80])
def test_unknown_flags_are_rejected(flags: int) -> None:
    data = bytearray(encode_entry(LwwRegister(DOT, STAMP, Value(b"a" * 50))))
    data[1] = flags
    with pytest.raises(EncodingError, match="flags"):
        decode_entry(KEYS[Kind.KV], bytes(data))


def test_dot_needs_a_nonzero_writer_and_counter() -> None:
    assert_rejected(LwwRegister(Dot(ReplicaId(0), 1), STAMP, None), Kind.KV, "dot")
    assert_rejected(LwwRegister(Dot(R1, 0), STAMP, None), Kind.KV, "dot")
    assert_rejected(MvRegister(VersionVector({R1: ((1, 0),)}), ()), Kind.MV, "dot")


def test_siblings_and_vector_must_be_sorted() -> None:
    assert_rejected(MvRegister(VECTOR, (DELETE, PUT)), Kind.MV, "sorted by dot")
    assert_rejected(MvRegister(VECTOR, (PUT, PUT)), Kind.MV, "sorted by dot")
    data = encode_entry(MvRegister(VECTOR, ()))
    first, second = data[5:21], data[21:37]
    for vector in (second + first, first + first):
        with pytest.raises(EncodingError, match="sorted by replica"):
            decode_entry(KEYS[Kind.MV], data[:5] + vector + data[37:])


def test_sibling_above_the_vector_is_rejected() -> None:
    assert_rejected(MvRegister(VersionVector.up_to([Dot(R1, 1)]), (PUT, DELETE)), Kind.MV, "does not cover")
    assert_rejected(MvRegister(VersionVector({R1: ((2, 2),)}), (DELETE,)), Kind.MV, "does not cover")


@pytest.mark.parametrize(
    "intervals", [((1, 2), (3, 4)), ((1, 2), (2, 4)), ((4, 4), (2, 2)), ((5, 4),), ((1, 1), (4, 3))], ids=str
)
def test_non_canonical_dot_cloud_is_rejected(intervals: Intervals) -> None:
    """Intervals must be sorted, not adjacent and not reversed."""
    assert_rejected(MvRegister(VersionVector({R1: intervals}), ()), Kind.MV, "cloud")


def test_empty_cloud_is_rejected() -> None:
    data = encode_entry(MvRegister(VECTOR, ()))
    with pytest.raises(EncodingError, match="cloud"):
        decode_entry(KEYS[Kind.MV], b"\x02" + data[1:37] + bytes(4) + data[37:])


def test_inflated_counts_and_lengths_allocate_no_memory() -> None:
    inflated = [
        (Kind.MV, b"\x01\xff\xff\xff\xff"),
        (Kind.MV, b"\x01\0\0\0\0\xff\xff\xff\xff"),
        (Kind.MV, b"\x02\0\0\0\0\xff\xff\xff\xff"),
        (Kind.MV, encode_entry(MV)[:-4] + b"\xff\xff\xff\xff"),
        (Kind.KV, encode_entry(KV)[:35] + b"\xff"),
    ]
    tracemalloc.start()
    try:
        for kind, data in inflated:
            with pytest.raises(EncodingError):
                decode_entry(KEYS[kind], data)
        with pytest.raises(EncodingError):
            decode_clock(b"\x01\xff\xff\xff\xff")
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 100_000


def test_the_stamp_of_a_kv_entry_is_read_without_decoding_it() -> None:
    for entry in (KV, LwwRegister(DOT, STAMP, None)):
        assert peek_timestamp(KEYS[Kind.KV], encode_entry(entry)) == STAMP
    assert peek_timestamp(KEYS[Kind.MV], encode_entry(MV)) == 0, "no stamp alone decides between siblings"


# -- keys --------------------------------------------------------------------------------------------------


def test_a_key_is_its_kind_and_its_name() -> None:
    key = make_key(Kind.MV, "a/é".encode())
    assert (kind_of(key), name_of(key)) == (Kind.MV, "a/é".encode())
    assert check_key(bytes(key)) == key
    assert make_key(Kind.KV, b"a") != make_key(Kind.MV, b"a")


@pytest.mark.parametrize("name", [b"\0", b".", b"..", b"a//b", b"a/", b" ", b"x" * KEY_BYTES_MAX])
def test_a_key_is_opaque_bytes(name: bytes) -> None:
    assert name_of(make_key(Kind.KV, name)) == name


def test_key_out_of_bounds_is_rejected() -> None:
    with pytest.raises(KeyNameError, match="empty"):
        make_key(Kind.KV, b"")
    with pytest.raises(KeyNameError, match="UTF-8"):
        make_key(Kind.KV, b"\xff")
    with pytest.raises(LimitError, match=r"1025.*1024") as caught:
        make_key(Kind.KV, b"x" * (KEY_BYTES_MAX + 1))
    assert (caught.value.limit, caught.value.limit_value) == ("key_bytes_max", KEY_BYTES_MAX)


@pytest.mark.parametrize(
    "raw", [b"", b"\x01", b"\x00a", b"\x06a", b"\x03\0a", b"\x01\xff", b"\x01" + b"x" * 1025]
)
def test_malformed_key_from_a_peer_is_rejected(raw: bytes) -> None:
    with pytest.raises(EncodingError):
        check_key(Key(raw))


def test_collection_key_sorts_directly_before_its_elements() -> None:
    collection = make_collection_key(Kind.SET, b"a/b")
    member = make_element_key(collection, "x\0é".encode())
    assert (collection_of(member), element_name(member)) == (collection, "x\0é".encode())
    assert (is_collection_key(collection), is_element(collection)) == (True, False)
    assert (is_collection_key(member), is_element(member)) == (False, True)
    first, end = element_bounds(collection)
    assert (
        collection
        < first
        == make_element_key(collection, b"")
        <= member
        < end
        <= make_collection_key(Kind.SET, b"a/b\x01")
    )
    assert not is_collection_key(make_key(Kind.KV, b"a"))


def test_element_out_of_bounds_is_rejected() -> None:
    with pytest.raises(KeyNameError, match="zero byte"):
        make_collection_key(Kind.MAP, b"a\0b")
    collection = make_collection_key(Kind.MAP, b"a" * 1000)
    assert len(make_element_key(collection, b"x" * 23)) == KEY_BYTES_MAX + 1
    with pytest.raises(LimitError, match=r"1024.*1023.*use a hash"):
        make_element_key(collection, b"x" * 24)


@pytest.mark.parametrize(
    ("offset", "field"),
    [
        (1, b"\xff"),
        (26, b"\xff" * 8),
        (34, bytes(8)),
        (42, bytes(8)),
        (50, (TIMESTAMP_MS_MAX + 1).to_bytes(8)),
    ],
    ids=["flags", "timestamp", "writer", "counter", "expiry"],
)
def test_touch_with_an_invalid_field_is_rejected(offset: int, field: bytes) -> None:
    entry = LwwRegister(DOT, STAMP, Value(b"body", "text/plain")).with_touch(
        Dot(R2, 1), STAMP, TIMESTAMP_MS_MAX
    )
    key, data = make_key(Kind.KV, b"a"), encode_entry(entry)
    assert decode_entry(key, data) == entry
    with pytest.raises(EncodingError):
        decode_entry(key, data[:offset] + field + data[offset + len(field) :])
