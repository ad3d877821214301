"""The client ports of one node. They are bound before it starts, so a port in use fails the start at once."""

import asyncio
import socket

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.links.websocket import bind
from kvgossip.runtime.listening.listener import ClientListener
from kvgossip.runtime.node import Node


class ClientPorts:
    """``http`` is the address for HTTP clients, or None for no port. Raises ``OSError``."""

    def __init__(self, http: str | None) -> None:
        self._http = None if http is None else bind(Endpoint.parse(http))
        self._redis: socket.socket | None = None
        self.http_bound = None if self._http is None else Endpoint.of(self._http)
        self.redis_bound: Endpoint | None = None
        self._listeners: list[ClientListener] = []

    def bind_redis(self, address: str | None) -> None:
        """Add the port for Redis clients, unless ``address`` is None. Raises ``OSError``."""
        if address is not None:
            self._redis = bind(Endpoint.parse(address))
            self.redis_bound = Endpoint.of(self._redis)

    async def serve(self, node: Node) -> None:
        """A front end is imported only if its port is open."""
        if self._http is not None:
            from kvgossip.api.server import start_api

            self._listeners.append(await start_api(node, self._http))
        if self._redis is not None:
            from kvgossip.resp.server import start_redis

            self._listeners.append(await start_redis(node, self._redis))

    async def close(self) -> None:
        """Let the requests in flight finish, and close all connections."""
        listeners, self._listeners = self._listeners, []
        await asyncio.gather(*[listener.close() for listener in listeners])
        for sock in filter(None, (self._http, self._redis)):
            sock.close()
