"""The Redis listener of a node, which enforces connection limits, memory limits and timeouts.

Connections have no timeout timers of their own. A periodic *sweep* compares each connection's counters with
those of the previous sweep. An idle connection is *dormant* between occasional checks: the sweep skips it
until it receives data or its writer blocks, so thousands of idle clients cost next to nothing.
"""

import asyncio
import socket
from collections import OrderedDict
from dataclasses import dataclass
from itertools import chain
from math import inf
from time import monotonic

from kvgossip.resp.broker import Broker
from kvgossip.resp.client_state import ServerState
from kvgossip.resp.commands.table import COMMANDS
from kvgossip.resp.connection import RedisConnection
from kvgossip.resp.memory_budget import MemoryBudget
from kvgossip.resp.replies import encode_error
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.listeners.connection_limits import EvictionOrder
from kvgossip.runtime.listeners.lingering_close import UNREAD_TIMEOUT_S
from kvgossip.runtime.listeners.listener import (
    HEAD_TIMEOUT_S,
    RECLAIM_AFTER_S,
    SHUTDOWN_LINGER_S,
    ClientListener,
    listen,
)
from kvgossip.runtime.memory_limit import release_free_memory
from kvgossip.runtime.node import Node
from kvgossip.runtime.transport import tcp
from kvgossip.service.service import Service

BUFFERED_BYTES_MAX = 128 << 20
"""The largest memory budget for all connections together. A node with a low memory limit gets less."""
COMMAND_TIMEOUT_S = 60.0
"""How long one command may take to arrive. It also times out after ``HEAD_TIMEOUT_S`` without any data."""
LINGERING_MAX = 100
"""How many closing connections may linger, so that their clients can still read the last reply."""
SWEEP_INTERVAL_S = 1.0
DORMANT_S_MAX = 30.0
_POLL_S = 0.01
_TLS_REQUIRED_REPLY = encode_error("ERR this port requires TLS; use rediss:// instead of redis:// in the URL")


@dataclass(slots=True)
class _Activity:
    """A connection's counters at the last sweep. Counting is cheaper than reading the clock per command."""

    progress: int = 0
    received_bytes: int = 0
    unsent_bytes: int = 0
    last_input_s: float = 0.0
    command_start_s: float = 0.0
    """About when the current command began to arrive: when the connection was last idle or active."""

    def update(self, connection: RedisConnection, now_s: float) -> None:
        has_read_replies = connection.writer.unsent_bytes < self.unsent_bytes
        is_active = connection.progress != self.progress or connection.is_busy or has_read_replies
        if is_active:
            connection.client.active_s = now_s
        if is_active or connection.is_idle:
            self.last_input_s = self.command_start_s = now_s
        elif connection.received_bytes != self.received_bytes:
            self.last_input_s = now_s
        self.progress = connection.progress
        self.received_bytes = connection.received_bytes
        self.unsent_bytes = connection.writer.unsent_bytes

    def is_command_late(self, now_s: float) -> bool:
        has_stalled = now_s - self.last_input_s >= HEAD_TIMEOUT_S
        return has_stalled or now_s - self.command_start_s >= COMMAND_TIMEOUT_S


