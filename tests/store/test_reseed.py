"""Changing the digest seed durably rebuilds all hashes, digests and the Merkle tree."""

import errno
from itertools import count
from pathlib import Path
from sqlite3 import Connection
from unittest.mock import patch

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.store.interface import CommitBatch, Store
from tests.store.conftest import Disk, SqliteDisk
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
    commit(store, CommitBatch([change(store, "new", value(b"y"), digest_seed=OTHER)]))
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


@pytest.mark.slow
def test_reads_use_the_old_seed_until_a_rehash_is_published(store: Store) -> None:
    put(store, **{f"k{number}": value(b"x") for number in range(9_000)})  # enough to split leaves
    rows, root = all_hash_rows(store), store.tree.root
    positions = [(row.hash, row.key) for row in rows[:10]]
    summaries = store.get_summaries(positions)
    rehash = CommitBatch(digest_seed=OTHER)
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
    store.write(CommitBatch(digest_seed=OTHER))
    again = disk.crash(store, digest_seed=seed)
    assert again.get_many([key("a"), key("b")]) == [value(b"1"), value(b"2")]
    again.check_invariants()


def test_rehash_that_fails_midway_changes_nothing(tmp_path: Path) -> None:
    disk = SqliteDisk(tmp_path)
    store = disk.open()
    put(store, **{f"k{number}": value(b"x") for number in range(1_000)})
    store.fold()
    root, checks = store.tree.root, count()

    def fail_midway(connection: Connection, leaves: object) -> None:
        next(checks)
        raise OSError(errno.ENOSPC, "No space left on device")

    with patch("kvgossip.store.sqlite.tables.write_leaves", fail_midway), pytest.raises(StoreFullError):
        store.write(CommitBatch(digest_seed=OTHER))
    assert next(checks) == 1
    put(store, later=value(b"y"))
    for survivor in (store, disk.crash(store)):
        assert survivor.tree.root.row_count == root.row_count + 1
        survivor.check_invariants()
    disk.close()
