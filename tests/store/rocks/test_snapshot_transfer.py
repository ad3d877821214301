"""A database that ingests a snapshot equals its source, or is unchanged, whatever fails."""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import msgpack
import pytest

from kvgossip.errors import CommitRefusedError, EncodingError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.deadline import gc_deadline_of
from kvgossip.model.ids import Key, Kind, ReplicaId, make_key
from kvgossip.store.interface import HASH_MAX, Batch, RowChange
from kvgossip.store.memory import MemoryStore
from kvgossip.store.rocks import disk_space, snapshot_transfer
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.files import INCOMING, LOG_LIST, SYNCED
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.snapshot_transfer import RECENT_SYNCS, SLOW_SYNC_S
from kvgossip.store.rocks.store import RocksStore
from kvgossip.store.snapshot_stream import SnapshotImport
from tests.store.images import take_image

SEED = 7
ROW_COUNT = 900
BEFORE, AFTER = {"types": b"\1", "unindexed": b""}, {"clock": b"all", "unindexed": None}


def commit(store: RocksStore, numbers: range, meta: dict[str, bytes | None]) -> None:
    """Write plain values, values with a TTL and tombstones."""
    batch = Batch(meta=meta)
    for number in numbers:
        value = (Value(b"x" * 100), Value(b"y", expires_ms=1_000 + number), None)[number % 3]
        entry = LwwRegister(stamp=Stamp(number + 1 << 16), dot=Dot(ReplicaId(1), number + 1), value=value)
        key, data = make_key(Kind.KV, b"%d" % number), encode_entry(entry)
        digest = entry_digest(SEED, key, data)
        batch.changes.append(RowChange(key, key_hash(SEED, key), digest, data, None, gc_deadline_of(entry)))
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)


@pytest.fixture
def source(tmp_path: Path) -> Iterator[RocksStore]:
    with closing(RocksStore(tmp_path / "source", SEED)) as store:
        commit(store, range(ROW_COUNT), {"replica": b"source"})
        yield store


@pytest.fixture
def target(tmp_path: Path) -> Iterator[RocksStore]:
    with closing(RocksStore(tmp_path / "target", SEED)) as store:
        commit(store, range(0), {"replica": b"target"})
        yield store


def stream_of(store: RocksStore | MemoryStore) -> bytes:
    with closing(store.export_snapshot({"clock": b"all"})) as export:
        return b"".join(iter(lambda: export.read(1_000), b""))


def stage(store: RocksStore, stream: bytes) -> SnapshotImport:
    staged = store.import_snapshot()
    for start in range(0, len(stream), 1_000):
        staged.feed(stream[start : start + 1_000])
    return staged


def content_of(store: RocksStore) -> tuple[object, ...]:
    store.check_invariants()
    return (
        store.tree.root,
        store.tombstone_count,
        store.scan(Key(b""), None, rows_max=10_000, bytes_max=1 << 30),
        store.scan_hashes(0, HASH_MAX, rows_max=10_000),
        store.scan_gc_deadlines(1, HASH_MAX, rows_max=10_000),
    )


def test_the_copy_has_the_rows_and_indexes_but_keeps_its_identity(
    source: RocksStore, target: RocksStore, tmp_path: Path
) -> None:
    assert not target.scan_gc_deadlines(1, 1 << 40, rows_max=1)  # which caches that there are none
    target.ingest_snapshot(stage(target, stream_of(source)), before=BEFORE, after=AFTER)
    assert content_of(target) == content_of(source)
    assert dict(target.scan_meta("")) == {"replica": b"target", "types": b"\1", "clock": b"all"}
    assert not (tmp_path / "target" / INCOMING).exists()
    for store in (source, target):
        commit(store, range(ROW_COUNT, ROW_COUNT + 9), {})
    target.check_files()
    assert target.file_problem is None
    assert content_of(target) == content_of(source)


