"""What became of the seeds: the last answer of each, for the operator of a node that nobody takes in.

A node whose seeds all refuse it serves its clients like any other and looks healthy, but its writes reach
nobody. So the transport notes how each try to reach an address ended, and a seed gets the best answer of the
addresses behind its name: a service has several, and one of them may be this node.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kvgossip.model.ids import Address

DIAL_RESULTS_MAX = 4_096
"""Addresses whose last answer is kept; the one noted longest ago is dropped first."""


class SeedState(StrEnum):
    """How the last try to reach a seed ended. Of several addresses the first state in this list counts."""

    REACHED = "reached"
    REFUSED = "refused"
    """It is a node, and the two do not belong together."""
    UNREACHABLE = "unreachable"
    UNTRIED = "untried"
    ITSELF = "itself"
    """The seed is this very node."""
    UNRESOLVED = "unresolved"
    """No address was ever found behind the name."""


_ORDER = {state: rank for rank, state in enumerate(SeedState)}


@dataclass(frozen=True, slots=True)
class DialResult:
    state: SeedState
    reason: str = ""
    """Why it was not reached, for people."""
    was_reached: bool = False
    """True if this or an earlier try reached a peer there."""


@dataclass(frozen=True, slots=True)
class SeedStatus:
    """A seed as it was configured, and its last answer."""

    seed: str
    result: DialResult


class DialResults:
    """The last answer of each address that was tried."""

    def __init__(self) -> None:
        self._last: dict[Address, DialResult] = {}

    def record(self, address: Address, state: SeedState, reason: str = "") -> None:
        previous = self._last.pop(address, None)
        was_reached = state is SeedState.REACHED or (previous is not None and previous.was_reached)
        self._last[address] = DialResult(state, reason, was_reached)
        if len(self._last) > DIAL_RESULTS_MAX:
            del self._last[next(iter(self._last))]

    def get(self, address: Address) -> DialResult:
        return self._last.get(address, DialResult(SeedState.UNTRIED))


def seed_statuses(
    seeds: Sequence[tuple[str, Sequence[Address], str]], result_of: Callable[[Address], DialResult]
) -> list[SeedStatus]:
    """The status of each seed. ``seeds``: its name, the addresses behind it, and why there are none."""

    def best_result(name: str, addresses: Sequence[Address], lookup_error: str) -> DialResult:
        by_name = result_of(Address(name))  # a node may advertise the very name, and need not be dialled then
        if by_name.state is SeedState.ITSELF:
            return by_name
        if not addresses and by_name.state is SeedState.UNTRIED:
            return DialResult(SeedState.UNRESOLVED, lookup_error) if lookup_error else by_name
        return min([by_name, *map(result_of, addresses)], key=lambda result: _ORDER[result.state])

    return [
        SeedStatus(name, best_result(name, addresses, lookup_error))
        for name, addresses, lookup_error in seeds
    ]
