"""The Redis port of a node, with the limits and time-outs of all its connections."""

import asyncio
import socket
from dataclasses import dataclass
from time import monotonic

from kvgossip.resp.client_state import Port
from kvgossip.resp.commands.table import COMMANDS
from kvgossip.resp.connection import Connection
from kvgossip.resp.replies import encode_error
from kvgossip.runtime.listeners.lingering_close import UNREAD_TIMEOUT_S
from kvgossip.runtime.listeners.listener import (
    CONNECTIONS_MAX,
    HEAD_TIMEOUT_S,
    LAST_LINGER_S,
    RECLAIM_AFTER_S,
    ClientListener,
    listen,
    watches_max,
)
from kvgossip.runtime.node import Node
from kvgossip.service.service import Service

HELD_BYTES_MAX = 128 << 20
"""The commands and replies that all connections together may hold. Beyond it, the largest is closed."""
COMMAND_TIMEOUT_S = 60.0
"""How long one command may take to arrive. ``HEAD_TIMEOUT_S`` without a single byte of it end it sooner."""
LINGERING_MAX = 100
SWEEP_S = 1.0
_POLL_S = 0.01
_WITHOUT_TLS = encode_error("ERR this port requires TLS; use rediss:// instead of redis:// in the URL")


@dataclass(slots=True)
class _Activity:
    """What the last sweep saw. Counters are cheaper for the connections than reading the clock."""

    progress: int = 0
    received_bytes: int = 0
    unsent_bytes: int = 0
    received_s: float = 0.0
    was_idle_s: float = 0.0


class Connections:
    def __init__(self, node: Node) -> None:
        self.port = Port(Service(node), COMMANDS, watches_max(), node.settings.zone.encode())
        self._counts = node.measures.redis_connections
        self._idle_s = node.settings.tuning.connection_idle_ms / 1_000
        self._opened: dict[Connection, _Activity] = {}
        self._rejected: set[Connection] = set()
        self._held: dict[Connection, int] = {}
        self._held_bytes = 0
        self._timer: asyncio.TimerHandle | None = None

    def __call__(self) -> Connection:
        return Connection(self)

    @property
    def count(self) -> int:
        return len(self.port.clients) - self.port.subscriber_count

    def admit(self, connection: Connection) -> bool:
        """False if there is no room, and no connection that has been idle for a while can make room."""
        if len(self._opened) + len(self._rejected) - len(self.port.clients) >= LINGERING_MAX:
            next(one for one in (*self._rejected, *self._opened) if one.client.is_gone).abort()
        if self.count >= CONNECTIONS_MAX and not self._reclaim():
            self._counts["rejected"] += 1
            self._rejected.add(connection)
            return False
        self._counts["accepted"] += 1
        self._opened[connection] = _Activity(received_s=monotonic(), was_idle_s=monotonic())
        self.port.clients[connection.client] = None
        if self._timer is None:
            self._plan_sweep()
        return True

    def note_held(self, connection: Connection, size: int) -> None:
        self._held_bytes += size - self._held.pop(connection, 0)
        if size:
            self._held[connection] = size
        if self._held_bytes > HELD_BYTES_MAX:
            largest = max(self._held, key=self._held.__getitem__)
            self._held_bytes -= self._held.pop(largest)
            if largest.unsent_bytes:
                largest.abort()
            else:
                largest.end(
                    f"OOM the clients of this node hold more than {HELD_BYTES_MAX >> 20} MiB of commands and"
                    " replies, and this one holds the most; send less at a time"
                )

    def note_closed(self, connection: Connection) -> None:
        self._rejected.discard(connection)
        self._held_bytes -= self._held.pop(connection, 0)
        if self._opened.pop(connection, None) is not None:
            self._counts["closed"] += 1

    def announce_end(self) -> None:
        """The protocol has no way to announce it. A node that stops replies with ``LOADING``."""

    async def end(self) -> None:
        while self.port.clients:
            for connection in list(self._opened):
                if connection.is_idle:
                    connection.end()
            await asyncio.sleep(_POLL_S)
        until_s = monotonic() + LAST_LINGER_S
        while self._opened and (monotonic() < until_s or any(one.unsent_bytes for one in self._opened)):
            await asyncio.sleep(_POLL_S)

    def abort(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for connection in (*self._opened, *self._rejected):
            connection.abort()

    def _reclaim(self) -> bool:
        latest_s = monotonic() - RECLAIM_AFTER_S
        idle = [
            one
            for one, seen in self._opened.items()
            if one.client.active_s <= latest_s and one.progress == seen.progress and one.is_idle
            if not one.client.is_gone and not one.client.subscription_count
        ]
        if idle:
            min(idle, key=lambda one: one.client.active_s).end()
        return bool(idle)

    def _plan_sweep(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(min(SWEEP_S, self._idle_s / 2), self._sweep)

    def _sweep(self) -> None:
        self._timer, now_s = None, monotonic()
        for connection, seen in list(self._opened.items()):
            if not connection.is_closing:
                self._check_time_outs(connection, seen, now_s)
        if self._opened:
            self._plan_sweep()

    def _check_time_outs(self, connection: Connection, seen: _Activity, now_s: float) -> None:
        client = connection.client
        has_read = connection.unsent_bytes < seen.unsent_bytes
        if connection.progress != seen.progress or connection.is_busy or has_read:
            client.active_s = seen.received_s = seen.was_idle_s = now_s
        elif connection.received_bytes != seen.received_bytes:
            seen.received_s = now_s
        seen.progress, seen.received_bytes = connection.progress, connection.received_bytes
        seen.unsent_bytes = connection.unsent_bytes
        if connection.is_idle:
            seen.received_s = seen.was_idle_s = now_s
            if now_s - client.active_s >= self._idle_s and not client.subscription_count:
                connection.end()
        elif connection.blocked_since_s <= now_s:
            if now_s - max(client.active_s, connection.blocked_since_s) >= UNREAD_TIMEOUT_S:
                connection.abort()
        elif now_s - seen.received_s >= HEAD_TIMEOUT_S or now_s - seen.was_idle_s >= COMMAND_TIMEOUT_S:
            connection.end("ERR Protocol error: the rest of the command did not arrive in time")


async def start_redis(node: Node, listening: socket.socket) -> ClientListener:
    """Serve ``node`` on a socket that listens already. The socket is closed with the listener."""
    return await listen(listening, Connections(node), node.client_tls, without_tls=_WITHOUT_TLS)
