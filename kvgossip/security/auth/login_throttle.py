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

FREE_COUNT = 5
"""As many wrong guesses cost no time."""
FIRST_PAUSE_S = 0.5
PAUSE_S_MAX = 60.0
FORGET_S = 600.0
PLACES_MAX = 10_000
_TEXT_CHARS_MAX = 64


@dataclass(slots=True)
class _Place:
    wrong_count: int
    free_at_s: float
    """When the next guess may be looked at."""


class LoginThrottle:
    """Counts the wrong guesses of each place. ``now_s`` comes from a clock that never goes back."""

    def __init__(self) -> None:
        self._places: OrderedDict[str, _Place] = OrderedDict()

    def __len__(self) -> int:
        return len(self._places)

    def wait_s(self, place: str, now_s: float) -> float:
        """How long the next guess from ``place`` must wait; 0 if it may be looked at now."""
        found = self._places.get(place)
        return 0.0 if found is None else max(0.0, found.free_at_s - now_s)

    def note_wrong(self, place: str, now_s: float) -> float:
        """Count a wrong guess. How long the next one must wait."""
        found = self._places.pop(place, None)
        if found is None or now_s - found.free_at_s > FORGET_S:
            found = _Place(0, now_s)
        found.wrong_count += 1
        found.free_at_s = now_s + _pause_s(found.wrong_count)
        self._places[place] = found  # the latest one is the last to be forgotten
        if len(self._places) > PLACES_MAX:
            self._places.popitem(last=False)
        return found.free_at_s - now_s


def place_of(client: str) -> str:
    """The place to which the address of a client belongs."""
    try:
        address = ip_address(client.partition("%")[0])
    except ValueError:
        return client[:_TEXT_CHARS_MAX]
    if not isinstance(address, IPv6Address):
        return str(address)
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return f"{IPv6Address(int(address) >> 64 << 64)}/64"


def _pause_s(wrong_count: int) -> float:
    over = wrong_count - FREE_COUNT
    if over < 0:
        return 0.0
    return float(min(FIRST_PAUSE_S * 2 ** min(over, 16), PAUSE_S_MAX))
