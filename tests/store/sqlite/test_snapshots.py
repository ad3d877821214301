"""A snapshot keeps its content however slowly it is read, and the WAL beside it stays bounded."""

import os
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import pytest

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite import database, images, tables
from kvgossip.store.sqlite.checksums import SUMS, WAL
from kvgossip.store.sqlite.snapshots import FileSnapshot
from tests.store.rows import put
from tests.store.sqlite.model import MANY, Pair, everything, opened

FREE_BYTES = 64 << 10


@pytest.fixture(autouse=True)
def small_wal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "WAL_BYTES_FREE", FREE_BYTES)
    monkeypatch.setattr(images, "_PART_BYTES", 10_000)


def wal_bytes(pair: Pair) -> int:
    return (pair.store.path / WAL).stat().st_size


def file_snapshot(pair: Pair) -> FileSnapshot:
    snapshot = FileSnapshot(pair.store._database, pair.store.fold, had_free_space=True)
    snapshot.wait()
    assert snapshot.is_ready
    return snapshot


def content(snapshot: FileSnapshot) -> bytes:
    return b"".join(snapshot.read_bytes(at, 5_000) for at in range(0, snapshot.size + 9_000, 5_000))


@pytest.mark.slow
def test_unread_snapshots_keep_their_rows_beside_a_bounded_wal(pair: Pair) -> None:
    store, rng, sizes, taken = pair.store, Random(1), [], []
    put(store, **{f"{name}": rng.randbytes(5_000) for name in range(400)})
    store.fold()
    names = set(os.listdir(store.path))
    for turn in range(60):
        put(store, **{f"{rng.randrange(400)}": rng.randbytes(5_000) for _ in range(3)})
        if turn % 7 == 0 and turn < 30:
            taken.append((store.take_snapshot(), store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY)))
        store.fold()
        sizes.append(wal_bytes(pair))
    assert FREE_BYTES < max(sizes) < 2 * FREE_BYTES + store._database.file_bytes() // 4
    assert not sizes[-1]
    assert set(os.listdir(store.path)) == names
    for snapshot, rows in taken:
        assert snapshot.scan(Key(b""), rows_max=MANY, bytes_max=MANY) == rows
        snapshot.close()


@pytest.mark.slow
@pytest.mark.usefixtures("small_steps")
def test_a_snapshot_from_the_middle_of_a_fold_survives_its_copy(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair.commit(20)
    rows, taken, write_hashes = everything(pair.model)[0], [], tables.write_hashes
    with monkeypatch.context() as patch:
        patch.setattr(
            tables, "write_hashes", lambda *a: (taken.append(pair.store.take_snapshot()), write_hashes(*a))[1]
        )
        pair.store.fold()
    for _ in range(10):
        pair.commit(3)
        pair.store.compact()
    assert taken
    assert not pair.store._database.is_wal_pinned
    assert all(snapshot.scan(Key(b""), rows_max=MANY, bytes_max=MANY) == rows for snapshot in taken)


@pytest.mark.slow
def test_a_file_snapshot_is_a_whole_store_whose_bytes_never_change(pair: Pair, tmp_path: Path) -> None:
    taken = []
    with ExitStack() as stack:
        for _ in range(8):  # most begin while an earlier one keeps frames in the WAL
            pair.commit(5)
            snapshot = stack.enter_context(closing(file_snapshot(pair)))
            taken.append((snapshot, content(snapshot), everything(pair.model), wal_bytes(pair)))
        for _ in range(10):
            pair.commit(5)
            pair.store.compact()
        assert not wal_bytes(pair)
        assert any(size for *_, size in taken)
        for number, (snapshot, data, expected, _) in enumerate(taken):
            assert content(snapshot) == data
            assert len(data) == snapshot.size
            (path := tmp_path / f"copy{number}").mkdir()
            (path / DATABASE).write_bytes(data)
            (path / SUMS).write_bytes(snapshot.sums)
            with opened(path) as store:
                assert everything(store) == expected
    with pytest.raises(StoreError, match="closed"):
        snapshot.read_bytes(0, 1)


def test_a_snapshot_is_copied_only_once_the_copy_fits(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.commit(20)
    with closing(file_snapshot(pair)) as snapshot:
        data = content(snapshot)
        with monkeypatch.context() as patch:
            patch.setattr(database, "free_bytes", lambda path: database.VALUES_BYTES_MIN)
            while wal_bytes(pair) < FREE_BYTES + snapshot.size:
                pair.commit(5)
                pair.store.fold()
            assert content(snapshot) == data
        pair.commit()
        pair.store.fold()
        assert (wal_bytes(pair), content(snapshot)) == (0, data)


def test_a_copy_that_fails_ends_the_snapshot_but_no_write(pair: Pair) -> None:
    (pair.store.path / database.NEW).mkdir()
    snapshot = pair.store.take_snapshot()
    for _ in range(10):
        pair.commit(5)
        pair.store.fold()
    with pytest.raises(StoreError, match="not be copied"):
        snapshot.scan_meta()
    (pair.store.path / database.NEW).rmdir()
    assert not wal_bytes(pair)
    pair.check()
