"""Estimates event loop lag, which indicates that the node is short of CPU time.

The transport uses it to back off on an overloaded host. Responses are late there, so slow peers look
unreachable, and redialing them would only add to the load (``transport/dial_scheduler.py``).
"""

from time import process_time

DECAY_FACTOR = 0.9


class LoopLag:
    """A decaying maximum of timer delays: it rises immediately, and falls by 10% per sample."""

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
