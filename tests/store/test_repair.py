"""Damage loses only the rows of its page. A repair lists those, keeps all others and marks the loss."""

import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random
from shutil import copytree

import pytest

from kvgossip.errors import StoreError, StoreFullError
from kvgossip.model.ids import Key
from kvgossip.store.directory.files import DAMAGED, DATABASE, REPAIRED
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.repair import repair_directory
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.crashes import crash_images, read_files
from tests.store.damage import KEYS, ROWS, fill, flip_bit_in
from tests.store.rows import SEED, change, commit, key, put, removal, value
from tests.suites import cases

PAGE_BYTES = 4_096


def erase_page(path: Path, number: int) -> bytes:
    """Overwrite the page with the zero-based ``number``, and return what it held."""
    with (path / DATABASE).open("r+b") as file:
        file.seek(number * PAGE_BYTES)
        page = file.read(PAGE_BYTES)
        file.seek(number * PAGE_BYTES)
        file.write(bytes(PAGE_BYTES))
    return page


def root_pages(path: Path) -> dict[str, int]:
    with closing(sqlite3.connect(path / DATABASE)) as connection:
        pages = connection.execute("SELECT name, rootpage - 1 FROM sqlite_master")
        return {"deadlines" if name.startswith("deadlines") else name: page for name, page in pages}


def read_repaired(path: Path) -> tuple[dict[Key, bytes], str | None]:
    """Return the rows and the reason for a loss."""
    with closing(open_directory(path, SEED)) as store:
        store.check_invariants()
        assert store.get_meta("clock") == b"the clock"
        return dict(store.scan(Key(b""), None, rows_max=9_999, bytes_max=1 << 30)), store.data_loss_reason


@pytest.mark.slow
@pytest.mark.parametrize("seed", [SEED, 0])
def test_an_intact_directory_loses_nothing(tmp_path: Path, seed: int) -> None:
    fill(tmp_path)
    repaired = repair_directory(tmp_path, seed)
    assert (repaired.kept_count, repaired.lost_count, repaired.gap_count) == (len(KEYS), 0, 0)
    assert read_repaired(tmp_path) == (ROWS, None)


def test_a_flipped_bit_loses_one_row_and_the_damaged_file_is_kept(tmp_path: Path) -> None:
    fill(tmp_path)
    flip_bit_in(tmp_path / DATABASE, ROWS[KEYS[300]])
    damaged = (tmp_path / DATABASE).read_bytes()
    repaired = repair_directory(tmp_path, SEED)
    assert (repaired.lost, repaired.lost_count, repaired.gap_count) == ([KEYS[300]], 1, 1)
    assert (tmp_path / DAMAGED / DATABASE).read_bytes() == damaged
    rows, loss = read_repaired(tmp_path)
    assert rows == {key: data for key, data in ROWS.items() if key != KEYS[300]}
    assert "a repair lost 1 row" in loss


