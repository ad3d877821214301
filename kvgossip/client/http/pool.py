"""Sends requests to some nodes, from any thread, over connections that are kept open.

The pool has no lock, so a signal handler may use a client that it has interrupted. ``list.pop`` and
``list.append`` are atomic, and a connection has one user between the two.
"""

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from kvgossip.client.errors import RequestError
from kvgossip.client.fork import abandon
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.connection_errors import check_is_node
from kvgossip.client.http.failover import Asking, Outcome, ask, first_attempt
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import NodeUrl

if TYPE_CHECKING:  # commands have no session, and start sooner without its imports
    from kvgossip.client.http.session import Session

KEPT_MAX = 64
"""Connections to one node that are kept while nobody needs them."""


class Asker:
    """Requests to some nodes, one after the other until one answers."""

    def __init__(self, turn: NodeOrder, *, timeout_s: float, access: Access) -> None:
        self.turn = turn
        self.timeout_s = timeout_s
        self.access = access
        """Used for new connections. After replacing it, ``close`` the idle ones."""
        self._pid = os.getpid()
        self._idle: dict[NodeUrl, list[Connection]] = {}

    def ask(self, request: Request) -> Reply:
        """Raises ``RequestError`` if no node answers."""
        return self._go_through(ask(self.turn, request, self.timeout_s))

    def ask_in_session(self, session: "Session", request: Request) -> Reply:
        """Raises ``RequestError`` if no node answers.

        Nearly every GET and PUT is served by the first node, and so does without the generators of session
        and failover. They take over after any other outcome.
        """
        turn, timeout_s = self.turn, self.timeout_s
        if request.method not in ("GET", "PUT"):
            return self._go_through(session.ask(turn, request, timeout_s))
        snapshot, urls = session.snapshot(), turn.order()
        marked, has_others = request.in_session(snapshot[0]), len(urls) > 1
        if has_others:
            outcome = self._try(*first_attempt(urls, marked, timeout_s))
        else:
            outcome = self._try(urls[0], marked, timeout_s)
        if isinstance(outcome, Reply) and (outcome.status < 400 or outcome.status == 404):
            if has_others:
                turn.begin_with(urls[0])
            session.update(snapshot, outcome)
            return outcome
        asking = session.ask(turn, request, timeout_s, (snapshot, urls))
        next(asking)
        return self._go_through(asking, outcome)

    def close(self) -> None:
        """Close the connections that nobody uses. Another request opens new ones."""
        if self._pid != os.getpid():
            self._leave_parent()
        for idle in list(self._idle.values()):
            with suppress(IndexError):
                while True:
                    idle.pop().close()

    def _go_through(self, asking: Asking, outcome: Outcome | None = None) -> Reply:
        """Do what ``asking`` says, and return its answer. ``outcome`` is that of its last attempt, if any."""
        while True:
            try:
                attempt = asking.send(outcome)  # type: ignore[arg-type]  # None begins it
            except StopIteration as end:
                reply: Reply = end.value
                return reply
            outcome = self._try(*attempt)

    def _try(self, url: NodeUrl, request: Request, connect_s: float) -> Outcome:
        if self._pid != os.getpid():
            self._leave_parent()
        idle = self._idle.setdefault(url, [])
        try:
            connection = idle.pop()
        except IndexError:
            connection = Connection(url, self.timeout_s, self.access)
        try:
            reply = connection.ask(request, connect_s=connect_s)
        except RequestError as error:
            return error
        if reply.stream is None:
            if len(idle) < KEPT_MAX:
                idle.append(connection)
            else:
                connection.close()
        try:
            check_is_node(url, self.access, request, reply)
        except RequestError as error:
            if reply.stream is not None:
                connection.close()
            return error
        return reply

    def _leave_parent(self) -> None:
        """Abandon the idle connections of the process that this one was forked from."""
        abandon(self._idle)
        self._idle = {}
        self._pid = os.getpid()
