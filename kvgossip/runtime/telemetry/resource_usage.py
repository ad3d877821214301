"""Samples the node's CPU use, memory, free disk space and event loop stalls for its health report."""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path

from kvgossip.model.health import HealthProblem
from kvgossip.replica.health.reporter import Vitals
from kvgossip.store.directory.limits import VALUES_BYTES_MIN, free_bytes, size_divisor

STALL_REPORTED_S = 30.0
"""How long a stall is reported as a health problem.

This prevents flapping: every health change is gossiped to all members, and an overloaded host stalls
frequently.
"""
DISK_WAIT_S = 0.25
"""How long a caller waits for the free space to be measured, before it uses the previous measurement."""


class ResourceMeter:
    """Samples resource usage on demand. Rates are averages since the previous sample."""

    def __init__(self, data_dir: Path | None, count_stalls: Callable[[], int]) -> None:
        """``count_stalls`` returns the number of event loop stalls since startup."""
        self.is_stopping = False
        self.has_lost_file = False
        self.disk_free_bytes: int | None = None
        """The latest result of ``measure_disk``. None without a data directory, or if it failed."""
        self.disk_error: str | None = None
        """Why the latest measurement failed, or None."""
        self._memory_bytes = 0
        self._divisor: int | None = None
        """Measured only once, as in the store, so that both agree on when the disk is full."""
        self._disk_measurement: asyncio.Future[None] | None = None
        self._data_dir = data_dir
        self._count_stalls = count_stalls
        self._stalls_seen = 0
        self._stalled_s = -inf
        self._cpu_s = time.process_time()
        self._sampled_s = time.monotonic()

    async def measure_disk(self) -> None:
        """Update ``disk_free_bytes`` on a thread, because the call blocks on a hung network file system."""
        if self._data_dir is None:
            return
        if self._disk_measurement is None or self._disk_measurement.done():
            loop = asyncio.get_running_loop()
            self._disk_measurement = loop.run_in_executor(None, self._measure_disk, self._data_dir)
        await asyncio.wait([self._disk_measurement], timeout=DISK_WAIT_S)

    def _measure_disk(self, data_dir: Path) -> None:
        try:
            self._divisor = self._divisor or size_divisor(data_dir)
            self.disk_free_bytes, self.disk_error = free_bytes(data_dir), None
        except OSError as error:
            self.disk_free_bytes, self.disk_error = None, str(error)

    def read(self) -> Vitals:
        """Take a sample. A stall is reported for ``STALL_REPORTED_S``, even after the loop recovers."""
        cpu_s, now_s, stalls = time.process_time(), time.monotonic(), self._count_stalls()
        cpu_fraction = (cpu_s - self._cpu_s) / max(now_s - self._sampled_s, 0.001)
        self._cpu_s, self._sampled_s = cpu_s, now_s
        if stalls > self._stalls_seen:
            self._stalls_seen, self._stalled_s = stalls, now_s
        has_stalled = now_s - self._stalled_s < STALL_REPORTED_S
        disk_free_bytes = self.disk_free_bytes
        with suppress(OSError):  # only Linux reports it; without a free descriptor, the last value stands
            self._memory_bytes = resident_bytes()
        # Below this much free space, the node accepts deletes but no new values.
        is_full = disk_free_bytes is not None and disk_free_bytes < VALUES_BYTES_MIN // (self._divisor or 1)
        conditions = (
            (HealthProblem.DISK_FULL, is_full),
            (HealthProblem.DISK_FAILED, self.has_lost_file),
            (HealthProblem.LOOP_STALLED, has_stalled),
            (HealthProblem.STOPPING, self.is_stopping),
        )
        return Vitals(
            cpu_permille=max(round(cpu_fraction * 1_000), 0),
            memory_bytes=self._memory_bytes,
            disk_free_bytes=disk_free_bytes or 0,
            health_problems=tuple(problem for problem, applies in conditions if applies),
        )


def resident_bytes() -> int:
    """Resident memory of this process. Raises ``OSError`` where there is no ``/proc``."""
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
