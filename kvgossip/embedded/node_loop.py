"""Lets other event loops call an embedded node, which runs on the loop that started it.

Writes and calls with ``replicas`` need the node's loop, and are handed over to it. Other reads and watches
stay on the caller's loop, where they work even while the node's loop is paused, as between tests, or is
blocked by waiting for the caller.

Whenever a call has to wait, the caller pings the node's loop, and gives up if that does not respond.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, suppress
from typing import Any, TypeVar

from kvgossip.client.errors import UnreachableError
from kvgossip.client.settings import TIMEOUT_S

T = TypeVar("T")

PING_INTERVAL_S = 0.05
START_TIMEOUT_S = 1.0
"""How long a write waits for a loop that is not running, because its thread may be about to start it."""


class LoopStalledError(UnreachableError, RuntimeError):
    """The node's loop is paused, blocked or closed. To a follower or keep-alive, this is an outage."""


class NodeLoop:
    """The event loop on which this object was created."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    @property
    def is_current(self) -> bool:
        return asyncio.get_running_loop() is self._loop

    async def hand_over(self, call: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run ``call`` on the node's loop. Raises ``LoopStalledError``."""
        # Queue the call only on a loop that responds, or it would take effect long after it has failed.
        caller_loop, has_responded = asyncio.get_running_loop(), asyncio.Event()
        _call_unless_closed(self._loop, lambda: _call_unless_closed(caller_loop, has_responded.set))
        await self._wait(has_responded.wait(), TIMEOUT_S if self._loop.is_running() else START_TIMEOUT_S)
        result = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(), self._loop))
        return await self._wait(result, TIMEOUT_S, maybe_applied=True)

    async def supervise(self, call: Awaitable[T]) -> T:
        """Run ``call`` on the caller's loop. Raises ``LoopStalledError``."""
        return await self._wait(call, TIMEOUT_S)

    async def supervise_each(self, items: AsyncGenerator[T, None]) -> AsyncGenerator[T, None]:
        """Yield ``items``, none of which is None, in any loop. Raises ``LoopStalledError``."""
        async with aclosing(items):
            while True:
                step = anext(items, None)
                if (item := await (step if self.is_current else self.supervise(step))) is None:
                    return
                yield item

    async def _wait(self, call: Awaitable[T], silence_s_max: float, *, maybe_applied: bool = False) -> T:
        # Pings are counted and not timed, so that a pause of the caller's loop is not blamed on the node's.
        pings: list[None] = []
        result = asyncio.ensure_future(call)
        try:
            # The timeout also wakes this loop, which does not notice when another thread completes a future.
            while not (await asyncio.wait([result], timeout=PING_INTERVAL_S))[0]:
                if len(pings) * PING_INTERVAL_S >= silence_s_max:
                    raise LoopStalledError(
                        "the event loop that started this node is"
                        f" {'blocked' if self._loop.is_running() else 'not running'}, and this call came from"
                        " another one; start the node in the event loop that uses it",
                        maybe_applied=maybe_applied,
                    )
                pings.append(None)
                _call_unless_closed(self._loop, pings.clear)
            return result.result()
        finally:
            if result.cancel():
                await asyncio.wait([result])


def _call_unless_closed(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)
