"""What root does in a data directory leaves it usable for the node's user."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from kvgossip.errors import StoreError
from kvgossip.store.rocks.repair import repair_directory, restore_directory
from kvgossip.store.rocks.store import RocksStore
from tests.faults.conftest import need
from tests.store.rows import SEED, put, value

pytestmark = pytest.mark.long

SERVICE, ROOT = (4_321, 4_322), (0, 0)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The directory of a stopped node that runs as ``SERVICE``."""
    need(root=True)
    path = tmp_path / "data"
    write(path)
    for file in (path, *path.iterdir()):
        os.chown(file, *SERVICE)
    return path


def write(path: Path) -> None:
    with closing(RocksStore(path, SEED)) as store:
        put(store, a=value(os.urandom(8)))


def owners(*files: Path) -> set[tuple[int, int]]:
    return {(file.stat().st_uid, file.stat().st_gid) for file in files}


def repair_unreadable(path: Path) -> None:
    next(path.glob("MANIFEST-*")).write_bytes(b"damaged" * 100)
    assert repair_directory(path).discard_reason is not None


def repair_in_use(path: Path) -> None:
    with closing(RocksStore(path, SEED)):
        with pytest.raises(StoreError, match="in use"):
            repair_directory(path)
        assert owners(*path.iterdir()) == {SERVICE}


@pytest.mark.parametrize("action", [write, repair_directory, repair_unreadable, repair_in_use])
@pytest.mark.parametrize("directory_owner", [SERVICE, ROOT])
def test_files_keep_the_owner_of_the_database(
    data: Path, action: Callable[[Path], object], directory_owner: tuple[int, int]
) -> None:
    os.chown(data, *directory_owner)
    action(data)
    assert owners(*data.rglob("*")) == {SERVICE}
    assert owners(data) == {directory_owner}


def test_repair_cures_files_that_root_left_earlier(data: Path) -> None:
    for file in data.iterdir():
        os.chown(file, *ROOT)
    repair_directory(data)
    assert owners(*data.rglob("*")) == {SERVICE}


@pytest.mark.parametrize("name", [".", "new/data"])
@pytest.mark.parametrize("owner", [SERVICE, ROOT])
def test_restored_files_belong_to_the_owner_of_the_nearest_directory(
    tmp_path: Path, name: str, owner: tuple[int, int]
) -> None:
    need(root=True)
    os.chown(tmp_path, *owner)
    restore_directory(tmp_path / name, [], {})
    assert owners(*tmp_path.rglob("*")) == {owner}


def test_other_files_and_the_targets_of_links_stay_with_root(data: Path, tmp_path: Path) -> None:
    files = [data / "notes.txt", tmp_path / "linked", tmp_path / "hard", tmp_path / "LOG"]
    for file in files:
        file.touch()
    (data / "OPTIONS-1.dbtmp").symlink_to(tmp_path / "linked")
    (data / "OPTIONS-2.dbtmp").hardlink_to(tmp_path / "hard")
    (data / "DAMAGED").symlink_to(tmp_path)
    write(data)
    assert owners(tmp_path, *files) == {ROOT}