class RedisConnections:
    """The protocol factory of the Redis listener, which tracks all its connections."""

    def __init__(self, node: Node, listener: Endpoint) -> None:
        self.limits = node.connection_limits
        self.server = ServerState(
            Service(node),
            Broker(node),
            COMMANDS,
            self.limits.watches_max,
            node.settings.zone.encode(),
            listener,
        )
        self.server.failover.start()
        self._counts = node.measures.redis_connections
        self._idle_timeout_s = node.settings.tuning.redis_idle_ms / 1_000 or inf
        self._login_timeout_s = node.settings.tuning.connection_idle_ms / 1_000
        self._activity: dict[RedisConnection, _Activity] = {}
        self._awake: dict[RedisConnection, _Activity] = {}
        """The subset of ``_activity`` that the sweep visits."""
        self._dormant: OrderedDict[RedisConnection, float] = OrderedDict()
        """The others, with the time of their last visit, oldest first."""
        self._eviction_order = EvictionOrder[RedisConnection](
            lambda: self._activity, lambda connection: connection.client.active_s
        )
        self._evicted: OrderedDict[RedisConnection, None] = OrderedDict()
        """The evicted connections that are lingering, oldest first."""
        self._rejected: set[RedisConnection] = set()
        self.memory = MemoryBudget[RedisConnection](min(node.streams.bytes_max, BUFFERED_BYTES_MAX))
        self._timer: asyncio.TimerHandle | None = None
        node.accounts.on_required(self._require_accounts)

    def __call__(self) -> RedisConnection:
        self.server.service.node.activities.check_descriptors()  # this connection may have taken the last one
        return RedisConnection(self)

    @property
    def count(self) -> int:
        """The connections that count toward the limit. Subscribers have a limit of their own."""
        return len(self.server.clients) - self.server.subscriber_count

    @property
    def watch_count(self) -> int:
        return self.server.subscriber_count

    def admit(self, connection: RedisConnection) -> bool:
        """Accept a connection. Return False if the limit is reached and no idle connection can be evicted."""
        self._limit_lingering()
        if not self.limits.make_room(self):
            self._counts["rejected"] += 1
            self._rejected.add(connection)
            return False
        self._counts["accepted"] += 1
        self._activity[connection] = _Activity(last_input_s=monotonic(), command_start_s=monotonic())
        self._awake[connection] = self._activity[connection]
        self.server.clients[connection.client] = None
        self.server.failover.admit(connection.client)
        if self._timer is None:
            self._schedule_sweep()
        return True

    def reject(self, connection: RedisConnection) -> None:
        """Track a connection that only gets an error, and so must not evict another."""
        self._limit_lingering()
        self._rejected.add(connection)

    def evict_idle(self) -> bool:
        return self._eviction_order.evict(self._close_if_idle, now_s=monotonic(), idle_s_min=RECLAIM_AFTER_S)

    def wake(self, connection: RedisConnection) -> None:
        """Include a connection in the sweeps again, if it is dormant."""
        if self._dormant.pop(connection, None) is not None:
            connection.is_dormant = False
            activity = self._awake[connection] = self._activity[connection]
            activity.last_input_s = activity.command_start_s = monotonic()

    def record_buffered_bytes(self, connection: RedisConnection, size: int) -> None:
        """Record a size in the budget, and close the largest connection if the budget is then exceeded."""
        self.memory.record(connection, size, is_sending=connection.writer.is_sending)
        is_memory_scarce = self.memory.bytes_max < BUFFERED_BYTES_MAX
        if is_memory_scarce and self.memory.freed_bytes >= self.memory.bytes_max // 4:
            self.memory.freed_bytes = 0
            asyncio.get_running_loop().call_soon(release_free_memory)
        largest = self.memory.find_excessive()
        if largest is not None:
            self._close_for_memory(largest, "this one holds the most; send less at a time")

    def on_closed(self, connection: RedisConnection) -> None:
        self._rejected.discard(connection)
        self._evicted.pop(connection, None)
        self._awake.pop(connection, None)
        self._dormant.pop(connection, None)
        self._eviction_order.discard(connection)
        self.memory.remove(connection)
        if self._activity.pop(connection, None) is not None:
            self._counts["closed"] += 1

    def begin_shutdown(self) -> None:
        """Send Sentinel clients on. RESP cannot announce a shutdown to the others, which get ``LOADING``."""
        self.server.failover.update()

    async def close_when_idle(self) -> None:
        while self.server.clients:
            for connection in list(self._activity):
                if connection.is_idle:
                    connection.close_gracefully()
            await asyncio.sleep(_POLL_S)
        deadline_s = monotonic() + SHUTDOWN_LINGER_S
        while self._activity and (
            monotonic() < deadline_s or any(candidate.writer.unsent_bytes for candidate in self._activity)
        ):
            await asyncio.sleep(_POLL_S)

    def abort(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for connection in (*self._activity, *self._rejected):
            connection.abort()
        self.server.interpreter.close()

    def _limit_lingering(self) -> None:
        # Connections that are still tracked but are no longer clients are lingering.
        lingering_count = len(self._activity) + len(self._rejected) - len(self.server.clients)
        if lingering_count >= LINGERING_MAX:
            tracked = chain(self._rejected, self._evicted, self._activity)
            lingering = next(candidate for candidate in tracked if candidate.client.is_disconnected)
            lingering.abort()

    def _require_accounts(self) -> None:
        for connection in list(self._activity):
            self.wake(connection)
            connection.require_account()

    def _close_for_memory(self, connection: RedisConnection, cause: str) -> None:
        connection.log_disconnect("the memory budget of the Redis port is used up")
        self.memory.remove(connection)
        if connection.writer.unsent_bytes:
            connection.abort()
        else:
            connection.close_gracefully(
                f"OOM the clients of this node have used up its budget of {self.memory.bytes_max >> 20} MiB"
                f" for commands and replies, and {cause}"
            )

    def _close_if_idle(self, connection: RedisConnection) -> bool:
        client = connection.client
        is_unused = connection.progress == self._activity[connection].progress and connection.is_idle
        if not is_unused or client.is_disconnected or client.subscription_count:
            return False
        connection.close_gracefully()
        self._evicted[connection] = None
        if len(self._evicted) > LINGERING_MAX:  # the HTTP port evicts too, without calling ``admit``
            self._evicted.popitem(last=False)[0].abort()
        return True

    def _schedule_sweep(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(
            min(SWEEP_INTERVAL_S, self._idle_timeout_s / 2), self._sweep
        )

    def _sweep(self) -> None:
        self._timer = None
        try:
            self._close_overdue(monotonic())
        finally:
            if self._activity:
                self._schedule_sweep()

    def _close_overdue(self, now_s: float) -> None:
        dormant_s = min(DORMANT_S_MAX, self._idle_timeout_s / 4, self._login_timeout_s / 4)
        while self._dormant and now_s - next(iter(self._dormant.values())) >= dormant_s:
            self.wake(next(iter(self._dormant)))
        for connection, activity in list(self._awake.items()):
            if connection.is_lingering:
                continue
            activity.update(connection, now_s)
            self._check_timeouts(connection, activity, now_s)
            is_quiet = connection.is_idle and connection.client.active_s < now_s
            if is_quiet and now_s + dormant_s < self._idle_deadline_s(connection):
                connection.is_dormant = True
                self._dormant[connection] = now_s
                del self._awake[connection]
        # A connection that keeps the overdraft too long is closed, unless it is waiting for the node.
        overdue = self.memory.find_overdue()
        if overdue is not None and not overdue.is_busy:
            self._close_for_memory(overdue, "this one kept the others waiting; send large commands promptly")

    def _idle_deadline_s(self, connection: RedisConnection) -> float:
        client = connection.client
        if client.subscription_count:
            return inf
        is_anonymous = client.needs_auth and client.unchecked_login is None
        return client.active_s + (self._login_timeout_s if is_anonymous else self._idle_timeout_s)

    def _check_timeouts(self, connection: RedisConnection, activity: _Activity, now_s: float) -> None:
        client = connection.client
        if connection.is_idle:
            if now_s >= self._idle_deadline_s(connection):
                connection.close_gracefully()
        elif connection.writer.is_blocked:
            if now_s - max(client.active_s, connection.writer.last_blocked_s) >= UNREAD_TIMEOUT_S:
                connection.log_disconnect("it did not read its response in time")
                connection.abort()
        elif activity.is_command_late(now_s):
            connection.log_disconnect("its request arrived too slowly")
            connection.close_gracefully("ERR Protocol error: the rest of the command did not arrive in time")


async def start_redis(node: Node, listening: socket.socket) -> ClientListener:
    """Serve ``node`` on a socket that listens already. The socket is closed with the listener."""
    tcp.enable_keepalive(listening)
    connections = RedisConnections(node, Endpoint.from_socket(listening))
    listener = await listen(
        listening, connections, node.client_tls, tls_required_response=_TLS_REQUIRED_REPLY
    )

    def handle_moved(sock: socket.socket) -> None:
        tcp.enable_keepalive(sock)
        connections.server.failover.move_listener(Endpoint.from_socket(sock))

    listener.on_moved = handle_moved
    return listener
