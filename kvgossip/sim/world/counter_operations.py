"""What clients add up: numbers, members of sets and fields of maps, and what they did to them.

These keys are judged apart from registers. A change to one is known by its name, and by all that its node had
seen when it decided. So a judge knows which adds a PUT or DELETE has taken away, without asking the entries.
"""

from dataclasses import dataclass
from enum import Enum

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key, Kind
from kvgossip.node.interface.results import RejectReason

COUNTER_PREFIX = b"\1sum/"
"""How the ``kv`` keys begin that clients add to."""
_LAST_REGISTER = int(Kind.MV)


def is_non_register(key: Key) -> bool:
    """True for a key that is no register."""
    return key[0] > _LAST_REGISTER or key.startswith(COUNTER_PREFIX)


class Op(Enum):
    ADD = "add"
    PUT = "put"
    DELETE = "delete"
    TOUCH = "touch"


@dataclass(slots=True, eq=False)
class CounterOperation:
    """One request of a client. ``value`` is what it adds or puts, or when a set expires."""

    key: Key
    op: Op
    value: int
    dot: Dot
    """The name that its node gave it."""
    seen: NodeClock
    """What its node had seen, staged writes included."""
    rejection: RejectReason | None = None
    was_noop: bool = False

    @property
    def may_be_applied(self) -> bool:
        """False if its node has said that it did nothing."""
        return not self.was_noop and self.rejection in (None, RejectReason.OUTCOME_UNKNOWN)
