"""The load of a benchmark: requests at a fixed rate, and how busy the host was meanwhile.

The load is open-loop. A slow response does not delay the next request, so a stall shows in the latencies.

The host is *saturated* if it was too busy for the times to be meaningful. The run queue delay of the
benchmark's processes covers exactly the measured interval, but only Linux reports it. The load average is
portable and also reflects a busy disk on Linux, but it lags by about a minute.
"""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean

from kvgossip.lab.partition.clock import now_s
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.concurrency import task_group

IN_FLIGHT_MAX = 1_000
ERROR_KINDS_MAX = 20


CPU_WAIT_SHARE_MAX = 0.5
"""Five nodes on two cores reach about 0.4 with little else running, because they all repair at once."""
LOAD_PER_CORE_MAX = 3.0
PROC = Path("/proc")


@dataclass(slots=True)
class RequestStats:
    """The latencies of the requests that succeeded, and the number of failures by message."""

    latencies_ms: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    started_at_s: list[float] = field(default_factory=list)
    """The monotonic time at which each request in ``latencies_ms`` began."""

    async def send[Item](
        self, items: Iterable[Item], rate_hz: float, request: Callable[[Item], Awaitable[float | None]]
    ) -> None:
        """Start a request for each item at its scheduled time, and wait for all of them.

        ``request`` may return the seconds that it spent on other work, which do not count as latency.
        """
        slots = asyncio.Semaphore(IN_FLIGHT_MAX)

        async def timed(item: Item, started_s: float) -> None:
            try:
                untimed_s = await request(item) or 0.0
            except CommandError as error:
                is_kept = str(error) in self.errors or len(self.errors) < ERROR_KINDS_MAX
                self.errors[str(error) if is_kept else "other errors"] += 1
            else:
                self.latencies_ms.append((now_s() - started_s - untimed_s) * 1_000)
                self.started_at_s.append(started_s)
            finally:
                slots.release()

        first_s = now_s()
        async with task_group() as group:
            for index, item in enumerate(items):
                await asyncio.sleep(max(0.0, first_s + index / rate_hz - now_s()))
                started_s = now_s()
                await slots.acquire()
                group.create_task(timed(item, started_s))


def percentile(values: Sequence[float], share: float) -> float:
    """The nearest-rank percentile, for a ``share`` from 0 to 1."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


# -- the host


@dataclass(frozen=True, slots=True)
class HostLoad:
    """How busy this host was during an interval. A metric is None if the system does not report it."""

    core_count: int = 1
    load_average: float | None = None
    """The one-minute load average at the end of the interval."""
    cpu_wait_share: float | None = None
    """The share of the interval in which the average process was runnable but had no CPU."""

    @property
    def is_saturated(self) -> bool:
        return self.saturation > 1

    @property
    def saturation(self) -> float:
        """The higher of the two figures, as a multiple of its threshold."""
        return max(
            (self.cpu_wait_share or 0) / CPU_WAIT_SHARE_MAX,
            (self.load_average or 0) / self.core_count / LOAD_PER_CORE_MAX,
        )


class HostLoadMeter:
    """Observes this process and those in ``pids``, from its creation until ``read``."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._started_s = time.monotonic()
        self._waits_s = _cpu_waits_s([os.getpid(), *pids])

    def read(self) -> HostLoad:
        waits_s = [total_s - self._waits_s[pid] for pid, total_s in _cpu_waits_s(self._waits_s).items()]
        # The kernel counts a wait when it ends, so a part of it can precede the interval.
        share = min(1.0, mean(waits_s) / (time.monotonic() - self._started_s)) if waits_s else None
        try:
            load_average = os.getloadavg()[0]
        except OSError:
            load_average = None
        return HostLoad(os.cpu_count() or 1, load_average, share)


def _cpu_waits_s(pids: Iterable[int]) -> dict[int, float]:
    """The total run queue delay of each process's main thread, which runs its event loop."""
    waits_s = {}
    for pid in pids:
        with suppress(OSError):
            waits_s[pid] = int((PROC / str(pid) / "schedstat").read_text().split()[1]) / 1e9
    return waits_s
