"""Golden bytes for stored data and client tokens. Any change requires a new format version."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard, ShardAtExpiry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry, TtlPeriod
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import bytes_digest, entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_clock, decode_entry, encode_clock, encode_entry
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import (
    Address,
    Generation,
    Kind,
    ReplicaId,
    make_collection_key,
    make_element_key,
    make_key,
)
from kvgossip.model.member import Member, MemberClaim, MemberRow, MemberState
from kvgossip.model.tokens.causal_context import decode_context, encode_context

R1, R2 = ReplicaId(0x0102030405060708), ReplicaId(0xFFFEFDFCFBFAF9F8)
DOT = Dot(R1, 300)
STAMP = Timestamp((1_700_000_000_000 << 16) | 7)
SECRET = ClusterSecret.derive("golden", b"a secret of sixteen bytes")
KEY = make_key(Kind.MV, b"a/key")
VECTOR = VersionVector.up_to([Dot(R1, 301), Dot(R2, 2)])

ENTRIES: dict[str, tuple[Kind, Entry]] = {
    "kv value": (Kind.KV, LwwRegister(DOT, STAMP, Value(b"hello"))),
    "kv empty value": (Kind.KV, LwwRegister(DOT, STAMP, Value(b""))),
    "kv content type": (Kind.KV, LwwRegister(DOT, STAMP, Value(b"{}", "application/json"))),
    "kv expiry": (Kind.KV, LwwRegister(DOT, STAMP, Value(b"hello", "", 1_800_000_000_000))),
    "kv tombstone": (Kind.KV, LwwRegister(DOT, STAMP, None)),
    "mv value": (Kind.MV, MvRegister(VersionVector.up_to([DOT]), (Sibling(DOT, STAMP, Value(b"hello")),))),
    "mv siblings": (
        Kind.MV,
        MvRegister(
            VECTOR,
            (
                Sibling(Dot(R1, 301), STAMP, Value(b"one", "text/plain", 1_800_000_000_000)),
                Sibling(Dot(R2, 2), STAMP, Value(b"two")),
            ),
        ),
    ),
    "mv tombstone sibling": (
        Kind.MV,
        MvRegister(VECTOR, (Sibling(DOT, STAMP, Value(b"one")), Sibling(Dot(R2, 2), STAMP, None))),
    ),
}
CLOUD = VECTOR.with_interval(R1, 400, 402).with_interval(ReplicaId(3), 7, 7)
ENTRIES["mv with a cloud"] = (Kind.MV, MvRegister(CLOUD, (Sibling(DOT, STAMP, Value(b"one")),)))
EXPIRY = Expiry(Dot(R2, 9), STAMP, 1_800_000_000_000, Timestamp(5))
SHARDS = (CounterShard(R1, 300, 17, STAMP, 299, 0), CounterShard(R2, 5, -3, STAMP, 5, -3))
FIVE = LwwRegister(DOT, STAMP, Value(b"5"))
ENTRIES |= {
    "kv touch": (
        Kind.KV,
        LwwRegister(DOT, STAMP, Value(b"hello")).with_touch(Dot(R2, 9), STAMP, 1_800_000_000_000),
    ),
    "kv number": (Kind.KV, CounterEntry(FIVE, SHARDS, EXPIRY)),
    "map number": (Kind.MAP, CounterEntry(None, SHARDS[:1], None)),
}
CLOCK = NodeClock({R1: ((1, 300), (302, 302)), R2: ((2, 9),)})
MEMBER = MemberRow(
    Member(
        R1,
        Generation(3),
        5,
        "n1",
        Address("10.0.0.1:7701"),
        "10.0.0.1:7700",
        "0.1.0",
        "paris",
        1,
        (("rack", "7"), ("tier", "")),
    ),
    MemberClaim(Generation(3), 9, MemberState.DOWN),
    1_700_000_000_000,
)

GOLDEN: dict[str, str] = {
    "kv value": "0100018bcfe5680000070102030405060708000000000000012c0068656c6c6f",
    "kv empty value": "0100018bcfe5680000070102030405060708000000000000012c00",
    "kv content type": (
        "0100018bcfe5680000070102030405060708000000000000012c106170706c69636174696f6e2f6a736f6e7b7d"
    ),
    "kv expiry": "0102018bcfe5680000070102030405060708000000000000012c000001a3185c50000068656c6c6f",
    "kv tombstone": "0101018bcfe5680000070102030405060708000000000000012c",
    "mv value": (
        "01000000010102030405060708000000000000012c000000010102030405060708000000000000012c018bcfe5680000"
        "0700000000000568656c6c6f"
    ),
    "mv siblings": (
        "01000000020102030405060708000000000000012dfffefdfcfbfaf9f800000000000000020000000201020304050607"
        "08000000000000012d018bcfe56800000702000001a3185c50000a746578742f706c61696e000000036f6e65fffefdfc"
        "fbfaf9f80000000000000002018bcfe56800000700000000000374776f"
    ),
    "mv tombstone sibling": (
        "01000000020102030405060708000000000000012dfffefdfcfbfaf9f800000000000000020000000201020304050607"
        "08000000000000012c018bcfe5680000070000000000036f6e65fffefdfcfbfaf9f80000000000000002018bcfe56800"
        "000701"
    ),
    "mv with a cloud": (
        "020000000201020304050607080000"
        "00000000012dfffefdfcfbfaf9f800000000000000020000000200000000000000030000000000000007000000000000"
        "0007010203040506070800000000000001900000000000000192000000010102030405060708000000000000012c018b"
        "cfe5680000070000000000036f6e65"
    ),
    "kv touch": (
        "0104018bcfe5680000070102030405060708000000000000012c018bcfe568000007fffefdfcfbfaf9f8000000000000"
        "0009000001a3185c50000068656c6c6f"
    ),
    "kv number": (
        "0301018bcfe568000007fffefdfcfbfaf9f80000000000000009000001a3185c50000000000000000005000000020102"
        "030405060708000000000000012c0000000000000011018bcfe568000007000000000000012b0000000000000000fffe"
        "fdfcfbfaf9f80000000000000005fffffffffffffffd018bcfe5680000070000000000000005fffffffffffffffd0100"
        "018bcfe5680000070102030405060708000000000000012c0035"
    ),
    "map number": (
        "0300000000010102030405060708000000000000012c0000000000000011018bcfe568000007000000000000012b0000"
        "000000000000"
    ),
    "end row": ("04018bcfe568000007fffefdfcfbfaf9f80000000000000009000001a3185c50000000000000000005"),
    "frontier with ends": (
        "0200000007018bcfe5680000070000018bcfe5680000000174876e800001000000020102030405060708000200000000"
        "00000001000000000000012c000000000000012e000000000000012efffefdfcfbfaf9f8000100000000000000020000"
        "000000000009"
    ),
    "clock": (
        "0100000002010203040506070800020000000000000001000000000000012c000000000000012e000000000000012eff"
        "fefdfcfbfaf9f8000100000000000000020000000000000009"
    ),
    "member": (
        "0202020102030405060708000000030000000000000005000000090000018bcfe56800000100026e31000d31302e302e"
        "302e313a37373031000d31302e302e302e313a373730300005302e312e300005706172697300047261636b0001370004"
        "746965720000"
    ),
    "key hash": "ce9cb342345049ba",
    "entry digest": "b8afc73e99ca087bdb7674c0171bff3a",
    "bytes digest": "501a61a6373f42f87c7f183f347f67cb",
    "digest seed": "95557ada4e8f82a5",
    "context key": "67e6bb9f7c32e75438f0ae30934b6355c677f00c9a5bb01ee75214b4ad314e75",
    "check": "1ca2631f5cb3e5533dfe5ad836eadd4ce4c75258cb27a668b59e11573cc20389",
    "context with a cloud": (
        "AgAAAAIBAgMEBQYHCAAAAAAAAAEt__79_Pv6-fgAAAAAAAAAAgAAAAAAAAADAAAAAAAAAAcAAAAAAAAABwECAwQFBg"
        "cIAAAAAAAAAZAAAAAAAAABkvK1LnysOVuInmkOKhWXTTk="
    ),
    "context": "AQECAwQFBgcIAAAAAAAAAS3__v38-_r5-AAAAAAAAAACo6khaE6aem1kIQG6EtwIAg==",
}


@pytest.mark.parametrize("name", ENTRIES)
def test_entry_encoding_is_stable(name: str) -> None:
    kind, entry = ENTRIES[name]
    key = (
        make_element_key(make_collection_key(kind, b"k"), b"e") if kind is Kind.MAP else make_key(kind, b"k")
    )
    assert encode_entry(entry).hex() == GOLDEN[name]
    assert decode_entry(key, bytes.fromhex(GOLDEN[name])) == entry


def test_collection_expiry_and_gc_horizon_encodings_are_stable() -> None:
    row, gc_horizon = (
        CollectionExpiry(EXPIRY),
        GcHorizon(7, CLOCK, STAMP, 1_700_000_000_000, 1_600_000_000_000),
    )
    assert encode_entry(row).hex() == GOLDEN["end row"]
    assert decode_entry(make_collection_key(Kind.SET, b"k"), bytes.fromhex(GOLDEN["end row"])) == row
    assert gc_horizon.encode().hex() == GOLDEN["frontier with ends"]
    assert GcHorizon.decode(bytes.fromhex(GOLDEN["frontier with ends"])) == gc_horizon


def test_ttl_history_and_expired_totals_have_stable_encodings() -> None:
    period = TtlPeriod(Timestamp(7), Timestamp(8), Dot(ReplicaId(2), 9), 10, Timestamp(6))
    expiry = Expiry(period.dot, Timestamp(8), 10, Timestamp(1), (period,), Timestamp(3))
    shard = CounterShard(ReplicaId(2), 5, 7, Timestamp(8), 1, 2, (ShardAtExpiry(4, -1, Timestamp(3)),))
    expiry_hex = (
        "0000000000000008 0000000000000002 0000000000000009 000000000000000a 0000000000000001"
        "0000000000000003 00000001"
        "0000000000000007 0000000000000008 0000000000000002 0000000000000009 000000000000000a"
        "0000000000000006"
    )
    shards_hex = (
        "00000001 0000000000000002 0000000000000005 0000000000000007 0000000000000008"
        "0000000000000001 0000000000000002"
        "00000001 0000000000000004 ffffffffffffffff 0000000000000003"
    )
    for key, entry, golden in (
        (make_collection_key(Kind.SET, b"k"), CollectionExpiry(expiry), f"04 {expiry_hex}"),
        (make_key(Kind.KV, b"k"), CounterEntry(None, (shard,), expiry), f"03 07 {expiry_hex} {shards_hex}"),
    ):
        assert encode_entry(entry) == bytes.fromhex(golden)
        assert decode_entry(key, bytes.fromhex(golden)) == entry


def test_node_clock_encoding_is_stable() -> None:
    assert encode_clock(CLOCK).hex() == GOLDEN["clock"]
    assert decode_clock(bytes.fromhex(GOLDEN["clock"])) == CLOCK


def test_member_encoding_is_stable() -> None:
    assert encode_member(MEMBER).hex() == GOLDEN["member"]
    assert decode_member(bytes.fromhex(GOLDEN["member"])) == MEMBER


def test_key_hash_and_entry_digest_are_stable() -> None:
    """They are persisted in the Merkle tree and compared between peers."""
    data = bytes.fromhex(GOLDEN["kv value"])
    key = make_key(Kind.KV, b"k")
    assert f"{key_hash(SECRET.digest_seed, key):016x}" == GOLDEN["key hash"]
    assert f"{entry_digest(SECRET.digest_seed, key, data):032x}" == GOLDEN["entry digest"]
    assert f"{bytes_digest(SECRET.digest_seed, data):032x}" == GOLDEN["bytes digest"]


def test_digest_depends_on_seed_kind_key_and_data() -> None:
    seen = {
        entry_digest(seed, make_key(kind, name), data)
        for seed in (1, 2)
        for kind in Kind
        for name, data in ((b"k", b"v"), (b"kv", b""), (b"k", b"vv"), (b"k", b""))
    }
    assert len(seen) == 8 * len(Kind)


def test_derived_keys_are_stable() -> None:
    assert f"{SECRET.digest_seed:016x}" == GOLDEN["digest seed"]
    assert SECRET.context_key.hex() == GOLDEN["context key"]
    assert SECRET.check.hex() == GOLDEN["check"]


def test_causal_context_encoding_is_stable() -> None:
    """Clients keep contexts across an upgrade of the cluster."""
    assert encode_context(SECRET, KEY, VECTOR) == GOLDEN["context"]
    assert decode_context(SECRET, KEY, GOLDEN["context"]) == VECTOR
    assert encode_context(SECRET, KEY, CLOUD) == GOLDEN["context with a cloud"]
    assert decode_context(SECRET, KEY, GOLDEN["context with a cloud"]) == CLOUD
