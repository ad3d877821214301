"""Damage to a stopped or killed directory is reported or harmless, and a torn write is no damage.

``BIT_FLIP_TRIALS`` sets the number of trials for each state of the directory.
"""

import os
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random
from shutil import copytree, rmtree

import pytest

from kvgossip.errors import CorruptRowError, StoreError
from kvgossip.store.directory.files import DATABASE, LOST_LOG
from kvgossip.store.sqlite import commits, journal
from kvgossip.store.sqlite.checksums import WAL, PageChecksums
from kvgossip.store.sqlite.journal import FILES, SYNCED
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED, key, put
from tests.store.sqlite.model import Pair, everything, opened, read_files

TRIALS = int(os.environ.get("BIT_FLIP_TRIALS", "15"))


def overlap_backups(pair: Pair) -> int:
    """Leave two folds both in the database and in the WAL. Return the offset of the second in the WAL."""
    first = pair.store.take_snapshot()
    pair.commit(10)
    pair.store.fold()
    offset = (pair.store.path / WAL).stat().st_size
    pair.commit(row_count=1)
    pair.store.fold()
    pair.store.take_snapshot()
    first.close()
    pair.store._database.checkpoint()
    assert 0 < offset < (pair.store.path / WAL).stat().st_size
    return offset


@pytest.mark.slow
@pytest.mark.parametrize(
    "state", ["stopped", "killed", "killed in a fold", "killed in a backup", "killed in a second backup"]
)
def test_a_flipped_bit_is_reported_or_harmless(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    monkeypatch.setattr(journal, "GROWTH_BYTES", 100)  # so that few flips hit padding
    monkeypatch.setattr(commits, "FOLD_BYTES", 40_000)
    pair.commit(30)
    pair.store.fold()
    if state == "killed in a backup":
        pair.store.take_snapshot()
        pair.commit(3)
        pair.store.fold()
    if state == "killed in a second backup":
        overlap_backups(pair)
    pair.commit(3)
    if state == "stopped":
        pair.store.close()
    images = [pair.image()]
    if state == "killed in a fold":
        with monkeypatch.context() as patch:
            record = PageChecksums.record
            patch.setattr(
                PageChecksums, "record", lambda s, **f: (images.append(pair.image()), record(s, **f))
            )
            pair.store.fold()
    image, expected, rng, outcomes = images[-1], everything(pair.model), Random(state), Counter[str]()
    files = {name: data for name, data in sorted(read_files(image).items()) if data}
    assert (WAL in files) == (" in " in state)
    for _ in range(TRIALS):
        [name] = rng.choices([*files], [len(data) + 30_000 for data in files.values()])
        data = bytearray(files[name])
        at = rng.randrange(len(data) if rng.random() < 0.9 else min(len(data), 128))  # headers matter more
        data[at] ^= 1 << rng.randrange(8)
        trial = copytree(image, image.with_name("trial"))
        (trial / name).write_bytes(data)
        before = read_files(trial)
        try:
            store = SqliteStore(trial, SEED)
        except StoreError as error:
            outcome, message = "refused", str(error)
        else:
            with closing(store):
                outcome = "harmless" if store.data_loss_reason is None else "reported"
                assert outcome == "reported" or everything(store) == expected, f"{name} at {at}"
                store.check_invariants()
        if outcome == "refused":
            assert "is damaged" in message or "has disk format" in message
            assert read_files(trial) == before
        outcomes[f"{name} {outcome}"] += 1
        rmtree(trial)
    print(sorted(outcomes.items()))
    assert any(outcome.endswith("refused") for outcome in outcomes)


def test_a_wal_that_ends_before_its_checkpointed_transactions_is_refused(pair: Pair) -> None:
    pair.commit(30)
    pair.store.fold()
    offset = overlap_backups(pair)
    pair.check()
    damaged, emptied = pair.image(), pair.image()
    data = bytearray((damaged / WAL).read_bytes())
    data[offset + 500] ^= 1
    (damaged / WAL).write_bytes(data)
    with pytest.raises(StoreError, match=f"is damaged.*{WAL} ends"):
        SqliteStore(damaged, SEED)
    os.truncate(emptied / WAL, 0)  # as the checkpoint would have done without the snapshot
    pair.check(emptied)


def test_a_row_that_rots_in_an_open_store_is_not_returned(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        put(store, a=b"precious", b=b"other")
        store.fold()
        with (tmp_path / DATABASE).open("r+b") as file:
            file.seek(file.read().index(b"precious"))
            file.write(b"P")
        with pytest.raises(CorruptRowError, match="checksum"):
            store.get(key("a"))
        assert store.get(key("b")) == b"other"


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["removed", "emptied", "last record", "first record", "middle record"])
def test_lost_commits_are_reported_until_the_next_commit(pair: Pair, damage: str) -> None:
    for name in "abc":
        put(pair.store, **{name: name.encode() * 20})
    image = pair.image()
    data = (image / FILES[0]).read_bytes()
    if damage in ("removed", "middle record"):  # these show without the mark
        (image / SYNCED).unlink()
    if damage == "removed":
        (image / FILES[0]).unlink()
    else:
        victim = {"first record": b"a", "middle record": b"b"}.get(damage, b"c") * 20
        (image / FILES[0]).write_bytes(b"" if damage == "emptied" else data.replace(victim, b"x" * 20))
    with closing(SqliteStore(image, SEED, keeps_data_loss_marker=True)) as store:
        put(store, d=b"4")
    with opened(image) as store:
        assert "journal" in store.data_loss_reason
        assert store.tree.root.row_count == {"last record": 3, "middle record": 2}.get(damage, 1)
        put(store, e=b"5")
    with opened(image) as store:
        assert (store.data_loss_reason, store.get(key("c"))) == (None, None)
        store.check_invariants()


@pytest.mark.slow
@pytest.mark.parametrize("mark", [b"", bytes(16), b"\xff" * 40])
def test_a_torn_record_and_a_garbled_mark_are_no_loss(pair: Pair, mark: bytes) -> None:
    pair.commit(3)
    end = pair.store._log.journal.offset
    put(pair.store, unacknowledged=b"x" * 2_000)
    image = pair.image()
    os.truncate(image / FILES[0], end + 1_000)
    (image / SYNCED).write_bytes(mark)
    pair.check(image)


def test_the_journal_of_another_database_is_not_replayed(pair: Pair, tmp_path: Path) -> None:
    pair.commit(3)
    with opened(tmp_path / "other"):
        pass
    for name in (*FILES, SYNCED):
        (tmp_path / "other" / name).write_bytes((pair.store.path / name).read_bytes())
    with opened(tmp_path / "other") as store:
        assert not store.tree.root.row_count


def test_garbage_in_the_loss_marker_still_reports_the_loss(pair: Pair) -> None:
    image = pair.image()
    (image / LOST_LOG).write_bytes(b"\0\xff")
    with opened(image) as store:
        assert store.data_loss_reason.isprintable()


@pytest.mark.parametrize("kept_bytes", [None, 0, 5_000, -4_096])
def test_a_missing_or_short_database_is_not_taken_for_a_new_one(pair: Pair, kept_bytes: int | None) -> None:
    pair.commit(10)
    pair.store.close()
    file = pair.store.path / DATABASE
    if kept_bytes is None:
        file.unlink()
    else:
        file.write_bytes(file.read_bytes()[:kept_bytes])
    before = read_files(file.parent)
    with pytest.raises(StoreError, match="is missing" if kept_bytes is None else "is damaged"):
        SqliteStore(file.parent, SEED)
    assert read_files(file.parent) == before


def test_a_later_format_is_refused_with_a_remedy(tmp_path: Path) -> None:
    SqliteStore(tmp_path, SEED).close()
    with closing(sqlite3.connect(tmp_path / DATABASE)) as connection:
        assert connection.execute("PRAGMA user_version").fetchone() == (8,)
        connection.execute("PRAGMA user_version = 9")
    before = read_files(tmp_path)
    with pytest.raises(StoreError, match=r"format 9, .* run the version"):
        SqliteStore(tmp_path, SEED)
    assert read_files(tmp_path) == before


def test_an_interrupted_first_start_is_repeated(tmp_path: Path) -> None:
    (tmp_path / f"{DATABASE}-new").write_bytes(b"half")
    with opened(tmp_path) as store:
        put(store, a=b"1")
