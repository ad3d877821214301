"""Slows down those who guess passwords.

What counts is where a guess comes from: an IPv4 address, or the first 64 bits of an IPv6 address, which one
household or one machine has to itself. A few mistakes cost nothing. Then each wrong guess doubles the time
until the next one is looked at, up to one guess a minute. Who makes no mistake for ten minutes begins anew.

The places are kept in a table of bounded size. Whoever can guess from more places than that has no use for
its oldest entries.
"""

from collections import OrderedDict
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address

FREE_ATTEMPTS = 5
"""As many wrong guesses cost no time."""
INITIAL_DELAY_S = 0.5
DELAY_S_MAX = 60.0
RESET_AFTER_S = 600.0
SOURCES_MAX = 10_000
_TEXT_CHARS_MAX = 64


@dataclass(slots=True)
class _SourceState:
    failure_count: int
    next_attempt_s: float
    """When the next guess may be looked at."""


class LoginThrottle:
    """Counts the wrong guesses of each place. ``now_s`` comes from a clock that never goes back."""

    def __init__(self) -> None:
        self._sources: OrderedDict[str, _SourceState] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sources)

    def wait_s(self, source: str, now_s: float) -> float:
        """How long the next guess from ``place`` must wait; 0 if it may be looked at now."""
        state = self._sources.get(source)
        return 0.0 if state is None else max(0.0, state.next_attempt_s - now_s)

    def record_failure(self, source: str, now_s: float) -> float:
        """Count a wrong guess. How long the next one must wait."""
        state = self._sources.pop(source, None)
        if state is None or now_s - state.next_attempt_s > RESET_AFTER_S:
            state = _SourceState(0, now_s)
        state.failure_count += 1
        state.next_attempt_s = now_s + _delay_s(state.failure_count)
        self._sources[source] = state  # the latest one is the last to be forgotten
        if len(self._sources) > SOURCES_MAX:
            self._sources.popitem(last=False)
        return state.next_attempt_s - now_s


def source_of(client_ip: str) -> str:
    """The place to which the address of a client belongs."""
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
