"""A suspicion under way: how long a member has to refute it.

It begins with ``max`` and shrinks towards ``min`` as others confirm it from their own probes (Lifeguard:
Dadgar, Phillips, Currey 2017, section IV.B):

    timeout = max - (max - min) * log(confirmations + 1) / log(expected + 1)

where min is ``suspicion_mult`` probe intervals times log10 of the cluster's size, the time that a refutation
takes to arrive. A claim that the member is *down* shows that the time was up at another node. The timeout
here then becomes min.
"""

from math import log, log10

from kvgossip.config import Tuning
from kvgossip.model.ids import ReplicaId


class Suspicion:
    """The suspicion of one incarnation of one member."""

    __slots__ = (
        "_expected_confirmations",
        "_max_ms",
        "_min_ms",
        "accusers",
        "final_ping_count",
        "last_ping_ms",
        "started_ms",
    )

    def __init__(self, accuser: ReplicaId, *, member_count: int, tuning: Tuning, now_ms: int) -> None:
        """``member_count``: how many members are present, including this node and the suspect."""
        self.accusers = {accuser}
        self.started_ms = now_ms
        self.final_ping_count = 0
        """How many last pings this node has sent to the suspect itself."""
        self.last_ping_ms = now_ms
        scale = max(1.0, log10(max(member_count, 1)))
        self._min_ms = round(tuning.suspicion_mult * tuning.probe_interval_ms * scale)
        self._max_ms = tuning.suspicion_max_mult * self._min_ms
        self._expected_confirmations = max(min(tuning.probe_helpers, member_count - 2), 0)

    def confirm(self, accuser: ReplicaId) -> bool:
        """The node ``by`` (0: unknown) suspects the member, too. True if that is worth passing on."""
        if not accuser or accuser in self.accusers or len(self.accusers) > self._expected_confirmations:
            return False
        self.accusers.add(accuser)
        return True

    def shorten_to_minimum(self) -> None:
        """The time is up at another node: shorten it here to the minimum."""
        self._max_ms = self._min_ms

    def discount_stall(self, stall_ms: int) -> None:
        """This node stood still for ``stall_ms`` and could not hear a refutation: extend the time by that."""
        self.started_ms += stall_ms

    @property
    def deadline_ms(self) -> int:
        if not self._expected_confirmations:
            return self.started_ms + self._min_ms
        fraction = min(log(len(self.accusers)) / log(self._expected_confirmations + 1), 1.0)
        return self.started_ms + round(self._max_ms - (self._max_ms - self._min_ms) * fraction)
