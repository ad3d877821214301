"""Hypothesis strategies for the frames that a faulty peer with the cluster secret might send.

Generated members use few IDs and only loopback addresses, because a node dials every member that it learns
of.
"""

from collections.abc import Callable

import msgpack
from hypothesis import strategies as st
from msgspec import structs

from kvgossip.config import FEATURES, FRAME_BYTES_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError, RemoteError
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.history.record import Source, VersionId, record_key
from kvgossip.model.ids import Generation, Key, Kind, ReplicaId, StartNumber, check_key, is_history, make_key
from kvgossip.wire import codec, messages
from tests.faults.raw_peer import UNUSED_ADDRESS, RawPeer, cluster_secret
from tests.model.strategies import ENTRIES, mutated
from tests.wire import strategies
from tests.wire.golden import GOLDEN

VERSION = bytes([WIRE_VERSION])

BOMBS = {
    "nested arrays": VERSION + b"\x91" * (FRAME_BYTES_MAX - 1),
    "nested maps": VERSION + b"\x81" * (FRAME_BYTES_MAX - 1),
    "an array of four billion": VERSION + b"\xdd\xff\xff\xff\xff" + b"\x01" * 1_000,
    "a text of four billion": VERSION + b"\x93\x01\xdb\xff\xff\xff\xff",
    "bytes of four billion": VERSION + b"\x93\x01\xc6\xff\xff\xff\xff" + b"x" * 1_000,
    "an extension of four billion": VERSION + b"\x93\x01\xc9\xff\xff\xff\xff\x01",
    "a million nothings": VERSION + b"\xdc\xff\xff" + b"\xc0" * (FRAME_BYTES_MAX - 4),
    "a million empty arrays": VERSION + b"\xdd\x00\x0f\xff\x00" + b"\x90" * (FRAME_BYTES_MAX - 6),
    "nothing": b"",
    "another version": b"\x7f" + b"x" * 100,
}

BROKEN: dict[str, Callable[[RawPeer], None]] = {
    "too long": lambda peer: peer.send(b"\0" * (FRAME_BYTES_MAX + 1)),
    "claims more than it may": lambda peer: peer.send(b"x", claimed=1 << 62),
    "reserved bits": lambda peer: peer.send(b"x", first_bits=0xF0),
    "garbage": lambda peer: peer.send_raw(b"\xff" * 4_096),
}
"""Data that is not a WebSocket frame, or has a wrong length. The node must hang up."""

CARRIES_ENTRIES = (messages.RumorPush, messages.Compared, messages.Fetched, messages.Give, messages.Chunk)

_members = strategies.members_of(
    replicas=st.integers(1, 9),
    generations=st.integers(1, 3),
    peers=st.sampled_from([UNUSED_ADDRESS, "127.0.0.1:0", "é", "127.0.0.1:70000"]),
)
_of_members = strategies.member_messages_of(strategies.records_of(_members))
_harmless = st.one_of(
    [
        _of_members.get(kind, strategy)
        for kind, strategy in strategies.MESSAGES.items()
        if kind not in (messages.Hello, *CARRIES_ENTRIES)
    ]
)
_golden = st.sampled_from(
    [bytes.fromhex(text).replace(b"10.0.0.1:7701", b"127.0.0.1:777") for text in GOLDEN.values()]
)


def _keyed(key: Key) -> st.SearchStrategy[tuple[Key, bytes]]:
    return ENTRIES[Kind(key[0])].map(lambda entry: (key, encode_entry(entry)))


def _row_key(kind: Kind, name: bytes) -> Key:
    """The rows of the history are named after a ``kv`` key."""
    key = Key(bytes([kind]) + name)
    if kind is Kind.RECORD:
        return record_key(
            make_key(Kind.KV, name), VersionId(Timestamp(1), Dot(ReplicaId(1), 1)), Source.WRITE
        )
    return Key(bytes([kind, Kind.KV]) + name) if is_history(key) else key


_own_keys = st.sampled_from([_row_key(kind, name) for kind in Kind for name in (b"k", b"l", b"\0")])
_entries = _own_keys.flatmap(_keyed)
_poison = st.tuples(_own_keys, mutated(_entries.map(lambda entry: entry[1])) | st.binary(max_size=40))


