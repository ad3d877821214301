"""The HTTP listener of a node, which tracks its client connections and enforces the connection limit.

Clients keep pooled connections that they may never use again. At the limit, the connection that has been idle
longest is therefore evicted. A new client is rejected only if all connections were used very recently.

A long poller keeps its place among the watches between its polls, even if it sends other requests there.
Otherwise one change would turn all pollers into ordinary connections at once, and lock out other clients.

A connection *lingers* when the node has finished with it but waits for the client to close first, so that a
TCP reset cannot destroy the last response (``runtime/listeners/lingering_close.py``).
"""

import asyncio
import socket
from collections import OrderedDict
from contextlib import suppress
from operator import attrgetter

from kvgossip.api.access import GRACE_S
from kvgossip.api.fast_path import FastPath
from kvgossip.api.http.cors import SAFE_METHODS
from kvgossip.api.http.problem import Problem, raw_problem
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import enforced_idle_timeout_s
from kvgossip.api.http.upload import UploadBudget
from kvgossip.api.http_server.connection import Connection
from kvgossip.api.http_server.head_cache import HeadCache
from kvgossip.api.router import Router
from kvgossip.runtime.health import unannounced_problems
from kvgossip.runtime.listeners.connection_limits import EvictionOrder
from kvgossip.runtime.listeners.listener import RECLAIM_AFTER_S, SHUTDOWN_LINGER_S, ClientListener, listen
from kvgossip.runtime.node import Node
from kvgossip.service.errors import OperationError
from kvgossip.service.service import Service

LINGERING_MAX = 100
"""Beyond this many lingering connections, further ones are closed at once."""
NEXT_POLL_S = 10.0
"""How long after a long poll its connection counts as a watch, unless a new watch needs its place."""
_POLL_S = 0.01

ApiServer = ClientListener

_TLS_REQUIRED_RESPONSE = raw_problem(
    Problem.BAD_REQUEST, "this port requires TLS; use https:// instead of http:// in the URL"
)


class Connections:
    """The asyncio protocol factory and connection registry of one listener.

    ``count`` excludes lingering connections, watch streams and long pollers, which have separate limits.
    """

    def __init__(self, node: Node) -> None:
        service = Service(node)
        self.node = node
        self.handle = Router(service).handle
        self.head_cache = HeadCache()
        self.idle_timeout_s = enforced_idle_timeout_s(node.settings.tuning.connection_idle_ms)
        self.fast_path = FastPath(service, idle_timeout_s=self.idle_timeout_s)
        self.is_shutting_down = False
        self.limits = node.connection_limits
        self.watches_max = self.limits.watches_max
        self.upload_budget = UploadBudget(node.streams, node.is_disk_behind)
        self.opened: set[Connection] = set()
        self._watching: set[Connection] = set()
        """The subset of ``_active`` that is streaming a watch."""
        self._between_polls: OrderedDict[Connection, float] = OrderedDict()
        """The subset of ``_active`` whose watch has ended, with the time of that, oldest first."""
        self._active: set[Connection] = set()
        """The connections that the node has not started to close, whether idle or busy."""
        self._lingering: set[Connection] = set()
        self._eviction_order = EvictionOrder[Connection](lambda: self._active, attrgetter("free_since_s"))
        self._access = service.access
        self._login_checks: set[asyncio.Task[None]] = set()
        node.accounts.on_required(self._require_accounts)

    def __call__(self) -> Connection:
        self.node.activities.check_descriptors()  # this connection may have taken the last one
        return Connection(self)

    @property
    def count(self) -> int:
        return len(self._active) - self.watch_count

    @property
    def watch_count(self) -> int:
        return len(self._watching) + len(self._between_polls)

    def on_watch_started(self, conn: Connection) -> bool:
        """Count a connection as a watch stream. Return False if the watch limit is reached."""
        if len(self._watching) >= self.watches_max:
            return False
        self._between_polls.pop(conn, None)
        self._watching.add(conn)
        if self.watch_count > self.watches_max:
            self._between_polls.popitem(last=False)  # the two swap places
        return True

    def on_watch_ended(self, conn: Connection) -> None:
        if conn in self._watching:
            self._watching.remove(conn)
            self._between_polls[conn] = asyncio.get_running_loop().time()

    def on_opened(self, conn: Connection) -> bool:
        """Register a connection. Return False if it exceeds the limit and none can be evicted."""
        self.opened.add(conn)
        self._release_former_poller()
        if not self.limits.make_room(self):
            return False
        self._active.add(conn)
        return True

    def evict_idle(self) -> bool:
        return self._eviction_order.evict(
            lambda conn: conn not in self._between_polls and conn.close_if_idle(),
            now_s=asyncio.get_running_loop().time(),
            idle_s_min=RECLAIM_AFTER_S,
        )

    def on_closing(self, conn: Connection) -> bool:
        """Record that the node is closing a connection. Return True if it may wait for the client's close."""
        may_linger = len(self._lingering) < LINGERING_MAX
        if may_linger:
            self._lingering.add(conn)
        self._deactivate(conn)
        return may_linger

    def on_closed(self, conn: Connection) -> None:
        self.opened.discard(conn)
        self._lingering.discard(conn)
        self._deactivate(conn)

    def begin_shutdown(self) -> None:
        """Send ``Connection: close`` with all further responses."""
        self.is_shutting_down = True
        self.fast_path.begin_shutdown()
        for conn in list(self.opened):
            conn.begin_shutdown()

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

    def _deactivate(self, conn: Connection) -> None:
        self._active.discard(conn)
        self._watching.discard(conn)
        self._between_polls.pop(conn, None)
        self._eviction_order.discard(conn)

    def _release_former_poller(self) -> None:
        """Count a connection that has stopped polling as an ordinary one, or close it if there is no room."""
        if not self._between_polls:
            return
        conn, ended_s = next(iter(self._between_polls.items()))
        now_s = asyncio.get_running_loop().time()
        if now_s - ended_s < NEXT_POLL_S:
            return
        is_crowded = not self.limits.may_keep(self, extra_count=len(self._between_polls))
        del self._between_polls[conn]
        if is_crowded and now_s - conn.free_since_s >= RECLAIM_AFTER_S:
            conn.close_if_idle()


async def start_api(node: Node, listening_socket: socket.socket) -> ApiServer:
    """Serve ``node`` on a listening socket, which is closed with the server."""
    node.replica.set_problem_source(lambda: unannounced_problems(node))  # for the checks of other members
    return await listen(
        listening_socket, Connections(node), node.client_tls, tls_required_response=_TLS_REQUIRED_RESPONSE
    )
