"""When a compaction is worthwhile, and that it frees deleted and overwritten data."""

import dataclasses
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from threading import Thread

import pytest

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError
from kvgossip.model.gc.deadline import TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch, RowChange
from kvgossip.store.rocks.compaction import (
    DELETED_SAMPLE_ROWS,
    OVERWRITTEN_SAMPLE_ROWS,
    URGENT_PAUSE_S,
    CompactionPolicy,
    measure_replaced,
)
from kvgossip.store.rocks.database import Database, open_database
from kvgossip.store.rocks.files import database_files
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rocks.test_repair import fill as fill_small
from tests.store.rocks.test_repair import flip_bit
from tests.store.rows import SEED, change, commit, key, put

MB = 1 << 20
QUIET_S = 180.0
VALUE_BYTES = 50_000
ROWS = 400  # 20 MB


# -- scheduling


def new_policy() -> CompactionPolicy:
    return CompactionPolicy(None, data_bytes=0)


def replace(policy: CompactionPolicy, size: int) -> None:
    policy.handle_written(size, policy.next_record(size))


def is_due(
    policy: CompactionPolicy, now_s: float, *, data: int = 1_000 * MB, is_low_space: bool = False
) -> bool:
    return policy.is_due(now_s, quiet_s=QUIET_S, data_bytes=data, is_low_space=is_low_space)


def is_due_after_quiet(policy: CompactionPolicy, now_s: float, *, data: int = 1_000 * MB) -> bool:
    is_due(policy, now_s, data=data)
    return is_due(policy, now_s + QUIET_S, data=data)


def test_a_node_that_never_replaced_anything_never_compacts() -> None:
    policy = new_policy()
    assert not any(is_due(policy, hour * 3_600.0) for hour in range(1_000))
    assert not is_due(policy, 1e7, is_low_space=True)


def test_large_garbage_is_compacted_after_a_quiet_period_in_any_database() -> None:
    policy, now_s = new_policy(), 0.0
    for _ in range(3):
        for _ in range(150):
            replace(policy, MB)
            now_s += 1
            assert not is_due(policy, now_s, data=100_000 * MB)
        assert not is_due(policy, now_s + QUIET_S / 2, data=100_000 * MB)
        now_s += QUIET_S
        assert is_due(policy, now_s, data=100_000 * MB)
        policy.handle_compacted(policy.replaced_bytes, started_s=now_s, now_s=now_s + 100)
        now_s += 100


def test_after_a_compaction_nothing_is_due_until_more_is_replaced() -> None:
    policy = new_policy()
    replace(policy, 150 * MB)
    covered = policy.replaced_bytes
    replace(policy, MB)  # while it runs
    policy.handle_compacted(covered, started_s=0.0, now_s=1.0)
    assert policy.garbage_bytes == MB
    assert not is_due_after_quiet(policy, 1e6)
    replace(policy, 150 * MB)
    assert is_due_after_quiet(policy, 2e6)


def test_trickle_of_overwrites_rarely_rewrites_a_large_database() -> None:
    """1 MB a minute: a compaction every few hours."""
    policy, data, count = new_policy(), 10_000 * MB, 0
    for minute in range(24 * 60):
        replace(policy, MB)
        if is_due(policy, minute * 60.0, data=data):
            count += 1
            policy.handle_compacted(policy.replaced_bytes, started_s=minute * 60.0, now_s=minute * 60.0 + 30)
    assert 0 < count <= 8


def test_full_disk_skips_the_quiet_period_but_pauses_between_compactions() -> None:
    policy = new_policy()
    replace(policy, 2 * MB)
    assert not is_due(policy, 0.0)
    assert is_due(policy, 0.0, is_low_space=True)
    for started_s, duration_s, pause_s in ((0.0, 0.1, URGENT_PAUSE_S), (1_000.0, 100.0, 1_000.0)):
        policy.handle_compacted(policy.replaced_bytes, started_s=started_s, now_s=started_s + duration_s)
        replace(policy, 2 * MB)
        assert not is_due(policy, started_s + duration_s + pause_s - 1, is_low_space=True)
        assert is_due(policy, started_s + duration_s + pause_s, is_low_space=True)


