"""The simulated disk: which batches a crash and a power loss leave behind."""

from random import Random

import pytest

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.lab.sim.scheduler import SECOND, Scheduler
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.simulation.world.disk import SimDisk
from tests.simulation.world.fault import Fault, FaultCounts


class DiskHarness:
    """A simulated disk that records the outcomes of its commits."""

    def __init__(self, seed: int = 1) -> None:
        self.scheduler = Scheduler()
        self.injected = FaultCounts()
        self.durable: list[CommitBatch] = []
        self.reports: list[StoreError | None] = []
        self.disk = SimDisk(
            MemoryStore(1), self.scheduler, Random(seed), self.injected, on_durable=self.durable.append
        )
        self.disk.sync_us = (1_000, 1_001)

    def commit(self, name: str) -> None:
        """Begin a commit; it is cached by 200 µs, durable at 1,020 to 1,200, reported by 1,700."""
        batch = CommitBatch(meta={name: b"1"})
        self.disk.store.prepare(batch)

        def report(error: StoreError | None) -> None:
            self.reports.append(error)
            if error is None:
                self.disk.store.publish(batch)

        self.disk.commit(batch, report)

    def advance_us(self, us: int) -> None:
        self.scheduler.run_until(self.scheduler.now_us + us)

    def contains(self, name: str) -> bool:
        return self.disk.store.get_meta(name) is not None


def test_commit_is_visible_once_reported() -> None:
    harness = DiskHarness()
    harness.commit("a")
    harness.advance_us(SECOND)
    assert harness.reports == [None]
    assert harness.contains("a")
    assert len(harness.durable) == 1


@pytest.mark.parametrize("is_power_loss", [False, True])
def test_reported_commit_survives_any_crash(is_power_loss: bool) -> None:
    harness = DiskHarness()
    harness.commit("a")
    harness.advance_us(SECOND)
    harness.commit("b")
    harness.disk.crash(is_power_loss=is_power_loss)
    assert harness.contains("a")
    assert not harness.contains("b"), "it was only staged"
    harness.advance_us(SECOND)
    assert harness.reports == [None], "a process that has ended gets no report"


def test_cached_commit_survives_a_kill() -> None:
    harness = DiskHarness()
    harness.commit("a")
    harness.advance_us(500)
    assert not harness.durable
    harness.disk.crash(is_power_loss=False)
    assert harness.contains("a")
    assert len(harness.durable) == 1


def test_cached_commit_may_or_may_not_survive_a_power_loss() -> None:
    kept = set()
    for seed in range(20):
        harness = DiskHarness(seed)
        harness.commit("a")
        harness.advance_us(500)
        harness.disk.crash(is_power_loss=True)
        assert harness.contains("a") == bool(harness.durable)
        kept.add(harness.contains("a"))
    assert kept == {False, True}


def test_durable_unreported_commit_survives_a_power_loss() -> None:
    harness = DiskHarness()
    harness.commit("a")
    while not harness.durable:
        harness.advance_us(1)
    assert harness.reports == []
    harness.disk.crash(is_power_loss=True)
    assert harness.contains("a")


def test_rejected_commit_stores_nothing_and_the_next_succeeds() -> None:
    harness = DiskHarness()
    harness.disk.rejection_rate = 1.0
    harness.commit("a")
    harness.advance_us(SECOND)
    harness.disk.rejection_rate = 0.0
    harness.disk.is_full = True
    harness.commit("b")
    harness.advance_us(SECOND)
    harness.disk.is_full = False
    harness.commit("c")
    harness.advance_us(SECOND)
    assert [type(report) for report in harness.reports] == [CommitRefusedError, StoreFullError, type(None)]
    assert [harness.contains(name) for name in "abc"] == [False, False, True]
    assert harness.injected == {Fault.COMMIT_REFUSED: 1, Fault.DISK_FULL: 1}


def test_a_failed_sync_is_decided_by_the_next_start() -> None:
    kept = set()
    for seed in range(20):
        harness = DiskHarness(seed)
        harness.disk.fails_next_sync = True
        harness.commit("a")
        harness.advance_us(SECOND)
        assert [type(report) for report in harness.reports] == [OutcomeUnknownError]
        assert harness.disk.is_in_doubt
        assert not harness.durable
        harness.disk.crash(is_power_loss=False)
        assert harness.contains("a") == bool(harness.durable)
        kept.add(harness.contains("a"))
    assert kept == {False, True}
