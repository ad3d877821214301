"""Damage that RocksDB would overlook: heads of records are put right, and what stays damaged is told."""

from pathlib import Path
from random import Random

import pytest

from kvgossip.store.rocks.record_headers import BLOCK_BYTES, has_wrong_heads, mend_heads
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import check_loss_is_answered_for, damaged, log_of
from tests.store.rows import SEED, put


@pytest.mark.parametrize("first", [0, 7], ids=["whole", "behind its header"])
def test_a_last_record_of_zeros_is_told_as_a_loss(logged: tuple[Path, list[int]], first: int) -> None:
    image, ends = logged

    def zero(log: bytearray) -> None:
        log[ends[3] + first : ends[4]] = bytes(ends[4] - ends[3] - first)

    check_loss_is_answered_for(damaged(image, zero), 4)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("length", [1, 7, 200])
def test_zeros_in_the_middle_of_the_log_are_told_as_a_loss(
    logged: tuple[Path, list[int]], length: int
) -> None:
    image, ends = logged

    def zero(log: bytearray) -> None:
        log[ends[1] : ends[1] + length] = bytes(length)

    check_loss_is_answered_for(damaged(image, zero), 2)


def test_a_long_log_without_damage_is_no_loss(tmp_path: Path) -> None:
    """Blocks end in fewer bytes than a header: these zeros are none."""
    store = RocksStore(tmp_path / "live", SEED)
    rng = Random(1)
    for i in range(300):
        put(store, **{f"{i}": rng.randbytes(rng.randrange(2_000))})
    take_image(tmp_path / "live", tmp_path / "image")
    assert log_of(tmp_path / "image").stat().st_size > 5 * BLOCK_BYTES
    again = RocksStore(tmp_path / "image", SEED)
    assert again.lost_log is None
    assert again.tree.root == store.tree.root


def test_a_head_is_put_right_whichever_bit_of_its_type_or_length_hides_a_record(
    logged: tuple[Path, list[int]],
) -> None:
    """Other lengths leave a wrong checksum, which RocksDB notices by itself."""
    image, ends = logged
    log = log_of(image)
    whole = log.read_bytes()
    for begin in ends[1:4]:
        last_bytes = len(whole) - begin - 7
        lengths = [bit for bit in range(16) if whole[begin + 4] ^ 1 << bit > last_bytes]
        assert len(lengths) >= 6
        for bit in (*(32 + bit for bit in lengths), *range(48, 56)):
            wrong = bytearray(whole)
            wrong[begin + bit // 8] ^= 1 << bit % 8
            if 1 <= wrong[begin + 6] <= 4 and bit >= 48:
                continue
            log.write_bytes(wrong)
            assert has_wrong_heads(log)
            mend_heads(log)
            assert log.read_bytes() == whole
    assert not has_wrong_heads(log)


def test_a_type_of_recycled_logs_in_a_record_that_is_damaged_besides_is_told_as_a_loss(
    logged: tuple[Path, list[int]],
) -> None:
    """RocksDB alone would drop the rest of the log without a word, or never return."""
    image, ends = logged

    def damage(log: bytearray) -> None:
        log[ends[1] + 6] = 5
        log[ends[1] + 20] ^= 1

    check_loss_is_answered_for(damaged(image, damage), 2)
