"""A power loss that took no acknowledged batch is silent, and whatever took one is told."""

import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from shutil import copytree

import pytest

from kvgossip.store.rocks.record_headers import BLOCK_BYTES
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import check_holds_exactly, check_loss_is_answered_for, damaged, log_of, note_synced
from tests.store.rows import SEED, key, put

Ends = tuple[Path, list[int]]


def check_silent(image: Path, batch_count: int) -> None:
    """Nothing is told, and the next batch is kept."""
    store = RocksStore(image, SEED)
    assert store.lost_log is None
    check_holds_exactly(store, batch_count)
    put(store, new=b"1")
    store.close()
    store = RocksStore(image, SEED)
    assert store.lost_log is None
    assert store.get(key("new")) == b"1"
    store.close()


@pytest.mark.sampled(3)
@pytest.mark.parametrize("knows", [True, False], ids=["with the note", "without it"])
@pytest.mark.parametrize("length", [1, 6, 7, 8, 100, 307, 308, 4_096, BLOCK_BYTES, 100_000])
def test_zeros_behind_the_last_synced_record_are_no_loss(logged: Ends, length: int, knows: bool) -> None:
    image, ends = logged
    if not knows:
        note_synced(image, None)
    check_silent(damaged(image, lambda log: log.extend(bytes(length))), len(ends))


def zero_all(record: bytearray) -> None:
    record[:] = bytes(len(record))


def zero_behind_its_head(record: bytearray) -> None:
    record[7:] = bytes(len(record) - 7)


def zero_its_end(record: bytearray) -> None:
    record[len(record) // 2 :] = bytes(len(record) - len(record) // 2)


def zero_its_begin(record: bytearray) -> None:
    record[: len(record) // 2] = bytes(len(record) // 2)


def leave_garbage(record: bytearray) -> None:
    record[:] = Random(1).randbytes(len(record))


TEARS = [zero_all, zero_behind_its_head, zero_its_end, zero_its_begin, leave_garbage]


@pytest.mark.long
@pytest.mark.parametrize("tear", TEARS)
def test_a_torn_record_is_no_loss_unless_it_was_synced(
    logged: Ends, tmp_path: Path, tear: Callable[[bytearray], None]
) -> None:
    image, ends = logged

    def tear_last(log: bytearray) -> None:
        record = log[ends[3] :]
        tear(record)
        log[ends[3] :] = record

    damaged(image, tear_last)
    for synced in (ends[3], ends[1], None):
        copy = copytree(image, tmp_path / f"{synced}")
        note_synced(copy, synced)
        check_silent(copy, 4)
    check_loss_is_answered_for(image, 4)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("tear", TEARS)
def test_a_torn_record_with_another_one_behind_it_had_been_synced(
    logged: Ends, tear: Callable[[bytearray], None]
) -> None:
    """Whatever the note says."""
    image, ends = logged

    def tear_second(log: bytearray) -> None:
        record = log[ends[0] : ends[1]]
        tear(record)
        log[ends[0] : ends[1]] = record

    damaged(image, tear_second)
    note_synced(image, None)
    check_loss_is_answered_for(image, 1)


def test_a_log_that_lacks_what_was_synced_is_told_as_a_loss(logged: Ends) -> None:
    image, ends = logged
    os.truncate(log_of(image), ends[2])
    check_loss_is_answered_for(image, 3)


@pytest.mark.long
def test_a_record_of_many_blocks_may_lack_any_of_its_pages(tmp_path: Path) -> None:
    """They reach the disk in any order."""
    store = RocksStore(tmp_path / "live", SEED)
    put(store, a=b"1")
    end = log_of(tmp_path / "live").stat().st_size
    put(store, b=Random(1).randbytes(5 * BLOCK_BYTES))
    image = take_image(tmp_path / "live", tmp_path / "image")
    store.close()
    first_page = -(-end // 4_096) * 4_096
    for number, page in enumerate(range(first_page, log_of(image).stat().st_size, 4_096)):
        if number % 5:
            continue
        copy = copytree(image, tmp_path / f"{page}")
        damaged(copy, lambda log, page=page: log.__setitem__(slice(page, page + 4_096), bytes(4_096)))
        note_synced(copy, end)
        again = RocksStore(copy, SEED)
        assert (again.lost_log, again.get(key("a")), again.get(key("b"))) == (None, b"1", None)
        again.close()


@pytest.mark.long
def test_the_note_follows_the_log_that_is_in_use(tmp_path: Path) -> None:
    """RocksDB begins a new one from time to time. A damaged last record is told in each."""
    store = RocksStore(tmp_path / "live", SEED)
    names = set()
    for number in range(4):
        put(store, **{f"{number}": b"1"})
        put(store, **{f"{number}": b"2"})
        image = take_image(tmp_path / "live", tmp_path / f"{number}")
        names.add(log_of(image).name)
        damaged(image, lambda log: log.__setitem__(-1, log[-1] ^ 1))
        again = RocksStore(image, SEED)
        assert again.lost_log is not None
        assert again.get(key(f"{number}")) == b"1"
        again.close()
        store.compact()
    store.close()
    assert len(names) == 4
