"""A closed-loop load generator: it keeps a fixed number of requests in flight, whatever the protocol.

wrk and redis-benchmark each know one protocol, and are about as busy as a fast server, so a comparison
through them partly compares the two tools. This loop is the same for all servers. Most of its time goes to
one read and one write per request, so it reaches about the same rates as those tools.
"""

import select
import socket
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import cycle
from math import inf
from time import monotonic, process_time

from bench.comparison.clients import Client
from bench.comparison.workload import Miss, Put, Request

IN_FLIGHT = 64
RESPONSE_TIMEOUT_S = 20.0
LAST_REQUESTS = 200
RECEIVE_BYTES = 65_536

Connect = Callable[[str], Client]
"""Returns the client for a new connection to an address."""


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The result of a load run. All ``count`` requests have succeeded."""

    count: int
    seconds: float
    last_writes: Sequence[Put]
    latencies_s: Sequence[float] = ()
    generator_cpu_s: float | None = None


def generate(
    addresses: Sequence[str],
    connect: Connect,
    requests: Iterator[Request],
    *,
    seconds: float = inf,
    in_flight: int = IN_FLIGHT,
    streams_max: int = IN_FLIGHT,
    watchers: Sequence[tuple[socket.socket, Client]] = (),
) -> LoadResult:
    """Send requests until they run out or ``seconds`` have passed, and wait for the remaining responses.

    Connections go to the addresses in turn. ``watchers`` are further connections, which only receive.
    Raises ``ResponseError`` or ``OSError`` if any request fails.
    """
    with ExitStack() as cleanup:
        poller = cleanup.enter_context(select.epoll())
        connections = {connection.fileno(): (connection, client) for connection, client in watchers}
        slots: list[Client] = []
        for address in cycle(addresses):
            connection = cleanup.enter_context(open_connection(address))
            client = connect(address)
            connections[connection.fileno()] = connection, client
            slots += [client] * min(client.streams, streams_max)
            if len(slots) >= in_flight:
                break
        for descriptor in connections:
            poller.register(descriptor, select.EPOLLIN)
        return _run(poller, connections, slots, requests, seconds)


def open_connection(address: str) -> socket.socket:
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _run(
    poller: select.epoll,
    connections: dict[int, tuple[socket.socket, Client]],
    slots: list[Client],
    requests: Iterator[Request],
    seconds: float,
) -> LoadResult:
    started_s, cpu_before_s = monotonic(), process_time()
    until_s, waiting = started_s + seconds, 0
    latencies_s: list[float] = []
    last: deque[Request] = deque(maxlen=LAST_REQUESTS)
    for client, first in zip(slots, requests, strict=False):
        first.sent_s = started_s
        client.send(first)
        waiting += 1
    for connection, client in connections.values():
        if output := client.take_output():
            connection.sendall(output)
    while waiting:
        events = poller.poll(RESPONSE_TIMEOUT_S, len(connections))
        if not events or monotonic() > until_s + RESPONSE_TIMEOUT_S:  # a watch's heartbeats are events too
            raise TimeoutError(f"no response within {RESPONSE_TIMEOUT_S:.0f} s")
        for descriptor, _ in events:
            connection, client = connections[descriptor]
            data = connection.recv(RECEIVE_BYTES)
            if not data:
                raise ConnectionResetError("the server closed a connection")
            for completed in client.receive(data):
                now_s = monotonic()
                latencies_s.append(now_s - completed.sent_s)
                last.append(completed)
                follow_up = completed.fill if type(completed) is Miss else None
                if now_s < until_s and (request := follow_up or next(requests, None)):
                    request.sent_s = now_s
                    client.send(request)
                else:
                    waiting -= 1
            if output := client.take_output():
                connection.sendall(output)
    elapsed_s, cpu_s = monotonic() - started_s, process_time() - cpu_before_s
    writes = [request for request in last if isinstance(request, Put)]
    return LoadResult(len(latencies_s), elapsed_s, writes, latencies_s, cpu_s)
