"""Changing the digest seed durably rebuilds all hashes, digests and the Merkle tree."""

from pathlib import Path

import pytest

from kvgossip.errors import OutcomeUnknownError, StoreFullError
from kvgossip.store.interface import Batch, Store
from kvgossip.store.rocks.store import SCAN_ROWS
from tests.store.conftest import Disk, RocksDisk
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


def test_reads_use_the_old_seed_until_a_rehash_is_published(store: Store) -> None:
    put(store, **{f"k{number}": value(b"x") for number in range(9_000)})  # enough to split leaves
    rows, root = all_hash_rows(store), store.tree.root
    positions = [(row.hash, row.key) for row in rows[:10]]
    summaries = store.get_summaries(positions)
    rehash = Batch(digest_seed=OTHER)
    store.write(rehash)
    assert (store.digest_seed, store.tree.root, all_hash_rows(store)) == (SEED, root, rows)
    assert store.get_summaries(positions) == summaries
    store.publish(rehash)
    assert (store.digest_seed, store.tree.root.row_count) == (OTHER, root.row_count)
    store.check_invariants()


@pytest.mark.parametrize("seed", [SEED, OTHER])
def test_crash_before_a_rehash_is_published_loses_nothing(disk: Disk, seed: int) -> None:
    store = disk.open()
    put(store, a=value(b"1"), b=value(b"2"))
    store.write(Batch(digest_seed=OTHER))
    again = disk.crash(store, digest_seed=seed)
    assert again.get_many([key("a"), key("b")]) == [value(b"1"), value(b"2")]
    again.check_invariants()


def test_rehash_that_fails_midway_leaves_the_store_readable_and_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = RocksDisk(tmp_path)
    store = disk.open()
    put(store, **{f"k{number}": value(b"x") for number in range(2 * SCAN_ROWS)})
    root = store.tree.root
    errors = iter([None, None, None, StoreFullError("the disk is full")])

    def ensure_writable(_batch_bytes: int) -> None:
        if error := next(errors):  # at the second page of rows
            raise error

    monkeypatch.setattr(store, "_ensure_writable", ensure_writable)
    with pytest.raises(OutcomeUnknownError):
        store.write(Batch(digest_seed=OTHER))
    for survivor in (store, disk.crash(store)):
        assert survivor.tree.root == root
        survivor.check_invariants()
    disk.close()
