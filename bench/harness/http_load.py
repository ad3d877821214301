"""A minimal keep-alive HTTP client for generating load.

The load generator shares the host with the server, so its own overhead would distort the results.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from bench.harness.proxy_headers import next_proxy_headers
from kvgossip.tools.remote.concurrency import for_all

REQUEST_TIMEOUT_S = 20.0


class HttpResponse(NamedTuple):
    status: int
    head: bytes
    body: bytes

    def header(self, name: str) -> str:
        """Return the value of a header. Raises ``KeyError`` if it is missing."""
        for line in self.head.split(b"\r\n")[1:]:
            key, _, value = line.partition(b":")
            if key.lower() == name.lower().encode():
                return value.strip().decode()
        raise KeyError(name)


class Connection:
    """One connection to one node; one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str) -> None:
        self._reader = reader
        self._writer = writer
        self._host = host.encode()

    @staticmethod
    async def open(address: str) -> Connection:
        host, port = address.rsplit(":", 1)
        reader, writer = await asyncio.open_connection(host, int(port))
        return Connection(reader, writer, address)

    async def request(
        self, method: bytes, target: bytes, body: bytes | None = None, *, session: str = ""
    ) -> HttpResponse:
        """Send a request and return its response.

        Raises ``OSError``, ``asyncio.IncompleteReadError`` or ``TimeoutError`` if the outcome is unknown.
        """
        head = b"%b %b HTTP/1.1\r\nHost: %b\r\n%b" % (method, target, self._host, next_proxy_headers())
        if session:
            head += f"Kv-Session: {session}\r\n".encode()
        if body is not None:
            head += b"Content-Length: %d\r\n" % len(body)
        self._writer.write(head + b"\r\n" + (body or b""))
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            response_head = await self._reader.readuntil(b"\r\n\r\n")
            length = 0
            if method != b"HEAD":
                offset = response_head.lower().find(b"\r\ncontent-length:")
                if offset >= 0:
                    length = int(response_head[offset + 17 : response_head.index(b"\r\n", offset + 2)])
            response_body = await self._reader.readexactly(length) if length else b""
        return HttpResponse(int(response_head[9:12]), response_head, response_body)

    async def put(self, key: str, body: bytes) -> HttpResponse:
        return await self.request(b"PUT", b"/v1/kv/" + key.encode(), body)

    async def get(self, key: str) -> HttpResponse:
        return await self.request(b"GET", b"/v1/kv/" + key.encode())

    async def close(self) -> None:
        self._writer.close()


@asynccontextmanager
async def connections(addresses: list[str]) -> AsyncIterator[list[Connection]]:
    """Open one connection per list item, and close them all when the block ends."""
    opened = [await Connection.open(address) for address in addresses]
    try:
        yield opened
    finally:
        for connection in opened:
            await connection.close()


async def load_keys(
    address: str, names: list[str], body_of: Callable[[str], bytes], *, concurrency: int = 64
) -> None:
    """PUT every key, ``concurrency`` at a time. Raises ``RuntimeError`` if a PUT fails."""
    async with connections([address] * concurrency) as opened:
        idle = list(opened)

        async def put(name: str) -> None:
            connection = idle.pop()
            response = await connection.put(name, body_of(name))
            idle.append(connection)
            if response.status not in (201, 204):
                raise RuntimeError(f"PUT {name} was answered {response.status}: {response.body[:200]!r}")

        await for_all(names, put, in_flight=concurrency)


async def at_rate(rate_hz: float, seconds: float, action: Callable[[int], Awaitable[None]]) -> None:
    """Start ``action(i)`` at a fixed rate, regardless of earlier calls (open loop), and await them all."""
    started_s = time.monotonic()
    tasks = set()
    for index in range(int(rate_hz * seconds)):
        delay_s = started_s + index / rate_hz - time.monotonic()
        if delay_s > 0:
            await asyncio.sleep(delay_s)
        tasks.add(asyncio.ensure_future(action(index)))
    await asyncio.gather(*tasks)


async def time_writes(
    address: str,
    write: Callable[[Connection, str, str], Awaitable[object]],
    watched_values: AsyncIterator[float],
    *,
    rate_hz: float,
    seconds: float,
) -> list[float]:
    """Return the milliseconds from the start of each write until ``watched_values`` yields its value.

    ``write`` gets a key under ``timed/``, and the time as its value. Raises ``TimeoutError`` if the watch
    misses a write.
    """

    async def read() -> list[float]:
        latencies = []
        for _ in range(int(rate_hz * seconds)):
            sent_s = await anext(watched_values)
            latencies.append((time.monotonic() - sent_s) * 1e3)
        return latencies

    async def send(index: int) -> None:
        sent_at = repr(time.monotonic())
        async with locks[index % len(opened)]:
            await write(opened[index % len(opened)], f"timed/{index}", sent_at)

    async with connections([address] * 8) as opened:
        locks = [asyncio.Lock() for _ in opened]  # a slow response may still occupy its connection
        reading = asyncio.create_task(read())
        await at_rate(rate_hz, seconds, send)
        return await asyncio.wait_for(reading, REQUEST_TIMEOUT_S)
