"""Sends requests to some nodes, from any thread, over connections that are kept open.

The pool has no lock, so a signal handler may use a client that it has interrupted. ``list.pop`` and
``list.append`` are atomic, and a connection has one user between the two.
"""

import os
from collections.abc import Iterator
from http.client import HTTPException, HTTPResponse

from kvgossip.client.asking.connection import Connection
from kvgossip.client.asking.fail_over import Asking, Attempt, Outcome, ask
from kvgossip.client.asking.no_answer import check_is_node, not_reached
from kvgossip.client.asking.request import Reply, Request
from kvgossip.client.asking.turn import Turn
from kvgossip.client.errors import NotReached, RequestError
from kvgossip.client.nodes.access import Access
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.client.process import abandon

KEPT_MAX = 64
"""Connections to one node that are kept while nobody needs them."""


class Stream:
    """The body of a 200 that is read as it comes, over a connection of its own."""

    def __init__(self, connection: Connection, answer: HTTPResponse, access: Access) -> None:
        self._connection = connection
        self._answer = answer
        self._access = access

    def read(self, count: int) -> bytes:
        """That many bytes, fewer at the end only. Raises ``NotReached`` if the connection breaks."""
        try:
            return self._answer.read(count)
        except (OSError, HTTPException) as error:
            raise self._broken(error) from None

    def __iter__(self) -> Iterator[bytes]:
        """The lines as they come; then the connection is closed. Raises ``NotReached`` if it breaks."""
        try:
            while line := self._answer.readline():
                yield line
        except (OSError, HTTPException) as error:
            raise self._broken(error) from None
        finally:
            self.close()

    def close(self) -> None:
        self._connection.close()

    def shut_down(self) -> None:
        """End it under a thread that reads it."""
        self._connection.shut_down()

    def _broken(self, error: Exception) -> NotReached:
        return not_reached(self._connection.url, self._access, error)


class Asker:
    """Requests to some nodes, one after the other until one answers."""

    def __init__(self, turn: Turn, *, timeout_s: float, access: Access) -> None:
        self.turn = turn
        self.timeout_s = timeout_s
        self.access = access
        """Used for new connections. After replacing it, ``close`` the idle ones."""
        self._pid = os.getpid()
        self._idle: dict[NodeUrl, list[Connection]] = {}

    def ask(self, request: Request) -> Reply:
        """Raises ``RequestError`` if no node answers."""
        return self.go_through(ask(self.turn, request, self.timeout_s))

    def go_through(self, asking: Asking) -> Reply:
        """Do what ``asking`` says, and return its answer. Raises ``RequestError``."""
        outcome: Outcome | None = None
        while True:
            try:
                attempt = asking.send(outcome)  # type: ignore[arg-type]  # None begins it
            except StopIteration as end:
                reply: Reply = end.value
                return reply
            try:
                outcome = self._try(attempt)
            except RequestError as error:
                outcome = error

    def close(self) -> None:
        """Close the connections that nobody uses. Another request opens new ones."""
        for idle in list(self._own_connections().values()):
            while (connection := _pop(idle)) is not None:
                connection.close()

    def _try(self, attempt: Attempt) -> Reply:
        connection = self._take(attempt.url)
        reply = connection.ask(attempt.request, connect_s=attempt.connect_s)
        if reply.stream is None:
            self._put_back(connection)
        try:
            check_is_node(attempt.url, self.access, attempt.request, reply)
        except RequestError:
            if reply.stream is not None:
                connection.close()
            raise
        if reply.stream is None:
            return reply
        return reply._replace(stream=Stream(connection, reply.stream, self.access))

    def _take(self, url: NodeUrl) -> Connection:
        return _pop(self._own_connections().get(url, [])) or Connection(url, self.timeout_s, self.access)

    def _put_back(self, connection: Connection) -> None:
        idle = self._own_connections().setdefault(connection.url, [])
        if len(idle) < KEPT_MAX:
            idle.append(connection)
        else:
            connection.close()

    def _own_connections(self) -> dict[NodeUrl, list[Connection]]:
        """The idle connections that this process has opened."""
        pid = os.getpid()
        if self._pid != pid:
            abandon(self._idle)
            self._idle = {}
            self._pid = pid
        return self._idle


def _pop(idle: list[Connection]) -> Connection | None:
    try:
        return idle.pop()
    except IndexError:
        return None