@cases("indexes", [[0], [300], [999], [300, 340, 420, 800]], ids=str, quick=2)
def test_rows_of_damaged_pages_are_named_and_all_others_kept(tmp_path: Path, indexes: list[int]) -> None:
    fill(tmp_path)
    data = (tmp_path / DATABASE).read_bytes()
    erased = b"".join(erase_page(tmp_path, data.rindex(ROWS[KEYS[i]]) // PAGE_BYTES) for i in indexes)
    lost = [key for key in KEYS if ROWS[key] in erased]
    repaired = repair_directory(tmp_path, SEED)
    assert (repaired.lost, repaired.kept_count) == (lost, len(KEYS) - len(lost))
    rows, loss = read_repaired(tmp_path)
    assert rows == {key: data for key, data in ROWS.items() if key not in lost}
    assert f"lost {len(lost)} rows" in loss


@cases("name", ["hashes", "deadlines", "tree", "state", "sqlite_autoindex_entries_1"], quick=2)
def test_damage_in_derived_data_loses_no_rows(tmp_path: Path, name: str) -> None:
    fill(tmp_path)
    erase_page(tmp_path, root_pages(tmp_path)[name])
    repaired = repair_directory(tmp_path, SEED)
    assert (repaired.kept_count, repaired.lost_count) == (len(KEYS), 0)
    assert read_repaired(tmp_path)[0] == ROWS


def test_rows_below_a_damaged_interior_page_are_kept(tmp_path: Path) -> None:
    fill(tmp_path)
    large = {key(f"{size}"): value(Random(size).randbytes(size)) for size in (4_000, 4_050, 8_200, 100_000)}
    with closing(open_directory(tmp_path, SEED)) as store:
        store.insert([*large.items()])
    erase_page(tmp_path, root_pages(tmp_path)["entries"])
    assert repair_directory(tmp_path, SEED).lost_count == 0
    assert read_repaired(tmp_path)[0] == ROWS | large


def test_a_truncated_file_keeps_the_rows_that_remain(tmp_path: Path) -> None:
    fill(tmp_path)
    data = (tmp_path / DATABASE).read_bytes()
    data = data[: data.rindex(ROWS[KEYS[700]]) // PAGE_BYTES * PAGE_BYTES]
    (tmp_path / DATABASE).write_bytes(data)
    repaired = repair_directory(tmp_path, SEED)
    rows, loss = read_repaired(tmp_path)
    assert rows == {key: row for key, row in ROWS.items() if row in data}
    assert 0 < repaired.kept_count == len(rows) < len(KEYS)
    assert repaired.lost_count == len(KEYS) - len(rows) or not repaired.is_count_exact
    assert loss is not None


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["record", "meta", "header", "header and hashes"])
def test_unreadable_metadata_loses_no_row_and_no_commit(tmp_path: Path, damage: str) -> None:
    fill(tmp_path / "live")
    with closing(open_directory(tmp_path / "live", SEED)) as store:
        commit(store, CommitBatch([removal(store, "k0001")], meta={"name": b"the name"}))
        store.fold()
        put(store, new=value(b"the last commit"))
        path = copytree(store.path, tmp_path / "killed")
    if damage == "record":
        flip_bit_in(path / DATABASE, b"the name")
    pages = {"header": 0, **root_pages(path)} if damage != "record" else {}
    for name in pages.keys() & damage.split():
        erase_page(path, pages[name])
    with pytest.raises(StoreError, match="kvgossip repair --data-dir"):
        open_directory(path, SEED)
    assert repair_directory(path, SEED, lambda records: {"clock": b"the clock", **records}).may_lack_records
    rows, loss = read_repaired(path)
    assert rows == {k: data for k, data in ROWS.items() if k != KEYS[1]} | {
        key("new"): value(b"the last commit")
    }
    assert loss is not None
    with closing(open_directory(path, SEED)) as store:
        assert store.get_meta("name") == (b"the name" if "header" in damage else None)


def test_a_leaf_without_its_first_sector_keeps_its_other_rows(tmp_path: Path) -> None:
    fill(tmp_path)
    data = bytearray((tmp_path / DATABASE).read_bytes())
    start = data.rindex(ROWS[KEYS[300]]) // PAGE_BYTES * PAGE_BYTES
    data[start : start + 512] = bytes(512)
    (tmp_path / DATABASE).write_bytes(data)
    assert repair_directory(tmp_path, SEED).lost_count <= 4
    assert read_repaired(tmp_path)[0].items() <= ROWS.items()


@pytest.mark.slow
@pytest.mark.parametrize("content", [b"", b"damaged" * 10_000], ids=["emptied", "overwritten"])
def test_a_repair_that_would_keep_nothing_fails_and_changes_nothing(tmp_path: Path, content: bytes) -> None:
    fill(tmp_path)
    (tmp_path / DATABASE).write_bytes(content)
    before = read_files(tmp_path)
    with pytest.raises(StoreError, match="is readable"):
        repair_directory(tmp_path, SEED)
    assert read_files(tmp_path) == before


def test_a_store_that_never_had_rows_is_repaired(tmp_path: Path) -> None:
    with closing(open_directory(tmp_path, SEED)) as store:
        commit(store, CommitBatch(meta={"clock": b"the clock"}))
    erase_page(tmp_path, root_pages(tmp_path)["hashes"])
    assert repair_directory(tmp_path, SEED).kept_count == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_damaged", [False, True])
def test_commits_in_the_journal_are_kept_up_to_any_damage(tmp_path: Path, is_damaged: bool) -> None:
    fill(tmp_path / "live")
    with closing(open_directory(tmp_path / "live", SEED)) as store:
        commit(store, CommitBatch([removal(store, "k0001"), change(store, "k0002", value(b"overwritten"))]))
        put(store, new=value(b"the last commit"))
        killed = copytree(store.path, tmp_path / "killed")
    expected = {**ROWS, key("k0002"): value(b"overwritten")}
    del expected[key("k0001")]
    if is_damaged:
        [journal] = [file for file in killed.glob("journal.*") if b"the last commit" in file.read_bytes()]
        flip_bit_in(journal, b"the last commit")
    else:
        expected[key("new")] = value(b"the last commit")
    assert repair_directory(killed, SEED).lost == []
    rows, loss = read_repaired(killed)
    assert (rows, loss is not None) == (expected, is_damaged)


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["journal removed", "salt changed"])
def test_a_journal_that_cannot_be_found_is_a_loss(tmp_path: Path, damage: str) -> None:
    fill(tmp_path / "live")
    with closing(open_directory(tmp_path / "live", SEED)) as store:
        put(store, new=value(b"the last commit"))
        killed = copytree(store.path, tmp_path / "killed")
    if damage == "journal removed":
        for file in killed.glob("journal.*"):
            file.unlink()
    else:
        with closing(sqlite3.connect(killed / DATABASE)) as connection, connection:
            connection.execute("UPDATE state SET salt = salt - 1")
    repair_directory(killed, SEED)
    rows, loss = read_repaired(killed)
    assert (rows, loss is None) == (ROWS, False)


def test_a_database_of_another_program_is_not_repaired(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / DATABASE)) as connection:
        connection.execute("PRAGMA user_version = 9")
    with pytest.raises(StoreError, match="use the version"):
        repair_directory(tmp_path)
    assert [*read_files(tmp_path)] == [DATABASE]


