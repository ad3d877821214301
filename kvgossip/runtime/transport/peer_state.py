"""What a transport remembers of one peer, and the budget that all tries to reach peers share."""

from dataclasses import dataclass
from math import inf
from random import Random

from kvgossip.model.ids import Address
from kvgossip.runtime.telemetry.loop_lag import LoopLag
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.send_queue import SendQueue

RETRY_S = 1.0
"""Time between tries to reach a peer that does not answer, jittered by a quarter."""
REJECTED_RETRY_S = 5.0
"""Time between tries to reach a peer that refuses: only a person can change that."""
OVERLAP_INTERVAL_S = 2 / 3
"""Time between tries to reach a peer whose packets vanish. They overlap, and the kernel repeats each SYN
after a second, so that the end of a partition is noticed within about a third of a second."""
OVERLAP_SPACING_S = 0.2
"""The least time between overlapping tries to any peers. A few suffice: when one is back, all are tried."""
CONCURRENT_DIALS_MAX = 6
"""For one peer."""
CONNECT_ROUND_TRIPS = 4
CONNECT_S = 0.02
"""A try is taken to hang if it has no connection after this time plus ``CONNECT_ROUND_TRIPS``."""
QUEUE_TIMEOUT_S = 2.0
"""How long frames wait for a link. Opening one may take longer."""
QUEUE_TIMEOUT_LAG_FACTOR = 10
"""Extra time that frames wait, as a multiple of this node's own lateness: a link opens in six steps, and each
is delayed by it."""
ERROR_REPEATS_TO_LOG = 3
"""After this many tries with the same end, the reason in the log is corrected."""
REDIAL_WINDOW_S = 60.0
"""A peer is tried for this long after the last frame for it."""
DIALS_PER_S_MAX = 64.0
"""Tries for all peers together: a node that is cut off from hundreds must not flood the line to them."""
HALF_RATE_LAG_S = 0.01
"""The lateness at which a node dials at half the rate. Ten times as late, it dials at about a tenth."""
STARVED_S = 0.1
"""A node that waits longer than this for a processor dials nobody early: its peers are probably slow too, and
not cut off. Lateness from its own work, such as merging, does not count."""


@dataclass(slots=True)
class PeerState:
    """A node we sent to, or that linked to us, under the address that it advertises or that we dial."""

    address: Address
    queue: SendQueue
    next_dial_s: float
    needed_until_s: float = 0.0
    link: Link | None = None
    dials_in_flight: int = 0
    """Tries that are under way."""
    last_dial_s: float = -inf
    """When the latest try began."""
    waiting_since_s: float | None = None
    """Since when frames have waited for a link, if any do."""
    has_failed: bool = False
    """The last try failed, or frames waited too long. New frames are dropped until it is reached."""
    is_rejected: bool = False
    """The last attempt ended with an error other than a time-out, such as a refused connection."""
    logged_error: str = ""
    """The reason that was logged last; empty while all is well."""
    last_error: str = ""
    """Why the last try failed; empty once it was reached."""
    error_repeats: int = 0
    """How many tries in a row have failed for this reason."""

    @property
    def is_dialing(self) -> bool:
        return self.dials_in_flight > 0

    def record_failure(self, reason: str, *, is_definitive: bool) -> bool:
        """A try has failed. True if the log should have the reason.

        An unreachable peer fails in changing ways, so a reason that is not the first one counts once it has
        held for a while, unless it ``is_certain``.
        """
        self.error_repeats = self.error_repeats + 1 if reason == self.last_error else 1
        self.last_error = reason
        is_stable = is_definitive or not self.logged_error or self.error_repeats >= ERROR_REPEATS_TO_LOG
        if reason == self.logged_error or not is_stable:
            return False
        self.logged_error = reason
        return True

    def schedule_dial(self, rng: Random, *, since_s: float, delay_s: float) -> None:
        self.next_dial_s = since_s + delay_s * rng.uniform(0.75, 1.25)

    def has_queue_timed_out(self, now_s: float, lag_s: float) -> bool:
        """True if frames have waited for a link as long as they may on a node that is ``late_s`` late."""
        wait_s = QUEUE_TIMEOUT_S + QUEUE_TIMEOUT_LAG_FACTOR * lag_s
        return self.waiting_since_s is not None and now_s >= self.waiting_since_s + wait_s

    def is_needed(self, now_s: float) -> bool:
        return bool(self.queue) or now_s < self.needed_until_s

    def is_due(self, now_s: float) -> bool:
        return self.link is None and not self.is_dialing and now_s >= self.next_dial_s


class DialBudget:
    """A token bucket that holds one second's worth of tries, and fills slowly on a starved node.

    A try costs each side 1.5 ms of processor time. Where nodes share too few processors, answers come too
    late, and repeated tries would use up all processor time.
    """

    def __init__(self, now_s: float, loop_lag: LoopLag) -> None:
        self._tokens = DIALS_PER_S_MAX
        self._refilled_s = now_s
        self._loop_lag = loop_lag

    def take(self, now_s: float) -> bool:
        """True if one more try is within the budget."""
        rate = DIALS_PER_S_MAX * HALF_RATE_LAG_S / (HALF_RATE_LAG_S + self._loop_lag.seconds)
        refill = (now_s - self._refilled_s) * rate
        self._tokens = min(self._tokens + refill, DIALS_PER_S_MAX)
        self._refilled_s = now_s
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
