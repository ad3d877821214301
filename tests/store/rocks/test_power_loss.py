"""A store opens with every acknowledged batch, whatever its unsynced bytes hold. Real losses are reported."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from faulthandler import cancel_dump_traceback_later, dump_traceback_later
from pathlib import Path
from random import Random
from shutil import copy, copytree

import pytest

from kvgossip.errors import DamagedError, StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import database
from kvgossip.store.rocks.database import Database
from kvgossip.store.rocks.files import CLOSED, LOG_LIST, LOST_LOG, ROCKSDICT_CONFIG, SYNCED, current_manifest
from kvgossip.store.rocks.log_format import BLOCK_BYTES, read_records
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import damaged, log_of, set_synced_size
from tests.store.rows import SEED, change, commit, key, put, value
from tests.waiting import until

PAGE_BYTES = 4_096
HANG_S = 300
UNSYNCED_FILES = (SYNCED, LOG_LIST, CLOSED, ROCKSDICT_CONFIG, "LOG", "MANIFEST-999999", "999998.sst")


@dataclass(frozen=True)
class History:
    """Crash images of one database, whose rows have been overwritten since its first WAL."""

    rows: dict[Key, bytes]
    written: Path
    """All ``rows`` are acknowledged, and some are only in the WAL."""
    flushed: Path
    """A flush later, with an empty WAL."""
    torn_record: bytes
    """A batch of several blocks, as it would continue the WAL of ``written``."""
    old_log: bytes
    old_manifest: bytes
    foreign: Path
    """Another database with a longer WAL."""


@pytest.fixture(autouse=True)
def exit_on_hang() -> Iterator[None]:
    """RocksDB would hang with the GIL held, where no Python code can interrupt it."""
    dump_traceback_later(HANG_S, exit=True, file=sys.__stderr__)
    yield
    cancel_dump_traceback_later()


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> History:
    root, rng = tmp_path_factory.mktemp("history"), Random(0)
    live = root / "live"

    def overwrite(store: RocksStore, count: int, size: int) -> None:
        for number in range(count):
            put(store, **{f"{number % 8}": value(rng.randbytes(size))})

    with closing(RocksStore(root / "other", SEED)) as store:
        overwrite(store, 1, 100)
    with closing(RocksStore(root / "other", SEED)) as store:
        overwrite(store, 16, 9_000)
        foreign = take_image(root / "other", root / "foreign")
    with closing(RocksStore(live, SEED)) as store:
        overwrite(store, 16, 7_000)
        old_log, old_manifest = log_of(live).read_bytes(), current_manifest(live).read_bytes()
    with closing(RocksStore(live, SEED)) as store:
        overwrite(store, 6, 6_000)
        rows, written = rows_of(store), take_image(live, root / "written")
        put(store, **{f"torn{number}": value(rng.randbytes(300)) for number in range(250)})
        torn_record = log_of(live).read_bytes()[log_of(written).stat().st_size :]
    with closing(RocksStore(copytree(written, root / "copy"), SEED)) as store:  # which flushes the WAL
        store.compact()
        flushed = take_image(root / "copy", root / "flushed")
    return History(rows, written, flushed, torn_record, old_log, old_manifest, foreign)


def rows_of(store: RocksStore) -> dict[Key, bytes]:
    return {row.key: row.data for row in store.scan(Key(b""), None, rows_max=999, bytes_max=1 << 30)}


def append(file: Path, data: bytes) -> None:
    with file.open("ab") as opened:
        opened.write(data)


def make_tail(rng: Random, offset: int, *, written: bytes, stale: bytes) -> bytes:
    """Return up to four blocks in which runs of pages are intact, zeroed, random or stale."""
    tail = bytearray()
    size = rng.randrange(1, 4 * BLOCK_BYTES)
    while len(tail) < size:
        position = offset + len(tail)
        length = rng.choice((PAGE_BYTES, BLOCK_BYTES))
        length -= position % length
        stale_block = BLOCK_BYTES * rng.randrange(len(stale) // BLOCK_BYTES + 1)
        garbage = bytearray(rng.randbytes(length))
        if length > 6:
            garbage[5:7] = rng.randrange(256) >> rng.choice((0, 8)), rng.randrange(12)  # a plausible header
        intact = written[len(tail) :]
        sources = (intact, intact, b"", garbage, stale[stale_block + position % BLOCK_BYTES :], stale)
        tail += rng.choice(sources)[:length].ljust(length, b"\0")
    return bytes(tail[:size])


def check_intact(image: Path, history: History) -> None:
    with closing(RocksStore(image, SEED)) as store:
        assert store.data_loss_reason is None
        rows = {name: data for name, data in rows_of(store).items() if not name.startswith(key("torn"))}
        assert rows == history.rows
        store.check_invariants()
        put(store, new=value(b"1"))
        crashed = take_image(image, image.with_name(f"{image.name}-again"))
    with closing(RocksStore(crashed, SEED)) as store:
        assert (store.data_loss_reason, store.get(key("new"))) == (None, value(b"1"))


def lose_power(history: History, image: Path, rng: Random) -> None:
    is_flushed = rng.random() < 0.3
    copytree(history.flushed if is_flushed else history.written, image)
    log, manifest = log_of(image), current_manifest(image)
    written = b"" if is_flushed else history.torn_record
    append(log, make_tail(rng, log.stat().st_size, written=written, stale=history.old_log))
    if rng.random() < 0.7:
        append(manifest, make_tail(rng, manifest.stat().st_size, written=b"", stale=history.old_manifest))
    for name in UNSYNCED_FILES:
        if rng.random() < 0.5:
            size = rng.choice((0, 7, 16, 32, 48, PAGE_BYTES))
            foreign = (history.foreign / SYNCED).read_bytes()
            contents = (bytes(size), rng.randbytes(size), history.old_log[:size], foreign)
            (image / name).write_bytes(rng.choice(contents))


@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(60))
def test_unsynced_bytes_cause_no_loss(history: History, tmp_path: Path, seed: int) -> None:
    lose_power(history, tmp_path / "image", Random(seed))
    check_intact(tmp_path / "image", history)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(20))
def test_damage_to_synced_batches_is_reported_despite_an_unsynced_tail(
    history: History, tmp_path: Path, seed: int
) -> None:
    image, rng = copytree(history.written, tmp_path / "image"), Random(seed)
    log = log_of(image)
    size = log.stat().st_size
    has_marker = rng.random() < 0.5
    if not has_marker:  # only a later batch can then show the loss
        (image / SYNCED).write_bytes(rng.randbytes(32))
    begin = rng.randrange(size - (100 if has_marker else 7_000))
    damaged(image, lambda data: data.__setitem__(slice(begin, begin + 50), rng.randbytes(50)))
    append(log, make_tail(rng, size, written=b"", stale=history.old_log))
    with closing(RocksStore(image, SEED)) as store:
        assert store.data_loss_reason is not None
        store.check_invariants()


def test_recycled_record_type_in_a_later_block_does_not_hang(history: History, tmp_path: Path) -> None:
    def add_garbage(log: bytearray) -> None:
        next_block = (len(log) // BLOCK_BYTES + 1) * BLOCK_BYTES
        log += Random(1).randbytes(70_000)
        log[next_block + 6] = 7

    check_intact(damaged(copytree(history.written, tmp_path / "image"), add_garbage), history)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_stale_batches_are_not_replayed(history: History, tmp_path: Path, is_flushed: bool) -> None:
    image = copytree(history.flushed if is_flushed else history.written, tmp_path / "image")
    append(log_of(image), history.old_log[: 20_000 if not is_flushed else None])
    check_intact(image, history)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_stale_batches_of_another_database_are_not_replayed(
    history: History, tmp_path: Path, is_flushed: bool
) -> None:
    with closing(RocksStore(tmp_path / "other", SEED)) as store:
        put(store, **{f"{number}": value(b"1") for number in range(500)})
        store.compact()
        put(store, foreign=value(b"1"))
        stale = log_of(tmp_path / "other").read_bytes()
    image = copytree(history.flushed if is_flushed else history.written, tmp_path / "image")
    append(log_of(image), stale)
    check_intact(image, history)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_acknowledged_batches_are_never_taken_for_stale_ones(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the marker files, only the sequence numbers vouch for a batch."""
    monkeypatch.setattr(database, "MANIFEST_BYTES_MAX", 2_000)
    monkeypatch.setattr(database, "MEMTABLE_BYTES_MAX", 64 << 10)
    rng, path, digest_seed = Random(seed), tmp_path / "0", SEED
    store = RocksStore(path, digest_seed)
    for step in range(1, 13):
        for action in rng.choices(("write", "write", "write", "flush", "compact", "rehash", "empty"), k=4):
            if action == "write":
                data = value(rng.randbytes(rng.choice((10, 40_000))))
                commit(store, Batch([change(store, f"{rng.randrange(9)}", data, digest_seed=digest_seed)]))
            elif action == "flush":
                store._database._families[rng.choice(list(Family))].flush()
            elif action == "compact":
                store.compact()
            elif action == "rehash":
                store.reseed(digest_seed := digest_seed + 1)
            else:
                commit(store, Batch())
        store._database._rdict.cancel_all_background(True)  # so that the files hold still
        expected = rows_of(store), store._database.sequence
        path = take_image(path, tmp_path / f"{step}")
        store.close()
        for name in (SYNCED, LOG_LIST):
            (path / name).unlink(missing_ok=True)
        store = RocksStore(path, digest_seed)
        assert store.data_loss_reason is None
        assert (rows_of(store), store._database.sequence) == expected
    store.close()


