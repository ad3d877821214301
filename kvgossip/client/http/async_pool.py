"""A pool of keep-alive connections to the nodes of a cluster, shared by ``asyncio`` tasks."""

import asyncio
import os
from collections.abc import Generator
from copy import copy
from dataclasses import dataclass, field
from typing import TypeVar

from kvgossip.client.errors import RequestError
from kvgossip.client.fork import never_close
from kvgossip.client.http.async_connection import AsyncConnection
from kvgossip.client.http.connection_errors import (
    check_response_origin,
    settle_resend,
    should_resend_with_new_token,
)
from kvgossip.client.http.failover import Attempt, AttemptResult, NodeOrder, send_with_failover
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.http.session import Session
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl

T = TypeVar("T")

CONCURRENT_REQUESTS_MAX = 64
"""Further requests wait for a slot, so that a program can safely start thousands at once."""


@dataclass(slots=True)
class _LoopPool:
    """The connections of one event loop, which alone can use and close them."""

    request_slots: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
    )
    direct_slots: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
    )
    """For ``send_to``, whose renewals must not queue behind requests that wait for a frozen node."""
    idle: dict[NodeUrl, list[AsyncConnection]] = field(default_factory=dict)


class AsyncConnectionPool:
    """Sends requests over pooled connections, failing over from node to node until one responds."""

    cluster_id = ""
    """The ID of the nodes' cluster, if it is known without a request."""

    def __init__(self, node_order: NodeOrder, *, timeout_s: float, credentials: ClientCredentials) -> None:
        self.node_order = node_order
        self.timeout_s = timeout_s
        self.credentials = credentials
        self._pid = os.getpid()
        self._pools: dict[asyncio.AbstractEventLoop, _LoopPool] = {}

    def __getstate__(self) -> dict[str, object]:
        """Leave out the connections and the TLS context, which a copy creates on first use."""
        credentials = copy(self.credentials)
        credentials._context = None
        return vars(self) | {"credentials": credentials, "_pools": {}}

    async def send(self, request: Request) -> HttpResponse:
        """Send a request with failover. Raises ``RequestError`` if no node responds."""
        return await self.run_attempts(send_with_failover(self.node_order, request, self.timeout_s))

    async def send_in_session(self, session: Session, request: Request) -> HttpResponse:
        """Send a request with failover and session guarantees. Raises ``RequestError`` if no node
        responds."""
        return await self.run_attempts(session.send(self.node_order, request, self.timeout_s))

    async def send_to(self, url: NodeUrl, request: Request, timeout_s: float) -> HttpResponse:
        """Send a request to one node, which may be silent for ``timeout_s``. Raises ``RequestError``."""
        attempt = Attempt(url, request._replace(fail_fast=True), timeout_s)
        return await self._send_attempt(attempt, is_direct=True)

    def close(self) -> None:
        """Close the idle connections. A later request opens new ones."""
        pool = self._current_pool()
        idle, pool.idle = pool.idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    async def run_attempts(self, attempts: Generator[Attempt, AttemptResult, T]) -> T:
        """Perform the attempts that a failover generator yields, and return its result.

        Raises ``RequestError``.
        """
        outcome: AttemptResult | None = None
        while True:
            try:
                attempt = attempts.send(outcome)  # type: ignore[arg-type]  # None starts the generator
            except StopIteration as stop:
                result: T = stop.value
                return result
            try:
                outcome = await self._send_attempt(attempt)
            except RequestError as error:
                outcome = error

    async def _send_attempt(self, attempt: Attempt, *, is_direct: bool = False) -> HttpResponse:
        pool, url = self._current_pool(), attempt.url
        async with pool.direct_slots if is_direct else pool.request_slots:
            idle = pool.idle.get(url)
            connection = idle.pop() if idle else AsyncConnection(url, self.timeout_s, self.credentials)
            request, token = attempt.request, self.credentials.token
            response = await connection.send(request, connect_timeout_s=attempt.connect_timeout_s)
            if response.status > 400 and should_resend_with_new_token(
                self.credentials, token, request, response
            ):
                second = await connection.send(request, connect_timeout_s=attempt.connect_timeout_s)
                response = settle_resend(self.credentials, token, response, second)
            # A streamed response keeps its connection, and closes it at the end.
            if response.stream is None:
                pool.idle.setdefault(url, []).append(connection)
        try:
            # Raises if the response is a proxy's own, so that it is not mistaken for a node's.
            check_response_origin(url, self.credentials, attempt.request, response)
        except RequestError:
            if response.stream is not None:
                connection.close()
            raise
        return response

    def _current_pool(self) -> _LoopPool:
        """Return the running loop's pool. After a fork, the parent's connections are left unused but open."""
        if self._pid != os.getpid():
            never_close(self._pools)
            self._pools, self._pid = {}, os.getpid()
        loop = asyncio.get_running_loop()
        pool = self._pools.get(loop)
        if pool is None:
            self._pools = {owner: pool for owner, pool in self._pools.items() if not owner.is_closed()}
            pool = self._pools[loop] = _LoopPool()
        return pool
