"""Every replica that is reported as having a write really has its effect on disk.

A client can ask which replicas (``copies``) have its write, or wait until enough do
(``node/replication/write_acks.py``).
"""

from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.status import WriteAckReport
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle


class CopiesAreReal(Checker):
    """Checks that each replica that confirms a write has it on disk."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._replaced: set[str] = set()

    def on_disk_replaced(self, node: str) -> None:
        self._replaced.add(node)

    def on_copies(self, copies: WriteAckReport, holders: dict[ReplicaId, list[str]]) -> None:
        """Check one report. ``holders`` maps each confirming replica ID to the nodes that use it.

        A clone shares the ID of its original for a while, so one of those nodes suffices. A replica is
        skipped if an operator has replaced its disk, because the confirmation may refer to the old disk.
        """
        for replica, nodes in holders.items():
            if not nodes or self._replaced.intersection(nodes):
                continue
            # A node clock holds the dots of all writes that were applied to that disk.
            clocks = [self._oracle.disks[node].clock for node in nodes]
            if not any(clock.covers(copies.dot) for clock in clocks):
                raise self.fail(f"{replica:x} at {nodes} is said to have {copies.dot}, and does not")
