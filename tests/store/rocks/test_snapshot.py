"""A snapshot shows one moment, whatever is written while it is read."""

from pathlib import Path
from random import Random

import pytest

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch, Row, Snapshot, Store
from kvgossip.store.rocks import disk_space as rocks_space
from kvgossip.store.rocks.store import RocksStore
from tests.store.conftest import Disk
from tests.store.rows import SEED, change, commit, key, put, random_batch


def read_all(snapshot: Snapshot, *, rows_max: int = 1 << 30, between=lambda: None) -> list[Row]:
    found: list[Row] = []
    start = Key(b"")
    while rows := snapshot.scan(start, rows_max=rows_max, bytes_max=1 << 30):
        found += rows
        start = Key(rows[-1].key + b"\0")
        between()
    return found


def test_a_snapshot_shows_the_rows_of_its_moment_while_others_are_written(store: Store) -> None:
    rng = Random(1)
    for _ in range(10):
        commit(store, random_batch(store, rng, row_count=20, name_count=200))
    before = store.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 30)
    snapshot = store.take_snapshot()
    shown = read_all(
        snapshot,
        rows_max=7,
        between=lambda: commit(store, random_batch(store, rng, row_count=20, name_count=400)),
    )
    assert shown == before
    assert store.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 30) != before


def test_rows_and_records_are_of_the_same_moment(store: Store) -> None:
    commit(store, Batch([change(store, "a", b"1")], {"clock": b"1"}))
    snapshot = store.take_snapshot()
    commit(store, Batch([change(store, "a", b"2"), change(store, "b", b"2")], {"clock": b"2", "new": b"2"}))
    assert snapshot.scan_meta() == [("clock", b"1")]
    assert read_all(snapshot) == [Row(key("a"), b"1")]


def test_a_part_ends_at_its_limits_and_has_one_row_at_least(store: Store) -> None:
    put(store, a=b"x" * 10, b=b"x" * 10, c=b"x" * 10)
    snapshot = store.take_snapshot()
    assert len(snapshot.scan(Key(b""), rows_max=2, bytes_max=1 << 30)) == 2
    assert len(snapshot.scan(Key(b""), rows_max=9, bytes_max=1)) == 1
    assert len(snapshot.scan(Key(b""), rows_max=9, bytes_max=11)) == 2


def test_a_closed_snapshot_says_so(store: Store) -> None:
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


def test_a_full_disk_ends_the_snapshots_that_keep_space_on_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RocksStore(tmp_path / "new", SEED)
    put(store, a=b"1")
    snapshot = store.take_snapshot()
    monkeypatch.setattr(rocks_space, "free_bytes", lambda path: 1 << 40 if snapshot.is_closed else 0)
    put(store, a=b"2")
    assert store.get(key("a")) == b"2"
    with pytest.raises(StoreError, match="the disk is full"):
        snapshot.scan(Key(b""), rows_max=1, bytes_max=1)
    store.close()
