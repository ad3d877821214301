"""Folds are invisible to reads, bounded on the disk, and safe to interrupt at any point."""

import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random
from shutil import copytree
from threading import Event
from types import SimpleNamespace

import pytest

from kvgossip.model.ids import Key
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite import commits, database, folds, tables
from kvgossip.store.sqlite.checksums import SUMS, WAL, PageChecksums
from kvgossip.store.sqlite.journal import FILES
from kvgossip.store.sqlite.store import SqliteStore
from kvgossip.store.sqlite.tables import PAGE_BYTES
from tests.store.rows import SEED, change, commit, key, put, removal
from tests.store.sqlite.model import MANY, Pair, everything, opened


@pytest.mark.slow
def test_it_agrees_with_the_model_during_folds(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commits, "FOLD_BYTES", 12_000)
    snapshot, pinned = pair.store.take_snapshot(), []
    for turn in range(1, 61):
        pair.commit()
        assert everything(pair.store) == everything(pair.model)
        if turn % 17 == 0:
            assert snapshot.scan(Key(b""), rows_max=MANY, bytes_max=MANY) == pinned
            snapshot.close()
            pair.check()
            snapshot, pinned = pair.store.take_snapshot(), everything(pair.model)[0]
    assert pair.store._log.folder.folded > 30


