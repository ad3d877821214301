"""Rows, commits and a naive tree for the tests of the store."""

from random import Random

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import DIGEST_MASK, entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Key, Kind, ReplicaId, make_key
from kvgossip.store.interface import HASH_MAX, CommitBatch, HashRow, RowChange, Store

SEED = 7


def key(name: str) -> Key:
    return make_key(Kind.KV, name.encode())


def value(body: bytes) -> bytes:
    """Encode a valid entry, for tests in which the store decodes rows to rebuild its indexes."""
    return encode_entry(LwwRegister(Dot(ReplicaId(1), 1), Timestamp(1), Value(body)))


def change(store: Store, name: str, data: bytes, *, digest_seed: int = SEED) -> RowChange:
    """A change of the row ``name`` as the replica would make it."""
    row_key = key(name)
    old = store.get(row_key)
    old_digest = None if old is None else entry_digest(digest_seed, row_key, old)
    return RowChange(
        row_key, key_hash(digest_seed, row_key), entry_digest(digest_seed, row_key, data), data, old_digest
    )


def removal(store: Store, name: str, *, digest_seed: int = SEED) -> RowChange:
    """The removal of the row ``name``, which exists."""
    row_key = key(name)
    position = key_hash(digest_seed, row_key), row_key
    (summary,) = store.get_summaries([position])
    return RowChange(row_key, position[0], None, None, summary.digest, old_gc_deadline=summary.gc_deadline)


def commit(store: Store, batch: CommitBatch) -> None:
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)


def put(store: Store, **rows: bytes) -> None:
    """Commit one batch."""
    commit(store, CommitBatch([change(store, name, data) for name, data in rows.items()]))


def random_batch(store: Store, rng: Random, *, row_count: int, name_count: int) -> CommitBatch:
    """New rows and overwrites of some of ``name_count`` names; every eighth that exists is removed."""
    names = [f"{name}" for name in rng.sample(range(name_count), row_count)]
    return CommitBatch(
        [
            removal(store, name)
            if rng.random() < 0.125 and store.get(key(name))
            else _overwrite(store, name, rng)
            for name in names
        ]
    )


def _overwrite(store: Store, name: str, rng: Random) -> RowChange:
    return change(store, name, rng.randbytes(8))


def all_hash_rows(store: Store) -> list[HashRow]:
    return store.scan_hashes(0, HASH_MAX, rows_max=1 << 30)


def naive_fingerprint(rows: list[HashRow], prefix: int, bits: int) -> tuple[int, int]:
    digests = [row.digest for row in rows if row.hash >> 64 - bits == prefix]
    return sum(digests) & DIGEST_MASK, len(digests)
