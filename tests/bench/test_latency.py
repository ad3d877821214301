"""The benchmarks of replication latency time every write, or fail."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from bench.harness import http_load
from bench.replication import visibility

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


async def time_one_write(monkeypatch, *, status=201, is_value_right=True):
    """Node 1 acknowledges after 1 s on a fake clock. Nodes 1, 2 and 0 then show the write, 1 s apart."""
    clock, queues = SimpleNamespace(now_s=0.0), [asyncio.Queue() for _ in range(3)]
    monkeypatch.setattr(visibility, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(visibility, "PAUSE_S", 0)

    async def put(connection, key, value):
        clock.now_s += 1
        queues[1].put_nowait(float(value) if is_value_right else -1.0)
        return http_load.HttpResponse(status, b"", b"")

    async def watch(index):
        value = await queues[index].get()
        clock.now_s += 1
        queues[(index + 1) % 3].put_nowait(value)
        yield value

    return await visibility.time_case(put, [(1, None)], [watch(index) for index in range(3)], 1)


def test_the_writer_does_not_count_as_another_node(monkeypatch):
    figures = asyncio.run(time_one_write(monkeypatch))
    assert figures == {"ack_p50_ms": 1_000, "first_p50_ms": 3_000, "last_p50_ms": 4_000}


@pytest.mark.parametrize("fault", [{"status": 202}, {"is_value_right": False}])
def test_too_few_copies_or_a_wrong_value_fail_the_benchmark(monkeypatch, fault):
    with pytest.raises(RuntimeError, match=r"got 202|another value"):
        asyncio.run(time_one_write(monkeypatch, **fault))


@pytest.mark.slow
def test_real_and_simulated_nodes_report_the_time_until_a_write_is_everywhere(monkeypatch):
    monkeypatch.setattr(visibility, "ETCD_MEMBERS_MAX", 0)
    (real,) = visibility.measure(2, rtt_ms=0, write_count=2, run_count=1)
    (simulated,) = visibility.simulate(2, 1)
    assert {"kvgossip_majority_ack_p50_ms", *simulated} <= real.keys()
