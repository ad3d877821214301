"""Decides when a client returns to an earlier one of its URLs. It does no I/O.

Every failure of the node in use can cost a request, so a client must not follow a node that flaps. The node
has to pass all its probes for a while, and that *probation* doubles with each return.
"""

import time
from math import inf

PROBATION_S_MIN = 3.0
PROBATION_S_MAX = 120.0
FORGIVE_S = 300.0
"""After this long without a return, the probation is the shortest again."""
PROBE_INTERVAL_S = 1.0
PROBE_INTERVAL_S_MAX = 5.0
"""The pause between probes grows to this while they fail."""


class Probation:
    """The probes of one node."""

    def __init__(self, duration_s: float) -> None:
        self.pause_s = PROBE_INTERVAL_S
        """How long to wait before the next probe."""
        self._duration_s = duration_s
        self._end_s = inf

    def record(self, *, is_healthy: bool) -> bool:
        """Record a probe, and return True if the node has been healthy for long enough."""
        now_s = time.monotonic()
        self._end_s = min(self._end_s, now_s + self._duration_s) if is_healthy else inf
        self.pause_s = PROBE_INTERVAL_S if is_healthy else min(1.5 * self.pause_s, PROBE_INTERVAL_S_MAX)
        return now_s >= self._end_s


class ReturnHistory:
    def __init__(self) -> None:
        self._duration_s = 0.0
        self._forgiven_at_s = -inf

    def start_probation(self) -> Probation:
        return Probation(self._next_duration_s())

    def record_return(self) -> None:
        self._duration_s = min(2 * self._next_duration_s(), PROBATION_S_MAX)
        self._forgiven_at_s = time.monotonic() + FORGIVE_S

    def _next_duration_s(self) -> float:
        return self._duration_s if time.monotonic() < self._forgiven_at_s else PROBATION_S_MIN
