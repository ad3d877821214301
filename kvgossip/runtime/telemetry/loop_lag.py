"""How late this node does what it planned: a sign that it gets too little processor time.

A node on a starved machine must not do more work because it is late. Nor may it take lateness, its own or
that of its peers, for their absence.
"""

from time import process_time

KEPT = 0.9
"""The share of an old lateness that is left at the next check."""


class Lateness:
    """Recent lateness: it rises at once, and decays by 10 % per check."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def note(self, late_s: float) -> None:
        """Something was done ``late_s`` after it was due."""
        self.seconds = max(late_s, KEPT * self.seconds)


class Starvation(Lateness):
    """The part of recent lateness that this process's own work does not explain."""

    def __init__(self) -> None:
        super().__init__()
        self._worked_s = process_time()

    def note(self, late_s: float) -> None:
        before_s, self._worked_s = self._worked_s, process_time()
        super().note(late_s - (self._worked_s - before_s))
