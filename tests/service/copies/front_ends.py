"""Sends a request through each front end, and translates what that reports into a common form."""

import inspect
import json
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Flag, auto
from io import BytesIO, TextIOWrapper
from tempfile import NamedTemporaryFile
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import unquote

from kvgossip import AsyncClient, Client
from kvgossip.api.fast_path import FastPath
from kvgossip.cli.main import main
from kvgossip.client.errors import Conflict, TooFewReplicasError, Unavailable
from tests.service.copies.cluster import Cluster
from tests.service.copies.requests import Request
from tests.service.three_nodes import with_query
from tests.waiting import DEADLINE_S


class Outcome(Flag):
    SUCCESS = auto()
    UNCONFIRMED = auto()
    """Stored, but the goal was missed."""
    REFUSED = auto()
    CONFLICT = auto()
    NOT_FOUND = auto()
    OTHER = auto()


BY_STATUS = dict.fromkeys((200, 201, 204), Outcome.SUCCESS) | {
    404: Outcome.NOT_FOUND,
    412: Outcome.CONFLICT,
    503: Outcome.REFUSED,
}
BY_EXIT_CODE = {
    0: Outcome.SUCCESS,
    3: Outcome.NOT_FOUND,
    5: Outcome.REFUSED,
    6: Outcome.CONFLICT,
    7: Outcome.UNCONFIRMED,
}
BY_ERROR = {
    TooFewReplicasError: Outcome.UNCONFIRMED,
    Unavailable: Outcome.REFUSED,
    Conflict: Outcome.CONFLICT,
}


class Goal(NamedTuple):
    copies: str
    wait_s: float = 60
    """By default the longest that a node accepts, so that a busy host fails no request."""

    @property
    def query(self) -> str:
        return f"copies={self.copies}&max-wait={self.wait_s}"


class Result(NamedTuple):
    outcome: Outcome
    text: str
    """The value or the explanation that the user gets."""
    headers: dict[str, str] | None = None
    """Only for a single HTTP request."""


@dataclass(eq=False)
class Cell:
    request: Request
    front_end: str
    versions: dict[str, str] = field(default_factory=dict)
    """The ETags and the causal context, by their placeholders."""

    @property
    def key(self) -> str:
        return f"{self.request.name}.{self.front_end}"

    @property
    def is_batch(self) -> bool:
        return self.front_end == "batch" or not self.request.http

    def fill(self, text: str) -> str:
        text = text.replace("KEY", self.key)
        return next(
            (text.replace(name, value) for name, value in self.versions.items() if name in text), text
        )

    def http_request(self, text: str, goal: Goal) -> tuple[str, ...]:
        """Return the method, the target and the body, if there is one."""
        method, target, *body = self.fill(text).split(" ", 2)
        return method, with_query(target, goal.query), *body

    def batch_body(self) -> str:
        return self.fill("".join(json.dumps({"key": "KEY", **line}) + "\n" for line in self.request.lines))

    def send(self, cluster: Cluster, goal: Goal) -> Result:
        try:
            return FRONT_ENDS[self.front_end].send(cluster, self, goal)
        except Exception as error:
            outcomes = (outcome for kind, outcome in BY_ERROR.items() if isinstance(error, kind))
            return Result(next(outcomes, Outcome.OTHER), repr(error))


@contextmanager
def instrumented(goal: Goal) -> Iterator[set[str]]:
    """Prepare the front ends for concurrent cells. Yield the keys of the PUTs that take the fast path."""
    fast_keys, begin = set(), FastPath.begin

    def begin_unless_routed(fast_path, request, responder):
        is_taken = b".router?" not in request.target and begin(fast_path, request, responder)
        if is_taken and request.method == "PUT":
            fast_keys.add(request.raw_path.partition("?")[0].rpartition("/")[2])
        return is_taken

    output = _ThreadOutput()
    with (
        patch.object(FastPath, "begin", begin_unless_routed),
        patch("kvgossip.cli.keys.write_options.COPIES_WAIT_S", goal.wait_s),  # no flag sets it
        patch("kvgossip.tools.remote.nodes.COPIES_WAIT_S", goal.wait_s),
        patch.multiple(sys, stdout=output, stderr=output),
    ):
        yield fast_keys


