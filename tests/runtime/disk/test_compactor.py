"""Tests that the compaction task survives failures and backs off after them."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from threading import Event as Gate

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.disk import compactor
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.store.sqlite.store import SqliteStore
from tests.store.rows import SEED
from tests.waiting import DEADLINE_S, until_async


@asynccontextmanager
async def running_compactor(store: SqliteStore) -> AsyncIterator[tuple[Compactor, list[str]]]:
    """Yield a running compactor and the names of the events that it logs."""
    logged: list[str] = []

    def log(event: Event) -> None:
        logged.append(event.name)

    compactor = Compactor(store, log, Tuning())
    task = asyncio.create_task(compactor.run())
    try:
        yield compactor, logged
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        store.close()


def has_finished(compactor: Compactor, number: int) -> bool:
    return compactor.last is not None and compactor.last.number == number


async def test_compaction_runs_again_after_any_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = SqliteStore(tmp_path, SEED)
    real_compact = store.compact
    errors: list[Exception] = [OSError(5, "Input/output error"), Exception("DB already closed")]

    def compact() -> tuple[int, int]:
        if errors:
            raise errors.pop()
        return real_compact()

    monkeypatch.setattr(store, "compact", compact)
    async with running_compactor(store) as (compactor, logged):
        for number, reason in enumerate(["DB already closed", "Input/output error", None], start=1):
            assert compactor.request() == number
            await until_async(partial(has_finished, compactor, number))
            assert compactor.last is not None
            assert reason is None or reason in str(compactor.last.error)
        assert compactor.last is not None
        assert compactor.last.error is None
    assert logged == ["compaction-failed", "compaction-failed", "compacted"]
    assert compactor.counters()["compactions"] == 1


async def test_each_failure_doubles_the_backoff(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compactor, "POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr(compactor, "RETRY_S", 0.05)
    store = SqliteStore(tmp_path, SEED)
    attempt_times_s: list[float] = []

    def compact() -> tuple[int, int]:
        attempt_times_s.append(time.monotonic())
        raise Exception("a damaged file")

    monkeypatch.setattr(store, "compact", compact)
    monkeypatch.setattr(store, "needs_compaction", lambda *, quiet_s: True)
    async with running_compactor(store):
        await until_async(lambda: len(attempt_times_s) == 4)
    for number, pause_s in enumerate((0.05, 0.1, 0.2)):
        assert attempt_times_s[number + 1] - attempt_times_s[number] >= pause_s


async def test_request_during_a_compaction_schedules_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The running compaction may predate the latest deletes."""
    store = SqliteStore(tmp_path, SEED)
    gate = Gate()

    def compact() -> tuple[int, int]:
        gate.wait(DEADLINE_S)
        return 1, 2

    monkeypatch.setattr(store, "compact", compact)
    async with running_compactor(store) as (compactor, _):
        assert compactor.request() == 1
        await until_async(lambda: compactor.is_running)
        assert compactor.request() == compactor.request() == 2
        gate.set()
        await until_async(lambda: has_finished(compactor, 2))
        assert not compactor._requested.is_set(), "no third compaction follows"
        assert not compactor.is_running
        assert compactor.counters() == {"compactions": 2, "compaction_freed_bytes": 2}