@pytest.mark.parametrize("kind", ["random", "foreign"])
def test_garbage_in_the_sync_marker_is_no_loss(history: History, tmp_path: Path, kind: str) -> None:
    image = copytree(history.written, tmp_path / "image")
    foreign = (history.foreign / SYNCED).read_bytes()
    assert log_of(history.foreign).name == log_of(image).name
    (image / SYNCED).write_bytes(foreign if kind == "foreign" else Random(1).randbytes(16))
    check_intact(image, history)


def test_garbage_in_the_loss_marker_still_reports_the_loss(history: History, tmp_path: Path) -> None:
    image = copytree(history.written, tmp_path / "image")
    (image / LOST_LOG).write_bytes(b"\xff\0" * 20)
    with closing(RocksStore(image, SEED)) as store:
        assert str(store.data_loss_reason).startswith("unknown damage")
        assert rows_of(store) == history.rows


@pytest.mark.parametrize("is_first_run", [False, True])
@pytest.mark.parametrize("is_synced", [False, True])
def test_garbled_flush_is_repeated_unless_its_wal_is_gone(
    tmp_path: Path, is_synced: bool, is_first_run: bool
) -> None:
    live = tmp_path / "live"
    if not is_first_run:
        RocksStore(live, SEED).close()
    with closing(RocksStore(live, SEED)) as store:
        put(store, a=value(b"1"))
        before = take_image(live, tmp_path / "before")
        store._database.flush()
    image = copytree(live, tmp_path / "image")
    (image / log_of(before).name).unlink(missing_ok=True)
    if not is_synced:  # so RocksDB has deleted nothing yet
        for file in (log_of(before), *before.glob("*.sst")):
            copy(file, image)
    manifest, intact = current_manifest(image), current_manifest(before).read_bytes()
    garbled = intact + Random(1).randbytes(manifest.stat().st_size - len(intact))
    manifest.write_bytes(garbled)
    if is_synced:
        with pytest.raises(DamagedError):
            RocksStore(image, SEED)
        assert manifest.read_bytes() == garbled
    else:
        with closing(RocksStore(image, SEED)) as store:
            assert (store.data_loss_reason, store.get(key("a"))) == (None, value(b"1"))
            store.check_invariants()


