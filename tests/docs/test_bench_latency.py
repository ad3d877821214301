"""The benchmark of replication latency times every write, or fails."""

import asyncio
import socket

import pytest

from bench.harness import http_load

WRITES = 20


async def time_slow_writes(lost_key=None):
    """Time writes that all start at once, and take several iterations of the event loop."""
    watched, busy = asyncio.Queue(), set()

    async def write(connection, key, value):
        assert connection not in busy
        busy.add(connection)
        await asyncio.sleep(0)
        busy.remove(connection)
        if key != lost_key:
            watched.put_nowait(float(value))

    async def values():
        while True:
            yield await watched.get()

    with socket.create_server(("127.0.0.1", 0), backlog=WRITES) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        return await http_load.time_writes(address, write, values(), rate_hz=WRITES * 2**30, seconds=2**-30)


def test_every_write_is_timed_and_waits_for_its_connection():
    latencies = asyncio.run(time_slow_writes())
    assert len(latencies) == WRITES
    assert min(latencies) > 0


def test_a_write_that_the_watch_misses_fails_the_benchmark(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(http_load, "REQUEST_TIMEOUT_S", 0.01)
    with pytest.raises(TimeoutError):
        asyncio.run(time_slow_writes(lost_key="timed/3"))
