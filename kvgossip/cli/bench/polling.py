"""How often a benchmark polls the nodes while it waits.

Polls compete with real nodes for the CPU, so the pause between them grows with the time waited. That keeps
the relative error small in a short heal, and ``period_s_max`` bounds the absolute error in a long one.
"""

from typing import NamedTuple


class Backoff(NamedTuple):
    share: float
    """The pause as a share of the time waited."""
    period_s_max: float
    """The limit on a poll and the following pause together."""

    def pause_s(self, waited_s: float, *, polled_s: float = 0.0) -> float:
        """Return the pause after a poll that took ``polled_s``."""
        return max(0.0, min(self.share * waited_s, self.period_s_max - polled_s))


REAL_BACKOFF = Backoff(0.1, 0.085)
"""The end of a heal is seen within 0.1 s if the nodes, which are idle by then, respond in 15 ms."""
SIMULATED_BACKOFF = Backoff(0.01, 0.05)