def test_stale_edits_of_an_older_database_are_removed(history: History, tmp_path: Path) -> None:
    """Their file numbers are higher than any of this one."""
    with closing(RocksStore(tmp_path / "live", SEED)) as store:
        put(store, a=value(b"1"))
        image = take_image(tmp_path / "live", tmp_path / "image")
    append(current_manifest(image), b"\xff" * 9 + current_manifest(history.flushed).read_bytes())
    with closing(RocksStore(image, SEED)) as store:
        assert (store.data_loss_reason, store.get(key("a"))) == (None, value(b"1"))


def test_bit_flip_in_a_synced_edit_is_reported_even_if_no_file_is_missing(tmp_path: Path) -> None:
    with closing(RocksStore(tmp_path / "live", SEED)):
        image = take_image(tmp_path / "live", tmp_path / "image")
    manifest = current_manifest(image)
    data = bytearray(manifest.read_bytes())
    data[list(read_records(manifest, verify_from=0))[-3].end - 1] ^= 1
    manifest.write_bytes(data)
    with pytest.raises(DamagedError):
        RocksStore(image, SEED)


def test_damage_to_the_creation_of_a_column_family_is_not_taken_for_a_tail(tmp_path: Path) -> None:
    with closing(RocksStore(tmp_path / "live", SEED)):
        image = take_image(tmp_path / "live", tmp_path / "image")
    manifest = current_manifest(image)
    last_creation = manifest.read_bytes().rindex(Family.META.encode())
    garbled = manifest.read_bytes()[:last_creation] + Random(1).randbytes(200)
    manifest.write_bytes(garbled)
    with pytest.raises(DamagedError):
        RocksStore(image, SEED)
    assert manifest.read_bytes() == garbled


