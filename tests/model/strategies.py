"""Hypothesis strategies for the model. Small alphabets make ties, shared dots and overlaps common."""

from dataclasses import replace

from hypothesis import settings
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.counter_shards import CounterShard, CounterShards
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import (
    COLLECTIONS,
    Address,
    Generation,
    Key,
    Kind,
    ReplicaId,
    make_collection_key,
    make_element_key,
    make_key,
)
from kvgossip.model.member import Load, Member, MemberClaim, MemberRow, MemberState
from tests.hypothesis_inputs import examples

LAWS = settings(max_examples=examples(300))
"""A failure prints the smallest example and the decorator that replays it."""

COLLECTION_EXPIRY = "COLLECTION_EXPIRY"
"""A pseudo-kind for the expiry row of a set or map."""
KEYS: dict[Kind | str, Key] = {
    **{kind: make_key(kind, b"k") for kind in Kind},
    **{kind: make_element_key(make_collection_key(kind, b"k"), b"e") for kind in COLLECTIONS},
    COLLECTION_EXPIRY: make_collection_key(Kind.SET, b"k"),
}

replicas = st.integers(1, 3).map(ReplicaId)
dots = st.builds(Dot, replicas, st.integers(1, 5))
timestamps = st.sampled_from([0, 1, 1 << 16, (1 << 16) + 1]).map(Timestamp)
bodies = st.sampled_from([b"", b"a", b"b", b"\x00\xff"])
values = st.builds(Value, bodies, st.sampled_from(["", "text/plain"]), st.sampled_from([0, 1, 7]))
maybe_values = st.none() | values
untouched_entries = st.builds(LwwRegister, dots, timestamps, maybe_values, st.none())


@st.composite
def kv_entries(draw: st.DrawFn) -> LwwRegister:
    """Draw an LWW register, with or without a touch."""
    entry = draw(untouched_entries)
    if entry.value is None or not draw(st.booleans()):
        return entry
    entry = entry.with_touch(draw(dots), draw(timestamps), draw(st.sampled_from([0, 1, 7])))
    return entry.without_value() if draw(st.booleans()) else entry


vectors = st.lists(dots, max_size=4).map(VersionVector.up_to)
version_vectors = st.builds(
    lambda vector, cloud: vector.with_dots(cloud), vectors, st.lists(dots, max_size=3)
)
"""A vector, and often a cloud above it."""


@st.composite
def mv_entries(draw: st.DrawFn) -> MvRegister:
    """Draw any version vector, with siblings at any dots of its gap-free part."""
    version_vector = draw(version_vectors)
    covered = [Dot(replica, i) for replica, last in version_vector.vector for i in range(1, last + 1)]
    sibling_dots = draw(st.lists(st.sampled_from(covered), unique=True, max_size=4)) if covered else []
    siblings = tuple(Sibling(dot, draw(timestamps), draw(maybe_values)) for dot in sorted(sibling_dots))
    return MvRegister(version_vector, siblings)


expiries = st.builds(
    Expiry,
    dots,
    timestamps,
    st.sampled_from([0, 1, 7]),
    timestamps,
    ttl_history=st.just(()),
    history_start=st.just(0),
)
"""Expiries in the format of release 0.4.0, which has no TTL periods."""


@st.composite
def counter_shards(draw: st.DrawFn, writers: st.SearchStrategy[ReplicaId]) -> CounterShards:
    shards = []
    for writer in sorted(draw(st.sets(writers, max_size=3))):
        count = draw(st.integers(1, 3))
        reset = draw(st.integers(0, count))
        shards.append(CounterShard(writer, count, count * 10, Timestamp(count), reset, reset * 10))
    return tuple(shards)


def counter_entries(registers: st.SearchStrategy[Register]) -> st.SearchStrategy[CounterEntry]:
    drawn = st.builds(CounterEntry, st.none() | registers, counter_shards(replicas), st.none() | expiries)
    return drawn.filter(lambda entry: entry.shards or entry.expiry is not None)


ENTRIES: dict[Kind | str, st.SearchStrategy[Entry]] = {
    Kind.KV: kv_entries() | counter_entries(kv_entries()),
    Kind.MV: mv_entries(),
    Kind.SET: mv_entries(),
    Kind.MAP: mv_entries() | counter_entries(mv_entries()),
    Kind.IDEMPOTENCY: untouched_entries,
    Kind.RECORD: kv_entries(),
    Kind.POLICY: kv_entries(),
    Kind.PURGE: kv_entries(),
    COLLECTION_EXPIRY: st.builds(CollectionExpiry, expiries),
}
"""A kind without a strategy fails the law suite."""

clocks = st.lists(dots, max_size=10).map(lambda drawn: NodeClock().with_dots(drawn))

texts = st.sampled_from(["n1", "é", "127.0.0.1:7701", "x" * 60])
generations = st.integers(1, 3).map(Generation)
member_claims = st.builds(MemberClaim, generations, st.integers(0, 2), st.sampled_from(MemberState))
members = st.builds(
    Member,
    st.just(ReplicaId(7)),
    generations,
    st.integers(0, 3),
    texts,
    texts.map(Address),
    texts,
    texts,
    zone=st.sampled_from(["", "paris"]),
    features=st.integers(1, 2),
    tags=st.sampled_from([(), (("rack", "7"),), (("a", ""), ("b", "é"))]),
    health_problems=st.sampled_from([(), ("disk-full",)]),
    load=st.builds(Load, st.integers(0, 1), st.integers(0, 1)),
    root=st.integers(0, 1),
)
persisted_members = members.map(lambda member: replace(member, health_problems=(), load=Load(), root=0))
member_rows = st.builds(
    lambda member, claim, since: MemberRow(member, replace(claim, generation=member.generation), since),
    persisted_members,
    member_claims,
    st.sampled_from([0, 1, (1 << 48) - 1]),
)
"""Members as persisted, without their volatile fields."""


@st.composite
def mutated(draw: st.DrawFn, canonical: st.SearchStrategy[bytes]) -> bytes:
    """Canonical bytes with a few bytes changed, inserted or cut."""
    data = bytearray(draw(canonical))
    for _ in range(draw(st.integers(1, 3))):
        offset = draw(st.integers(0, len(data)))
        byte = draw(st.sampled_from([0, 1, 2, 3, 0x7F, 0x80, 0xFF]) | st.integers(0, 255))
        match draw(st.sampled_from(["change", "insert", "cut", "truncate"])):
            case "change" if offset < len(data):
                data[offset] = byte
            case "insert":
                data.insert(offset, byte)
            case "cut":
                del data[offset : offset + 1]
            case "truncate":
                del data[offset:]
    return bytes(data)
