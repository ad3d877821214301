"""Measures event loop lag, and logs the stack of the code that blocks the loop.

A heartbeat timer runs on the loop several times per second, and its delay is recorded as loop lag. A monitor
thread logs the loop thread's stack once if no heartbeat has run for ``STALL_S``. If the monitor was delayed
too, because the process was frozen or the GIL was held, it logs nothing. The delay still shows in the lag
histogram.

Wakeups dominate the cost of an idle node, so it uses a slower heartbeat and detects stalls later.
"""

import asyncio
import sys
import threading
import traceback
from collections.abc import Callable
from time import monotonic, process_time

from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.clock import aligned_delay_s
from kvgossip.runtime.telemetry.metrics import Histogram

HEARTBEAT_S = 0.25
IDLE_HEARTBEAT_S = 1.0
IDLE_CPU_FRACTION = 0.02
"""A node is idle if it has used less than this fraction of a core since the last heartbeat."""
CHECK_S = 0.5
"""The shortest sleep of the monitor thread."""
STALL_S = 1.0
STACK_LINES_MAX = 40

DECAY_FACTOR = 0.9


class Watchdog:
    def __init__(
        self,
        write_event: Callable[[Event], None],
        loop_lag: Histogram,
        *,
        on_heartbeat: Callable[[], object] = lambda: None,
    ) -> None:
        """``write_event`` is called from another thread, and ``on_heartbeat`` on the loop."""
        self._on_heartbeat = on_heartbeat
        self.stall_count = 0
        self._write_event = write_event
        self._lag = loop_lag
        self._last_heartbeat_s = monotonic()
        self._due_s = self._last_heartbeat_s
        self._cpu_s = 0.0
        """The process's CPU time at the last heartbeat."""
        self._timer: asyncio.TimerHandle | None = None
        self._loop_thread_id = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="watchdog", daemon=True)

    @property
    def silent_s(self) -> float:
        """The time since the last heartbeat, discounting the longer interval of an idle node.

        It is computed from when the next heartbeat is due, as if the interval were always ``HEARTBEAT_S``.
        """
        return max(monotonic() - self._due_s + HEARTBEAT_S, 0.0)

    def start(self) -> None:
        self._loop_thread_id = threading.get_ident()
        self._last_heartbeat_s = self._due_s = monotonic()
        self._heartbeat()
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._timer is not None:
            self._timer.cancel()
        if self._thread.is_alive():
            self._thread.join()  # it only ever waits for ``_stopped``

    def _heartbeat(self) -> None:
        now_s, cpu_s = monotonic(), process_time()
        is_idle = cpu_s - self._cpu_s < IDLE_CPU_FRACTION * (now_s - self._last_heartbeat_s)
        delay_s = aligned_delay_s(IDLE_HEARTBEAT_S) if is_idle else HEARTBEAT_S
        self._lag.observe(max(now_s - self._due_s, 0.0))
        self._last_heartbeat_s, self._due_s, self._cpu_s = now_s, now_s + delay_s, cpu_s
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._heartbeat)
        self._on_heartbeat()

    def _watch(self) -> None:
        is_logged = False
        checked_s = monotonic()
        # Sleep until the earliest time at which ``silent_s`` could reach ``STALL_S``.
        while not self._stopped.wait(
            delay_s := max(self._due_s - HEARTBEAT_S + STALL_S - checked_s, CHECK_S)
        ):
            now_s = monotonic()
            # If this thread woke late too, the whole process was held up, and the stack would mislead.
            has_overslept = now_s - checked_s > delay_s + STALL_S / 2
            checked_s = now_s
            if self.silent_s < STALL_S:
                if is_logged:
                    self._write_event(Event("loop-resumed", {}))
                is_logged = False
            elif not is_logged and not has_overslept:
                is_logged = True
                self.stall_count += 1
                silent_ms = int(self.silent_s * 1_000)
                self._write_event(Event("loop-stalled", {"duration_ms": silent_ms, "stack": self._stack()}))

    def _stack(self) -> str:
        frame = sys._current_frames().get(self._loop_thread_id)
        if frame is None:
            return "unknown"
        try:
            return "".join(traceback.format_stack(frame, STACK_LINES_MAX))
        except Exception as error:  # it reads source files, and may import modules
            return f"unknown: {error!r}"


class LoopLag:
    """A decaying maximum of timer delays: it rises immediately, and falls by 10% per sample.

    The transport uses it to back off on an overloaded host. Responses are late there, so slow peers look
    unreachable, and redialing them would only add to the load (``transport/dial_scheduler.py``).
    """

    def __init__(self) -> None:
        self.seconds = 0.0

    def record(self, lag_s: float) -> None:
        """Record that a timer fired ``lag_s`` after its deadline."""
        self.seconds = max(lag_s, DECAY_FACTOR * self.seconds)


class CpuStarvation(LoopLag):
    """The portion of loop lag that this process's own CPU time does not explain.

    A timer that is 300 ms late, while the process used 100 ms of CPU time since the previous sample, counts
    as 200 ms spent waiting for a CPU.
    """

    def __init__(self) -> None:
        super().__init__()
        self._cpu_s = process_time()

    def record(self, lag_s: float) -> None:
        previous_cpu_s, self._cpu_s = self._cpu_s, process_time()
        super().record(lag_s - (self._cpu_s - previous_cpu_s))