@pytest.mark.parametrize("is_older_release", [False, True])
def test_commits_after_an_ingestion_survive_without_the_sync_marker(
    source: RocksStore,
    target: RocksStore,
    tmp_path: Path,
    is_older_release: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Ingested files use sequence numbers, which the WAL skips."""
    if is_older_release:
        monkeypatch.setattr(Database, "flush", lambda database: None)
    target.ingest_snapshot(stage(target, stream_of(source)), before=BEFORE, after=AFTER)
    commit(target, range(ROW_COUNT, ROW_COUNT + 9), {})
    image = take_image(tmp_path / "target", tmp_path / "image")
    for name in (SYNCED, LOG_LIST):
        (image / name).unlink()
    with closing(RocksStore(image, SEED)) as store:
        assert (store.data_loss_reason, content_of(store)) == (None, content_of(target))


def test_later_commits_are_not_in_a_snapshot(source: RocksStore, target: RocksStore) -> None:
    expected, export = content_of(source), source.export_snapshot({})
    commit(source, range(ROW_COUNT, 2 * ROW_COUNT), {})
    target.ingest_snapshot(stage(target, export.read(1 << 30)), before={}, after={})
    assert content_of(target) == expected


def test_a_crash_at_any_step_leaves_all_rows_or_none(
    source: RocksStore, target: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    empty, staged, crashes = content_of(target), stage(target, stream_of(source)), list[Path]()

    def crash() -> None:
        crashes.append(shutil.copytree(tmp_path / "target", tmp_path / f"crash {len(crashes)}"))

    def then_crash(step: Callable[..., None]) -> Callable[..., None]:
        def run(*args: object) -> None:
            step(*args)
            crash()

        return run

    crash()
    with monkeypatch.context() as patch:
        patch.setattr(Database, "sync", then_crash(Database.sync))
        patch.setattr(Database, "ingest", then_crash(Database.ingest))
        target.ingest_snapshot(staged, before=BEFORE, after=AFTER)

    found = []
    for path in crashes:
        with closing(RocksStore(path, SEED)) as store:
            assert store.data_loss_reason is None
            assert not (path / INCOMING).exists()
            assert content_of(store) == (content_of(source) if store.tree.root.row_count else empty)
            found.append((store.tree.root.row_count, [name for name, _ in store.scan_meta("")]))
    unfinished = ["replica", "types", "unindexed"]
    assert found == [
        (0, ["replica"]),
        (0, unfinished),
        *[(ROW_COUNT, unfinished)] * 3,
        (ROW_COUNT, ["clock", "replica", "types"]),
    ]


@pytest.mark.parametrize("family", Family)
def test_a_failed_ingestion_is_rolled_back(
    source: RocksStore, target: RocksStore, tmp_path: Path, family: Family
) -> None:
    empty, staged = content_of(target), stage(target, stream_of(source))
    next(tmp_path.glob(f"target/{INCOMING}/{family}*")).unlink()
    with pytest.raises(CommitRefusedError, match="could not be ingested"):
        target.ingest_snapshot(staged, before=BEFORE, after=AFTER)
    assert sum(file.stat().st_size for file in tmp_path.glob("target/**/*.sst")) < 5_000
    with closing(RocksStore(shutil.copytree(tmp_path / "target", tmp_path / "crash"), SEED)) as restarted:
        assert restarted.data_loss_reason is None
        for store in (target, restarted):
            assert (content_of(store), dict(store.scan_meta(""))) == (empty, {"replica": b"target"})
            commit(store, range(ROW_COUNT), {})
            assert content_of(store) == content_of(source)


def fail_calls(monkeypatch: pytest.MonkeyPatch, method: str, numbers: range, reason: str) -> None:
    """Make some calls of a method of ``Database`` fail. They are numbered from 0."""
    original, calls = getattr(Database, method), count()

    def call(*args: object) -> None:
        if next(calls) in numbers:
            raise OSError(reason)
        original(*args)

    monkeypatch.setattr(Database, method, call)


def test_a_rollback_reopens_a_database_that_has_stopped(
    source: RocksStore, target: RocksStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    empty, staged = content_of(target), stage(target, stream_of(source))
    fail_calls(monkeypatch, "write", range(1, 3), "IO error: Too many open files")
    with pytest.raises(CommitRefusedError, match="Too many open files"):
        target.ingest_snapshot(staged, before=BEFORE, after=AFTER)
    assert content_of(target) == empty
    commit(target, range(ROW_COUNT), {})
    assert content_of(target) == content_of(source)


@pytest.mark.parametrize(("method", "numbers"), [("sync", range(1, 2)), ("write", range(1, 4))])
def test_a_store_that_cannot_roll_back_accepts_no_writes(
    source: RocksStore, target: RocksStore, monkeypatch: pytest.MonkeyPatch, method: str, numbers: range
) -> None:
    staged = stage(target, stream_of(source))
    fail_calls(monkeypatch, method, numbers, "IO error")
    with pytest.raises(OutcomeUnknownError):
        target.ingest_snapshot(staged, before=BEFORE, after=AFTER)
    with pytest.raises(CommitRefusedError, match="until it is restarted"):
        commit(target, range(1), {})


def test_a_disk_without_hard_links_is_rejected(
    target: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
    with pytest.raises(StoreError, match="hard link"):
        target.import_snapshot()
    assert not (tmp_path / "target" / INCOMING).exists()


def test_a_disk_is_rejected_only_if_all_its_recent_syncs_were_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s, durations_s = 0.0, iter([0.1, 0.1, 0.001, 5.0])

    def sync(database: Database) -> None:
        nonlocal now_s
        now_s += next(durations_s, 0.1)

    monkeypatch.setattr(snapshot_transfer, "SLOW_SYNC_S", SLOW_SYNC_S)  # which ``conftest.py`` has raised
    monkeypatch.setattr("kvgossip.store.rocks.store.time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(Database, "sync", sync)
    with closing(RocksStore(tmp_path, SEED)) as store:
        commit(store, range(0), {})
        with pytest.raises(StoreError, match="a sync takes 100 ms"):
            store.import_snapshot()
        for _ in range(RECENT_SYNCS):
            commit(store, range(0), {})
            store.import_snapshot()
        commit(store, range(0), {})
        with pytest.raises(StoreError, match="slow"):
            store.import_snapshot()


@pytest.mark.linux
def test_every_finished_file_is_read_back_into_the_page_cache(
    source: RocksStore, target: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ends: dict[int, int] = {}

    def advise(descriptor: int, offset: int, size: int, advice: int) -> None:
        file = os.fstat(descriptor)
        assert (offset, advice) == (ends.get(file.st_ino, 0), os.POSIX_FADV_WILLNEED)
        ends[file.st_ino] = min(offset + size, file.st_size)

    monkeypatch.setattr(os, "posix_fadvise", advise)
    monkeypatch.setattr(snapshot_transfer, "_PREFETCH_BYTES", 4_096)
    stage(target, stream_of(source))
    files = [file.stat() for file in (tmp_path / "target" / INCOMING).iterdir()]
    assert ends == {file.st_ino: file.st_size for file in files} != {}


@pytest.mark.parametrize("numbers", [range(900), range(0, 2_700, 3), range(1, 2_700, 3), range(2, 2_700, 3)])
def test_progress_follows_the_bytes_of_rows_and_indexes(
    target: RocksStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, numbers: range
) -> None:
    monkeypatch.setattr("kvgossip.store.snapshot_stream.GROUP_BYTES", 1_000)
    with closing(RocksStore(tmp_path / "source", SEED)) as source:
        commit(source, numbers, {})
        stream = stream_of(source)
    staged, previous = target.import_snapshot(), 0
    for start in range(0, len(stream), 1_000):
        assert previous <= staged.progress_count < len(numbers)
        previous = staged.progress_count
        assert previous / len(numbers) == pytest.approx(start / len(stream), abs=0.08)
        staged.feed(stream[start : start + 1_000])
    assert staged.progress_count == len(numbers)


@pytest.mark.parametrize("section", ["rows", "hashes", "deadlines", "tree"])
@pytest.mark.parametrize("damage", ["lost", "changed", "foreign"])
def test_a_damaged_record_is_refused(
    source: RocksStore, target: RocksStore, section: str, damage: str
) -> None:
    unpacker = msgpack.Unpacker()
    unpacker.feed(stream_of(source))
    items = list(unpacker)
    records = [item[1] for item in items if item[0] == section][-1]
    key, data = records.pop()
    if damage == "changed":
        records.append((key, bytes([data[0] ^ 1]) + data[1:]) if data else (key + b"x", data))
    elif damage == "foreign":
        records += [(key, data), (b"mreplica", b"source")]
    with pytest.raises((EncodingError, StoreError)):
        stage(target, b"".join(map(msgpack.packb, items)))
    assert not target.tree.root.row_count


def test_a_corrupt_file_at_the_source_is_refused(
    source: RocksStore, target: RocksStore, tmp_path: Path
) -> None:
    source.close()
    file = max((tmp_path / "source").glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(file.read_bytes())
    data[len(data) // 3] ^= 1
    file.write_bytes(data)
    with closing(RocksStore(tmp_path / "source", SEED)) as damaged, pytest.raises(EncodingError):
        stage(target, stream_of(damaged))


def test_another_seed_or_layout_is_refused(source: RocksStore, target: RocksStore) -> None:
    with pytest.raises(EncodingError, match="layout"):
        stage(target, stream_of(MemoryStore(SEED)))
    target.reseed(SEED + 1)
    with pytest.raises(EncodingError, match="seed"):
        stage(target, stream_of(source))


@pytest.mark.parametrize("percent", [0, 30, 100])
def test_a_full_disk_leaves_the_store_empty(
    source: RocksStore, target: RocksStore, monkeypatch: pytest.MonkeyPatch, percent: int
) -> None:
    stream = stream_of(source)
    cut = len(stream) * percent // 100
    staged = stage(target, stream[:cut])

    def finish() -> None:
        staged.feed(stream[cut:])
        target.ingest_snapshot(staged, before=BEFORE, after=AFTER)

    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 0)
    with pytest.raises(StoreFullError):
        finish()
    assert (target.tree.root.row_count, dict(target.scan_meta(""))) == (0, {"replica": b"target"})


def test_closing_the_source_ends_its_export(source: RocksStore, tmp_path: Path) -> None:
    export = source.export_snapshot({})
    export.read(1_000)
    source.close()
    with pytest.raises(StoreError, match="closed"):
        export.read(1_000)
    RocksStore(tmp_path / "source", SEED).close()  # no iterator keeps the directory locked
