"""Fills a store directly, in seconds rather than the minute that PUTs would take.

The rows, Merkle tree and node clock match those of a node that has received every write of one other replica,
so a node that starts on the directory finds nothing missing. Keys have 20 bytes, and values are 100 random
bytes by default.
"""

from collections.abc import Callable
from contextlib import closing
from random import Random

from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord, ClusterSecret
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_clock, encode_entry
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key, Kind, ReplicaId, make_key
from kvgossip.replica.gc.horizon_state import META_GC_HORIZON
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.replica.writes.metadata import META_CLOCK
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.sqlite.store import SqliteStore

KEY_BYTES = 20
VALUE_BYTES = 100
WRITER = ReplicaId(0xBE7C)
WALL_MS = 1_700_000_000_000
BATCH_ROWS = 2_048

MakeValue = Callable[[int, Random], bytes]
"""Returns the value for the entry with the given number."""


def name_of(number: int) -> str:
    """Return the key of an entry, as a client spells it."""
    return f"k/{number:018d}"


def key_of(number: int) -> Key:
    return make_key(Kind.KV, name_of(number).encode())


def entry_of(counter: int, body: bytes) -> bytes:
    """Encode a write by ``WRITER``. Its timestamp increases with ``counter``."""
    return encode_entry(
        LwwRegister(Dot(WRITER, counter), Timestamp(timestamp_at(WALL_MS) + counter), Value(body))
    )


def _random_value(_: int, rng: Random) -> bytes:
    return rng.randbytes(VALUE_BYTES)


def fill(store: SqliteStore, digest_seed: int, entries: int, make_value: MakeValue = _random_value) -> None:
    """Put ``entries`` into an empty store, in random order."""
    rng = Random(1)
    numbers = list(range(entries))
    rng.shuffle(numbers)
    for start in range(0, entries, BATCH_ROWS):
        batch = CommitBatch()
        for counter, number in enumerate(numbers[start : start + BATCH_ROWS], start=start + 1):
            key, data = key_of(number), entry_of(counter, make_value(number, rng))
            digest = entry_digest(digest_seed, key, data)
            batch.changes.append(RowChange(key, key_hash(digest_seed, key), digest, data, None))
        last = min(start + BATCH_ROWS, entries)
        batch.meta[META_CLOCK] = encode_clock(NodeClock({WRITER: ((1, last),)}))
        # a store without a GC horizon would be converted when it opens
        batch.meta[META_GC_HORIZON] = INITIAL_HORIZON.encode()
        _commit(store, batch)
    store.fold()


def fill_directory(node: NodeProcess, entries: int, make_value: MakeValue = _random_value) -> None:
    """Fill the data directory of a node that has not been started yet."""
    with closing(_open_store(node)) as store:
        fill(store, store.digest_seed, entries, make_value)


def record_cluster(node: NodeProcess) -> None:
    """Give a filled directory a cluster ID, so that nodes that start on copies of it are in one cluster."""
    with closing(_open_store(node)) as store:
        identity = ClusterIdentity.generate(Random(1), wall_ms=WALL_MS, digest_seed=store.digest_seed)
        batch = CommitBatch()
        batch.meta[META_CLUSTER] = ClusterRecord(_flag(node, "--cluster"), identity).encode()
        _commit(store, batch)


def _open_store(node: NodeProcess) -> SqliteStore:
    with open(_flag(node, "--secret-file"), "rb") as file:
        return SqliteStore(
            node.data_dir, ClusterSecret.derive(_flag(node, "--cluster"), file.read()).digest_seed
        )


def _flag(node: NodeProcess, name: str) -> str:
    return node.command[node.command.index(name) + 1]


def _commit(store: SqliteStore, batch: CommitBatch) -> None:
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)
