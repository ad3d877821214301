"""A compaction erases what was deleted and returns its space, and runs only when that is worthwhile."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise
from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.model.ids import Key
from kvgossip.store.directory.files import used_bytes
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite import commits, folds, space
from kvgossip.store.sqlite.space import GARBAGE_BYTES_MIN, URGENT_BYTES, CompactionPolicy
from tests.store.rows import commit, put, removal
from tests.store.sqlite.model import MANY, Pair, everything, opened, read_files

PLENTY = 1 << 40
SECRET = b"password"


@pytest.mark.slow
def test_overwritten_values_are_gone_from_every_file(pair: Pair) -> None:
    store, rng, current = pair.store, Random(1), {}
    for turn in range(30):  # rows that grow and shrink make SQLite rebalance their pages
        rows = {
            f"{name}": b"<%d.%d>" % (turn, name) * rng.choice([1, 5, 20, 60, 600])
            for name in rng.sample(range(600), 200)
        }
        put(store, **rows)
        current |= rows
        if turn < 28:
            store.fold()
    names = rng.sample(sorted(current), 100)
    commit(store, CommitBatch([removal(store, name) for name in names]))

    def stored() -> set[bytes]:
        return set(re.findall(rb"<\d+\.\d+>", b"".join(read_files(store.path).values())))

    live = {data[: data.index(b">") + 1] for name, data in current.items() if name not in names}
    assert stored() - live
    store.compact()
    assert not stored() - live
    store.check_invariants()


@pytest.mark.slow
@pytest.mark.parametrize("size", [1_000, 100_000])
def test_the_space_of_shrunken_values_comes_back(pair: Pair, size: int) -> None:
    store, names = pair.store, [f"{name}" for name in range(10_000_000 // size)]
    put(store, **dict.fromkeys(names, bytes(size)))
    assert not store.needs_compaction(quiet_s=0)
    put(store, **dict.fromkeys(names, b"tombstone"))
    assert store.needs_compaction(quiet_s=0)
    assert 9_000_000 < store.garbage_bytes < 11_000_000
    result = store.compact()
    assert result.disk_bytes == used_bytes(store.path) < 100_000 + 120 * len(names)
    assert not store.needs_compaction(quiet_s=0)


@pytest.mark.slow
def test_space_returns_soon_after_the_quiet_period(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    store, now_s = pair.store, 1_000
    monkeypatch.setattr("kvgossip.store.sqlite.store.time", SimpleNamespace(monotonic=lambda: now_s))
    put(store, a=bytes(9 << 20))
    assert not store.needs_compaction(quiet_s=180)
    put(store, a=b"tombstone")
    while not store.needs_compaction(quiet_s=180):
        now_s += 1
    assert 1_180 <= now_s <= 1_195


@pytest.mark.slow
def test_churn_does_not_count_more_garbage_than_the_file_holds(pair: Pair) -> None:
    store, names = pair.store, [f"{name}" for name in range(200)]
    for _ in range(5):
        put(store, **dict.fromkeys(names, bytes(1_000)))
        store.fold()
        commit(store, CommitBatch([removal(store, name) for name in names]))
        store.fold()
    assert 200_000 <= store.garbage_bytes <= store._database.file_bytes()
    put(store, **{name * 2: bytes(1_000) for name in names})
    store.fold()
    store.compact()
    assert store.garbage_bytes < 20_000


def test_commits_and_a_backup_continue_during_compactions(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commits, "FOLD_BYTES", 12_000)
    monkeypatch.setattr(space, "STATEMENT_ROWS", 16)
    pair.commit(20)
    rows = everything(pair.model)[0]
    with closing(pair.store.take_snapshot()) as backup, ThreadPoolExecutor(1) as pool:
        running = pool.submit(pair.store.compact)
        while not running.done():
            pair.commit()
            assert everything(pair.store) == everything(pair.model)
        running.result()
        assert backup.scan(Key(b""), rows_max=MANY, bytes_max=MANY) == rows
    pair.check()


@pytest.mark.slow
def test_a_kill_at_any_step_of_a_compaction_loses_nothing(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(space, "STATEMENT_ROWS", 32)
    pair.commit(30)
    pair.store.fold()
    images = []
    space.compact(pair.store._database, lambda: images.append(pair.image()))
    assert len(images) > 4
    for image in images:
        pair.check(image)


def is_due(policy: CompactionPolicy, now_s: float, garbage: int, data: int = 0, spare: int = PLENTY) -> bool:
    return policy.is_due(now_s, quiet_s=10, garbage_bytes=garbage, data_bytes=data, spare_bytes=spare)


def test_a_compaction_waits_for_enough_garbage_and_a_quiet_period() -> None:
    policy, garbage = CompactionPolicy(1), GARBAGE_BYTES_MIN
    assert [is_due(policy, now_s, garbage - 1) for now_s in (0, 50)] == [False, False]
    assert [is_due(policy, now_s, 2 * garbage + now_s) for now_s in (60, 69, 70)] == [False, False, True]
    assert not is_due(policy, 71, 2 * garbage, data=100 * garbage)


def test_low_space_needs_only_a_pause() -> None:
    policy = CompactionPolicy(1)
    assert not is_due(policy, 0, URGENT_BYTES - 1, spare=-1)
    assert is_due(policy, 0, URGENT_BYTES, spare=-1)
    policy.handle_compacted(started_s=0, now_s=2)
    assert [is_due(policy, now_s, GARBAGE_BYTES_MIN, spare=-1) for now_s in (3, 4)] == [False, True]
    assert [is_due(policy, now_s, URGENT_BYTES, spare=-1) for now_s in (21, 22)] == [False, True]


def traces(pair: Pair) -> int:
    return sum(data.count(SECRET) for data in read_files(pair.store.path).values())


def delete_without_erasing(pair: Pair, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Leave free pages that hold ``SECRET``, between values that stay."""
    monkeypatch.setattr(folds, "ERASED_BYTES_MAX", 0)
    put(pair.store, **{f"{name}": (SECRET if name % 8 else b"retained") * 2_500 for name in range(count)})
    pair.store.fold()
    put(pair.store, **{f"{name}": b"tombstone" for name in range(count) if name % 8})
    pair.store.fold()


