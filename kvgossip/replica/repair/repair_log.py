"""Counts the entries that each exchange transfers, and decides which exchanges are logged.

Under load, two nodes always differ by the writes that gossip is still delivering, so nearly every periodic
exchange transfers a few entries. A repair that follows a peer's return is always logged, and all others at a
limited rate. Each kind has a limit of its own, so that frequent ones cannot hide the rare ones.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from math import inf

from kvgossip.model.ids import Address
from kvgossip.wire.messages import Compared, Fetched, Give

LARGE_REPAIR_ENTRIES = 1_000
HEAL_MS = 10_000
"""A repair that starts within this time of a peer's return belongs to the heal, whoever its peer is."""
BURST = 3
INTERVAL_MS = 600_000
LARGE_INTERVAL_MS = 60_000
"""After a burst of lines, a kind of repair gets one per interval."""


class Outcome(StrEnum):
    COMPLETE = "complete"
    INCOMPLETE = "incomplete"
    """The exchange broke off, or an entry was rejected or withheld."""
    UNKNOWN = "unknown"
    """If the node clocks are equal, the responder is not told whether the initiator has succeeded."""


@dataclass(slots=True)
class RepairTally:
    """What one side of an exchange has transferred. An entry counts whether or not it changed anything."""

    peer: Address
    started_ms: int
    received_count: int = 0
    sent_count: int = 0
    has_changed_rows: bool = False

    def record_received(self, message: Compared | Fetched | Give) -> None:
        self.received_count += len(message.entries) + len(message.offers)

    def record_sent(self, message: Compared | Fetched | Give) -> None:
        self.sent_count += len(message.entries) + len(message.offers)


type OnRepairEnded = Callable[[RepairTally, Outcome, int], None]
"""Called once per exchange and role, with the time at which the exchange ended."""


class RepairLog:
    def __init__(self, log: Callable[..., None]) -> None:
        """``log`` takes the name of an event, and its fields as keyword arguments."""
        self._log = log
        self._heal_until_ms = -inf
        self._paid_until_ms: dict[tuple[bool, bool, Outcome], int] = {}
        """For each kind of repair, a time that each line moves an interval ahead."""

    def handle_peer_returned(self, now_ms: int) -> None:
        self._heal_until_ms = now_ms + HEAL_MS

    def record(self, tally: RepairTally, outcome: Outcome, ended_ms: int) -> None:
        entry_count = tally.received_count + tally.sent_count
        if not entry_count:
            return
        if tally.started_ms > self._heal_until_ms:
            is_large = entry_count >= LARGE_REPAIR_ENTRIES
            kind = is_large, tally.has_changed_rows, outcome
            interval_ms = LARGE_INTERVAL_MS if is_large else INTERVAL_MS
            paid_until_ms = max(self._paid_until_ms.get(kind, ended_ms), ended_ms) + interval_ms
            if paid_until_ms > ended_ms + BURST * interval_ms:
                return
            self._paid_until_ms[kind] = paid_until_ms
        self._log(
            "repair-ended",
            peer=tally.peer,
            entries_received=tally.received_count,
            entries_sent=tally.sent_count,
            duration_ms=ended_ms - tally.started_ms,
            outcome=outcome.value,
        )
