"""Changing the digest seed durably rebuilds all hashes, digests and the Merkle tree."""

from kvgossip.store.interface import Batch, Store
from tests.store.conftest import Disk
from tests.store.rows import SEED, all_hash_rows, change, commit, key, put, value

OTHER = 99


def test_reseeded_store_is_consistent_and_survives_a_crash(disk: Disk) -> None:
    store = disk.open()
    put(store, **{f"k{number}": value(b"x" * number) for number in range(600)})
    before = all_hash_rows(store)
    store.reseed(OTHER)
    assert store.digest_seed == OTHER
    changed = all_hash_rows(store)
    assert {row.key for row in changed} == {row.key for row in before}
    assert {row.hash for row in changed}.isdisjoint(row.hash for row in before)
    store.check_invariants()
    commit(store, Batch([change(store, "new", value(b"y"), digest_seed=OTHER)]))
    again = disk.crash(store, digest_seed=OTHER)
    assert again.get(key("new")) == value(b"y")
    assert again.tree.root == store.tree.root
    again.check_invariants()


def test_restoring_the_seed_restores_the_fingerprints(store: Store) -> None:
    put(store, a=value(b"1"), b=value(b"2"))
    before = store.tree.root
    store.reseed(OTHER)
    assert store.tree.root != before
    store.reseed(SEED)
    assert store.tree.root == before
