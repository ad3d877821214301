"""How compactions are planned, and that on a nearly full disk one starts only if it fits."""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.store.directory.limits import RESERVE_BYTES
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import compaction, disk_space
from kvgossip.store.rocks import store as rocks_store
from kvgossip.store.rocks.compaction import (
    AUTO_COMPACTION_BYTES_MAX,
    CompactionPlanner,
    CompactionStep,
    SstFile,
    is_low_on_space,
)
from kvgossip.store.rocks.files import database_files
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, change, commit, put

MB = 1 << 20
VALUE_BYTES = 50_000
ROWS = 800  # 40 MB


class Disk:
    free_bytes = 1 << 40


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    disk = Disk()
    for module in (disk_space, compaction):
        monkeypatch.setattr(module, "free_bytes", lambda path: disk.free_bytes)
    monkeypatch.setattr(disk_space, "RECHECK_S", -1.0)
    return disk


@pytest.fixture
def store(disk: Disk, tmp_path: Path) -> Iterator[RocksStore]:
    store = RocksStore(tmp_path, SEED)
    yield store
    store.close()


def fill(store: RocksStore) -> None:
    for start in range(0, ROWS, 16):
        put(store, **{f"{n:04}": os.urandom(VALUE_BYTES) for n in range(start, start + 16)})


def delete_all(store: RocksStore) -> None:
    for start in range(0, ROWS, 16):
        commit(store, Batch([change(store, f"{n:04}", bytes(26)) for n in range(start, start + 16)]))


def table_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in database_files(path) if file.suffix == ".sst")


def level_0_count(store: RocksStore) -> int:
    rows = store._database._families[Family.ENTRIES]
    return rows.property_int_value("rocksdb.num-files-at-level0") or 0


def test_automatic_compaction_is_enabled_only_if_any_compaction_fits() -> None:
    assert not is_low_on_space(0, RESERVE_BYTES)
    assert is_low_on_space(100 * MB, RESERVE_BYTES + 99 * MB)
    assert not is_low_on_space(100 * MB, RESERVE_BYTES + 100 * MB)
    assert is_low_on_space(1 << 40, RESERVE_BYTES + AUTO_COMPACTION_BYTES_MAX - 1)
    assert not is_low_on_space(1 << 40, RESERVE_BYTES + AUTO_COMPACTION_BYTES_MAX)


