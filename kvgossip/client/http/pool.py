"""A thread-safe pool of keep-alive connections to the nodes of a cluster.

The pool has no lock, so a signal handler may use a client that it has interrupted. ``list.pop`` and
``list.append`` are atomic, and a connection has a single user between the two.
"""

import os
import time
from collections.abc import Generator
from contextlib import suppress
from typing import TYPE_CHECKING

from kvgossip.client.errors import RequestError
from kvgossip.client.fork import never_close
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.connection_errors import (
    check_response_origin,
)
from kvgossip.client.http.failover import (
    PAUSE,
    Attempt,
    AttemptResult,
    NodeOrder,
    first_attempt,
    send_with_failover,
)
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl

if TYPE_CHECKING:  # CLI commands use no session, and start faster without this import
    from kvgossip.client.http.session import Session


IDLE_CONNECTIONS_MAX = 64
"""The maximum number of idle connections per node."""


class ConnectionPool:
    """Sends requests over pooled connections, failing over from node to node until one responds."""

    def __init__(self, node_order: NodeOrder, *, timeout_s: float, credentials: ClientCredentials) -> None:
        self.node_order = node_order
        self.timeout_s = timeout_s
        self.credentials = credentials
        self._pid = os.getpid()
        self._idle: dict[NodeUrl, list[Connection]] = {}

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_idle": {}}

    def send(self, request: Request) -> HttpResponse:
        """Send a request with failover. Raises ``RequestError`` if no node responds."""
        return self.run_attempts(send_with_failover(self.node_order, request, self.timeout_s))

    def send_in_session(self, session: Session, request: Request) -> HttpResponse:
        """Send a request with failover and session guarantees.

        Raises ``RequestError`` if no node responds.

        The first node serves nearly every GET and PUT, so a fast path makes that attempt directly. The
        session and failover generators take over only if it fails.
        """
        node_order, timeout_s = self.node_order, self.timeout_s
        if request.method not in ("GET", "PUT") or (node_order.has_file and node_order.refresh()):
            return self.run_attempts(session.send(node_order, request, timeout_s))
        # The snapshot fixes the session tokens of this request. Its first item is the Kv-Session header.
        snapshot, urls = session.snapshot(), node_order.order()
        session_request, can_fail_over = request.with_session(snapshot[0]), len(urls) > 1
        if can_fail_over:
            outcome = self._send_attempt(*first_attempt(urls, session_request, timeout_s))
        else:
            outcome = self._send_attempt(urls[0], session_request, timeout_s)
        if isinstance(outcome, HttpResponse) and (outcome.status < 400 or outcome.status == 404):
            if can_fail_over:
                node_order.confirm(urls[0])
            session.update(snapshot, outcome, request.method)
            return outcome
        attempts = session.send(node_order, request, timeout_s, (snapshot, urls))
        # The generator first yields the attempt that was just made. Skip it, and supply its outcome.
        next(attempts)
        return self.run_attempts(attempts, outcome)

    def send_to(self, url: NodeUrl, request: Request, timeout_s: float) -> HttpResponse:
        """Send a request to one node, which may be silent for ``timeout_s``. Raises ``RequestError``."""
        outcome = self._send_attempt(url, request._replace(fail_fast=True), timeout_s)
        if isinstance(outcome, RequestError):
            try:
                raise outcome
            finally:
                del outcome  # a cycle through this frame would keep the probes of a dropped client running
        return outcome

    def close(self) -> None:
        """Close the idle connections. A later request opens new ones."""
        if self._pid != os.getpid():
            self._reset_after_fork()
        for idle in list(self._idle.values()):
            with suppress(IndexError):
                while True:
                    idle.pop().close()

    def run_attempts[T](
        self, attempts: Generator[Attempt, AttemptResult, T], outcome: AttemptResult | None = None
    ) -> T:
        """Perform the attempts that a failover generator yields, and return its result.

        If the generator has already yielded an attempt, ``outcome`` is the result of that attempt.
        """
        while True:
            try:
                attempt = attempts.send(outcome)  # type: ignore[arg-type]  # None starts the generator
            except StopIteration as stop:
                result: T = stop.value
                return result
            if attempt.request is PAUSE:
                time.sleep(attempt.connect_timeout_s)
            else:
                outcome = self._send_attempt(*attempt)

    def _send_attempt(self, url: NodeUrl, request: Request, connect_timeout_s: float) -> AttemptResult:
        if self._pid != os.getpid():
            self._reset_after_fork()
        idle = self._idle.setdefault(url, [])
        try:
            connection = idle.pop()
        except IndexError:
            connection = Connection(url, self.timeout_s, self.credentials)
        try:
            response = connection.send(request, connect_timeout_s=connect_timeout_s)
        except RequestError as error:
            return error
        # A streamed response keeps its connection, and closes it at the end.
        if response.stream is None:
            if len(idle) < IDLE_CONNECTIONS_MAX:
                idle.append(connection)
            else:
                connection.close()
        try:
            # Raises if the response is a proxy's own, so that it is not mistaken for a node's.
            check_response_origin(url, self.credentials, request, response)
        except RequestError as error:
            if response.stream is not None:
                connection.close()
            return error
        return response

    def _reset_after_fork(self) -> None:
        """Abandon the idle connections of the process that this one was forked from."""
        never_close(self._idle)
        self._idle = {}
        self._pid = os.getpid()
