"""No commit is acknowledged into a file that a restart would not find, and no other process interferes."""

import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kvgossip.errors import CommitRefusedError, StoreError
from kvgossip.model.ids import Key
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite import commits
from kvgossip.store.sqlite.checksums import SUMS, WAL
from kvgossip.store.sqlite.journal import FILES, SYNCED
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, key
from tests.store.sqlite.model import MANY, Pair, everything, opened


def check_resumes(pair: Pair) -> None:
    for _ in range(commits.REPORTED_CHECKS):
        pair.store.check_files()
    assert pair.store.file_problem is None
    pair.commit()
    pair.check()
    pair.store.fold()
    pair.check()


@pytest.mark.slow
@pytest.mark.parametrize("name", [DATABASE, WAL, SUMS, *FILES, SYNCED, "*"])
def test_removed_files_are_saved_again_before_the_next_commit(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    pair.commit(5)
    pair.store.fold()
    monkeypatch.setattr(commits, "CHECK_INTERVAL_S", 1e9)  # only the check after each sync remains
    os.utime(pair.store.path, (1, 1))
    pair.commit(5)
    assert pair.store._directory.is_unchanged()
    for file in pair.store.path.glob(name):
        file.unlink()
    with pytest.raises(CommitRefusedError, match=r"removed.*saved"):
        pair.commit()
    pair.check()
    check_resumes(pair)


@pytest.mark.parametrize("fate", ["replaced", "truncated"])
def test_a_rotated_journal_is_saved_again(pair: Pair, fate: str) -> None:
    pair.commit(5)
    file = pair.store.path / FILES[0]
    if fate == "replaced":
        file.rename(file.with_name("rotated"))
    file.write_bytes(b"")
    pair.store.check_files()
    assert f"was {fate}" in pair.store.file_problem
    pair.check()
    check_resumes(pair)


@pytest.mark.parametrize("name", [DATABASE, ""])
def test_a_replaced_database_or_directory_stops_writes_until_it_is_back(pair: Pair, name: str) -> None:
    pair.commit(5)
    path = pair.store.path / name
    moved = path.rename(pair.store.path.with_name("moved"))
    (shutil.copy if name else shutil.copytree)(moved, path)
    with pytest.raises(CommitRefusedError, match=r"replaced.*lose data"):
        pair.commit()
    with closing(pair.store.take_snapshot()) as backup:
        assert backup.scan(Key(b""), rows_max=MANY, bytes_max=MANY) == everything(pair.model)[0]
    path.rename(moved.with_name("copy"))
    moved.rename(path)
    check_resumes(pair)


def test_a_truncated_database_stops_writes(pair: Pair) -> None:
    pair.commit(5)
    os.truncate(pair.store.path / DATABASE, 0)
    with pytest.raises(CommitRefusedError, match="was truncated"):
        pair.commit()


def test_a_close_saves_removed_files(pair: Pair) -> None:
    pair.commit(5)
    (pair.store.path / DATABASE).unlink()
    pair.store.close()
    pair.check(pair.store.path)


def test_a_directory_is_used_by_one_store_and_freed_by_its_close(pair: Pair) -> None:
    pair.commit()
    with pytest.raises(StoreError, match="in this process"):
        SqliteStore(pair.store.path, SEED)
    snapshot = pair.store.take_snapshot()
    pair.store.close()
    for action in (pair.commit, lambda: pair.store.get(key("1")), snapshot.scan_meta):
        with pytest.raises(StoreError, match="closed"):
            action()
    pair.check(pair.store.path)


FORK = """
import os, sys
from pathlib import Path
from kvgossip.errors import StoreError
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, put

path = Path(sys.argv[1])
store = SqliteStore(path, SEED)
snapshot = store.take_snapshot()
put(store, a=b"1")
store.fold()  # the snapshot keeps this in the WAL
started, has_started = os.pipe()
wait, release = os.pipe()
if not (child := os.fork()):
    os.write(has_started, b".")
    os.read(wait, 1)
    for action in (lambda: put(store, c=b"3"), lambda: SqliteStore(path, SEED)):
        try:
            action()
        except StoreError:
            continue
        os._exit(1)
    snapshot.close()
    store.close()
    sys.exit()
os.read(started, 1)
store.close()
store = SqliteStore(path, SEED)
snapshot = store.take_snapshot()
put(store, a=b"2", b=b"2")
store.fold()
before = {file: file.read_bytes() for file in path.iterdir()}
os.write(release, b".")
assert os.waitpid(child, 0)[1] == 0
assert {file: file.read_bytes() for file in path.iterdir()} == before
"""


def test_a_forked_child_neither_keeps_the_lock_nor_touches_the_files(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", FORK, tmp_path], check=True, cwd=Path(__file__).parents[3])
    with opened(tmp_path) as store:
        assert store.get_many([key("a"), key("b"), key("c")]) == [b"2", b"2", None]