@pytest.mark.slow
@pytest.mark.usefixtures("small_steps")
def test_power_loss_at_any_point_of_a_fold_loses_nothing(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.commit(20)
    pair.store.fold()
    pair.commit(20)
    record, images, rng = PageChecksums.record, [], Random(1)

    def record_with_images(self: PageChecksums, **files: int) -> None:
        images.append(pair.image())
        record(self, **files)
        images.append(pair.image())

    with monkeypatch.context() as patch:
        patch.setattr(PageChecksums, "record", record_with_images)
        pair.store.fold()
    assert len(images) >= 12
    for before, after, following in zip(images[::2], images[1::2], images[2::2], strict=False):
        # The WAL's sync has not ended, and its frames have reached the disk out of order.
        torn = copytree(before, before.with_name(f"{before.name}-torn"))
        wal = bytearray((torn / WAL).read_bytes())
        at = rng.randrange(len(wal) - 512)
        wal[at : at + 512] = rng.randbytes(512)
        (torn / WAL).write_bytes(wal)
        # The checkpoint has written some pages, or halves of them.
        old, new = ((image / DATABASE).read_bytes() for image in (after, following))
        old, half = old.ljust(len(new), b"\0"), PAGE_BYTES // 2
        parts = [rng.choice((old, new))[at : at + half] for at in range(0, len(new), half)]
        (after / DATABASE).write_bytes(b"".join(parts))
        for image in (torn, before, after):
            pair.check(image)


@pytest.mark.usefixtures("small_steps")
def test_loss_of_a_partly_folded_journal_leaves_consistent_indexes(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair.commit(20)
    images, write_hashes = [], tables.write_hashes
    with monkeypatch.context() as patch:
        patch.setattr(tables, "write_hashes", lambda *a: (images.append(pair.image()), write_hashes(*a))[1])
        pair.store.fold()
    for name in FILES:
        (images[0] / name).write_bytes(b"")
    with opened(images[0]) as store:
        assert store.data_loss_reason is not None
        assert store.tree.root == pair.model.tree.root
        store.check_invariants()


@pytest.mark.slow
def test_the_wal_stays_bounded_when_large_values_come_and_go(pair: Pair, wal_sizes: list[int]) -> None:
    store, sizes = pair.store, wal_sizes
    put(store, **{f"{name}": bytes(250_000) for name in range(100)})
    store.fold()
    commit(store, CommitBatch([removal(store, f"{name}") for name in range(100)]))
    store.compact()
    assert sum(sizes) > 40_000_000
    assert max(sizes) < 2 * database.STEP_BYTES
    assert not (store.path / WAL).stat().st_size


@pytest.fixture
def wal_sizes(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The size of the WAL at the end of each step."""
    sizes, record = [], PageChecksums.record
    monkeypatch.setattr(
        PageChecksums,
        "record",
        lambda self, **files: (sizes.append((pair.store.path / WAL).stat().st_size), record(self, **files)),
    )
    return sizes


def test_a_fold_erases_only_a_bounded_part_of_what_it_frees(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, wal_sizes: list[int]
) -> None:
    monkeypatch.setattr(folds, "ERASED_BYTES_MAX", 500_000)
    store = pair.store
    put(store, **{f"{name}": b"<%02d>" % name * 25_000 for name in range(40)})
    store.fold()
    wal_sizes.clear()
    put(store, **{f"{name}": b"tombstone" for name in range(20)})
    commit(store, CommitBatch([removal(store, f"{name}") for name in range(20, 40)]))
    store.fold()
    assert sum(wal_sizes) < 800_000
    assert store.garbage_bytes > 3_900_000
    assert b"<00>" not in (store.path / DATABASE).read_bytes()
    assert store.get_many([key("19"), key("20")]) == [b"tombstone", None]
    store.check_invariants()


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize(("is_slow", "has_space"), [(True, True), (True, False), (False, True)])
def test_a_slow_disk_gets_fewer_syncs_if_it_has_space(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, wal_sizes: list[int], is_slow: bool, has_space: bool
) -> None:
    monkeypatch.setattr(commits, "SLOW_SYNC_S", -1.0 if is_slow else 1e9)
    put(pair.store, **{f"{name}": b"x" for name in range(300)})
    pair.store._log.space.unchecked_bytes = has_space << 40
    pair.store.fold()
    assert (len(wal_sizes) < 5) == (is_slow and has_space)


def test_statements_fit_an_old_library(pair: Pair) -> None:
    store = pair.store
    for connection in (store._database.writer, store._view.connection):
        connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999)
    names = [f"{name}" for name in range(1_200)]
    put(store, **dict.fromkeys(names, b"x"))
    store.fold()
    assert store.get_many([key(name) for name in names]) == [b"x"] * len(names)
    commit(store, CommitBatch([removal(store, name) for name in names[1:]]))
    store.compact()
    store.check_invariants()


def test_only_one_connection_can_write(pair: Pair) -> None:
    with closing(pair.store.take_snapshot()) as snapshot:
        for connection in (pair.store._view.connection, snapshot.view.connection):
            with pytest.raises(sqlite3.OperationalError, match="readonly"):
                connection.execute("DELETE FROM state")


def test_an_unpublished_batch_survives_a_compaction_and_a_close(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        put(store, a=b"1")
        store.prepare(batch := CommitBatch([change(store, "b", b"2")]))
        store.write(batch)
        store.compact()
        assert store.get(key("b")) is None
    with opened(tmp_path) as store:
        assert (store.get(key("b")), store.data_loss_reason) == (b"2", None)


def test_a_stopped_store_needs_only_its_database(pair: Pair) -> None:
    pair.commit(10)
    pair.store.close()
    for file in pair.store.path.iterdir():
        if file.name != DATABASE:
            file.unlink()
    pair.check(pair.store.path)
    assert (pair.store.path / SUMS).exists()
    pair.check(pair.store.path)


@pytest.mark.slow
@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("state", ["idle", "folding", "without a journal"])
def test_a_close_leaves_a_long_fold_to_the_journal_if_there_is_one(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    monkeypatch.setattr(commits, "CLOSE_FOLD_S", 0.0)
    log = pair.store._log
    pair.commit(20)
    if state == "folding":
        log._freeze()
        pair.commit(3)
    elif state == "without a journal":
        (pair.store.path / FILES[0]).unlink()
    pair.store.close()
    assert (log.folder.folded == log.journal.sequence) == (state == "without a journal")
    pair.check(pair.store.path)


def test_a_commit_waits_only_for_its_share_of_a_running_fold(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commits, "FOLD_ROWS", 100)
    store, folder, write_hashes = pair.store, pair.store._log.folder, tables.write_hashes
    is_half_done, may_finish, waits = Event(), Event(), []

    def paused_write(*arguments: object) -> None:
        is_half_done.set()
        may_finish.wait()
        write_hashes(*arguments)

    def pause(duration_s: float = 0) -> None:
        if duration_s:
            waits.append(len(store._view.active.rows))
            may_finish.set()

    monkeypatch.setattr(tables, "write_hashes", paused_write)
    monkeypatch.setattr(folds, "time", SimpleNamespace(monotonic=lambda: 0.0))
    monkeypatch.setattr(folds, "pause", pause)
    try:
        put(store, **{f"a{name}": b"x" for name in range(100)})
        put(store, **{f"b{name}": b"x" for name in range(140)})
        is_half_done.wait()
        put(store, **{f"c{name}": b"x" for name in range(20)})
        assert (waits, folder.is_pending) == ([], True)
        put(store, d=b"x")
        assert set(waits) == {160}
    finally:
        may_finish.set()


@pytest.mark.parametrize(("cache_bytes", "is_folded"), [(8 << 20, True), (128 << 20, False)])
def test_folds_are_smaller_beside_a_small_cache(tmp_path: Path, cache_bytes: int, is_folded: bool) -> None:
    with closing(SqliteStore(tmp_path, SEED, cache_bytes=cache_bytes)) as store:
        put(store, a=bytes(2 << 20))
        put(store, b=b"x")
        assert (key("a") not in store._view.active.rows) == is_folded


@pytest.mark.parametrize("is_advancing", [True, False])
def test_a_commit_keeps_pace_with_a_slow_fold_but_not_with_a_hung_one(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, is_advancing: bool
) -> None:
    folder, database, seconds = pair.store._log.folder, pair.store._database, []

    def pause(_duration_s: float) -> None:
        seconds.append(None)
        if is_advancing:
            folder._done_share, database.progressed_s = len(seconds) / 100, len(seconds)

    with monkeypatch.context() as patch, folder._running:
        patch.setattr(folds, "time", SimpleNamespace(monotonic=lambda: len(seconds)))
        patch.setattr(folds, "pause", pause)
        database.progressed_s = 0.0
        folder.wait_for_share(0.5)
    assert len(seconds) == (50 if is_advancing else 2)