def _carriers(entries: st.SearchStrategy[tuple[Key, bytes]]) -> st.SearchStrategy[messages.Message]:
    carried = strategies.tuples_of(entries.map(lambda entry: messages.InlineEntry(*entry)))
    return st.builds(messages.RumorPush, strategies.u64, carried, st.just(())) | st.builds(
        messages.Give, strategies.u64, strategies.u64, carried, st.just(())
    )


_scalars = (
    st.none()
    | st.booleans()
    | strategies.uints((1 << 64) - 1)
    | st.integers(-(1 << 63), -1)
    | st.sampled_from([float("nan"), float("inf"), -0.0, 1.0])
    | st.binary(max_size=20)
    | st.text(max_size=5)
)
_trees = st.recursive(
    _scalars,
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.integers(0, 30), inner),
    max_leaves=20,
)


def _pack(tree: object) -> bytes:
    packed: bytes = msgpack.packb(tree)
    return VERSION + packed


def _typed(kind: int, fields: list[object]) -> bytes:
    return _pack([kind, *fields])


_doubled = st.builds(
    lambda key, one, two: VERSION + b"\x82" + b"".join(map(msgpack.packb, (key, one, key, two))),
    _scalars,
    _scalars,
    _scalars,
)

FRAMES: dict[str, st.SearchStrategy[bytes]] = {
    "binary": st.binary(max_size=2_000) | st.binary(max_size=2_000).map(lambda rest: VERSION + rest),
    "mutated": mutated(_harmless.map(codec.encode)),
    "mutated golden": mutated(_golden),
    "cut golden": st.builds(lambda frame, at: frame[: at % len(frame)], _golden, st.integers(0, 1_000)),
    "lengthened golden": st.builds(
        lambda frame, more: frame + more, _golden, st.binary(min_size=1, max_size=9)
    ),
    "any msgpack": _trees.map(_pack),
    "any fields": st.builds(_typed, st.integers(-1, 130), st.lists(_trees, max_size=8)),
    "duplicate keys": _doubled,
    "bomb": st.sampled_from(sorted(BOMBS)).map(BOMBS.__getitem__),
    "message": _harmless.map(codec.encode),
    "poisonous entries": _carriers(_poison).map(codec.encode),
    "true entries": _carriers(_entries).map(codec.encode),
}
"""Frames by kind. Some of the mutated ones are valid messages by chance: ask ``may_write``."""


def decoded(frame: bytes) -> messages.Message | None:
    """Return the message in a frame, or None if the node will reject the frame."""
    try:
        return codec.decode(frame)
    except RemoteError:
        return None


def may_write(frame: bytes) -> bool:
    """True if the frame has a well-formed entry, or may bring one: a peer with the secret may write."""
    message = decoded(frame)
    if isinstance(message, messages.Chunk):
        return True
    if isinstance(message, CARRIES_ENTRIES):
        return any(_is_well_formed(carried) for carried in message.entries) or bool(message.offers)
    return False


def is_hello(frame: bytes) -> bool:
    """True for a Hello, which may make the node believe that it is a copy and go on as a new replica."""
    return isinstance(decoded(frame), messages.Hello)


def _is_well_formed(carried: messages.InlineEntry) -> bool:
    try:
        decode_entry(check_key(carried.key), carried.data)
    except EncodingError:
        return False
    return True


def authenticated_peer(node: NodeProcess) -> RawPeer:
    """A peer with the secret, known to the node as a replica that holds nothing."""
    peer = RawPeer(node)
    peer.shake_hands(cluster_secret(node))
    local = messages.ReplicaInfo(ReplicaId(7), Generation(1), StartNumber(7), 0)
    received = codec.decode(peer.receive())
    while not isinstance(received, messages.Hello):  # the node sends other messages before it
        received = codec.decode(peer.receive())
    remote, start = structs.replace(received.sender, counter=0), received.sender.start_number
    hello = messages.Hello(
        local,
        remote,
        True,
        start,
        received.cluster,
        received.digest_seed,
        proposes_merge=True,
        features=FEATURES,
    )
    peer.send(codec.encode(hello))
    return peer


def request_root(peer: RawPeer) -> int:
    """Request the Merkle root. The node responds only after reading everything sent before."""
    peer.send(codec.encode(messages.RootAsk(99)))
    while True:
        received = codec.decode(peer.receive())
        if isinstance(received, messages.RootAnswer) and received.sequence == 99:
            return received.root
