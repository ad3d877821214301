"""A copy of the database file fills an empty store completely or not at all."""

import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from kvgossip.errors import CommitRefusedError, EncodingError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.store.directory.files import DATABASE, INCOMING
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite import database, space, tables, transfer
from kvgossip.store.sqlite.store import SqliteStore
from kvgossip.store.sqlite.tables import PAGE_BYTES
from kvgossip.store.sqlite.transfer import SqliteImport
from tests.store.images import take_image
from tests.store.rows import SEED, commit, put, removal
from tests.store.sqlite.model import Pair, everything, opened, read_files
from tests.waiting import until

OWN = {"replica": b"the receiver"}
SECRET = b"must not be copied"


def export(store: SqliteStore) -> bytes:
    with closing(store.export_snapshot()) as exported:
        until(exported.poll_size, "the source has folded")
        put(store, later=b"x")
        store.fold()
        data = bytearray()
        while len(data) < exported.poll_size():
            data += exported.read_block(len(data), 50_000)
    assert not store._database.snapshots
    return bytes(data)


def stage(target: SqliteStore, stream: bytes) -> SqliteImport:
    staged = target.import_snapshot()
    staged.begin(len(stream))
    for start in range(0, len(stream), 9_000):
        staged.feed(stream[start : start + 9_000])
    staged.finish()
    return staged


def ingest(target: SqliteStore, stream: bytes) -> None:
    target.ingest_snapshot(stage(target, stream), {})


@pytest.fixture
def stream(pair: Pair) -> bytes:
    """Has the tables and the overlay, but no later commit. The model gets the receiver's records."""
    pair.commit(20)
    pair.store.fold()
    pair.commit(5)
    commit(pair.model, CommitBatch(meta=dict.fromkeys("0123") | OWN))
    return export(pair.store)


@pytest.fixture
def target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqliteStore]:
    monkeypatch.setattr(transfer, "SYNC_BYTES", 30_000)
    monkeypatch.setattr(transfer, "SLOW_SYNC_S", 1e9)
    with opened(tmp_path / "target") as store:
        commit(store, CommitBatch(meta=dict(OWN)))
        yield store


@pytest.mark.slow
def test_the_copy_equals_its_source_and_takes_commits(pair: Pair, stream: bytes, target: SqliteStore) -> None:
    ingest(target, stream)
    assert not (target.path / INCOMING).exists()
    pair.store.close()
    pair.store = target
    pair.check()
    pair.commit(3)
    pair.check()  # from the journal
    target.fold()
    target.check_files()
    assert target.file_problem is None
    pair.check()


def test_the_copy_is_locked_against_other_programs(stream: bytes, target: SqliteStore) -> None:
    ingest(target, stream)
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM state')"
    result = subprocess.run([sys.executable, "-c", script, target.path / DATABASE], capture_output=True)
    assert b"locked" in result.stderr


@pytest.mark.slow
def test_neither_local_records_nor_deleted_values_are_copied(pair: Pair, target: SqliteStore) -> None:
    """The free pages need two trunks, and two pages of the pointer map."""
    source = pair.store
    source._database.writer.execute("PRAGMA secure_delete = OFF")
    put(source, large=SECRET * 30_000, **{f"large {n}": SECRET * 40_000 for n in range(6)}, kept=b"value")
    commit(source, CommitBatch(meta={"replica": b"the source", "members": b"the source" * 1_000}))
    source.fold()
    source._database.writer.execute("PRAGMA secure_delete = OFF")
    commit(
        source, CommitBatch([removal(source, name) for name in ("large", *(f"large {n}" for n in range(6)))])
    )
    source.fold()
    with source._database.step() as connection:  # a new cell is at the start of the page's content
        connection.execute("INSERT INTO tree VALUES (-1, ?)", (SECRET,))
        connection.execute("DELETE FROM tree WHERE number = -1")
    stream = export(source)
    assert stream.count(SECRET) > 200_000
    staged = stage(target, stream)
    assert staged.finish()["replica"] == b"the source"
    assert SECRET not in (staged.path / DATABASE).read_bytes()
    target.ingest_snapshot(staged, {"taken": b"1"})
    assert dict(target.scan_meta("")) == OWN | {"taken": b"1"}
    assert target._database.writer.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    salts = {tables.read_state(store._database.writer).salt for store in (source, target)}
    assert len(salts) == 2
    assert not any(b"the source" in data for data in read_files(target.path).values())
    assert target.compact().freed_bytes > 1_100 * PAGE_BYTES
    target.check_invariants()


