"""The context manager that ``AsyncClient.keep_alive`` returns, which renews a key from a task."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Any, Self

from kvgossip.client.errors import RequestError
from kvgossip.client.keep_alive.keeper import Keeper
from kvgossip.client.keep_alive.steps import Send, Steps, resume


class AsyncKeepAlive:
    """Keeps a key alive inside its ``async with`` block, which can be entered once.

    Renewals need the event loop, so the key expires if the loop is blocked for two thirds of the TTL.
    """

    def __init__(self, keeper: Keeper, send: Callable[[Send], Awaitable[Any]], *, wait_s: float) -> None:
        self._keeper = keeper
        self._send = send
        self._wait_s = wait_s
        self._pid: int | None = None
        self._is_stopped = False
        self._task: asyncio.Task[None] | None = None

    @property
    def is_replaced(self) -> bool:
        """Whether another client's value was in the key at the last renewal."""
        return self._keeper.is_replaced

    async def __aenter__(self) -> Self:
        """Write the value, and start renewing it. Raises ``RequestError``."""
        if self._pid is not None:
            raise RuntimeError("a keep-alive can be entered only once; call keep_alive() again")
        self._pid = os.getpid()
        try:
            await self._perform(self._keeper.register(self._wait_s))
        except RequestError:
            self._is_stopped = True
            raise
        except asyncio.CancelledError:  # an interrupted write may have been applied
            await self.close()
            raise
        self._task = asyncio.create_task(self._perform(self._keeper.renew()))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Delete the key or hand it over. If no node responds within five seconds, log a warning."""
        if self._pid != os.getpid() or self._is_stopped:
            return
        self._is_stopped = True
        if self._task is not None:
            self._task.cancel()
            # Unlike awaiting the task, this does not mistake the caller's cancellation for the task's.
            await asyncio.wait([self._task])
        await self._perform(self._keeper.withdraw())

    async def _perform(self, steps: Steps[None]) -> None:
        outcome: object = None
        while (step := resume(steps, outcome)) is not None:
            outcome = None
            if isinstance(step, Send):
                try:
                    outcome = await self._send(step)
                except RequestError as error:
                    outcome = error
            else:
                await asyncio.sleep(step.duration_s)