@pytest.mark.parametrize("edit_index", [-1, -2])
def test_damage_within_a_synced_atomic_flush_is_reported_and_keeps_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, edit_index: int
) -> None:
    """RocksDB ignores all edits of an incomplete group, and deletes the SST files that they have added."""
    monkeypatch.setattr(database, "MEMTABLE_BYTES_MAX", 64 << 10)
    live = tmp_path / "live"
    with closing(RocksStore(live, SEED)) as store:
        first_log = log_of(live)
        put(store, large=value(Random(1).randbytes(200_000)))
        put(store, small=value(b"1"))  # which finds the memtables full
        until(lambda: not first_log.exists())
        image = take_image(live, tmp_path / "image")
    manifest, tables = current_manifest(image), set(image.glob("*.sst"))
    data = bytearray(manifest.read_bytes())
    data[list(read_records(manifest, verify_from=0))[edit_index].end - 1] ^= 1
    manifest.write_bytes(data)
    with pytest.raises(DamagedError):
        RocksStore(image, SEED)
    assert set(image.glob("*.sst")) == tables


@pytest.mark.long
def test_no_damage_to_the_manifest_loses_rows_silently(history: History, tmp_path: Path) -> None:
    intact = current_manifest(history.flushed).read_bytes()
    reported_count = 0
    for position in range(0, len(intact), 47):
        image = copytree(history.flushed, tmp_path / f"{position}")
        current_manifest(image).write_bytes(intact[:position] + Random(position).randbytes(BLOCK_BYTES))
        try:
            store = RocksStore(image, SEED)
        except DamagedError:
            reported_count += 1
            continue
        with closing(store):
            assert store.data_loss_reason is not None or rows_of(store) == history.rows
    assert reported_count


def test_an_index_rebuild_leaves_at_most_one_unsynced_batch_in_the_wal(
    history: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second one would look like proof that the first had been synced."""
    calls: list[str] = []
    write, flush = Database.write, Database.flush
    monkeypatch.setattr(Database, "write", lambda *arguments: calls.append("write") or write(*arguments))
    monkeypatch.setattr(Database, "flush", lambda database: calls.append("flush") or flush(database))
    image = copytree(history.written, tmp_path / "image")
    with closing(RocksStore(image, SEED + 1)):
        assert calls == ["write", "flush", "write"]
        crashed = take_image(image, tmp_path / "crashed")
    set_synced_size(crashed, None)
    with closing(RocksStore(crashed, SEED + 1)) as store:
        assert (store.data_loss_reason, rows_of(store)) == (None, history.rows)
        store.check_invariants()


@pytest.mark.parametrize("is_same_process", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_second_store_truncates_nothing_of_a_running_one(tmp_path: Path, is_same_process: bool) -> None:
    with closing(RocksStore(tmp_path, SEED)):
        files = log_of(tmp_path), current_manifest(tmp_path)
        sizes = [file.stat().st_size for file in files]
        for file in files:
            append(file, b"\1\2\3")  # the start of a record that is being written
        if is_same_process:
            with pytest.raises(StoreError, match="in use"):
                RocksStore(tmp_path, SEED)
        else:
            script = f"from {RocksStore.__module__} import Path, RocksStore; RocksStore(Path.cwd(), 7)"
            other = subprocess.run([sys.executable, "-c", script], capture_output=True, cwd=tmp_path)
            assert b"in use" in other.stderr
        for file, size in zip(files, sizes, strict=True):
            assert file.stat().st_size == size + 3
            os.truncate(file, size)
