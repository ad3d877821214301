"""Runs loopback nodes and clusters in background threads, with an HTTP client and a raw socket client.

A test that runs its nodes on its own event loop uses ``tests/runtime/nodes.py``.
"""

import asyncio
import json
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from io import StringIO
from pathlib import Path
from typing import Any, TextIO, cast
from unittest.mock import patch

from kvgossip.api.server import ApiServer, start_api
from kvgossip.replica.interface.effects import Now
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.websocket import bind
from tests.delete_header import confirmed
from tests.runtime.nodes import loopback_settings, states
from tests.waiting import DEADLINE_S, until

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

    def block(self, *names: str) -> None:
        """Drop all frames to and from the named nodes."""
        assert self.call("POST", "/v1/faults", json.dumps({"block": names}).encode()).status == 200

    def heal(self) -> None:
        self.call("DELETE", "/v1/faults")

    def in_loop[T](self, step: Callable[[], T]) -> T:
        """Run ``step`` on the node's event loop, which cannot read sockets in the meantime."""

        async def run() -> T:
            return step()

        return run_on(self.loop, run())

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


def round_trip(sock: socket.socket, request: bytes) -> bytes:
    sock.sendall(request)
    return sock.recv(65_536)


def read_to_end(sock: socket.socket) -> bytes:
    parts = []
    try:
        while part := sock.recv(65_536):
            parts.append(part)
    except ConnectionResetError:  # the node closed with input unread
        pass
    return b"".join(parts)


def run_on[T](loop: asyncio.AbstractEventLoop, work: Coroutine[object, object, T]) -> T:
    return asyncio.run_coroutine_threadsafe(work, loop).result(DEADLINE_S)


@contextmanager
def loop_in_thread(make_loop: Callable[[], asyncio.AbstractEventLoop]) -> Iterator[asyncio.AbstractEventLoop]:
    loop = make_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(DEADLINE_S)
        loop.close()


@contextmanager
def serving(
    node: Node,
    make_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
    *,
    port: int = 0,
) -> Iterator[RunningServer]:
    """Serve ``node`` in a thread of its own. On exit, its log is complete."""
    listening = bind(Endpoint("127.0.0.1", port))
    port = listening.getsockname()[1]
    try:
        with loop_in_thread(make_loop) as loop:
            api = run_on(loop, _start(node, listening))
            try:
                yield RunningServer(node, port, api, loop)
            finally:
                run_on(loop, _stop(node, api))
    finally:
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


def memory_node(name: str = "n1", *, log_to: TextIO | None = None, **settings: Any) -> Node:
    """Create an unstarted node on ephemeral loopback ports. Other settings have the product's defaults."""
    log = Log(node=name, cluster=settings.get("cluster") or "kvgossip", stream=log_to or StringIO())
    return Node(loopback_settings(name, **settings), log=log)


def disk_node(data_dir: Path, name: str = "n1", *, cluster: str = "kvgossip", **settings: Any) -> Node:
    """Like ``memory_node``, but the node stores its data in ``data_dir``."""
    return memory_node(name, data_dir=data_dir, cluster=cluster, **settings)


def serving_node(name: str, **settings: Any) -> AbstractContextManager[RunningServer]:
    return serving(memory_node(name, **settings))


class LoopbackCluster(ExitStack):
    """Nodes that a test starts and stops by name. Leaving the context stops the rest, the newest first.

    ``serve`` takes a name and settings, and runs one node. What it yields needs ``node`` and ``in_loop``.
    ``settings`` are the defaults for all nodes, and ``directory`` holds the data of those on disk.
    """

    def __init__(
        self,
        serve: Callable[..., AbstractContextManager[Any]] = serving_node,
        directory: Path | None = None,
        **settings: Any,
    ) -> None:
        super().__init__()
        self.directory = directory
        self.servers: dict[str, Any] = {}
        self._serve, self._settings = serve, settings
        self._running: dict[str, ExitStack] = {}

    def start(self, name: str, *seeds: Any, is_on_disk: bool = False, **settings: Any) -> Any:
        defaults = {
            "seeds": tuple(str(seed.node.peer_bound) for seed in seeds),
            "data_dir": self.directory / name if is_on_disk else None,
        }
        stack = self._running[name] = self.enter_context(ExitStack())
        self.servers[name] = stack.enter_context(self._serve(name, **defaults | self._settings | settings))
        return self.servers[name]

    def join(self, name: str, **settings: Any) -> Any:
        """Start a node whose seed is the one that has been running for the longest time, if any."""
        return self.start(name, *list(self.servers.values())[:1], **settings)

    def stop(self, server: Any) -> None:
        name = server.node.settings.node
        del self.servers[name]
        self._running.pop(name).close()

    def inspect[T](self, name: str, query: Callable[[Node], T]) -> T:
        server = self.servers[name]
        return server.in_loop(lambda: query(server.node))

    def wait_until_alive(self) -> None:
        def knows_all(node: Node) -> bool:
            return node.is_ready and list(states(node).values()) == ["alive"] * len(self.servers)

        until(lambda: all(self.inspect(name, knows_all) for name in self.servers), "the nodes have met")

    def wait_until_connected(self) -> None:
        """Wait until every node also counts all others as copies. The nodes must not have accounts."""

        def reaches_all(server: RunningServer) -> bool:
            count = len(self.servers)
            return server.get("/v1/kv?count&copies=all").headers.get("kv-copies") == f"{count}/{count}"

        self.wait_until_alive()
        until(lambda: all(map(reaches_all, self.servers.values())), "the nodes reach each other")


@contextmanager
def serving_cluster(
    names: Sequence[str], zones: Mapping[str, str] = frozendict(), **settings: Any
) -> Iterator[list[RunningServer]]:
    """Serve connected in-memory nodes that allow faults."""
    with LoopbackCluster(allow_faults=True, **settings) as cluster:
        servers = [cluster.join(name, zone=zones.get(name, "")) for name in names]
        cluster.wait_until_connected()
        yield servers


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


async def _start(node: Node, listening: socket.socket) -> ApiServer:
    await node.start()
    return await start_api(node, listening)


async def _stop(node: Node, api: ApiServer) -> None:
    await asyncio.gather(node.stop(), api.close())
    remaining = asyncio.all_tasks() - {asyncio.current_task()}
    for task in remaining:
        task.cancel()
    await asyncio.gather(*remaining, return_exceptions=True)
