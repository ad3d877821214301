"""What became of the seeds: the last answer of each, for the operator of a node that nobody takes in.

A node whose seeds all refuse it serves its clients like any other and looks healthy, but its writes reach
nobody. So the transport notes how each try to reach an address ended, and a seed gets the best answer of the
addresses behind its name: a service has several, and one of them may be this node.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kvgossip.model.ids import Address

ANSWERS_MAX = 4_096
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


_ORDER = {state: place for place, state in enumerate(SeedState)}


@dataclass(frozen=True, slots=True)
class SeedAnswer:
    state: SeedState
    reason: str = ""
    """Why it was not reached, for people."""
    was_reached: bool = False
    """True if this or an earlier try reached a peer there."""


@dataclass(frozen=True, slots=True)
class SeedStatus:
    """A seed as it was configured, and its last answer."""

    seed: str
    answer: SeedAnswer


class Answers:
    """The last answer of each address that was tried."""

    def __init__(self) -> None:
        self._last: dict[Address, SeedAnswer] = {}

    def note(self, address: Address, state: SeedState, reason: str = "") -> None:
        earlier = self._last.pop(address, None)
        was_reached = state is SeedState.REACHED or (earlier is not None and earlier.was_reached)
        self._last[address] = SeedAnswer(state, reason, was_reached)
        if len(self._last) > ANSWERS_MAX:
            del self._last[next(iter(self._last))]

    def of(self, address: Address) -> SeedAnswer:
        return self._last.get(address, SeedAnswer(SeedState.UNTRIED))


def report(
    seeds: Sequence[tuple[str, Sequence[Address], str]], answer_of: Callable[[Address], SeedAnswer]
) -> list[SeedStatus]:
    """The status of each seed. ``seeds``: its name, the addresses behind it, and why there are none."""

    def status(name: str, addresses: Sequence[Address], trouble: str) -> SeedAnswer:
        named = answer_of(Address(name))  # a node may advertise the very name, and need not be dialled then
        if named.state is SeedState.ITSELF:
            return named
        if not addresses and named.state is SeedState.UNTRIED:
            return SeedAnswer(SeedState.UNRESOLVED, trouble) if trouble else named
        return min([named, *map(answer_of, addresses)], key=lambda answer: _ORDER[answer.state])

    return [SeedStatus(name, status(name, addresses, trouble)) for name, addresses, trouble in seeds]