def test_database_without_a_garbage_estimate_is_compacted_once() -> None:
    policy = CompactionPolicy(None, data_bytes=1_000 * MB)
    assert is_due_after_quiet(policy, 0.0)
    policy.handle_compacted(policy.replaced_bytes, started_s=200.0, now_s=210.0)
    record = policy.next_record(0)
    assert record is not None
    assert not is_due_after_quiet(CompactionPolicy(record, data_bytes=1_000 * MB), 1e6)


def test_rejected_batch_adds_no_garbage() -> None:
    policy = new_policy()
    replace(policy, 0)
    assert policy.next_record(5 * MB) is not None
    assert policy.garbage_bytes == 0
    assert policy.next_record(5 * MB) is not None, "the record was not written"


# -- estimating garbage


DIGESTS = Random(1)


def replaced(number: int) -> RowChange:
    """The delete of a row whose key ends with ``number``; its digest is random, as that of a real one."""
    return RowChange(Key(b"\1%06d" % number), number, 2, b"", DIGESTS.getrandbits(128), TOMBSTONE_BIT + 1)


def sizes(keys: Sequence[Key]) -> list[bytes | None]:
    """Every eighth value is large."""
    return [bytes(8_000 if int(key[1:]) % 8 == 0 else 10) for key in keys]


def test_small_batches_are_measured_exactly_and_large_ones_sampled_without_bias() -> None:
    few = [replaced(number) for number in range(DELETED_SAMPLE_ROWS)]
    assert measure_replaced(few, sizes) == 4 * 8_000 + 28 * 10
    read: list[int] = []

    def read_many(keys: Sequence[Key]) -> list[bytes | None]:
        read.append(len(keys))
        return sizes(keys)

    batches = 400
    estimated = sum(measure_replaced([replaced(n) for n in range(256)], read_many) for _ in range(batches))
    assert max(read) <= DELETED_SAMPLE_ROWS
    assert estimated == pytest.approx(batches * (32 * 8_000 + 224 * 10), rel=0.2)


@pytest.mark.long
def test_overwrites_are_sampled_only_if_their_size_is_unknown() -> None:
    read: list[int] = []

    def read_many(keys: Sequence[Key]) -> list[bytes | None]:
        read.append(len(keys))
        return sizes(keys)

    assert (
        measure_replaced([dataclasses.replace(replaced(n), old_size=7) for n in range(100)], read_many) == 700
    )
    assert read == []
    batches = [[dataclasses.replace(replaced(n), gc_deadline=0) for n in range(32)] for _ in range(500)]
    estimated = sum(measure_replaced(batch, read_many) for batch in batches)
    assert set(read) == {OVERWRITTEN_SAMPLE_ROWS}
    assert estimated == pytest.approx(500 * (4 * 8_000 + 28 * 10), rel=0.2)


def test_new_rows_replace_nothing_and_are_not_read() -> None:
    def read_many(keys: Sequence[Key]) -> list[bytes | None]:
        raise AssertionError(keys)

    assert measure_replaced([dataclasses.replace(replaced(1), old_digest=None)], read_many) == 0


def test_unreadable_old_value_does_not_block_an_overwrite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")
    batch = Batch([change(store, "a", b"2")])

    def fail(database: Database, keys: Sequence[bytes]) -> list[bytes | None]:
        raise Exception("IO error: Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(Database, "get_many", fail)
        commit(store, batch)
    assert store.get(key("a")) == b"2"
    store.close()


# -- what a compaction does


def fill(store: RocksStore, count: int) -> None:
    for start in range(0, count, 16):
        put(store, **{f"{n:04}": os.urandom(VALUE_BYTES) for n in range(start, min(start + 16, count))})


def delete(store: RocksStore, count: int) -> None:
    commit(store, Batch([change(store, f"{n:04}", bytes(26)) for n in range(count)]))


def tables(path: Path) -> set[str]:
    return {file.name for file in database_files(path) if file.suffix == ".sst"}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["deleted", "overwritten"])
