"""Measures what only the runtime can see of a node: its processor, its memory, its disk, and its stalls."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path

from kvgossip.model.member import STOPPING
from kvgossip.node.health import Vitals
from kvgossip.store.rocks.disk_space import VALUES_BYTES_MIN
from kvgossip.store.rocks.limits import free_bytes

DISK_FULL = "disk-full"
LOOP_STALLED = "loop-stalled"
STALL_REPORTED_S = 30.0
"""How long a stall of the event loop stays a trouble. A change of troubles is news for all members, and on a
starved machine stalls come and go all the time."""


class ResourceMeter:
    """Reads the vitals from time to time. Rates are averages since the last reading."""

    def __init__(self, data_dir: Path | None, count_stalls: Callable[[], int]) -> None:
        """``count_stalls``: how often the event loop has stood still since the start."""
        self.is_stopping = False
        self._data_dir = data_dir
        self._count_stalls = count_stalls
        self._stalls_seen = 0
        self._stalled_s = -inf
        self._cpu_s = time.process_time()
        self._sampled_s = time.monotonic()

    def read(self) -> Vitals:
        """Read them now. A stall stays a trouble for ``STALL_TOLD_S``, although the loop runs again."""
        cpu_s, now_s, stalls = time.process_time(), time.monotonic(), self._count_stalls()
        cpu_fraction = (cpu_s - self._cpu_s) / max(now_s - self._sampled_s, 0.001)
        self._cpu_s, self._sampled_s = cpu_s, now_s
        if stalls > self._stalls_seen:
            self._stalls_seen, self._stalled_s = stalls, now_s
        has_stalled = now_s - self._stalled_s < STALL_REPORTED_S
        memory_bytes = disk_free_bytes = 0
        with suppress(OSError):  # only Linux reports it
            memory_bytes = resident_bytes()
        is_full = False
        if self._data_dir is not None:
            with suppress(OSError):
                disk_free_bytes = free_bytes(self._data_dir)
                is_full = disk_free_bytes < VALUES_BYTES_MIN
        conditions = ((DISK_FULL, is_full), (LOOP_STALLED, has_stalled), (STOPPING, self.is_stopping))
        return Vitals(
            cpu_permille=max(round(cpu_fraction * 1_000), 0),
            memory_bytes=memory_bytes,
            disk_free_bytes=disk_free_bytes,
            health_problems=tuple(problem for problem, applies in conditions if applies),
        )


def resident_bytes() -> int:
    """Resident memory of this process. Raises ``OSError`` where there is no ``/proc``."""
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
