"""Runs a node's HTTP API in a background thread, with an HTTP client and a raw socket client."""

import asyncio
import json
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from io import StringIO
from pathlib import Path
from typing import Any, TextIO, cast
from unittest.mock import patch

from kvgossip.api.server import ApiServer, start_api
from kvgossip.config import Tuning
from kvgossip.replica.interface.effects import Now
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.websocket import bind
from tests.delete_header import confirmed
from tests.waiting import DEADLINE_S

TRANSPORT_HEADERS = {"connection", "content-length", "content-type", "keep-alive", "transfer-encoding"}
"""Headers that an OpenAPI document need not name."""


def resolved(document: Any, item: Any) -> Any:
    """Return a part of an OpenAPI document, or the component to which it refers."""
    if "$ref" not in item:
        return item
    section, name = item["$ref"].split("/")[2:]
    return document["components"][section][name]


@dataclass
class HttpResult:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> dict[str, object]:
        return cast(dict[str, object], json.loads(self.body))

    @property
    def problem(self) -> str:
        """The name of the problem that the body holds."""
        assert self.headers["content-type"] == "application/problem+json"
        document = self.json()
        assert document["status"] == self.status
        assert set(document) >= {"type", "title", "detail"}
        return str(document["type"]).removeprefix("/problems/")


@dataclass
class RunningServer:
    node: Node
    port: int
    api: ApiServer
    loop: asyncio.AbstractEventLoop

    def call(
        self,
        method: str,
        target: str,
        body: bytes | Iterator[bytes] | None = None,
        headers: dict[str, str] | None = None,
    ) -> HttpResult:
        """Send the target exactly as given; head and body in one piece, as most clients do."""
        connection = _SingleWriteConnection("127.0.0.1", self.port, timeout=DEADLINE_S)
        try:
            connection.request(method, target, body=body, headers=confirmed(method, target, headers))
            response = connection.getresponse()
            lowered = {name.lower(): value for name, value in response.getheaders()}
            return HttpResult(response.status, lowered, response.read())
        finally:
            connection.close()

    def put(self, target: str, body: bytes, **headers: str) -> HttpResult:
        return self.call(
            "PUT", target, body, {name.replace("_", "-"): text for name, text in headers.items()}
        )

    def get(self, target: str) -> HttpResult:
        return self.call("GET", target)

    def in_loop[T](self, step: Callable[[], T]) -> T:
        """Run ``step`` on the node's event loop, which cannot read sockets in the meantime."""

        async def run() -> T:
            return step()

        return _run(self.loop, run())

    def open_with(self, data: bytes) -> socket.socket:
        """Open a connection on which a short request has arrived before any timeout starts."""

        def connect() -> socket.socket:
            sock = socket.create_connection(("127.0.0.1", self.port), timeout=DEADLINE_S)
            sock.sendall(data)
            return sock

        return self.in_loop(connect)

    def send_raw(self, data: bytes) -> bytes:
        """Send raw bytes, and return all output until the node closes the connection."""
        with socket.create_connection(("127.0.0.1", self.port), timeout=DEADLINE_S) as sock:
            sock.sendall(data)
            return read_to_end(sock)


def url_of(server: RunningServer) -> str:
    return f"http://127.0.0.1:{server.port}"


def read_to_end(sock: socket.socket) -> bytes:
    parts = []
    try:
        while part := sock.recv(65_536):
            parts.append(part)
    except ConnectionResetError:  # the node closed with input unread
        pass
    return b"".join(parts)


@contextmanager
def serving(
    node: Node,
    make_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
    *,
    port: int = 0,
) -> Iterator[RunningServer]:
    """Serve ``node`` in a thread of its own. On exit, its log is complete."""
    loop = make_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    listening = bind(Endpoint("127.0.0.1", port))
    port = listening.getsockname()[1]
    try:
        api = _run(loop, _start(node, listening))
        try:
            yield RunningServer(node, port, api, loop)
        finally:
            _run(loop, _stop(node, api))
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(DEADLINE_S)
        loop.close()
        with patch("kvgossip.runtime.telemetry.log.CLOSE_TIMEOUT_S", DEADLINE_S):
            node._log.close()


@dataclass
class WallClock:
    ms: int


@contextmanager
def stopped_wall_clock() -> Iterator[WallClock]:
    """Keep keys from expiring on all nodes of this process, unless the test advances the returned clock.

    Many modules import ``read_now`` by name, so this replaces the constructor of its result. The other
    clocks keep running, and no node detects a clock step afterward.
    """
    clock = WallClock(read_now().wall_ms)
    with patch("kvgossip.runtime.clock.Now", lambda *readings: Now(*readings)._replace(wall_ms=clock.ms)):
        yield clock


def memory_node(
    name: str = "n1",
    *,
    allow_faults: bool = False,
    allow_origin: tuple[str, ...] = (),
    seeds: tuple[str, ...] = (),
    zone: str = "",
    tag: tuple[str, ...] = (),
    tuning: Tuning | None = None,
    accounts: Path | None = None,
    open_metrics: bool = False,
    open_peers: bool = False,
    allow_host: tuple[str, ...] = (),
    log_to: TextIO | None = None,
    tls: str | None = None,
    tls_cert: Path | None = None,
    wait_for_seeds: float | None = None,
) -> Node:
    """Create an unstarted in-memory node that uses ephemeral loopback ports."""
    settings = Settings(
        node=name,
        listen="127.0.0.1:0",
        peer_listen="127.0.0.1:0",
        allow_faults=allow_faults,
        allow_origin=allow_origin,
        seeds=seeds,
        zone=zone,
        tag=tag,
        tuning=tuning or Tuning(),
        accounts=accounts,
        open_metrics=open_metrics,
        open_peers=open_peers,
        allow_host=allow_host,
        tls=tls,
        tls_cert=tls_cert,
        wait_for_seeds=wait_for_seeds,
    )
    return Node(settings, log=Log(node=name, cluster="kvgossip", stream=log_to or StringIO()))


def disk_node(data_dir: Path, *, cluster: str = "kvgossip") -> Node:
    """Create an unstarted node that uses ephemeral loopback ports and stores data in ``data_dir``."""
    settings = Settings(
        node="n1", cluster=cluster, listen="127.0.0.1:0", peer_listen="127.0.0.1:0", data_dir=data_dir
    )
    return Node(settings, log=Log(node="n1", cluster=cluster, stream=StringIO()))


class _SingleWriteConnection(HTTPConnection):
    """Sends the head and a body of known length in one write, where ``HTTPConnection`` makes two."""

    _body = b""

    def endheaders(self, message_body: object = None, *, encode_chunked: bool = False) -> None:
        if isinstance(message_body, bytes) and not encode_chunked:
            self._body, message_body = message_body, None
        super().endheaders(message_body, encode_chunked=encode_chunked)

    def send(self, data: bytes) -> None:
        body, self._body = self._body, b""
        super().send(data + body)


def _run[T](loop: asyncio.AbstractEventLoop, work: Coroutine[object, object, T]) -> T:
    return asyncio.run_coroutine_threadsafe(work, loop).result(DEADLINE_S)


async def _start(node: Node, listening: socket.socket) -> ApiServer:
    await node.start()
    return await start_api(node, listening)


async def _stop(node: Node, api: ApiServer) -> None:
    await asyncio.gather(node.stop(), api.close())
    remaining = asyncio.all_tasks() - {asyncio.current_task()}
    for task in remaining:
        task.cancel()
    await asyncio.gather(*remaining, return_exceptions=True)
