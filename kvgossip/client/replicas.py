"""Adds ``copies`` to any request that accepts it, for both clients and the command line."""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from kvgossip.client.calls import read_simple_put, read_written
from kvgossip.client.http.request import Call, HttpResponse, Request
from kvgossip.client.http.urls import query_of

_DATA_PATH = re.compile(r"/v1/(kv|mv|set|map|keys|batch)\b")
_HISTORY_PATH = re.compile(r"/v1/(history|purges)\b")
"""Of these endpoints, only reads and purges accept ``copies``."""


class ReplicaGoal(NamedTuple):
    """How many nodes a request must involve."""

    replicas: int | str
    wait_s: float | None = None
    """How long the node may wait for the others. None means its default."""

    def apply_to_request(self, request: Request) -> Request:
        """Return ``request`` with this goal, if its endpoint accepts one. Its own ``copies`` is kept."""
        target, operation = request.target, request.operation
        is_history = _HISTORY_PATH.match(target) and request.method in ("GET", "HEAD", "DELETE")
        if not (is_history or _DATA_PATH.match(target)):
            return request
        max_wait = None if self.wait_s is None else f"{self.wait_s:.3f}"
        replicas = None if request.has_copies else self.replicas
        if query := query_of({"copies": replicas, "max-wait": max_wait}):
            target += ("&" if "?" in target else "?") + query
        if operation is not None:
            operation = operation._replace(
                replicas=operation.replicas if replicas is None else replicas,
                max_wait=max_wait or operation.max_wait,
            )
        return request._replace(target=target, operation=operation, wait_s=self.wait_s or request.wait_s)

    def apply[T](self, call: Call[T]) -> Call[T]:
        """Return ``call`` with this goal. A write that misses it raises ``TooFewReplicasError``."""
        # The parser of an unconditional write skips the replica count.
        parse: Callable[[HttpResponse], Any] = read_written if call.read is read_simple_put else call.read

        def read(response: HttpResponse) -> T:
            if response.lacks_copies:
                read_written(response)  # raises
            result: T = parse(response)
            return result

        return Call(self.apply_to_request(call.request), read, call.finish)


def with_replicas[T](call: Call[T], replicas: int | str | None) -> Call[T]:
    return call if replicas is None else ReplicaGoal(replicas).apply(call)
