"""Sends requests to some nodes, from many tasks, over connections that are kept open."""

import asyncio
import os
from dataclasses import dataclass, field

from kvgossip.client.errors import RequestError
from kvgossip.client.fork import abandon
from kvgossip.client.http.async_connection import AsyncConnection
from kvgossip.client.http.connection_errors import check_is_node
from kvgossip.client.http.failover import Asking, Attempt, Outcome, ask
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.http.session import Session
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import NodeUrl

REQUESTS_MAX = 64
"""Requests at a time. Others wait, so that a program may begin thousands at once."""


@dataclass(slots=True)
class _Pool:
    """The connections of one event loop, which alone can use and close them."""

    places: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(REQUESTS_MAX))
    idle: dict[NodeUrl, list[AsyncConnection]] = field(default_factory=dict)


class AsyncAsker:
    """Requests to some nodes, one after the other until one answers."""

    def __init__(self, turn: NodeOrder, *, timeout_s: float, access: Access) -> None:
        self.turn = turn
        self.timeout_s = timeout_s
        self._access = access
        self._pid = os.getpid()
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    async def ask(self, request: Request) -> Reply:
        """Raises ``RequestError`` if no node answers."""
        return await self._go_through(ask(self.turn, request, self.timeout_s))

    async def ask_in_session(self, session: Session, request: Request) -> Reply:
        """Raises ``RequestError`` if no node answers."""
        return await self._go_through(session.ask(self.turn, request, self.timeout_s))

    def close(self) -> None:
        """Close the connections that nobody uses. Another request opens new ones."""
        pool = self._pool()
        idle, pool.idle = pool.idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    async def _go_through(self, asking: Asking) -> Reply:
        """Do what ``asking`` says, and return its answer. Raises ``RequestError``."""
        outcome: Outcome | None = None
        while True:
            try:
                attempt = asking.send(outcome)  # type: ignore[arg-type]  # None begins it
            except StopIteration as end:
                reply: Reply = end.value
                return reply
            try:
                outcome = await self._try(attempt)
            except RequestError as error:
                outcome = error

    async def _try(self, attempt: Attempt) -> Reply:
        pool, url = self._pool(), attempt.url
        async with pool.places:
            idle = pool.idle.get(url)
            connection = idle.pop() if idle else AsyncConnection(url, self.timeout_s, self._access)
            reply = await connection.ask(attempt.request, connect_s=attempt.connect_s)
            if reply.stream is None:
                pool.idle.setdefault(url, []).append(connection)
        try:
            check_is_node(url, self._access, attempt.request, reply)
        except RequestError:
            if reply.stream is not None:
                connection.close()
            raise
        return reply

    def _pool(self) -> _Pool:
        if self._pid != os.getpid():
            abandon(self._pools)
            self._pools, self._pid = {}, os.getpid()
        loop = asyncio.get_running_loop()
        pool = self._pools.get(loop)
        if pool is None:
            self._pools = {one: pool for one, pool in self._pools.items() if not one.is_closed()}
            pool = self._pools[loop] = _Pool()
        return pool
