"""The task that compacts lives as long as its node, whatever fails, and does not try too often."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from threading import Event as Gate

import pytest

from kvgossip.config import Tuning
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.disk import compactor as module
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.runtime.event_loop import run
from kvgossip.store.rocks.store import Compacted, RocksStore
from tests.runtime.peers import until
from tests.store.rows import SEED


@asynccontextmanager
async def compacting(store: RocksStore) -> AsyncIterator[tuple[Compactor, list[str]]]:
    """A compactor that runs, and the names of the events that it has logged."""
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


def has_ended(compactor: Compactor, number: int) -> bool:
    return compactor.last is not None and compactor.last.number == number


def test_after_any_failure_the_next_one_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        store = RocksStore(tmp_path, SEED)
        works = store.compact
        errors: list[Exception] = [OSError(5, "Input/output error"), Exception("DB already closed")]

        def compact() -> Compacted:
            if errors:
                raise errors.pop()
            return works()

        monkeypatch.setattr(store, "compact", compact)
        async with compacting(store) as (compactor, logged):
            for number, reason in enumerate(["DB already closed", "Input/output error", None], start=1):
                assert compactor.ask() == number
                while not has_ended(compactor, number):
                    await asyncio.sleep(0.005)
                assert compactor.last is not None
                assert reason is None or reason in str(compactor.last.error)
            assert compactor.last is not None
            assert compactor.last.error is None
        assert logged == ["compaction-failed", "compaction-failed", "compacted"]
        assert compactor.counters()["compactions"] == 1

    run(main())


def test_each_failure_doubles_the_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ASK_PAUSE_S", 0.001)
    monkeypatch.setattr(module, "RETRY_S", 0.05)

    async def main() -> None:
        store = RocksStore(tmp_path, SEED)
        tried_s: list[float] = []

        def compact() -> Compacted:
            tried_s.append(time.monotonic())
            raise Exception("a damaged file")

        monkeypatch.setattr(store, "compact", compact)
        monkeypatch.setattr(store, "needs_compaction", lambda *, quiet_s: True)
        async with compacting(store):
            await until(lambda: len(tried_s) == 4)
        for number, pause_s in enumerate((0.05, 0.1, 0.2)):
            assert tried_s[number + 1] - tried_s[number] >= pause_s

    run(main())


def test_who_asks_while_one_runs_gets_another_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first may have begun before the latest deletes."""

    async def main() -> None:
        store = RocksStore(tmp_path, SEED)
        gate = Gate()

        def compact() -> Compacted:
            gate.wait(10.0)
            return Compacted(1, 2)

        monkeypatch.setattr(store, "compact", compact)
        async with compacting(store) as (compactor, _):
            assert compactor.ask() == 1
            await until(lambda: compactor.is_running)
            assert compactor.ask() == compactor.ask() == 2
            gate.set()
            await until(lambda: has_ended(compactor, 2))
            await asyncio.sleep(0.05)
            assert not compactor.is_running
            assert compactor.counters() == {"compactions": 2, "compaction_freed_bytes": 2}

    run(main())
