"""Embedded nodes with HTTP ports on one event loop, whose incoming messages a test can hold back or delay."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import patch

from kvgossip import Node
from kvgossip.config import Tuning
from kvgossip.runtime.event_loop import _loop_factory
from kvgossip.runtime.peering.network import PeerNetwork
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import Message
from tests.api.server import HttpResult, LoopbackCluster, RunningServer, loop_in_thread, run_on, url_of
from tests.waiting import DEADLINE_S, until

NAMES = ("a", "b", "own")
TUNING = Tuning(suspicion_mult=1_000, commit_timeout_ms=round(1_000 * DEADLINE_S))
"""A busy host must not make a node or its disk look dead."""
ACK_RETRY_MS = 3_000
"""Three nodes and all clients share one interpreter. On a busy host, faster retries could saturate it."""


class Inbox:
    """What happens to the messages for one node. Held and delayed messages keep their order."""

    def __init__(self) -> None:
        self.holds: Callable[[Message], bool] | None = None
        self.held: list[Callable[[], None]] = []
        self.delay_s = 0.0
        self.delayed_count = 0
        self._delayed: deque[Callable[[], None]] = deque()

    def receive(self, frame: bytes, deliver: Callable[[], None]) -> None:
        if self.holds is not None and self.holds(decode(frame)):
            self.held.append(deliver)
        elif self.delay_s or self._delayed:
            self.delayed_count += 1
            self._delayed.append(deliver)
            asyncio.get_running_loop().call_later(self.delay_s, lambda: self._delayed.popleft()())
        else:
            deliver()

    async def release(self) -> None:
        held, self.held, self.holds, self.delay_s = self.held, [], None, 0.0
        for deliver in held:
            deliver()


class Cluster(LoopbackCluster):
    def __init__(self, directory: Path, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(self._serve_embedded, directory, listen="127.0.0.1:0", zone="near", tuning=TUNING)
        self.loop = loop
        self.inboxes = {name: Inbox() for name in (*NAMES, "joiner")}
        self.embedded: dict[str, Node] = {}
        self._addresses: dict[str, str] = {}
        """A node restarts at its old address, or it would take a new writer ID."""

    @contextmanager
    def _serve_embedded(self, name: str, **settings: Any) -> Iterator[RunningServer]:
        """Yield once the node has copied the data."""
        embedded = Node(node=name, peer_listen=self._addresses.get(name, "127.0.0.1:0"), **settings)
        self.embedded[name] = self.run(embedded.__aenter__())
        node, engine = embedded._node, embedded._node._engine
        self._addresses[name] = str(node.peer_bound)
        try:
            yield RunningServer(node, node._api_bound.port, None, self.loop)
        finally:
            self.run(embedded.close())
        assert engine.internal_errors == 0

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return run_on(self.loop, coroutine)

    def start_three(self, *, on_disk: str = "", own_zone: str = "near") -> None:
        """Start three nodes, of which the one named ``on_disk`` gets a data directory."""
        for name in NAMES:
            self.join(name, is_on_disk=name == on_disk, zone=own_zone if name == "own" else "near")
        self.wait_until_connected()

    def stop_with_open_port(self, name: str) -> None:
        """Stop a node before its HTTP port, so that it responds to its requests, as with ``serve``."""
        self.run(self.servers.pop(name).node.stop())

    def wait_until_connected(self) -> None:
        super().wait_until_connected()
        until(lambda: not any(self.inspect(name, attrgetter("why_incomplete")) for name in NAMES))

    def release(self) -> None:
        for inbox in self.inboxes.values():
            self.run(inbox.release())

    def call(
        self, name: str, method: str, target: str, body: str = "", headers: dict[str, str] | None = None
    ) -> HttpResult:
        return self.servers[name].call(method, target, body.encode(), headers)

    @property
    def url(self) -> str:
        return url_of(self.servers["own"])

    @property
    def wait_count(self) -> int:
        """How many waits for other nodes are in progress on ``own``."""
        return self.inspect("own", lambda node: len(node._engine._pending_replies))


@contextmanager
def empty_cluster(directory: Path) -> Iterator[Cluster]:
    deliver = PeerNetwork._receive

    def receive(network, sender, frame):
        cluster.inboxes[network._settings.node].receive(frame, partial(deliver, network, sender, frame))

    with (
        loop_in_thread(_loop_factory()) as loop,
        patch.object(PeerNetwork, "_receive", receive),
        patch("kvgossip.replica.quorums.write_acks.RETRY_MS", ACK_RETRY_MS),
        Cluster(directory, loop) as cluster,
    ):
        try:
            yield cluster
        finally:
            cluster.release()
