"""Lifeguard's adaptive timeouts: the suspicion timeout, and the local health multiplier.

The suspicion timeout is how long a suspect has to refute. It starts at ``max`` and shrinks toward ``min`` as
other nodes confirm the suspicion with their own probes (Lifeguard, section IV.B):

    timeout = max - (max - min) * log(confirmations + 1) / log(expected + 1)

``min`` is the time that a refutation needs to arrive: ``suspicion_mult`` probe intervals times log10 of the
cluster size. ``max`` is ``suspicion_max_mult`` times as long. A claim that the member is *down* means that
the timeout has expired on another node, and reduces the local timeout to ``min``.
"""

from math import log, log10

from kvgossip.config import Tuning
from kvgossip.model.ids import ReplicaId

FINAL_PINGS = 12
"""The number of direct pings to a suspect before it is declared down, at two per probe timeout.

It is high enough to tolerate 50% frame loss. The first response stops them.
"""
FINAL_PINGS_AFTER_DEADLINE = 4
"""How many of the ``FINAL_PINGS`` are sent at or after the deadline."""


class Suspicion:
    """The suspicion of one incarnation of one member."""

    __slots__ = (
        "_expected_confirmations",
        "_last_ping_ms",
        "_max_ms",
        "_min_ms",
        "_ping_timeout_ms",
        "accusers",
        "final_ping_count",
        "has_verdict",
        "next_step_ms",
        "started_ms",
    )

    def __init__(
        self,
        accuser: ReplicaId,
        *,
        member_count: int,
        watcher_count: int | None = None,
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        """``member_count`` is the number of present members, including this node.

        ``watcher_count`` is how many of them can be expected to probe the suspect, if not all others.
        """
        self.accusers = {accuser}
        self.has_verdict = False
        """True once another node has declared the suspect down."""
        self.started_ms = now_ms
        self.final_ping_count = 0
        """The number of direct pings sent to the suspect as its timeout runs out."""
        self._last_ping_ms = now_ms
        """When the latest of those pings was sent, or when the suspicion began if there was none."""
        scale = max(1.0, log10(max(member_count, 1)))
        self._min_ms = round(tuning.suspicion_mult * tuning.probe_interval_ms * scale)
        self._max_ms = tuning.suspicion_max_mult * self._min_ms
        # All but the suspect and the first accuser.
        possible_confirmations = member_count - 2 if watcher_count is None else watcher_count - 1
        self._expected_confirmations = max(min(tuning.probe_helpers, possible_confirmations), 0)
        """The number of confirmations that reduces the timeout to ``min``."""
        self._ping_timeout_ms = tuning.probe_timeout_ms
        self.next_step_ms = self._schedule_next_step()
        """When the next final ping or the verdict is due. It is stored, because every input reads it."""

    def confirm(self, accuser: ReplicaId) -> bool:
        """Add a confirmation by ``accuser`` (0 if unknown). Return True if it is to be gossiped."""
        confirmations = len(self.accusers) - 1
        if not accuser or accuser in self.accusers or confirmations >= self._expected_confirmations:
            return False
        self.accusers.add(accuser)
        self.next_step_ms = self._schedule_next_step()
        return True

    def shorten_to_minimum(self) -> None:
        self._max_ms, self.has_verdict = self._min_ms, True
        self.next_step_ms = self._schedule_next_step()

    def discount_stall(self, stall_ms: int) -> None:
        """Extend the timeout by a local stall, during which no refutation could be received."""
        self.started_ms += stall_ms
        self.next_step_ms = self._schedule_next_step()

    def record_final_ping(self, now_ms: int) -> None:
        self.final_ping_count += 1
        self._last_ping_ms = now_ms
        self.next_step_ms = self._schedule_next_step()

    @property
    def deadline_ms(self) -> int:
        if not self._expected_confirmations:
            return self.started_ms + self._min_ms
        # ``accusers`` includes the first accuser, so its size is ``confirmations + 1``.
        fraction = min(log(len(self.accusers)) / log(self._expected_confirmations + 1), 1.0)
        return self.started_ms + round(self._max_ms - (self._max_ms - self._min_ms) * fraction)

    def _schedule_next_step(self) -> int:
        """Return the time of the next step in the diagram of ``FailureDetector.expire_suspicions``.

        Each node that confirms the suspicion shortens the timeout, which can move the deadline into the past.
        A pause keeps the overdue pings from being sent all at once. It allows three times the normal rate,
        and the last ping gets a full timeout.
        """
        timeout_ms = self._ping_timeout_ms
        pings_before_deadline = FINAL_PINGS - FINAL_PINGS_AFTER_DEADLINE
        pings_past_deadline = self.final_ping_count - pings_before_deadline  # negative before it
        scheduled_ms = self.deadline_ms + pings_past_deadline * timeout_ms // 2
        pause_ms = timeout_ms // 6 if self.final_ping_count < FINAL_PINGS else timeout_ms
        return max(scheduled_ms, self._last_ping_ms + pause_ms)


class LocalHealth:
    """Makes a node that is slow itself take longer to suspect others (Lifeguard, section IV.A).

    The multiplier scales this node's probe interval and probe timeout, and ranges from 1 (healthy) to
    ``health_multiplier_max``. A failed probe without a nack, or a local stall, raises it, and a successful
    probe lowers it.
    """

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.multiplier = 1

    def record_failure(self, points: int = 1) -> None:
        self.multiplier = min(self.multiplier + points, self._tuning.health_multiplier_max)

    def record_success(self) -> None:
        self.multiplier = max(self.multiplier - 1, 1)
