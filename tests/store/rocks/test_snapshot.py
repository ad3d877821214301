"""A snapshot is a consistent point-in-time view, regardless of concurrent writes."""

from pathlib import Path
from random import Random

import pytest

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch, Snapshot, Store, StoredRow
from kvgossip.store.rocks import disk_space
from kvgossip.store.rocks.store import RocksStore
from tests.store.conftest import Disk
from tests.store.rows import SEED, change, commit, key, put, random_batch


def read_all(snapshot: Snapshot, *, rows_max: int = 1 << 30, between=lambda: None) -> list[StoredRow]:
    found: list[StoredRow] = []
    start = Key(b"")
    while rows := snapshot.scan(start, rows_max=rows_max, bytes_max=1 << 30):
        found += rows
        start = Key(rows[-1].key + b"\0")
        between()
    return found


def test_snapshot_is_unaffected_by_concurrent_writes(store: Store) -> None:
    rng = Random(1)
    for _ in range(10):
        commit(store, random_batch(store, rng, row_count=20, name_count=200))
    before = store.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 30)
    snapshot = store.take_snapshot()
    scanned = read_all(
        snapshot,
        rows_max=7,
        between=lambda: commit(store, random_batch(store, rng, row_count=20, name_count=400)),
    )
    assert scanned == before
    assert store.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 30) != before


def test_rows_and_metadata_are_consistent(store: Store) -> None:
    commit(store, Batch([change(store, "a", b"1")], {"clock": b"1"}))
    snapshot = store.take_snapshot()
    commit(store, Batch([change(store, "a", b"2"), change(store, "b", b"2")], {"clock": b"2", "new": b"2"}))
    assert snapshot.scan_meta() == [("clock", b"1")]
    assert read_all(snapshot) == [StoredRow(key("a"), b"1")]


def test_scan_respects_its_limits_but_returns_at_least_one_row(store: Store) -> None:
    put(store, a=b"x" * 10, b=b"x" * 10, c=b"x" * 10)
    snapshot = store.take_snapshot()
    assert len(snapshot.scan(Key(b""), rows_max=2, bytes_max=1 << 30)) == 2
    assert len(snapshot.scan(Key(b""), rows_max=9, bytes_max=1)) == 1
    assert len(snapshot.scan(Key(b""), rows_max=9, bytes_max=11)) == 2


def test_closed_snapshot_raises(store: Store) -> None:
    put(store, a=b"1")
    snapshot = store.take_snapshot()
    snapshot.close()
    snapshot.close()
    with pytest.raises(StoreError):
        snapshot.scan(Key(b""), rows_max=1, bytes_max=1)


def test_a_store_that_is_closed_closes_its_snapshots_and_frees_the_directory(disk: Disk, tmp_path) -> None:
    store = disk.open()
    put(store, a=b"1")
    snapshot = store.take_snapshot()
    store.close()
    with pytest.raises(StoreError):
        snapshot.scan(Key(b""), rows_max=1, bytes_max=1)
    if isinstance(store, RocksStore):
        RocksStore(tmp_path / "0", store.digest_seed).close()  # nothing keeps it locked


def test_full_disk_closes_snapshots_to_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = RocksStore(tmp_path / "new", SEED)
    put(store, a=b"1")
    snapshot = store.take_snapshot()
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 1 << 40 if snapshot.is_closed else 0)
    put(store, a=b"2")
    assert store.get(key("a")) == b"2"
    with pytest.raises(StoreError, match="the disk is full"):
        snapshot.scan(Key(b""), rows_max=1, bytes_max=1)
    store.close()
