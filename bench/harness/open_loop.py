"""An open-loop load generator that measures latency from each request's scheduled time.

``http_load.py`` uses a task per request, which is too expensive at 10,000 requests per second. Here an
asyncio protocol writes prepared bytes and records when the response is complete. Time spent waiting for an
idle connection counts as latency, which avoids coordinated omission. The generator occupies a core but sleeps
briefly, because Linux throttles a real-time process that never sleeps for 50 ms of every second.
"""

import asyncio
import gc
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from time import monotonic, sleep
from typing import cast

import uvloop

PAUSE_S = 50e-6
"""The polling interval. Event loop timers have a resolution of 1 ms, which is too coarse."""
GRACE_S = 5.0
"""How long to wait for outstanding responses at the end."""


@dataclass(frozen=True, slots=True)
class Flow:
    """A stream of similar requests. ``request(i)`` returns the bytes of request number ``i``."""

    name: str
    rate_hz: float
    connections: int
    request: Callable[[int], bytes]
    statuses: Sequence[bytes]
    pause_s: float = PAUSE_S
    """A longer pause leaves the core idle, but requests are sent and responses noticed that much later."""


class _Connection(asyncio.Protocol):
    """One request at a time."""

    def __init__(self, idle: deque["_Connection"], latencies_ms: list[float], flow: Flow) -> None:
        self._idle = idle
        self._latencies_ms = latencies_ms
        self._statuses = tuple(flow.statuses)
        self._transport: asyncio.WriteTransport | None = None
        self._received = b""
        self._due_s = 0.0
        self.failure: str | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.WriteTransport, transport)  # uvloop's transports do not subclass it
        self._idle.append(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None

    def send(self, request: bytes, due_s: float) -> None:
        if self._transport is None:
            raise ConnectionError("the node closed a connection")
        self._due_s = due_s
        self._transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._received = received = self._received + data
        end = received.find(b"\r\n\r\n")
        if end < 0:
            return
        offset = received.find(b"Content-Length: ", 0, end)
        length = int(received[offset + 16 : received.index(b"\r\n", offset)]) if offset >= 0 else 0
        if len(received) < end + 4 + length:
            return
        self._latencies_ms.append((monotonic() - self._due_s) * 1e3)
        if received[9:12] not in self._statuses:
            self.failure = f"a request was answered {received[:200]!r}"
        self._received = b""
        self._idle.append(self)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()


def run_flows(address: str, flows: Sequence[Flow], seconds: float) -> dict[str, list[float]]:
    """Return the latencies in ms by flow name. Raises ``RuntimeError`` on an unexpected response."""
    gc.collect()
    gc.disable()
    try:
        return uvloop.run(_run(address, flows, seconds))
    finally:
        gc.enable()


async def _run(address: str, flows: Sequence[Flow], seconds: float) -> dict[str, list[float]]:
    latencies: dict[str, list[float]] = {flow.name: [] for flow in flows}
    runs = [asyncio.ensure_future(_run_flow(address, flow, seconds, latencies[flow.name])) for flow in flows]
    await asyncio.gather(*runs)
    return latencies


async def _run_flow(address: str, flow: Flow, seconds: float, latencies_ms: list[float]) -> None:
    host, port = address.rsplit(":", 1)
    idle: deque[_Connection] = deque()
    loop = asyncio.get_running_loop()
    opened = [
        (await loop.create_connection(lambda: _Connection(idle, latencies_ms, flow), host, int(port)))[1]
        for _ in range(flow.connections)
    ]
    started_s = monotonic()
    count, sent = int(flow.rate_hz * seconds), 0
    while len(latencies_ms) < count:
        now_s = monotonic()
        if now_s > started_s + seconds + GRACE_S:
            raise RuntimeError(
                f"{count - len(latencies_ms)} of {count} requests of {flow.name} have no answer"
            )
        due = min(count, int((now_s - started_s) * flow.rate_hz) + 1)
        while sent < due and idle:
            idle.popleft().send(flow.request(sent), started_s + sent / flow.rate_hz)
            sent += 1
        sleep(flow.pause_s)
        await asyncio.sleep(0)
    for connection in opened:
        connection.close()
        if connection.failure is not None:
            raise RuntimeError(connection.failure)
