"""Concurrency for a benchmark that can be interrupted at any point and still cleans up."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Coroutine, Iterable
from typing import TypeVar

from kvgossip.runtime.event_loop import run

T = TypeVar("T")
DUPLICATE_SIGNAL_S = 0.5


def run_interruptibly(main: Coroutine[None, None, T]) -> T:
    """Run ``main``, and cancel it on SIGINT, SIGTERM or SIGHUP. Raises ``KeyboardInterrupt`` in that case.

    Only a later SIGINT cancels it a second time, which abandons the cleanup. Under a supervisor such as
    ``timeout``, one signal can arrive twice.
    """

    async def supervised() -> T:
        task = asyncio.current_task()
        assert task is not None
        interrupted_s: float | None = None

        def interrupt(signum: int) -> None:
            nonlocal interrupted_s
            if interrupted_s is None:
                interrupted_s = time.monotonic()
                task.cancel()
            elif signum == signal.SIGINT and time.monotonic() - interrupted_s >= DUPLICATE_SIGNAL_S:
                task.cancel()

        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(signum) is not signal.SIG_IGN:  # as under nohup
                asyncio.get_running_loop().add_signal_handler(signum, interrupt, signum)
        return await main

    try:
        return run(supervised())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        main.close()  # it never started if the signal handlers could not be installed


async def run_shielded(work: Awaitable[None]) -> None:
    """Complete ``work`` even if the current task is cancelled. A second cancellation abandons it."""
    task, current = asyncio.ensure_future(work), asyncio.current_task()
    assert current is not None
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        if current.cancelling() > 1:
            task.cancel()
        await task
        raise


async def gather_all(awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Like ``asyncio.gather``, but wait for all awaitables to finish before raising an error."""
    results = []
    for outcome in await asyncio.gather(*awaitables, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results
