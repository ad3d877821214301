"""A store opens on a disk without free blocks or inodes, and its auxiliary files stay within the reserve."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from shutil import rmtree

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.store.rocks import database, directory, disk_space
from kvgossip.store.rocks.database import CACHE_BYTES, open_for_reading
from kvgossip.store.rocks.files import ROCKSDICT_CONFIG, current_manifest, log_files
from kvgossip.store.rocks.markers import GAP_NOTE, write_data_loss
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.faults.conftest import cannot_run, need
from tests.store.images import take_image
from tests.store.rows import SEED, key, put, value

ROW = value(b"1")


@pytest.fixture
def image(tmp_path: Path) -> Path:
    """A crash image with the row "a" in an SST file, and "b" in the WAL."""
    with closing(RocksStore(tmp_path / "live", SEED)) as store:
        put(store, a=ROW)
        store.compact()
        put(store, b=ROW)
        return take_image(tmp_path / "live", tmp_path / "image")


def check_reads(path: Path) -> None:
    with closing(open_for_reading(path, CACHE_BYTES)) as opened:
        assert opened.get_many([key("a"), key("b")]) == [ROW, ROW]
        assert opened.get(Family.ENTRIES, key("c")) is None


def test_a_read_only_open_writes_nothing_to_the_directory(
    image: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (scratch := tmp_path / "scratch").mkdir()
    monkeypatch.setattr(directory, "SCRATCH_PARENTS", (str(tmp_path / "missing"), str(scratch)))
    monkeypatch.chdir(tmp_path)
    (image / ROCKSDICT_CONFIG).write_bytes(b"")  # as a failed open for writing leaves it
    before = {file: file.read_bytes() for file in image.iterdir()}
    check_reads(image.relative_to(tmp_path))
    assert {file: file.read_bytes() for file in image.iterdir()} == before
    assert not any(scratch.iterdir())


def test_a_read_only_open_needs_no_temporary_directory(image: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "SCRATCH_PARENTS", ())
    check_reads(image)
    config = image / ROCKSDICT_CONFIG
    assert (config.is_symlink(), config.read_bytes()) == (False, b"")
    with closing(RocksStore(image, SEED)) as store:
        put(store, c=ROW)


def test_a_gap_in_the_wal_does_not_prevent_reads_on_a_full_disk(
    image: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_data_loss(image, f"a file is missing{GAP_NOTE}")
    with monkeypatch.context() as patch:
        patch.setattr(disk_space, "free_bytes", lambda path: 0)
        with closing(RocksStore(image, SEED)) as store:
            assert (store.is_read_only, store.get(key("b"))) == (True, ROW)
    with closing(RocksStore(image, SEED)) as store:
        assert store.data_loss_reason is not None
        store.check_invariants()


def test_the_manifest_is_replaced_when_it_is_large(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    size_max, name = 8_000, "k" * 1_000
    monkeypatch.setattr(database, "MANIFEST_BYTES_MAX", size_max)
    monkeypatch.setattr(database, "QUICK_SYNC_S", inf)
    path, manifests = tmp_path / "live", set()
    with closing(RocksStore(path, SEED)) as store:
        for number in range(6):
            put(store, **{name: value(b"%d" % number)})
            store.compact()
            store.check_files()
            assert store.file_problem is None
            manifests.add(current_manifest(path))
        put(store, a=ROW)
        crashed = take_image(path, tmp_path / "crashed")
    assert len(manifests) > 1
    assert current_manifest(path).stat().st_size < 3 * size_max
    with closing(RocksStore(crashed, SEED)) as store:
        assert (store.data_loss_reason, store.get(key("a"))) == (None, ROW)


def test_a_close_that_replaces_the_manifest_is_clean(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "MANIFEST_BYTES_MAX", 1)
    monkeypatch.setattr(database, "QUICK_SYNC_S", inf)
    with closing(RocksStore(tmp_path, SEED)) as store:
        put(store, a=ROW)
    for log in log_files(tmp_path):
        log.unlink()
    with closing(RocksStore(tmp_path, SEED)) as store:
        assert (store.data_loss_reason, store.get(key("a"))) == (None, ROW)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    need("mount", root=True)
    (path := tmp_path / "disk").mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=16m,nr_inodes=100", "tmpfs", str(path)]
    if subprocess.run(mount, capture_output=True).returncode:
        cannot_run("this machine does not let root mount a tmpfs")
    yield path
    subprocess.run(["umount", "-l", str(path)], check=True)


@pytest.mark.long
@pytest.mark.linux
@pytest.mark.every_case
@pytest.mark.parametrize("has_scratch", [True, False])
@pytest.mark.parametrize("resource", ["blocks", "inodes"])
def test_a_store_opens_however_little_is_left(
    image: Path, disk: Path, resource: str, has_scratch: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each amount lets the open for writing fail at a different file."""
    if not has_scratch:
        monkeypatch.setattr(directory, "SCRATCH_PARENTS", ())
    for left in (0, 1, 2, 3, 4, 5, 6, 8, 12, 20, 32, 48, 64, 96):
        path = take_image(image, disk / "data")
        (path / ROCKSDICT_CONFIG).write_bytes(b"")
        if resource == "blocks":
            (disk / "filler").write_bytes(bytes((os.statvfs(disk).f_bavail - left) * 4_096))
        else:
            for number in range(os.statvfs(disk).f_favail - left):
                (disk / f"filler{number}").touch()
        for _ in range(2):
            with closing(RocksStore(path, SEED)) as store:
                assert (store.data_loss_reason, store.get(key("a")), store.get(key("b"))) == (None, ROW, ROW)
                with suppress(StoreFullError):
                    put(store, c=ROW)
        with closing(RocksStore(path, SEED)) as store:
            for filler in disk.glob("filler*"):
                filler.unlink()
            put(store, d=ROW)
            store.check_invariants()
        rmtree(path)