@pytest.mark.slow
def test_a_kill_at_any_step_leaves_no_rows_or_all(
    pair: Pair, stream: bytes, target: SqliteStore, tmp_path: Path
) -> None:
    images: list[Path] = []

    def take(_: object = None) -> None:
        images.append(take_image(target.path, tmp_path / f"killed-{len(images)}"))

    staged = stage(target, stream)
    take()
    with patch.object(database, "sync_directory", take):
        target.ingest_snapshot(staged, {"taken": b"1"})
    outcomes = []
    for image in images:
        with opened(image) as store:
            assert store.data_loss_reason is None
            assert not (image / INCOMING).exists()
            outcomes.append(store.get_meta("taken") is not None)
            if not outcomes[-1]:
                assert (store.tree.root.row_count, dict(store.scan_meta(""))) == (0, OWN)
                ingest(store, stream)
            commit(store, CommitBatch(meta={"taken": None}))
            assert everything(store) == everything(pair.model)
    assert outcomes == sorted(outcomes)
    assert min(outcomes.count(False), outcomes.count(True)) >= 2


@pytest.mark.slow
@pytest.mark.parametrize("offset", [20, 2 * PAGE_BYTES, -1])
def test_a_damaged_page_or_checksum_is_refused(
    pair: Pair, stream: bytes, target: SqliteStore, offset: int
) -> None:
    damaged = bytearray(stream)
    damaged[offset] ^= 1
    with pytest.raises(EncodingError, match="checksum"):
        stage(target, bytes(damaged))
    ingest(target, stream)
    assert everything(target) == everything(pair.model)


def test_damage_on_the_disk_of_the_source_is_not_copied(pair: Pair, target: SqliteStore) -> None:
    pair.commit(20)
    put(pair.store, rotten=SECRET * 1_000)
    pair.store.fold()
    descriptor = pair.store._database.descriptors[DATABASE]
    os.pwrite(descriptor, b"?", os.pread(descriptor, 1 << 24, 0).rindex(SECRET))
    with pytest.raises(EncodingError, match="checksum"):
        stage(target, export(pair.store))


def test_a_file_with_another_seed_is_refused(stream: bytes, target: SqliteStore) -> None:
    target.reseed(SEED + 1)
    with pytest.raises(EncodingError, match="Merkle tree"):
        stage(target, stream)


def test_a_full_disk_leaves_the_store_empty(stream: bytes, target: SqliteStore) -> None:
    with patch.object(space, "free_bytes", return_value=0), pytest.raises(StoreFullError):
        ingest(target, stream)
    failing = patch.object(transfer, "sync_durably", side_effect=OSError(28, "full"))
    with failing, pytest.raises(CommitRefusedError, match="full"):
        stage(target, stream)
    staged = stage(target, stream)
    target.fold()
    failing = patch.object(tables, "write_meta", side_effect=OSError(28, "full"))
    with failing, pytest.raises(CommitRefusedError, match="full"):
        target.ingest_snapshot(staged, {"a": b"1"})
    assert not (target.path / INCOMING).exists()
    put(target, only=b"x")
    target.fold()
    assert (target.tree.root.row_count, target.get_meta("a")) == (1, None)
    target.check_invariants()


def test_a_failed_swap_stops_the_store_but_leaves_a_directory_that_opens(
    stream: bytes, target: SqliteStore
) -> None:
    staged = stage(target, stream)
    with patch.object(Path, "replace", side_effect=OSError(5, "failed")), pytest.raises(OutcomeUnknownError):
        target.ingest_snapshot(staged, {})
    with pytest.raises(StoreError):
        put(target, only=b"x")
    target.close()
    with opened(target.path) as store:
        assert (store.data_loss_reason, dict(store.scan_meta(""))) == (None, OWN)


def test_a_start_drops_the_tables_that_an_earlier_release_has_staged(target: SqliteStore) -> None:
    with target._database.step() as connection:
        connection.execute("CREATE TABLE staged_entries (key BLOB UNIQUE)")
    target.close()
    with opened(target.path) as store, pytest.raises(sqlite3.OperationalError, match="no such table"):
        store._database.writer.execute("SELECT * FROM staged_entries")


def test_a_snapshot_is_declined_only_if_all_recent_syncs_were_slow(
    target: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "SLOW_SYNC_S", 0.03)
    target._log.sync_durations_s.extend([0.12] * 8)
    with pytest.raises(StoreError, match="a sync takes 120 ms"):
        target.import_snapshot()
    target._log.sync_durations_s.append(0.001)
    target.import_snapshot()


def test_closing_the_source_ends_its_export(pair: Pair) -> None:
    exported = pair.store.export_snapshot()
    pair.store.close()
    with pytest.raises(StoreError, match="closed"):
        exported.poll_size()
