"""What a connection needs of the listener that it came to (``api/connections.py``)."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

from kvgossip.api.http.cors import page_headers
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import CONNECTION_CLOSE, Response
from kvgossip.api.http_server.header_validation import Heads
from kvgossip.runtime.node import Node
from kvgossip.runtime.read_cache import Cached
from kvgossip.service.errors import BUG_DETAIL

C = TypeVar("C", contravariant=True)
"""The connections of a listener."""

_log = logging.getLogger("kvgossip.api")


class Asker(Protocol):
    """The connection of a plain request. One of the two is called, once."""

    def answer_plain(self, answer: bytes, *, is_last: bool) -> None:
        """Send a whole answer. ``is_last``: the connection ends with it."""
        ...

    def answer_by_router(self, request: Request) -> None:
        """Let the request take the long path after all."""
        ...


class PlainAnswers(Protocol):
    """What answers plain requests: the short path."""

    @property
    def answer_cached(self) -> Callable[[Cached, bytes, str], bytes | None]: ...

    def begin(self, request: Request, asker: Asker) -> bool: ...


class Listener(Protocol[C]):
    """Its node, its limits, and who answers. It counts its connections by what they do."""

    node: Node
    heads: Heads
    closes_after_s: float
    is_ending: bool
    watches_max: int

    @property
    def short_path(self) -> PlainAnswers: ...

    @property
    def handle(self) -> Callable[[Request], Awaitable[Response]]: ...

    def note_open(self, opened: C) -> bool: ...

    def note_watching(self, watching: C) -> bool: ...

    def note_watched(self, watched: C) -> None: ...

    def part_with(self, closed: C) -> bool: ...

    def note_closed(self, closed: C) -> None: ...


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
        if request.has_answer:
            raise ConnectionAbortedError("the response was only partly sent") from None
        answer = ProblemError(Problem.INTERNAL_ERROR, BUG_DETAIL, must_close=True).answer()
        answer.add_headers(page_headers(request.headers, listener.node.allowed_origins))
        return answer


def refusal(listener: Listener[Any], error: ProblemError) -> bytes:
    """The last answer on a connection, to what is no request."""
    answer = error.answer()
    answer.add_headers(page_headers(None, listener.node.allowed_origins))
    return answer.encode(is_head=False, connection=CONNECTION_CLOSE)
