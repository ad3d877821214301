"""Which directories a ``RocksStore`` accepts, and that it releases them on close."""

import subprocess
import sys
from pathlib import Path
from threading import Thread

import pytest
from rocksdict import Options, Rdict

from kvgossip.errors import CommitRefusedError, StoreError
from kvgossip.store.interface import HASH_MAX, Batch
from kvgossip.store.rocks.repair import repair_directory
from kvgossip.store.rocks.schema import FORMAT_KEY, Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, change, commit, key, put


def open_error_message(path: Path) -> str:
    with pytest.raises(StoreError) as caught:
        RocksStore(path, SEED)
    message = str(caught.value)
    assert "\n" not in message
    assert str(path) in message
    return message


def test_a_directory_is_made_with_its_parents(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "a" / "b", SEED)
    put(store, a=b"1")
    store.close()
    assert RocksStore(tmp_path / "a" / "b", SEED).get(key("a")) == b"1"


def test_directory_in_use_is_rejected(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    assert "in use" in open_error_message(tmp_path)
    script = (
        "import sys; from pathlib import Path; from kvgossip.store.rocks.store import RocksStore\n"
        "try: RocksStore(Path(sys.argv[1]), 7)\n"
        "except Exception as error: print(type(error).__name__, error)"
    )
    other = subprocess.run(
        [sys.executable, "-c", script, tmp_path], capture_output=True, text=True, check=True
    )
    assert other.stdout.startswith("StoreError"), other
    assert "in use by another process" in other.stdout
    put(store, b=b"2")
    store.check_invariants()


def test_close_frees_the_directory_whatever_was_read(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    batch = Batch([change(store, "b", b"2")])
    store.prepare(batch)
    store.write(batch)
    kept = [store.scan_meta(""), store.scan(key("a"), None, rows_max=1, bytes_max=1), store.tree]
    store.close()
    reopened = RocksStore(tmp_path, SEED)
    assert reopened.get(key("b")) == b"2"
    reopened.close()
    assert kept


def test_closed_store_rejects_reads_and_writes(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    store.close()
    store.close()
    with pytest.raises(StoreError, match="closed"):
        store.get(key("a"))
    with pytest.raises(StoreError, match="closed"):
        store.scan_hashes(0, HASH_MAX, rows_max=1)
    with pytest.raises(CommitRefusedError, match="closed"):
        store.write(Batch())


def test_directory_with_foreign_files_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "thesis.tex").write_text("precious")
    assert "thesis.tex" in open_error_message(tmp_path)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["thesis.tex"]


def test_file_is_rejected_as_a_data_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    open_error_message(tmp_path / "file")
    open_error_message(tmp_path / "file" / "below")


def test_unsupported_format_is_rejected_with_a_remedy(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    store._database._families[Family.META][FORMAT_KEY] = b"1"
    store.close()
    message = open_error_message(tmp_path)
    assert "disk format 1, but this version reads only 2 to 7: run the version that wrote it" in message


def test_garbage_instead_of_a_database_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "CURRENT").write_text("hello")
    assert "damaged" in open_error_message(tmp_path)


def test_interrupted_first_start_is_retried(tmp_path: Path) -> None:
    RocksStore(tmp_path / "new", SEED).close()
    (tmp_path / "new" / "CURRENT").unlink()
    store = RocksStore(tmp_path / "new", SEED)
    put(store, a=b"1")
    store.check_invariants()


@pytest.mark.long
def test_a_batch_written_by_another_thread_is_read_by_this_one(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    for i in range(50):
        batch = Batch([change(store, f"{n}", b"%d" % i) for n in range(20)])
        store.prepare(batch)
        writer = Thread(target=store.write, args=(batch,))
        writer.start()
        while writer.is_alive():
            data = {row.data for row in store.scan(key("0"), None, rows_max=99, bytes_max=9_999)}
            assert data == ({b"%d" % (i - 1)} if i else set())
            assert len(store.scan_hashes(0, HASH_MAX, rows_max=99)) == (20 if i else 0)
            assert store.get(key("7")) == (b"%d" % (i - 1) if i else None)
        writer.join()
        store.publish(batch)
        assert store.get(key("7")) == b"%d" % i
    store.check_invariants()


def test_an_empty_batch_is_a_commit(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    commit(store, Batch())
    store.check_invariants()


STRAY = ("core.4711", "NOTE.txt", "kern.log", "data.sst", ".snapshot/a", "lost+found/b", "backup/000001.log")


def create_stray_files(directory: Path, names: tuple[str, ...]) -> dict[str, bytes]:
    """Make files that are not the database's. ``kern.log`` looks like a damaged log of RocksDB."""
    for name in names:
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_bytes(bytes(100_000))
    return {name: bytes(100_000) for name in names}


@pytest.mark.long
def test_stray_files_are_ignored_and_preserved(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    store.close()
    stray = create_stray_files(tmp_path, STRAY)
    store = RocksStore(tmp_path, SEED)
    assert (store.get(key("a")), store.data_loss_reason) == (b"1", None)
    store.close()
    for _ in range(2):  # the second repair deletes what the first has set aside
        assert repair_directory(tmp_path).kept_count == 1
    assert {name: (tmp_path / name).read_bytes() for name in STRAY} == stray


@pytest.mark.parametrize("name", ["lost+found/a", ".snapshot/a", "core.4711", "NOTE.txt"])
def test_volume_with_only_stray_files_counts_as_empty(tmp_path: Path, name: str) -> None:
    create_stray_files(tmp_path, (name,))
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    store.close()
    assert (tmp_path / name).exists()


@pytest.mark.sampled(5)
@pytest.mark.parametrize("families", [(), ("x",), ("meta",), ("entries", "hashes", "meta")], ids=str)
@pytest.mark.parametrize("has_rows", [True, False])
@pytest.mark.parametrize("raw_mode", [True, False])
def test_the_database_of_another_program_is_left_as_it_was(
    tmp_path: Path, families: tuple[str, ...], has_rows: bool, raw_mode: bool
) -> None:
    foreign = Rdict(str(tmp_path), Options(raw_mode=raw_mode))
    opened = [foreign.create_column_family(name, Options(raw_mode=raw_mode)) for name in families]
    for rdict in (*opened, foreign):
        if has_rows:
            rdict[b"a"] = b"b"
        rdict.close()
    before = {path.name: (path.stat().st_mtime_ns, path.read_bytes()) for path in tmp_path.iterdir()}
    assert "another program" in open_error_message(tmp_path)
    with pytest.raises(StoreError, match="another program"):
        repair_directory(tmp_path)
    after = {path.name: (path.stat().st_mtime_ns, path.read_bytes()) for path in tmp_path.iterdir()}
    assert after == before


@pytest.mark.parametrize("families", [(), ("hashes",), ("hashes", "entries")], ids=str)
def test_first_start_interrupted_while_creating_families_is_retried(
    tmp_path: Path, families: tuple[str, ...]
) -> None:
    """RocksDB records its options when all families are made."""
    started = Rdict(str(tmp_path), Options(raw_mode=True))
    for name in families:
        started.create_column_family(name, Options(raw_mode=True)).close()
    started.close()
    for options in tmp_path.glob("OPTIONS-*"):
        options.unlink()
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    store.check_invariants()
    store.close()
