"""How often a benchmark polls the nodes while it waits.

Polls compete with real nodes for the CPU, so the pause between them grows with the time waited. That keeps
the relative error small in a short heal, and ``period_s_max`` bounds the absolute error in a long one. A heal
also cannot end soon while a node has many entries left to merge, so a longer pause costs no accuracy then.
"""

from typing import NamedTuple


class Backoff(NamedTuple):
    share: float
    """The pause as a share of the time waited."""
    period_s_max: float
    """The limit on a poll and the following pause together."""
    merge_s_min: float = 0.0
    """A low estimate of the time that a node needs to merge one entry."""

    def pause_s(self, waited_s: float, *, polled_s: float = 0.0, missing_count: int = 0) -> float:
        """Return the pause after a poll that took ``polled_s``, if a node lacks ``missing_count`` entries."""
        wanted_s = max(self.share * waited_s, self.merge_s_min * missing_count)
        return max(0.0, min(wanted_s, self.period_s_max - polled_s))


REAL_BACKOFF = Backoff(0.1, 0.085, 60e-6)
"""The end of a heal is seen within 0.1 s if the nodes, which are idle by then, respond in 15 ms."""
SIMULATED_BACKOFF = Backoff(0.01, 0.05)
