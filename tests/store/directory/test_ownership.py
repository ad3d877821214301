"""A data directory is private, and what root does in one leaves it usable for the node's user."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvgossip.errors import StoreError
from kvgossip.store.directory.files import CURRENT, DATABASE
from kvgossip.store.directory.ownership import making_private
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.repair import repair_directory
from kvgossip.store.sqlite.restore import restore_directory
from tests.faults.conftest import need
from tests.releases.release import unpack
from tests.store.rows import SEED, put, value
from tests.suites import cases

pytestmark = pytest.mark.slow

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
    with closing(open_directory(path, SEED)) as store:
        put(store, a=value(os.urandom(8)))


def owners(*files: Path) -> set[tuple[int, int]]:
    return {(file.stat().st_uid, file.stat().st_gid) for file in files}


def repair_unreadable(path: Path) -> None:
    (path / DATABASE).write_bytes(b"damaged" * 100)
    with pytest.raises(StoreError, match="no row"):
        repair_directory(path)


def repair_in_use(path: Path) -> None:
    with closing(open_directory(path, SEED)):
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
    files = [data / "notes.txt", tmp_path / "linked", tmp_path / "hard", tmp_path / DATABASE]
    for file in files:
        file.touch()
    (data / "journal.8").symlink_to(tmp_path / "linked")
    (data / "journal.9").hardlink_to(tmp_path / "hard")
    (data / "DAMAGED").symlink_to(tmp_path)
    write(data)
    assert owners(tmp_path, *files) == {ROOT}


def modes(*files: Path) -> set[int]:
    return {file.stat().st_mode & 0o7777 for file in files}


@pytest.mark.parametrize(("before", "after"), [(None, 0o700), (0o755, 0o700), (0o1777, 0o1777)])
def test_a_new_database_is_private(tmp_path: Path, before: int | None, after: int) -> None:
    path = tmp_path / "data"
    if before is not None:
        path.mkdir()
        path.chmod(before)
    with closing(open_directory(path, SEED)):
        assert modes(*path.iterdir()) == {0o600}
    assert modes(path) == {after}


def test_a_converted_directory_is_private(tmp_path: Path) -> None:
    unpack(Path(__file__).parents[2] / "releases/0.16.0/data.tar.gz", tmp_path)
    path = min(tmp_path.rglob(CURRENT)).parent
    path.chmod(0o755)
    with closing(open_directory(path, SEED)):
        assert modes(*path.glob(f"{DATABASE}*"), *path.glob("journal.*")) == {0o600}
    assert modes(path) == {0o700}


def test_access_that_an_operator_has_granted_to_a_group_stays(tmp_path: Path) -> None:
    write(tmp_path)
    tmp_path.chmod(0o750)
    (tmp_path / DATABASE).chmod(0o640)
    write(tmp_path)
    assert modes(tmp_path, tmp_path / DATABASE) == {0o750, 0o640}


@cases("mode", [0o755, 0o711, 0o777], ci=2)
def test_a_directory_that_was_opened_to_all_users_is_closed_again(tmp_path: Path, mode: int) -> None:
    write(tmp_path)
    tmp_path.chmod(mode)
    write(tmp_path)
    assert modes(tmp_path) == {0o700}


@pytest.mark.parametrize(("mode", "user"), [(0o1777, 0), (0o2777, SERVICE[0])], ids=["sticky", "volume"])
def test_a_shared_directory_keeps_its_mode_and_has_private_files(
    tmp_path: Path, mode: int, user: int
) -> None:
    need(root=True)
    write(path := tmp_path / "data")
    (path / "DAMAGED").mkdir()
    (path / "secret").touch()
    own = list(path.iterdir())
    (path / "README").touch()
    (tmp_path / "elsewhere").touch()
    (path / "DAMAGED.1").symlink_to(tmp_path / "elsewhere")
    for file in path.iterdir():
        file.chmod(0o664)
    os.chown(path, user, 0)
    path.chmod(mode)
    with making_private(path):
        pass
    assert (modes(path), modes(*own)) == ({mode}, {0o660})
    assert modes(path / "README", tmp_path / "elsewhere") == {0o664}


def test_a_node_starts_where_it_may_not_change_modes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path)
    for file in (tmp_path, *tmp_path.iterdir()):
        file.chmod(0o777)
    monkeypatch.setattr(os, "chmod", chmod := Mock(side_effect=PermissionError))
    write(tmp_path)
    assert chmod.called
