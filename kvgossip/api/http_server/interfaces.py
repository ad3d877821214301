"""Interfaces between a connection, its listener (``api/server.py``) and the fast path."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from kvgossip.api.http.cors import cors_headers
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import ClientConnection, Request, RequestHead
from kvgossip.api.http.response import CONNECTION_CLOSE, Response
from kvgossip.api.http.upload import UploadBudget
from kvgossip.api.http_server.head_cache import HeadCache
from kvgossip.runtime.node import Node
from kvgossip.runtime.read_cache import CachedResponse
from kvgossip.service.errors import BUG_DETAIL

_log = logging.getLogger("kvgossip.api")


class FastPathResponder(Protocol):
    """The callbacks of a fast-path request. Exactly one is called, exactly once."""

    def send_fast_response(self, response: bytes, *, is_last: bool, is_large: bool = False) -> None:
        """Send an encoded response, and close the connection if ``is_last`` is set."""
        ...

    def await_body(self, request: Request) -> None:
        """Offer the request again once its body has arrived, or route it if that is large, late or broken."""
        ...

    def dispatch_to_router(self, request: Request) -> None:
        """Fall back to the router."""
        ...


class FastPathHandler(Protocol):
    """The fast path, as a connection sees it.

    ``respond_from_cache`` takes a cached response, the head of the request that hit it, and the client's
    connection. It returns the bytes to send, or None if the cache cannot be used. ``begin`` starts serving a
    parsed request, and returns False if the request needs the router. ``route`` calls the router for a GET,
    and may cache its response.
    """

    @property
    def respond_from_cache(
        self,
    ) -> Callable[[CachedResponse, RequestHead, ClientConnection], bytes | None]: ...

    def begin(self, request: Request, responder: FastPathResponder) -> bool: ...

    async def route(self, handle: Callable[[Request], Awaitable[Response]], request: Request) -> Response: ...


class Listener[C](Protocol):
    """Provides connections with their limits and handlers, and tracks their lifecycle.

    ``handle`` is the router. ``on_opened`` and ``on_watch_started`` return False if the limit on connections
    or on watch streams is reached. ``on_closing`` returns True if the connection may linger.
    """

    node: Node
    head_cache: HeadCache
    idle_timeout_s: float
    is_shutting_down: bool
    upload_budget: UploadBudget
    watches_max: int

    @property
    def count(self) -> int: ...

    @property
    def fast_path(self) -> FastPathHandler: ...

    @property
    def handle(self) -> Callable[[Request], Awaitable[Response]]: ...

    def on_opened(self, conn: C) -> bool: ...

    def on_watch_started(self, conn: C) -> bool: ...

    def on_watch_ended(self, conn: C) -> None: ...

    def on_closing(self, conn: C) -> bool: ...

    def on_closed(self, conn: C) -> None: ...


async def respond(listener: Listener[Any], request: Request) -> Response:
    """Call the router. An unexpected error becomes a 500 that closes the connection.

    Raises ``ConnectionError`` if the client has disconnected or the response was partly sent.
    """
    try:
        if request.method == "GET":
            return await listener.fast_path.route(listener.handle, request)
        return await listener.handle(request)
    except ConnectionError:
        raise
    except Exception as error:
        _log.error("a request failed: %s %s", request.method, request.raw_path, exc_info=error)
        if request.is_response_started:
            raise ConnectionAbortedError("the response was only partly sent") from None
        response = ProblemError(Problem.INTERNAL_ERROR, BUG_DETAIL, must_close=True).to_response()
        response.add_headers(cors_headers(request.headers, listener.node.allowed_origins))
        return response


def encode_rejection(listener: Listener[Any], error: ProblemError) -> bytes:
    """Encode the final error response for a connection that has no valid request."""
    response = error.to_response()
    response.add_headers(cors_headers(None, listener.node.allowed_origins))
    return response.encode(is_head=False, connection=CONNECTION_CLOSE)
