"""A snapshot fills an empty store completely or not at all."""

from collections.abc import Iterator
from pathlib import Path
from threading import Event, current_thread
from unittest.mock import patch

import msgpack
import pytest

from kvgossip.errors import EncodingError, StoreError, StoreFullError
from kvgossip.store.interface import Batch
from kvgossip.store.sqlite import space, tables, transfer
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.images import take_image
from tests.store.rows import commit, put
from tests.store.sqlite.model import MANY, Pair, everything, opened


@pytest.fixture
def stream(pair: Pair) -> bytes:
    """Comes from the tables and the overlay, and lacks the commit after its start."""
    pair.commit(20)
    pair.store.fold()
    pair.commit(5)
    commit(pair.model, Batch(meta=dict.fromkeys("0123")))
    export = pair.store.export_snapshot({})
    put(pair.store, later=b"x")
    pair.store.fold()
    data = export.read(MANY)
    export.close()
    assert not pair.store._database.snapshots
    return data


@pytest.fixture
def target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqliteStore]:
    monkeypatch.setattr(transfer, "PART_BYTES", 10_000)
    monkeypatch.setattr(transfer, "SLOW_SYNC_S", 1e9)
    monkeypatch.setattr(transfer, "CLEANUP_WAIT_S", None)
    with opened(tmp_path / "target") as store:
        yield store


def test_a_snapshot_is_declined_only_if_all_recent_syncs_were_slow(
    target: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "SLOW_SYNC_S", 0.03)
    target._log.sync_durations_s.extend([0.12] * 8)
    with pytest.raises(StoreError, match="a sync takes 120 ms"):
        target.import_snapshot()
    target._log.sync_durations_s.append(0.001)
    assert not target.import_snapshot().is_discarded


def ingest(target: SqliteStore, stream: bytes) -> None:
    staged = target.import_snapshot()
    staged.feed(stream)
    target.ingest_snapshot(staged, before={}, after={})


def unpack(stream: bytes) -> list[list]:
    unpacker = msgpack.Unpacker()
    unpacker.feed(stream)
    return [*unpacker]


def test_the_copy_equals_its_source_and_takes_commits(pair: Pair, stream: bytes, target: SqliteStore) -> None:
    ingest(target, stream)
    pair.store.close()
    pair.store = target
    pair.check()
    pair.commit(3)
    target.fold()
    pair.check()


def test_the_stream_has_the_layout_of_earlier_releases(stream: bytes) -> None:
    header, *groups = unpack(stream)
    assert (header[0], header[4]) == ("rocksdb-1", b"7")
    assert [*dict(groups)] == ["rows", "hashes", "deadlines", "tree", "end"]


def test_a_kill_before_the_ingestion_leaves_no_rows(
    pair: Pair, stream: bytes, target: SqliteStore, tmp_path: Path
) -> None:
    staged, counts = target.import_snapshot(), []
    for start in range(0, len(stream), 5_000):
        staged.feed(stream[start : start + 5_000])
        counts.append(staged.progress_count)
    assert counts == sorted(counts)
    assert counts[-2] < counts[-1] == pair.model.tree.root.row_count
    with opened(take_image(target.path, tmp_path / "killed")) as store:
        assert (store.tree.root.row_count, everything(store)[0]) == (0, [])
        assert store.compact().disk_bytes < 60_000
        ingest(store, stream)
        assert everything(store) == everything(pair.model)


@pytest.mark.parametrize("section", ["rows", "hashes", "deadlines", "tree"])
@pytest.mark.parametrize("damage", ["dropped", "repeated", "changed"])
def test_a_damaged_stream_is_refused(
    pair: Pair, stream: bytes, target: SqliteStore, section: str, damage: str
) -> None:
    items = unpack(stream)
    records = next(item[1] for item in items if item[0] == section)
    if damage == "changed":
        records[-1] = [records[-1][0] + b"x", b""] if section == "deadlines" else [records[-1][0], b"x" * 24]
    else:
        records[-1:] = records[-1:] * (0 if damage == "dropped" else 2)
    staged = target.import_snapshot()
    with pytest.raises(EncodingError):
        staged.feed(b"".join(map(msgpack.packb, items)))
    staged.discard()
    ingest(target, stream)
    assert everything(target) == everything(pair.model)


def test_a_full_disk_leaves_the_store_empty(stream: bytes, target: SqliteStore) -> None:
    with patch.object(space, "free_bytes", return_value=0), pytest.raises(StoreFullError):
        ingest(target, stream)
    staged = target.import_snapshot()
    staged.feed(stream)
    with patch.object(tables, "write_meta", side_effect=OSError(28, "full")), pytest.raises(StoreFullError):
        target.ingest_snapshot(staged, before={"a": b"1"}, after={})
    put(target, only=b"x")
    target.fold()
    assert (target.tree.root.row_count, target.get_meta("a")) == (1, None)
    target.check_invariants()


def test_a_disk_is_rejected_only_if_all_its_recent_syncs_were_slow(target: SqliteStore) -> None:
    target._log.sync_durations_s.append(2e9)
    with pytest.raises(StoreError, match="is slow"):
        target.import_snapshot()
    put(target)
    target.import_snapshot()


def test_closing_the_source_ends_its_export(pair: Pair) -> None:
    export = pair.store.export_snapshot({})
    pair.store.close()
    with pytest.raises(StoreError, match="closed"):
        export.read(1)


def test_a_running_cleanup_blocks_neither_writes_nor_the_next_import(
    stream: bytes, target: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    staged = target.import_snapshot()
    staged.feed(stream)
    is_paused, may_resume, step = Event(), Event(), target._database.step

    def paused_step() -> object:
        if current_thread().name == "store-discard":
            is_paused.set()
            may_resume.wait()
        return step()

    monkeypatch.setattr(target._database, "step", paused_step)
    staged.discard()
    try:
        is_paused.wait()
        assert target._database.write_lock.acquire(blocking=False)
        target._database.write_lock.release()
        with patch.object(transfer, "CLEANUP_WAIT_S", 0), pytest.raises(StoreError, match="still removing"):
            target.import_snapshot()
        transfer.remove_staged(target._database)  # as a compaction may, before the cleanup continues
    finally:
        may_resume.set()
    ingest(target, stream)
    target.check_invariants()
