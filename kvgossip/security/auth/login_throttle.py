"""Throttles password guessing with exponential backoff per source.

A source is an IPv4 address or an IPv6 /64 prefix, which typically belongs to one household or host. The first
few attempts are not delayed. After that, each failure doubles the delay, up to one attempt per minute. Ten
minutes without a failure reset the count.

The table of sources is bounded, and evicts the oldest first. An attacker with enough addresses to overflow it
gains nothing from the eviction, because each new address gets undelayed attempts anyway.
"""

from collections import OrderedDict
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address

FREE_ATTEMPTS = 5
"""The number of attempts that are allowed without a delay."""
INITIAL_DELAY_S = 0.5
DELAY_S_MAX = 60.0
RESET_AFTER_S = 600.0
SOURCES_MAX = 10_000
_TEXT_CHARS_MAX = 64


@dataclass(slots=True)
class _SourceState:
    failure_count: int
    next_attempt_s: float
    """The earliest time at which the next attempt is checked."""


class LoginThrottle:
    """Tracks failed logins per source. ``now_s`` must come from a monotonic clock."""

    def __init__(self) -> None:
        self._sources: OrderedDict[str, _SourceState] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sources)

    def wait_s(self, source: str, now_s: float) -> float:
        """Return how long the next attempt from ``source`` must wait, or 0 if it may proceed."""
        state = self._sources.get(source)
        return 0.0 if state is None else max(0.0, state.next_attempt_s - now_s)

    def record_failure(self, source: str, now_s: float) -> float:
        """Record a failed login, and return the delay before the next attempt."""
        state = self._sources.pop(source, None)
        if state is None or now_s - state.next_attempt_s > RESET_AFTER_S:
            state = _SourceState(0, now_s)
        state.failure_count += 1
        state.next_attempt_s = now_s + _delay_s(state.failure_count)
        self._sources[source] = state  # reinserted, so that it is evicted last
        if len(self._sources) > SOURCES_MAX:
            self._sources.popitem(last=False)
        return state.next_attempt_s - now_s


def source_of(client_ip: str) -> str:
    """Return the throttling key for a client: its IPv4 address or IPv6 /64 prefix."""
    try:
        address = ip_address(client_ip.partition("%")[0])
    except ValueError:
        return client_ip[:_TEXT_CHARS_MAX]
    if not isinstance(address, IPv6Address):
        return str(address)
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return f"{IPv6Address(int(address) >> 64 << 64)}/64"


def _delay_s(failure_count: int) -> float:
    excess = failure_count - FREE_ATTEMPTS
    if excess < 0:
        return 0.0
    return float(min(INITIAL_DELAY_S * 2 ** min(excess, 16), DELAY_S_MAX))
