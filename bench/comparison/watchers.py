"""Clients that watch a prefix during a measurement, each on its own connection."""

import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import cycle
from time import monotonic

from bench.comparison.clients import KvgossipWatcher
from bench.comparison.etcd_client import EtcdWatcher
from bench.comparison.generator import RECEIVE_BYTES, RESPONSE_TIMEOUT_S, open_connection
from bench.comparison.servers import ETCD, Deployment
from bench.comparison.workload import Put

Watcher = KvgossipWatcher | EtcdWatcher


@dataclass(frozen=True, slots=True)
class Watchers:
    by_prefix: dict[bytes, list[tuple[socket.socket, Watcher]]]

    @property
    def connections(self) -> list[tuple[socket.socket, Watcher]]:
        return [pair for pairs in self.by_prefix.values() for pair in pairs]

    def wait_for(self, changes: Sequence[Put], timeout_s: float = RESPONSE_TIMEOUT_S) -> None:
        """Wait until each watcher has the new values under its prefix. Raises ``RuntimeError``."""
        deadline_s = monotonic() + timeout_s
        for change in changes:
            prefix = change.key[: change.key.rindex(b"/") + 1]
            for connection, watcher in self.by_prefix[prefix]:
                try:
                    while not _has_event(watcher.events, prefix, change):
                        _receive(connection, watcher, deadline_s)
                except OSError as error:
                    raise RuntimeError(f"a watcher has missed the change of {change.key!r}") from error


@contextmanager
def watching(server: Deployment, prefixes: Sequence[bytes]) -> Iterator[Watchers]:
    """Open a watch for each item of ``prefixes``, and wait until the server has confirmed them all."""
    watchers = Watchers({})
    with ExitStack() as cleanup:
        for prefix, address in zip(prefixes, cycle(server.addresses)):
            watcher = (
                EtcdWatcher(address, prefix) if server.name == ETCD else KvgossipWatcher(address, prefix)
            )
            connection = cleanup.enter_context(open_connection(address))
            connection.sendall(watcher.take_output())
            deadline_s = monotonic() + RESPONSE_TIMEOUT_S
            while not watcher.is_ready:
                _receive(connection, watcher, deadline_s)
            watchers.by_prefix.setdefault(prefix, []).append((connection, watcher))
        yield watchers


def _has_event(events: bytes, prefix: bytes, change: Put) -> bool:
    """Whether the value has arrived, and the last key before it is its own."""
    offset = events.find(change.value)
    return offset >= 0 and events.startswith(change.key, events.rfind(prefix, 0, offset))


def _receive(connection: socket.socket, watcher: Watcher, deadline_s: float) -> None:
    connection.settimeout(max(deadline_s - monotonic(), 0.0))
    if not (data := connection.recv(RECEIVE_BYTES)):
        raise ConnectionResetError(f"the server closed a watch after {watcher.events[-400:]!r}")
    watcher.receive(data)
    if output := watcher.take_output():
        connection.sendall(output)
