"""The client ports of one node. They are bound before it starts, so a port in use fails the start at once."""

import socket
from collections.abc import Awaitable, Callable

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.links.websocket import bind
from kvgossip.runtime.node import Node


class ClientPorts:
    """``http`` is the address for HTTP clients, or None for no port. Raises ``OSError``."""

    def __init__(self, http: str | None) -> None:
        self._http: socket.socket | None = None if http is None else bind(Endpoint.parse(http))
        self.http_bound = None if self._http is None else Endpoint.of(self._http)
        self._closers: list[Callable[[], Awaitable[None]]] = []

    async def serve(self, node: Node) -> None:
        """A front end is imported only if its port is open."""
        if self._http is not None:
            from kvgossip.api.server import start_api

            self._closers.append((await start_api(node, self._http)).close)

    async def close(self) -> None:
        """Let the requests in flight finish, and close all connections."""
        while self._closers:
            await self._closers.pop()()
        if self._http is not None:
            self._http.close()
