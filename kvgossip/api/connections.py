"""Tracks the client connections of the HTTP listener, and enforces the connection limit.

Clients keep pooled connections that they may never use again. At the limit, the connection that has been idle
longest is therefore evicted. A new client is rejected only if all connections were used very recently.

A connection *lingers* when the node has finished with it but waits for the client to close first, so that a
TCP reset cannot destroy the last response (``runtime/listeners/lingering_close.py``).
"""

import asyncio
from contextlib import suppress
from operator import attrgetter

from kvgossip.api.access import GRACE_S
from kvgossip.api.fast_path import FastPath
from kvgossip.api.http.cors import SAFE_METHODS
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import enforced_idle_timeout_s
from kvgossip.api.http_server.connection import Connection
from kvgossip.api.http_server.head_cache import HeadCache
from kvgossip.api.router import Router
from kvgossip.runtime.listeners.listener import (
    CONNECTIONS_MAX,
    RECLAIM_AFTER_S,
    SHUTDOWN_LINGER_S,
    watches_max,
)
from kvgossip.runtime.node import Node
from kvgossip.service.errors import OperationError
from kvgossip.service.service import Service

LINGERING_MAX = 100
"""Beyond this many lingering connections, further ones are closed at once."""
_POLL_S = 0.01


class Connections:
    """The asyncio protocol factory and connection registry of one listener.

    ``count`` excludes lingering connections and watch streams, which have separate limits.
    """

    def __init__(self, node: Node) -> None:
        service = Service(node)
        self.node = node
        self.handle = Router(service).handle
        self.head_cache = HeadCache()
        self.idle_timeout_s = enforced_idle_timeout_s(node.settings.tuning.connection_idle_ms)
        self.fast_path = FastPath(service, idle_timeout_s=self.idle_timeout_s)
        self.is_shutting_down = False
        self.watches_max = watches_max()
        self.opened: set[Connection] = set()
        self._watching: set[Connection] = set()
        """The subset of ``_active`` that is streaming a watch."""
        self._active: set[Connection] = set()
        """The connections that the node has not started to close, whether idle or busy."""
        self._lingering: set[Connection] = set()
        self._access = service.access
        self._login_checks: set[asyncio.Task[None]] = set()
        node.accounts.on_required(self._require_accounts)

    def __call__(self) -> Connection:
        self.node.activities.check_descriptors()  # this connection may have taken the last one
        return Connection(self)

    @property
    def count(self) -> int:
        return len(self._active) - len(self._watching)

    def on_watch_started(self, conn: Connection) -> bool:
        """Count a connection as a watch stream. Return False if the watch limit is reached."""
        if len(self._watching) >= self.watches_max:
            return False
        self._watching.add(conn)
        return True

    def on_watch_ended(self, conn: Connection) -> None:
        self._watching.discard(conn)

    def on_opened(self, conn: Connection) -> bool:
        """Register a connection. Return False if it exceeds the limit and none can be evicted."""
        self.opened.add(conn)
        self._active.add(conn)
        return self.count <= CONNECTIONS_MAX or self._evict_idle()

    def on_closing(self, conn: Connection) -> bool:
        """Record that the node is closing a connection. Return True if it may wait for the client's close."""
        may_linger = len(self._lingering) < LINGERING_MAX
        if may_linger:
            self._lingering.add(conn)
        self._active.discard(conn)
        self._watching.discard(conn)
        return may_linger

    def on_closed(self, conn: Connection) -> None:
        self.opened.discard(conn)
        self._lingering.discard(conn)
        self._active.discard(conn)
        self._watching.discard(conn)

    def begin_shutdown(self) -> None:
        """Send ``Connection: close`` with all further responses."""
        self.is_shutting_down = True
        self.fast_path.begin_shutdown()

    async def close_when_idle(self) -> None:
        """Close each connection once it is idle, and wait until all responses have been sent."""
        while self._active:
            for conn in list(self._active):
                if not conn.awaits_first_request:
                    conn.close_if_idle()
            await asyncio.sleep(_POLL_S)
        lingers_until_s = asyncio.get_running_loop().time() + SHUTDOWN_LINGER_S
        while any(conn.has_unsent for conn in self._lingering) or (
            self._lingering and asyncio.get_running_loop().time() < lingers_until_s
        ):
            await asyncio.sleep(_POLL_S)

    def abort(self) -> None:
        for conn in list(self.opened):
            conn.abort()

    def _require_accounts(self) -> None:
        """End the requests that were admitted while the node was open. Later ones authenticate themselves.

        A write with credentials may finish, because its client could not tell whether to repeat it.
        """
        for conn in list(self.opened):
            request = conn.routed_request
            if request is None:
                continue
            if request.method in SAFE_METHODS or "Authorization" not in request.headers:
                conn.abort()
            elif not request.content.is_eof():
                conn.hold_input(is_held=True)
                task = asyncio.create_task(self._finish_upload(conn, request))
                self._login_checks.add(task)
                task.add_done_callback(self._login_checks.discard)

    async def _finish_upload(self, conn: Connection, request: Request) -> None:
        """Give a client with valid credentials ``GRACE_S`` to send the rest of its body."""
        with suppress(OperationError):
            credentials = request.headers.get("Authorization")
            self._access.release(await self._access.authenticate(credentials, conn.client, lambda *_: None))
            conn.hold_input(is_held=False)
            await asyncio.sleep(GRACE_S)
            if request.content.is_eof():
                return
        conn.abort()

    def _evict_idle(self) -> bool:
        """Close the connection that has been idle longest. Return False if all were used very recently."""
        cutoff_s = asyncio.get_running_loop().time() - RECLAIM_AFTER_S
        for conn in sorted(self._active, key=attrgetter("free_since_s")):
            if conn.free_since_s > cutoff_s:
                return False
            if conn.close_if_idle():
                return True
        return False