@pytest.mark.long
def test_compaction_is_skipped_without_space_and_retried_once_there_is_some(
    store: RocksStore, disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The clock is frozen, because on a full disk the store pauses for as long as it last compacted."""
    monkeypatch.setattr(rocks_store, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=time.sleep))
    fill(store)
    store.compact()
    delete_all(store)
    disk.free_bytes = RESERVE_BYTES
    before = table_bytes(tmp_path)
    assert store.needs_compaction(quiet_s=0.0)
    store.compact()
    assert table_bytes(tmp_path) > before / 2  # RocksDB may have merged some files by itself
    assert store.garbage_bytes > 0.9 * ROWS * VALUE_BYTES
    assert not store.needs_compaction(quiet_s=0.0)
    disk.free_bytes = 1 << 40
    assert store.needs_compaction(quiet_s=0.0)
    store.compact()
    assert table_bytes(tmp_path) < 0.1 * before
    store.check_invariants()


@pytest.mark.long
def test_writes_keep_level_0_small_when_space_is_low(store: RocksStore, disk: Disk) -> None:
    """Level 0 files can only be compacted together. Without this there would be about twenty."""
    fill(store)
    disk.free_bytes = RESERVE_BYTES + ROWS * VALUE_BYTES
    for _ in range(4):
        fill(store)
    assert level_0_count(store) <= 3
    store.check_invariants()


# -- the files that each step reads, and the order of the steps


# As ``rocksdb.sstables`` of RocksDB 9.8.4 shows them, with the keys in hexadecimal.
SSTABLES = """--- level 0 --- version# 22 ---
 35:9403270[4691 .. 5627]['0012' seq:5153, type:1 .. 'FF24' seq:5401, type:1](0)
--- level 1 --- version# 22 ---
--- level 5 --- version# 22 ---
 25:8059991[1879 .. 3749]['7CBE' seq:2775, type:1 .. 'EA78' seq:2145, type:1](0)
--- level 6 --- version# 22 ---
 27:8420785[0 .. 0]['0010' seq:0, type:1 .. '3C05' seq:0, type:1](0)
 31:1083694[0 .. 0]['751F' seq:0, type:1 .. '7CC0' seq:0, type:0](0)
"""


def planner_of(*files: tuple[int, str, str, int], base_level: int = 5) -> CompactionPlanner:
    return CompactionPlanner(
        [SstFile(level, first.encode(), last.encode(), size * MB) for level, first, last, size in files],
        base_level=base_level,
    )


def walk(planner: CompactionPlanner) -> list[bytes]:
    keys, step = [], planner.next_above_bottom(b"")
    while step is not None:
        keys.append(step.key)
        step = planner.next_above_bottom(step.key + b"\0")
    return keys


def test_sstables_property_is_parsed() -> None:
    planner = CompactionPlanner.parse(SSTABLES, base_level=5)
    assert planner.next_from_level_0() == CompactionStep(b"\x00\x12", 9_403_270 + 8_059_991)
    assert planner.next_above_bottom(b"") == CompactionStep(b"\x7c\xbe", 9_403_270 + 8_059_991)
    assert CompactionPlanner.parse("", base_level=6).next_above_bottom(b"") is None


def test_step_reads_one_file_and_its_overlap_in_the_next_level() -> None:
    planner = planner_of(
        (5, "a", "c", 8), (5, "x", "z", 8), (6, "a", "b", 9), (6, "c", "m", 9), (6, "n", "w", 200)
    )
    assert planner.plan_step(b"a") == CompactionStep(b"a", 26 * MB)
    assert planner.plan_step(b"y") == CompactionStep(b"y", 8 * MB)
    assert planner.plan_step(b"p") == CompactionStep(b"p", 0)


def test_level_0_files_are_compacted_together() -> None:
    planner = planner_of(
        (0, "a", "d", 4), (0, "c", "k", 4), (4, "b", "c", 3), (4, "p", "q", 50), base_level=4
    )
    step = planner.next_from_level_0()
    assert step is not None
    assert step.size == 11 * MB
    assert planner_of((0, "a", "d", 4), (0, "c", "k", 4), base_level=6).plan_step(b"b").size == 8 * MB


def test_pass_visits_every_file_above_the_bottom_level() -> None:
    planner = planner_of(
        (4, "a", "d", 1), (5, "c", "f", 1), (5, "x", "y", 1), (6, "a", "z", 90), base_level=4
    )
    assert walk(planner) == [b"a", b"c", b"x"]
    assert walk(planner_of((6, "a", "m", 50), (6, "n", "z", 50))) == []


def test_pass_skips_files_that_start_before_its_position() -> None:
    planner = planner_of((4, "a", "z", 1), (5, "p", "q", 1), (6, "a", "z", 90), base_level=4)
    step = planner.next_above_bottom(b"c")
    assert step is not None
    assert step.key == b"p"


def test_base_level_is_kept_small() -> None:
    planner = planner_of((4, "a", "c", 9), (4, "d", "f", 12), (5, "a", "z", 9), base_level=4)
    assert planner.next_from_base(21 * MB) is None
    step = planner.next_from_base(20 * MB)
    assert step is not None
    assert step.key == b"d"
    assert planner_of((6, "a", "z", 90), base_level=6).next_from_base(0) is None


@pytest.mark.parametrize("is_manual", [True, False])
def test_a_failed_step_is_not_repeated(is_manual: bool, tmp_path: Path) -> None:
    attempts: list[bytes] = []
    failing = SimpleNamespace(
        flush=lambda: None,
        compact_range=lambda first, *_: attempts.append(first),
        property_int_value=lambda _: 2,
    )
    compactor = compaction.Compactor(tmp_path, dict.fromkeys(Family, failing), is_low_space=True)
    compactor._planner = lambda _: CompactionPlanner([SstFile(0, b"a", b"z", 1)], base_level=6)
    if is_manual:
        compactor.run(lambda: None)
    else:
        compactor.compact_upper_levels()
    assert len(attempts) == len(Family)
