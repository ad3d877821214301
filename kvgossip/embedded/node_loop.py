"""Lets other event loops call an embedded node, which runs on the loop that started it.

The node's state has no locks, so every call is handed over to that loop, even a read.

Whenever a call has to wait, the caller pings the node's loop, and gives up if that does not respond.
"""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from concurrent.futures import Future, wait
from contextlib import aclosing, suppress
from typing import Any
from weakref import WeakSet

from kvgossip.client.errors import UnreachableError
from kvgossip.client.settings import TIMEOUT_S

PING_INTERVAL_S = 0.05
START_TIMEOUT_S = 1.0
"""How long a call waits for a loop that is not running, because its thread may be about to start it."""
_INHERITED = (
    "this node runs in the process that this one was forked from; start another here, or use a Client"
)
_loops: WeakSet[NodeLoop] = WeakSet()


class LoopStalledError(UnreachableError, RuntimeError):
    """The node's loop is paused, blocked, closed or in another process. To a follower, this is an outage."""


class NodeLoop:
    """The event loop on which this object was created."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self.is_inherited = False
        """True in a forked child, where the node's sockets and files still belong to the parent."""
        _loops.add(self)

    @property
    def is_current(self) -> bool:
        """Raises ``LoopStalledError`` in a forked child."""
        if self.is_inherited:
            raise LoopStalledError(_INHERITED)
        return asyncio.get_running_loop() is self._loop

    def runs_here(self) -> bool:
        """A faster ``is_current`` for plain reads, a sixth of whose time would go to its ``getpid`` call."""
        is_loop_thread = getattr(self._loop, "_thread_id", None) == threading.get_ident()
        return (is_loop_thread and not self.is_inherited) or self.is_current

    async def run[T](self, call: Callable[[], Coroutine[Any, Any, T]], *, is_write: bool = False) -> T:
        """Run ``call`` on the node's loop. Raises ``LoopStalledError``."""
        if self.is_current:
            return await call()
        # Queue the call only on a loop that responds, or it would take effect long after it has failed.
        caller_loop, has_responded = asyncio.get_running_loop(), asyncio.Event()
        _call_unless_closed(self._loop, lambda: _call_unless_closed(caller_loop, has_responded.set))
        await self._wait(has_responded.wait(), self._response_timeout_s)
        result = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(), self._loop))
        return await self._wait(result, TIMEOUT_S, maybe_applied=is_write)

    def run_blocking[T](self, call: Callable[[], T]) -> T:
        """Like ``run``, for properties and methods that cannot be awaited."""
        if self.is_inherited:
            raise LoopStalledError(_INHERITED)
        if self._is_owner:
            return call()

        def run_call() -> None:
            try:
                result.set_result(call())
            except Exception as error:
                result.set_exception(error)

        result: Future[T] = Future()
        _call_unless_closed(self._loop, run_call)
        if not wait([result], self._response_timeout_s).done:
            raise self._stalled_error()
        return result.result()

    def run_soon(self, call: Callable[[], None]) -> None:
        """Run ``call`` on the node's loop, without waiting for it."""
        if not self.is_inherited:
            _call_unless_closed(self._loop, call)

    async def supervise_each[T](self, items: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Yield ``items``, none of which is None, in any loop. Raises ``LoopStalledError``."""
        async with aclosing(items):
            while True:
                step = anext(items, None)
                if (item := await (step if self.is_current else self._wait(step, TIMEOUT_S))) is None:
                    return
                yield item

    @property
    def _is_owner(self) -> bool:
        """Whether this thread runs the loop, or started the node and has paused the loop since."""
        if not self._loop.is_running():
            return threading.current_thread() is self._thread or self._loop.is_closed()
        try:
            return self.is_current
        except RuntimeError:  # this thread has no loop
            return False

    @property
    def _response_timeout_s(self) -> float:
        return TIMEOUT_S if self._loop.is_running() else START_TIMEOUT_S

    def _stalled_error(self, *, maybe_applied: bool = False) -> LoopStalledError:
        state = "blocked" if self._loop.is_running() else "not running"
        return LoopStalledError(
            f"the event loop that started this node is {state}, and this call came from another one;"
            " start the node in the event loop that uses it",
            maybe_applied=maybe_applied,
        )

    async def _wait[T](self, call: Awaitable[T], silence_s_max: float, *, maybe_applied: bool = False) -> T:
        # Pings are counted and not timed, so that a pause of the caller's loop is not blamed on the node's.
        pings: list[None] = []
        result = asyncio.ensure_future(call)
        try:
            while not (await asyncio.wait([result], timeout=PING_INTERVAL_S))[0]:
                if len(pings) * PING_INTERVAL_S >= silence_s_max:
                    raise self._stalled_error(maybe_applied=maybe_applied)
                pings.append(None)
                _call_unless_closed(self._loop, pings.clear)
            return result.result()
        finally:
            if result.cancel():
                await asyncio.wait([result])


def _call_unless_closed(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def _after_fork() -> None:
    for loop in _loops:
        loop.is_inherited = True


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