@pytest.mark.slow
@pytest.mark.parametrize("is_key", [True, False])
def test_values_that_no_fold_erased_are_gone_from_reused_pages_too(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, is_key: bool
) -> None:
    store = pair.store
    delete_without_erasing(pair, monkeypatch, 2)
    for name in range(12):  # the last page of a long key or record has room for a part of an old value
        if is_key:
            put(store, **{f"{name}".ljust(980, "k"): b"x"})
        else:
            commit(store, CommitBatch([], {f"{name}": bytes(4_070)}))
        store.fold()
    delete_without_erasing(pair, monkeypatch, 40)
    rows, meta = everything(store)[0], store._view.read_meta()
    assert traces(pair)
    store.compact()
    assert not traces(pair)
    assert (everything(store)[0], store._view.read_meta()) == (rows, meta)
    store.check_invariants()


@pytest.mark.slow
def test_pages_are_cut_off_from_a_short_list_even_after_a_kill(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite searches its list of free pages for each one, so a long list takes quadratic time."""
    for name, size in (("FREE_LIST_BYTES", 200_000), ("STEP_BYTES", 200_000), ("PART_BYTES", 50_000)):
        monkeypatch.setattr(space, name, size)
    delete_without_erasing(pair, monkeypatch, 120)
    database, rows = pair.store._database, everything(pair.store)[0]
    steps, images = [(database.total_page_bytes, database.free_page_bytes)], []

    def record() -> None:
        steps.append((database.total_page_bytes, database.free_page_bytes))
        if len(steps) in (8, 20):
            images.append(pair.image())

    space.compact(database, record)
    assert steps[0][1] > 1_500_000
    assert max(free for (size, free), (later, _) in pairwise(steps) if later < size) < 500_000
    assert max(size for size, _ in steps) < steps[0][0] + 20_000
    assert database.file_bytes() < 400_000
    for image in images:
        with opened(image) as store:
            assert everything(store)[0] == rows
            assert store.garbage_bytes > 500_000
            assert store.compact().disk_bytes < 400_000
            store.check_invariants()
