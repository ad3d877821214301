"""What a connection needs of the listener that it came to (``api/connections.py``)."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

from kvgossip.api.http.cors import cors_headers
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import CONNECTION_CLOSE, Response
from kvgossip.api.http_server.header_validation import HeadCache
from kvgossip.runtime.node import Node
from kvgossip.runtime.read_cache import CachedResponse
from kvgossip.service.errors import BUG_DETAIL

C = TypeVar("C", contravariant=True)
"""The connections of a listener."""

_log = logging.getLogger("kvgossip.api")


class FastPathResponder(Protocol):
    """The connection of a plain request. One of the two is called, once."""

    def send_fast_response(self, response: bytes, *, is_last: bool) -> None:
        """Send a whole answer. ``is_last``: the connection ends with it."""
        ...

    def dispatch_to_router(self, request: Request) -> None:
        """Let the request take the long path after all."""
        ...


class FastPathHandler(Protocol):
    """What answers plain requests: the short path."""

    @property
    def respond_from_cache(self) -> Callable[[CachedResponse, bytes, str], bytes | None]: ...

    def begin(self, request: Request, responder: FastPathResponder) -> bool: ...


class Listener(Protocol[C]):
    """Its node, its limits, and who answers. It counts its connections by what they do."""

    node: Node
    head_cache: HeadCache
    idle_timeout_s: float
    is_shutting_down: bool
    watches_max: int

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
    """What the router answers; if there is a bug, a 500 that ends the connection.

    Raises ``ConnectionError`` if the client has gone, or half an answer was sent.
    """
    try:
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
    """The last answer on a connection, to what is no request."""
    response = error.to_response()
    response.add_headers(cors_headers(None, listener.node.allowed_origins))
    return response.encode(is_head=False, connection=CONNECTION_CLOSE)