@pytest.mark.slow
def test_a_loss_stays_marked_after_a_second_repair(tmp_path: Path) -> None:
    fill(tmp_path)
    flip_bit_in(tmp_path / DATABASE, ROWS[KEYS[0]])
    assert [repair_directory(tmp_path, SEED).lost_count for _ in range(2)] == [1, 0]
    assert read_repaired(tmp_path)[1] is not None


@pytest.mark.slow
def test_no_flipped_bit_makes_a_repair_fail_invent_a_row_or_lose_one_silently(tmp_path: Path) -> None:
    fill(tmp_path / "intact")
    intact, rng, loss_count = (tmp_path / "intact" / DATABASE).read_bytes(), Random(1), 0
    for trial in range(60):
        path, data = copytree(tmp_path / "intact", tmp_path / f"{trial}"), bytearray(intact)
        # Half of the flips hit a page's header or its pointers to cells.
        offset = rng.randrange(len(data) // PAGE_BYTES) * PAGE_BYTES + rng.randrange(rng.choice([24, 4_096]))
        data[offset] ^= 1 << rng.randrange(8)
        (path / DATABASE).write_bytes(data)
        repaired = repair_directory(path, SEED)
        rows, loss = read_repaired(path)
        assert rows.items() <= ROWS.items(), offset
        assert repaired.lost_count == len(ROWS) - len(rows) <= 1, offset
        assert set(repaired.lost) <= ROWS.keys() - rows.keys(), offset
        assert loss is not None or rows == ROWS, offset
        loss_count += loss is not None
    assert loss_count > 30


@pytest.mark.slow
def test_an_interrupted_repair_is_finished_by_the_next_start_or_repair(tmp_path: Path) -> None:
    fill(path := tmp_path / "data")
    flip_bit_in(path / DATABASE, ROWS[KEYS[0]])
    damaged = (path / DATABASE).read_bytes()
    images = crash_images(path, lambda: repair_directory(path, SEED))
    assert sum((image / DAMAGED).exists() for image in images) > 5
    for image in images:
        if (image / DAMAGED).exists():
            rows, loss = read_repaired(copytree(image, image.with_suffix(".started")))
            assert (len(rows), loss is None) == (len(KEYS) - 1, False)
        repair_directory(image, SEED)
        rows, loss = read_repaired(image)
        assert (len(rows), loss is None) == (len(KEYS) - 1, False)
        assert damaged in [file.read_bytes() for file in image.glob(f"{DAMAGED}*/{DATABASE}")]
        assert not (image / REPAIRED).exists()


def test_a_repair_on_a_full_disk_leaves_the_database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise StoreFullError("the disk is full")

    fill(tmp_path)
    before = read_files(tmp_path)
    monkeypatch.setattr(SqliteStore, "insert", refuse)
    with pytest.raises(StoreFullError):
        repair_directory(tmp_path, SEED)
    assert before.items() <= read_files(tmp_path).items()
    assert not (tmp_path / REPAIRED).exists()


@pytest.mark.parametrize("name", ["", "absent"])
def test_directory_without_a_database_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(StoreError, match="no database"):
        repair_directory(tmp_path / name)
    assert not read_files(tmp_path)


def test_a_journal_that_is_older_than_the_database_is_a_loss(tmp_path: Path) -> None:
    fill(live := tmp_path / "live")
    with closing(open_directory(live, SEED)) as store:
        put(store, first=value(b"1"))
        older = copytree(live, tmp_path / "older")
        put(store, second=value(b"2"))
    with closing(open_directory(live, SEED)) as store:
        put(store, first=value(b"the last commit"))
        killed = copytree(live, tmp_path / "killed")
    for file in older.glob("journal.*"):
        file.replace(killed / file.name)
    repair_directory(killed, SEED)
    assert read_repaired(killed)[1] is not None


def test_rows_that_are_only_in_the_wal_are_found_below_a_damaged_page(tmp_path: Path) -> None:
    fill(live := tmp_path / "live")
    root = root_pages(live)["entries"]
    with closing(open_directory(live, SEED)) as store, closing(store.take_snapshot()):
        put(store, k0500=(new := value(b"new" * 32)))
        store.fold()
        killed = copytree(live, tmp_path / "killed")
    erase_page(killed, root)
    assert repair_directory(killed, SEED).lost == []
    assert read_repaired(killed)[0] == ROWS | {KEYS[500]: new}
