"""A node skips forwarding a write only if all its live peers have acknowledged that write.

Suppose that node A, the *origin*, accepts a write. A appends the write to its replication log
(``protocol/gossip/replication_log.py``) and pushes it directly to B and C. Once both have acknowledged the
push, A sends them a *delivery confirmation* with the acknowledged range of log positions. B then need not
forward the write by gossip, which is necessary only if a push fails. This checker verifies that C really sent
its acknowledgment.
"""

from collections import defaultdict

from kvgossip.protocol.gossip.log_replay import REPLAY_SEQUENCE_BASE
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle
from kvgossip.wire.messages import DeliveryConfirmation


class AllHaveIt(Checker):
    """Checks each delivery confirmation against the acknowledgments that were really sent."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._acked_positions: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        """For each (origin, peer), the positions in the origin's log that the peer has acknowledged."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        response = contents.rumor_response
        if response is None:
            return
        acknowledges_log_push = LOG_SEQUENCE_BASE <= response.sequence < REPLAY_SEQUENCE_BASE
        if acknowledges_log_push:
            end_position = response.sequence  # just past the last write of the push
            write_count = len(response.was_new)
            self._acked_positions[to, node].update(range(end_position - write_count, end_position))

    def on_forwarding_suppressed(
        self, node: str, origin: str, note: DeliveryConfirmation, live: set[str]
    ) -> None:
        """Check the confirmation (``note``) that ``node`` trusted, for each node that it considers alive."""
        for other in sorted(live - {origin}):
            if not self._acked_positions[origin, other].issuperset(range(note.acked_from, note.acked_to)):
                raise self.fail(
                    f"{node} believes {origin} that all have its writes, but {other} may lack some"
                )