class _ThreadOutput(threading.local):
    """A text stream with a separate buffer for each thread."""

    def __init__(self) -> None:
        self._stream = TextIOWrapper(BytesIO(), encoding="utf-8", write_through=True)

    def __getattr__(self, name: str) -> object:
        return getattr(self._stream, name)


def _outcome_of(status: int, body: bytes) -> Outcome:
    is_stored = status == 503 and b'"stored":' in body
    return Outcome.UNCONFIRMED if is_stored else BY_STATUS.get(status, Outcome.OTHER)


def _send_http(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    headers = {name: cell.fill(value) for name, value in cell.request.headers.items()}
    response = cluster.call("own", *cell.http_request(cell.request.http, goal), headers=headers)
    text = unquote(response.headers.get("kv-missing", "")) + response.body.decode()
    return Result(_outcome_of(response.status, response.body), text, response.headers)


def _send_batch(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    """The outcome is the union of those of the lines."""
    response = cluster.call("own", "POST", f"/v1/batch?{goal.query}", cell.batch_body())
    if response.status != 200:
        return Result(_outcome_of(response.status, response.body), response.body.decode())
    lines, outcome = response.body.splitlines(), Outcome(0)
    assert len(lines) == len(cell.request.lines), response.body
    for line in lines:
        outcome |= _outcome_of(json.loads(line)["status"], line)
    return Result(outcome, response.body.decode())


def _call_client(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    with Client(cluster.url, timeout=DEADLINE_S) as client:
        value = cell.request.python(client.with_replicas(goal.copies, max_wait=goal.wait_s), cell)
        return _result_of(list(value) if isinstance(value, Iterator) else value)


def _call_async_client(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    async def call() -> Result:
        async with AsyncClient(cluster.url, timeout=DEADLINE_S) as client:
            return await _call_async(client, cell, goal)

    return cluster.run(call())


def _call_embedded(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    return cluster.run(_call_async(cluster.embedded["own"], cell, goal))


async def _call_async(client: AsyncClient, cell: Cell, goal: Goal) -> Result:
    value = cell.request.python(client.resume().with_replicas(goal.copies, max_wait=goal.wait_s), cell)
    if inspect.isawaitable(value):
        value = await value
    return _result_of([item async for item in value] if isinstance(value, AsyncIterator) else value)


def _result_of(value: object) -> Result:
    return Result(Outcome.NOT_FOUND if value is False else Outcome.SUCCESS, repr(value))


def _run_command(cluster: Cluster, cell: Cell, goal: Goal) -> Result:
    start = sys.stdout.buffer.tell()
    with NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(cell.batch_body())
        file.flush()
        words = [file.name if word == "FILE" else cell.fill(word) for word in cell.request.command.split()]
        code = main([*words, "--replicas", goal.copies, "--url", cluster.url, "--timeout", f"{DEADLINE_S:g}"])
    return Result(BY_EXIT_CODE.get(code, Outcome.OTHER), sys.stdout.buffer.getvalue()[start:].decode())


class FrontEnd(NamedTuple):
    send: Callable[[Cluster, Cell, Goal], Result]
    supports: Callable[[Request], object]


FRONT_ENDS = {
    # The fast path gets every request for one key, and may pass it on. The router's cells bypass it.
    "fast-path": FrontEnd(_send_http, lambda request: request.is_for_one_key),
    "router": FrontEnd(_send_http, lambda request: request.http),
    "batch": FrontEnd(_send_batch, lambda request: request.lines),
    "client": FrontEnd(_call_client, lambda request: request.python),
    "async-client": FrontEnd(_call_async_client, lambda request: request.python),
    "embedded": FrontEnd(_call_embedded, lambda request: request.python),
    "command": FrontEnd(_run_command, lambda request: request.command),
}
