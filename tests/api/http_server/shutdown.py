"""Starts a shutdown that only the clients can end."""

import asyncio
import threading
from concurrent.futures import Future

import pytest

from kvgossip.api import server as api_server
from kvgossip.runtime.listeners import listener
from tests.api.server import RunningServer
from tests.waiting import DEADLINE_S


def begin_blocked_shutdown(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> Future[None]:
    """Start closing the listener, and assert that it is still waiting after it has polled several times."""
    monkeypatch.setattr(listener, "SHUTDOWN_TIMEOUT_S", 3_600.0)
    monkeypatch.setattr(api_server, "SHUTDOWN_LINGER_S", 0.0)
    close_when_idle, has_polled = server.api._connections.close_when_idle, threading.Event()

    async def observe() -> None:
        closing = asyncio.create_task(close_when_idle())
        for _ in range(10):  # timers fire in order, so the task polls at least as often
            await asyncio.sleep(api_server._POLL_S)
        is_waiting.append(not closing.done())
        has_polled.set()
        await closing

    is_waiting: list[bool] = []
    with monkeypatch.context() as patch:
        patch.setattr(server.api._connections, "close_when_idle", observe)
        stopping = asyncio.run_coroutine_threadsafe(server.api.close(), server.loop)
        assert has_polled.wait(DEADLINE_S)
    assert is_waiting == [True]
    return stopping
