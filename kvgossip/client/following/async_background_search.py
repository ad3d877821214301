"""Runs a ``NodeSearch`` in ``asyncio`` tasks."""

import asyncio
import time
from typing import Any

from kvgossip.client.following import node_search
from kvgossip.client.following.node_search import NodeSearch
from kvgossip.client.following.subscription import Subscription
from kvgossip.client.http.async_pool import AsyncConnectionPool
from kvgossip.client.nodes.node_url import NodeUrl

POLL_INTERVAL_S = 0.005


class AsyncBackgroundSearch(NodeSearch):
    def __init__(self, pool: AsyncConnectionPool, subscription: Subscription[Any], stream: Any) -> None:
        super().__init__(subscription, pool.node_order)
        self._pool = pool
        self._stream = stream
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Call this before reading the stream. It may wait for up to ``HEAD_START_S``."""
        self.update()
        deadline_s = time.monotonic() + node_search.HEAD_START_S
        try:
            while self._needs_head_start and time.monotonic() < deadline_s:
                await asyncio.sleep(POLL_INTERVAL_S)
        except asyncio.CancelledError:
            self._stream.close()
            raise

    def stop(self) -> None:
        super().stop()
        while self._tasks:
            self._tasks.pop().cancel()

    def _spawn(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        self._tasks.append(asyncio.create_task(self._run(url, unprobed)))

    async def _run(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        for pause_s in self._pauses_s(url):
            await asyncio.sleep(pause_s)
            if not self._is_current(unprobed):
                return
            if await self._pool.run_attempts(self._probe(url, unprobed, self._pool.timeout_s)):
                self._stream.close()
                return
