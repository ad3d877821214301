"""Tests the sampling of CPU, memory, disk space and loop stalls."""

import asyncio
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.runtime.telemetry import resource_usage
from kvgossip.runtime.telemetry.resource_usage import ResourceMeter
from kvgossip.store.directory.limits import VALUES_BYTES_MIN
from tests.waiting import DEADLINE_S


@pytest.mark.linux
def test_cpu_and_memory_use_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = SimpleNamespace(process_time=lambda: 3.0, monotonic=lambda: 100.0)
    monkeypatch.setattr(resource_usage, "time", clocks)
    meter = ResourceMeter(None, lambda: 0)
    clocks.process_time, clocks.monotonic = lambda: 3.5, lambda: 102.0
    assert meter.read().cpu_permille == 250
    assert 10 << 20 < meter.read().memory_bytes < 8 << 30


def test_disk_is_reported_full_below_the_reserve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource_usage, "DISK_WAIT_S", DEADLINE_S)
    meter = ResourceMeter(tmp_path, lambda: 0)
    asyncio.run(meter.measure_disk())
    assert meter.read().disk_free_bytes > 0
    assert meter.read().health_problems == ()
    monkeypatch.setattr(resource_usage, "free_bytes", lambda path: VALUES_BYTES_MIN - 1)
    asyncio.run(meter.measure_disk())
    assert meter.read().health_problems == ("disk-full",)
    assert ResourceMeter(None, lambda: 0).read().disk_free_bytes == 0


def test_a_hung_file_system_blocks_one_thread_and_not_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    meter, responds, calls = ResourceMeter(tmp_path, lambda: 0), threading.Event(), []

    def hang(path: Path) -> int:
        calls.append(path)
        responds.wait(DEADLINE_S)
        return 7

    async def main() -> None:
        await meter.measure_disk()
        await meter.measure_disk()
        assert meter.read().disk_free_bytes == 0
        responds.set()

    monkeypatch.setattr(resource_usage, "free_bytes", hang)
    monkeypatch.setattr(resource_usage, "DISK_WAIT_S", 0.001)
    asyncio.run(main())
    assert (calls, meter.disk_free_bytes) == ([tmp_path], 7)


def test_stall_is_reported_temporarily_and_stopping_permanently(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1_000.0
    monkeypatch.setattr(time, "monotonic", lambda: now_s)
    stalls = 0
    meter = ResourceMeter(None, lambda: stalls)
    assert meter.read().health_problems == ()
    stalls = 2
    assert meter.read().health_problems == ("loop-stalled",)
    now_s += resource_usage.STALL_REPORTED_S - 1
    assert meter.read().health_problems == ("loop-stalled",)
    now_s += 2
    assert meter.read().health_problems == ()
    meter.is_stopping = True
    stalls = 3
    assert meter.read().health_problems == ("loop-stalled", "stopping")
    now_s += resource_usage.STALL_REPORTED_S + 1
    assert meter.read().health_problems == ("stopping",)
