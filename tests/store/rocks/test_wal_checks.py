"""A power loss is reported if and only if an acknowledged batch was lost."""

import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from shutil import copytree

import pytest

from kvgossip.store.rocks.log_format import BLOCK_BYTES, has_corrupt_headers, repair_headers
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import check_has_batches, check_loss_is_reported, damaged, log_of, set_synced_size
from tests.store.rows import SEED, key, put

CrashImage = tuple[Path, list[int]]


def check_silent(image: Path, batch_count: int) -> None:
    """Assert that no loss is reported, and that the next batch is durable."""
    store = RocksStore(image, SEED)
    assert store.data_loss_reason is None
    check_has_batches(store, batch_count)
    put(store, new=b"1")
    store.close()
    store = RocksStore(image, SEED)
    assert store.data_loss_reason is None
    assert store.get(key("new")) == b"1"
    store.close()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("has_marker", [True, False], ids=["with the note", "without it"])
@pytest.mark.parametrize("length", [1, 6, 7, 8, 100, 307, 308, 4_096, BLOCK_BYTES, 100_000])
@pytest.mark.kinds("length")
def test_zeros_after_the_last_synced_record_are_not_data_loss(
    crash_image: CrashImage, length: int, has_marker: bool
) -> None:
    image, ends = crash_image
    if not has_marker:
        set_synced_size(image, None)
    check_silent(damaged(image, lambda log: log.extend(bytes(length))), len(ends))


def zero_all(record: bytearray) -> None:
    record[:] = bytes(len(record))


def zero_payload(record: bytearray) -> None:
    record[7:] = bytes(len(record) - 7)


def zero_second_half(record: bytearray) -> None:
    record[len(record) // 2 :] = bytes(len(record) - len(record) // 2)


def zero_first_half(record: bytearray) -> None:
    record[: len(record) // 2] = bytes(len(record) // 2)


def leave_garbage(record: bytearray) -> None:
    record[:] = Random(1).randbytes(len(record))


TEARS = [zero_all, zero_payload, zero_second_half, zero_first_half, leave_garbage]


@pytest.mark.long
@pytest.mark.parametrize("tear", TEARS)
def test_a_torn_record_is_no_loss_unless_it_was_synced(
    crash_image: CrashImage, tmp_path: Path, tear: Callable[[bytearray], None]
) -> None:
    image, ends = crash_image

    def tear_last(log: bytearray) -> None:
        record = log[ends[3] :]
        tear(record)
        log[ends[3] :] = record

    damaged(image, tear_last)
    for synced in (ends[3], ends[1], None):
        copy = copytree(image, tmp_path / f"{synced}")
        set_synced_size(copy, synced)
        check_silent(copy, 4)
    check_loss_is_reported(image, 4)


@pytest.mark.long
@pytest.mark.parametrize("tear", TEARS)
def test_torn_record_followed_by_another_is_data_loss(
    crash_image: CrashImage, tear: Callable[[bytearray], None]
) -> None:
    """This holds even without the sync marker."""
    image, ends = crash_image

    def tear_second(log: bytearray) -> None:
        record = log[ends[0] : ends[1]]
        tear(record)
        log[ends[0] : ends[1]] = record

    damaged(image, tear_second)
    set_synced_size(image, None)
    check_loss_is_reported(image, 1)


def test_wal_shorter_than_its_synced_length_is_data_loss(crash_image: CrashImage) -> None:
    image, ends = crash_image
    os.truncate(log_of(image), ends[2])
    check_loss_is_reported(image, 3)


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
        set_synced_size(copy, end)
        reopened = RocksStore(copy, SEED)
        assert (reopened.data_loss_reason, reopened.get(key("a")), reopened.get(key("b"))) == (
            None,
            b"1",
            None,
        )
        reopened.close()


@pytest.mark.long
def test_sync_marker_follows_wal_rotation(tmp_path: Path) -> None:
    """A corrupt last record is reported in each new WAL file."""
    store = RocksStore(tmp_path / "live", SEED)
    names = set()
    for number in range(4):
        put(store, **{f"{number}": b"1"})
        put(store, **{f"{number}": b"2"})
        image = take_image(tmp_path / "live", tmp_path / f"{number}")
        names.add(log_of(image).name)
        damaged(image, lambda log: log.__setitem__(-1, log[-1] ^ 1))
        reopened = RocksStore(image, SEED)
        assert reopened.data_loss_reason is not None
        assert reopened.get(key(f"{number}")) == b"1"
        reopened.close()
        store.compact()
    store.close()
    assert len(names) == 4


# -- corrupt record headers are either repaired or reported as data loss


@pytest.mark.sampled(1)
@pytest.mark.parametrize("first", [0, 7], ids=["whole", "behind its header"])
def test_zeroed_last_record_is_reported_as_data_loss(crash_image: tuple[Path, list[int]], first: int) -> None:
    image, ends = crash_image

    def zero(log: bytearray) -> None:
        log[ends[3] + first : ends[4]] = bytes(ends[4] - ends[3] - first)

    check_loss_is_reported(damaged(image, zero), 4)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("length", [1, 7, 200])
def test_zeros_in_the_middle_of_the_wal_are_reported_as_data_loss(
    crash_image: tuple[Path, list[int]], length: int
) -> None:
    image, ends = crash_image

    def zero(log: bytearray) -> None:
        log[ends[1] : ends[1] + length] = bytes(length)

    check_loss_is_reported(damaged(image, zero), 2)


@pytest.mark.long
def test_a_long_log_without_damage_is_no_loss(tmp_path: Path) -> None:
    """The zero padding at the end of a block must not be mistaken for a header."""
    store = RocksStore(tmp_path / "live", SEED)
    rng = Random(1)
    for i in range(300):
        put(store, **{f"{i}": rng.randbytes(rng.randrange(2_000))})
    take_image(tmp_path / "live", tmp_path / "image")
    assert log_of(tmp_path / "image").stat().st_size > 5 * BLOCK_BYTES
    reopened = RocksStore(tmp_path / "image", SEED)
    assert reopened.data_loss_reason is None
    assert reopened.tree.root == store.tree.root


def test_bit_flip_in_type_or_length_that_would_hide_a_record_is_repaired(
    crash_image: tuple[Path, list[int]],
) -> None:
    """Other lengths leave a wrong checksum, which RocksDB notices by itself."""
    image, ends = crash_image
    log = log_of(image)
    intact = log.read_bytes()
    for begin in ends[1:4]:
        last_bytes = len(intact) - begin - 7
        lengths = [bit for bit in range(16) if intact[begin + 4] ^ 1 << bit > last_bytes]
        assert len(lengths) >= 6
        for bit in (*(32 + bit for bit in lengths), *range(48, 56)):
            corrupt = bytearray(intact)
            corrupt[begin + bit // 8] ^= 1 << bit % 8
            if 1 <= corrupt[begin + 6] <= 4 and bit >= 48:
                continue
            log.write_bytes(corrupt)
            assert has_corrupt_headers(log)
            repair_headers(log)
            assert log.read_bytes() == intact
    assert not has_corrupt_headers(log)


@pytest.mark.long
def test_recycled_record_type_with_a_corrupt_payload_is_reported_as_data_loss(
    crash_image: tuple[Path, list[int]],
) -> None:
    """RocksDB alone would silently drop the rest of the WAL, or hang."""
    image, ends = crash_image

    def damage(log: bytearray) -> None:
        log[ends[1] + 6] = 5
        log[ends[1] + 20] ^= 1

    check_loss_is_reported(damaged(image, damage), 2)
