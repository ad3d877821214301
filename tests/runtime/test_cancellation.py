"""A task ends when it is canceled, even if the event that it waits for has only just happened."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.runtime.streams.member_feed import EndReason, MemberSubscription
from kvgossip.store.memory import MemoryStore
from tests.runtime.nodes import FAST_TUNING, start_node
from tests.store.rows import SEED
from tests.waiting import DEADLINE_S, until_async

DELAYS = range(4)
"""Iterations of the event loop between the event and the cancellation."""


async def iterate(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def assert_cancelable(task: asyncio.Task, wake: Callable[[], object], delay: int) -> None:
    await iterate(5)
    wake()
    await iterate(delay)
    if task.cancel():
        await iterate(10)
        assert task.cancelled(), delay


async def test_compactor() -> None:
    for delay in DELAYS:
        compactor = Compactor(MemoryStore(SEED), lambda _: None, Tuning())
        await assert_cancelable(asyncio.create_task(compactor.run()), compactor.request, delay)


async def test_member_subscription() -> None:
    for delay in DELAYS:
        subscription = MemberSubscription(frozenset())
        task = asyncio.create_task(subscription.next(DEADLINE_S))
        await assert_cancelable(task, lambda s=subscription: s.end(EndReason.SLOW), delay)


async def test_resource_reports(stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await start_node(
        stack, "a", tuning=replace(FAST_TUNING, vitals_interval_ms=round(1_000 * DEADLINE_S))
    )
    engine = node._require_engine()
    monkeypatch.setattr(node.resource_meter, "measure_disk", lambda: iterate(1))
    for delay in DELAYS:
        task = asyncio.create_task(node._report_resource_usage(engine))
        await assert_cancelable(task, engine.disk_changed.set, delay)


async def test_canceled_backup_releases_its_snapshot(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_node(stack, "a")
    callbacks, closed = [], []
    snapshot = node._store.take_snapshot()
    monkeypatch.setattr(node._require_engine(), "call_between_commits", callbacks.append)
    monkeypatch.setattr(node._store, "take_snapshot", lambda: snapshot)
    monkeypatch.setattr(type(snapshot), "close", lambda self: closed.append(self))

    async def back_up() -> None:
        async with node.backups.take():
            pass

    task = asyncio.create_task(back_up())
    await until_async(lambda: callbacks)
    await assert_cancelable(task, callbacks.pop(), 0)
    assert closed == [snapshot]
