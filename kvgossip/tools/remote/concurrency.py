"""Runs requests concurrently, and stops at the first error."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager


async def for_all[Item](
    items: Iterable[Item], action: Callable[[Item], Awaitable[None]], *, in_flight: int
) -> None:
    """Run ``action`` on each item, ``in_flight`` at a time. The first error cancels the rest."""
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    async with task_group() as group:
        for _ in range(in_flight):
            group.create_task(work())


@asynccontextmanager
async def task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """A ``TaskGroup`` that raises its first error instead of an exception group."""
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
