"""A node's client ports. They are bound before the node starts, so that a port conflict fails fast."""

import asyncio
import socket
from collections.abc import Awaitable, Callable

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.listeners.listener import ClientListener
from kvgossip.runtime.node import Node
from kvgossip.runtime.transport.websocket import bind

type _StartListener = Callable[[Node, socket.socket], Awaitable[ClientListener]]


class ClientPorts:
    """The HTTP and Redis listeners of a node. ``http`` is the HTTP address, or None. Raises ``OSError``.

    Each front end is imported when its port is bound, because a later import would stall the node's event
    loop.
    """

    def __init__(self, http: str | None) -> None:
        self._front_ends: dict[socket.socket, tuple[str, _StartListener]] = {}
        self.http_bound: Endpoint | None = None
        self.redis_bound: Endpoint | None = None
        self._listeners: list[ClientListener] = []
        if http is not None:
            from kvgossip.api.server import start_api

            self.http_bound = self._bind(http, start_api)

    def bind_redis(self, address: str | None) -> None:
        """Add the port for Redis clients, unless ``address`` is None. Raises ``OSError``."""
        if address is not None:
            from kvgossip.resp.server import start_redis

            self.redis_bound = self._bind(address, start_redis)

    async def serve(self, node: Node) -> None:
        for sock, (address, start) in self._front_ends.items():
            bound = Endpoint.from_socket(sock)
            listener = await start(node, sock)
            self._listeners.append(listener)
            node.follow_client_port(address, bound, listener.move)

    async def close(self) -> None:
        """Let the requests in flight finish, and close all connections."""
        listeners, self._listeners = self._listeners, []
        await asyncio.gather(*[listener.close() for listener in listeners])
        for sock in self._front_ends:
            sock.close()

    def _bind(self, address: str, start: _StartListener) -> Endpoint:
        sock = bind(Endpoint.parse(address))
        self._front_ends[sock] = address, start
        return Endpoint.from_socket(sock)
