"""After a power loss or bit rot, a ``RocksStore`` has every earlier batch or reports the loss."""

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from shutil import copytree, rmtree
from tempfile import TemporaryDirectory

import pytest
from rocksdict import WriteBatch

from kvgossip.errors import CorruptRowError, StoreError
from kvgossip.model.ids import Key
from kvgossip.store.interface import HASH_MAX, Batch
from kvgossip.store.rocks.store import RocksStore
from tests.store.logs import (
    check_has_batches,
    check_loss_is_reported,
    damaged,
    log_of,
    set_synced_size,
)
from tests.store.rows import SEED, change, commit, key, value

pytestmark = pytest.mark.long

MANY = 1 << 30


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Path]:
    """A directory on tmpfs if available, because these tests open the database hundreds of times."""
    memory = Path("/dev/shm")
    with TemporaryDirectory(dir=memory if memory.is_dir() else tmp_path) as directory:
        yield Path(directory)


def test_wal_truncated_within_a_record_keeps_every_earlier_batch(
    crash_image: tuple[Path, list[int]], scratch: Path
) -> None:
    """The truncation point ranges over the last three records.

    It takes every position in and around their headers. A cut payload is discarded unread wherever the cut
    is, so those positions are sampled.
    """
    image, ends = crash_image
    assert all(100 < ends[n] - ends[n - 1] < 500 for n in (2, 3, 4))
    lengths = range(ends[1], ends[4] + 1)
    near_headers = [length for length in lengths if any(-4 <= length - end <= 16 for end in ends)]
    for length in sorted({*near_headers, *lengths[::16]}):
        directory = scratch / f"{length}"
        copytree(image, directory)
        with log_of(directory).open("r+b") as log:
            log.truncate(length)
        set_synced_size(directory, max(end for end in ends if end <= length))
        store = RocksStore(directory, SEED)
        check_has_batches(store, sum(end <= length for end in ends))
        assert store.data_loss_reason is None
        store.close()
        rmtree(directory)


def test_bit_flip_in_the_middle_of_the_wal_is_reported_as_data_loss(
    crash_image: tuple[Path, list[int]],
) -> None:
    image, ends = crash_image

    def flip(log: bytearray) -> None:
        log[(ends[1] + ends[2]) // 2] ^= 1

    check_loss_is_reported(damaged(image, flip), 2)


def test_bit_flip_in_a_record_header_is_repaired_or_reported(
    crash_image: tuple[Path, list[int]], scratch: Path
) -> None:
    image, ends = crash_image
    kept = 0
    for before in (2, 4):  # in the middle, and at the end, where it may look like a log that was cut
        for bit in range(32, 56):  # of the length and the type
            directory = scratch / f"{before}-{bit}"
            copytree(image, directory)
            content = bytearray(log_of(directory).read_bytes())
            content[ends[before - 1] + bit // 8] ^= 1 << bit % 8
            log_of(directory).write_bytes(content)
            store = RocksStore(directory, SEED)
            check_has_batches(store, 5 if store.data_loss_reason is None else before)
            kept += store.data_loss_reason is None
            store.close()
            rmtree(directory)
    assert kept > 24


# -- bit rot in the tables


@pytest.fixture
def tables(tmp_path: Path) -> Path:
    """A closed directory with 2,000 rows in table files."""
    store = RocksStore(tmp_path, SEED)
    rng = Random(2)
    for start in range(0, 2_000, 100):
        names = [f"{i:04}" for i in range(start, start + 100)]
        commit(store, Batch([change(store, name, value(rng.randbytes(100))) for name in names]))
    store.close()
    RocksStore(tmp_path, SEED).close()  # the log becomes tables
    assert len(list(tmp_path.glob("*.sst"))) == 3
    return tmp_path


def flip_bit(path: Path, offset: int) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 4
    path.write_bytes(content)


def test_bit_rot_in_a_row_is_detected_and_reported(tables: Path) -> None:
    flip_bit(max(tables.glob("*.sst"), key=lambda path: path.stat().st_size), 40)
    store = RocksStore(tables, SEED)
    with pytest.raises(CorruptRowError, match=r"0000.*checksum"):
        store.get(key("0000"))
    assert store.get(key("1999")) is not None
    with pytest.raises(CorruptRowError, match="checksum"):
        store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY)
    with pytest.raises(CorruptRowError, match=r"before .*\d{4}.*checksum"):
        store.scan(Key(b""), None, rows_max=MANY, bytes_max=MANY, reverse=True)
    assert len(store.scan(key("1000"), None, rows_max=MANY, bytes_max=MANY)) == 1_000


def test_bit_rot_in_a_hash_row_is_detected(tables: Path) -> None:
    _, path, _ = sorted(tables.glob("*.sst"), key=lambda path: path.stat().st_size)
    flip_bit(path, 40)
    store = RocksStore(tables, SEED)
    with pytest.raises(CorruptRowError, match="checksum"):
        store.scan_hashes(0, HASH_MAX, rows_max=MANY)
    with pytest.raises(CorruptRowError, match="checksum"):
        store.scan_positions(0, HASH_MAX, rows_max=MANY, after=None)
    with pytest.raises(CorruptRowError, match="checksum"):
        store.children(0, 0, 12)


def test_bit_rot_in_meta_is_detected_at_the_start(tables: Path) -> None:
    flip_bit(min(tables.glob("*.sst"), key=lambda path: path.stat().st_size), 40)
    with pytest.raises(StoreError, match="checksum"):
        RocksStore(tables, SEED)


def test_missing_table_is_reported(tables: Path) -> None:
    path = max(tables.glob("*.sst"))
    path.unlink()
    with pytest.raises(StoreError, match=path.name):
        RocksStore(tables, SEED)


def test_interrupted_index_rebuild_is_repeated(tables: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    original_write = RocksStore._write_with_retry
    writes = 0

    def stop_at_the_fourth(store: RocksStore, encode: Callable[[], WriteBatch], **options: bool) -> None:
        nonlocal writes
        writes += 1
        if writes > 3:
            raise KeyboardInterrupt
        original_write(store, encode, **options)

    monkeypatch.setattr(RocksStore, "_write_with_retry", stop_at_the_fourth)
    with pytest.raises(KeyboardInterrupt):
        RocksStore(tables, SEED + 1)
    monkeypatch.undo()
    assert writes == 4
    for digest_seed in (SEED, SEED + 1):
        store = RocksStore(tables, digest_seed)
        store.check_invariants()
        assert store.tree.root.row_count == 2_000
        store.close()
