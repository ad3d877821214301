"""One round of a convergence check: requests every member's Merkle root and collects the responses.

Nothing is retransmitted or repaired. ``repair/convergence_check.py`` starts the rounds and compares
the roots.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import RootAnswer, RootAsk

CHECK_TIMEOUT_MS = 2_000


@dataclass(slots=True)
class RootCheck:
    sequence: int
    queried: tuple[Address, ...]
    deadline_ms: int
    responses: dict[Address, RootAnswer] = field(default_factory=dict)

    @property
    def is_complete(self) -> bool:
        return len(self.responses) == len(self.queried)


class RootChecks:
    def __init__(self, outbox: Outbox, first_sequence: int = 1) -> None:
        """``first_sequence`` is random, so that a response from before a restart matches no round."""
        self._outbox = outbox
        self._checks: dict[int, RootCheck] = {}
        self._next_sequence = first_sequence

    def begin(self, addresses: Sequence[Address], now_ms: int) -> RootCheck:
        check = RootCheck(self._next_sequence, tuple(addresses), now_ms + CHECK_TIMEOUT_MS)
        self._next_sequence += 1
        self._checks[check.sequence] = check
        for address in addresses:
            self._outbox.send(address, RootAsk(check.sequence))
        return check

    def handle_response(self, sender: Address, response: RootAnswer) -> None:
        check = self._checks.get(response.sequence)
        if check is not None and sender in check.queried:
            check.responses[sender] = response

    def take_finished(self, now_ms: int) -> list[RootCheck]:
        """Remove and return the checks that are complete or have timed out."""
        finished = [c for c in self._checks.values() if c.is_complete or c.deadline_ms <= now_ms]
        for check in finished:
            del self._checks[check.sequence]
        return finished

    def next_deadline_ms(self) -> int | None:
        return min((check.deadline_ms for check in self._checks.values()), default=None)