def test_a_compaction_frees_what_was_replaced_and_a_second_one_writes_nothing(
    tmp_path: Path, kind: str
) -> None:
    store = RocksStore(tmp_path, SEED)
    fill(store, ROWS)
    store.compact()
    if kind == "deleted":
        delete(store, ROWS)
    else:
        fill(store, ROWS)
    compacted = store.compact()
    live_bytes = 0 if kind == "deleted" else ROWS * VALUE_BYTES
    assert compacted.disk_bytes - live_bytes < 0.1 * ROWS * VALUE_BYTES
    assert compacted.freed_bytes > 0.5 * ROWS * VALUE_BYTES
    assert store.garbage_bytes == 0
    before = tables(tmp_path)
    store.compact()
    assert tables(tmp_path) == before
    store.check_invariants()
    store.close()


def test_garbage_estimate_survives_a_restart(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    fill(store, 64)
    assert store.garbage_bytes == 0
    delete(store, 64)
    assert store.garbage_bytes == 64 * VALUE_BYTES
    store.close()
    store = RocksStore(tmp_path, SEED)
    assert store.garbage_bytes == 64 * VALUE_BYTES
    store.close()


@pytest.mark.long
def test_the_store_asks_for_a_compaction_when_it_is_worth_it(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    fill(store, ROWS)
    assert not store.needs_compaction(quiet_s=0.0)
    delete(store, ROWS)
    assert store.needs_compaction(quiet_s=0.0)
    store.compact()
    assert not store.needs_compaction(quiet_s=0.0)
    store.close()
    assert not store.needs_compaction(quiet_s=0.0)
    with pytest.raises(StoreError, match="closed"):
        store.compact()


def test_after_a_failed_sync_nothing_is_compacted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = RocksStore(tmp_path, SEED)
    put(store, a=b"1")

    def fail(database: Database) -> None:
        raise Exception("IO error: Input/output error")

    monkeypatch.setattr(Database, "sync", fail)
    with pytest.raises(OutcomeUnknownError):
        put(store, a=b"2")
    with pytest.raises(StoreError, match="restart"):
        store.compact()
    store.close()


@pytest.mark.long
def test_compaction_of_a_corrupt_block_always_fails_and_suggests_repair(tmp_path: Path) -> None:
    """RocksDB stops then, and a further compaction would do nothing without an error."""
    fill_small(tmp_path)
    flip_bit(tmp_path, Family.ENTRIES, 0.3)
    store = RocksStore(tmp_path, SEED)
    put(store, **{f"{n}": b"overlaps the damaged table" for n in range(10)}, z=b"and its end")
    for _ in range(2):
        with pytest.raises(StoreError, match="kvgossip repair"):
            store.compact()
    for _ in range(20):  # automatic compactions may hit the block again; each write reopens
        with suppress(CommitRefusedError):
            put(store, a=b"2")
            break
    assert store.get(key("a")) == b"2"
    store.close()


@pytest.mark.long
def test_rows_stay_readable_and_writable_while_a_store_compacts(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    fill(store, ROWS)
    fill(store, ROWS)
    compaction = Thread(target=store.compact)
    compaction.start()
    put(store, more=b"1")
    assert store.get(key("more")) == b"1"
    assert store.get(key("0000")) is not None
    compaction.join()
    store.check_invariants()
    store.close()


@pytest.mark.long
def test_a_store_can_be_closed_in_the_middle_of_a_compaction(tmp_path: Path) -> None:
    store = RocksStore(tmp_path, SEED)
    fill(store, ROWS)
    fill(store, ROWS)

    def compact() -> None:
        with suppress(StoreError):  # closed before it began, or in the middle
            store.compact()

    compaction = Thread(target=compact)
    compaction.start()
    store.close()
    compaction.join()
    reopened = RocksStore(tmp_path, SEED)
    assert reopened.tree.root.row_count == ROWS
    reopened.check_invariants()
    reopened.close()


def test_compaction_of_a_closed_database_raises(tmp_path: Path) -> None:
    database = open_database(tmp_path)
    database.close()
    with pytest.raises(StoreError, match="is closed"):
        database.compact()
