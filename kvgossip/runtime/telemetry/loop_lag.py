"""How late this node does what it planned: a sign that it gets too little processor time.

A node on a starved machine must not do more work because it is late. Nor may it take lateness, its own or
that of its peers, for their absence.
"""

from time import process_time

DECAY_FACTOR = 0.9
"""The share of an old lateness that is left at the next check."""


class LoopLag:
    """Recent lateness: it rises at once, and decays by 10 % per check."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def record(self, lag_s: float) -> None:
        """Something was done ``late_s`` after it was due."""
        self.seconds = max(lag_s, DECAY_FACTOR * self.seconds)


class CpuStarvation(LoopLag):
    """The part of recent lateness that this process's own work does not explain."""

    def __init__(self) -> None:
        super().__init__()
        self._cpu_s = process_time()

    def record(self, lag_s: float) -> None:
        previous_cpu_s, self._cpu_s = self._cpu_s, process_time()
        super().record(lag_s - (self._cpu_s - previous_cpu_s))
