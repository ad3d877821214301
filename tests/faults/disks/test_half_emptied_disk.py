"""Deletes half of a full 500 MB disk. Every delete is accepted, and the space is soon reclaimed."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from threading import Event, Thread

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN, free_bytes
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite.space import LOW_SPACE_DIVISOR
from kvgossip.store.sqlite.store import SqliteStore
from tests.faults.disks.small_disks import fill, small_disk
from tests.store.rows import SEED, change, commit, key
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

DISK_BYTES = 500 << 20
QUIET_S = 180.0
TOMBSTONE = bytes(26)


class BackgroundCompactor:
    """Compacts ``store`` when needed, as a node does, and tracks the minimum free space."""

    def __init__(self, store: SqliteStore, disk: Path) -> None:
        self.min_free = DISK_BYTES
        self._store, self._disk, self._stopped = store, disk, Event()
        self._quiet_s = QUIET_S
        self._failure: BaseException | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = [
            Thread(target=self._until_stopped, args=(task,))
            for task in (self._compact, self._sample_free_space)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            for thread in threads:
                thread.join()
        assert self._failure is None

    def wait_for_space(self, target_bytes: float) -> None:
        """Wait until ``target_bytes`` are free.

        Garbage that is small relative to the free space is compacted only after an idle period. How much
        remains depends on timing, so the idle period is skipped once the store reports that little garbage.
        """

        def has_space() -> bool:
            if (free := free_bytes(self._disk)) >= target_bytes:
                return True
            if self._store.garbage_bytes <= (free - VALUES_BYTES_MIN) // LOW_SPACE_DIVISOR:
                self._quiet_s = 0.0
            return False

        until(has_space, f"{target_bytes:,.0f} bytes are free")

    def _until_stopped(self, act: Callable[[], None]) -> None:
        try:
            while not self._stopped.wait(0.002):
                act()
        except Exception as error:
            self._failure = error

    def _compact(self) -> None:
        if self._store.needs_compaction(quiet_s=self._quiet_s):
            self._store.compact()

    def _sample_free_space(self) -> None:
        self.min_free = min(self.min_free, free_bytes(self._disk))


def ordered(rng: Random, number: int) -> tuple[str, int]:
    return f"{number:08}", 10_000


def in_any_order(rng: Random, number: int) -> tuple[str, int]:
    return f"{rng.getrandbits(64):016x}", 10_000


def of_all_sizes(rng: Random, number: int) -> tuple[str, int]:
    return f"{rng.getrandbits(64):016x}", int(10 ** rng.uniform(2, 6))


@pytest.mark.parametrize("make_row", [ordered, in_any_order, of_all_sizes])
def test_half_of_a_full_disk_can_be_deleted_and_its_space_returns(
    tmp_path: Path, make_row: Callable[[Random, int], tuple[str, int]]
) -> None:
    rng, sizes = Random(1), dict[str, int]()
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk:
        store = SqliteStore(disk / "data", SEED)
        compactor = BackgroundCompactor(store, disk)
        with compactor.running():
            while store.full_reason is None:
                rows = dict(make_row(rng, len(sizes) + n) for n in range(16))
                commit(
                    store,
                    CommitBatch([change(store, name, rng.randbytes(size)) for name, size in rows.items()]),
                )
                sizes |= rows
            full_free = free_bytes(disk)
            deleted = list(sizes)[::2]
            for start in range(0, len(deleted), 64):
                names = deleted[start : start + 64]
                commit(store, CommitBatch([change(store, name, TOMBSTONE) for name in names]))
            compactor.wait_for_space(full_free + 0.8 * sum(sizes[name] for name in deleted))
        assert compactor.min_free >= RESERVE_BYTES
        assert all(store.get(key(name)) == TOMBSTONE for name in deleted)
        assert all(len(store.get(key(name)) or b"") == sizes[name] for name in list(sizes)[1::2])
        store.close()


def test_compaction_resumes_after_other_programs_release_the_reserve(
    tmp_path: Path,
) -> None:
    rng, count = Random(1), 0
    with small_disk(tmp_path / "disk", VALUES_BYTES_MIN + (128 << 20)) as disk:
        store = SqliteStore(disk / "data", SEED)
        compactor = BackgroundCompactor(store, disk)
        with compactor.running():
            while store.full_reason is None:
                commit(store, CommitBatch([change(store, f"{count}", rng.randbytes(100_000))]))
                count += 1
            store.fold()  # or it would take its share of the space that is left below
            filler = disk / "filler"
            fill(filler, free_bytes(disk) - RESERVE_BYTES - (2 << 20))
            commit(store, CommitBatch([change(store, "0", TOMBSTONE)]))
            fill(disk / "more", free_bytes(disk) - RESERVE_BYTES + (2 << 20))
            with pytest.raises(StoreFullError):
                commit(store, CommitBatch([change(store, "1", TOMBSTONE)]))
            filler.unlink()
            for number in range(1, count):
                commit(store, CommitBatch([change(store, f"{number}", TOMBSTONE)]))
            compactor.wait_for_space(VALUES_BYTES_MIN + 0.8 * count * 100_000)
        store.close()
