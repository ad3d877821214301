"""Handoff: if a graceful leave reports no unreplicated writes, the remaining nodes have all its data.

The operator may then delete the node's data directory. The data includes writes that the node received from
others. A write counts as handed off once it is durable on a node that has not begun to leave. That recipient
is then responsible for the write, and the handoff counts even if an operator later destroys the recipient's
disk.

A leave is not checked if all other known members are leaving or have left. In that case the whole cluster is
shutting down, and no recipient remains.
"""

from dataclasses import dataclass

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle, DurableBatch


@dataclass(slots=True)
class _Leave:
    required: NodeClock
    """The dots of all writes on the leaving node's disk when the leave began."""
    handed_off: NodeClock
    """The dots that have been durable on some node that was not leaving. This must include ``required``."""
    also_leaving: set[str]
    """The nodes that were leaving, or had left, at some time during this leave."""


class LeavingHandsOver(Checker):
    """Checks that a node that reports a complete handoff has left all its writes on remaining nodes."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._stored_dots: dict[str, NodeClock] = {}
        """For each node, all dots that its disk covered while it was not leaving."""
        self._leaving: set[str] = set()
        """The nodes that have begun to leave, and have not started since."""
        self._leaves: dict[str, _Leave] = {}

    def on_started(self, node: str) -> None:
        self._leaving.discard(node)
        self._leaves.pop(node, None)
        self._record_stored(node, self._oracle.disks[node].clock)

    def on_durable(self, durable: DurableBatch) -> None:
        if durable.node not in self._leaving and durable.new_clock is not durable.old_clock:
            self._record_stored(durable.node, durable.new_clock)

    def on_leaving(self, node: str) -> None:
        self._leaving.add(node)
        for leave in self._leaves.values():
            leave.also_leaving.add(node)
        handed_off = NodeClock()
        for other, clock in self._stored_dots.items():
            if other not in self._leaving:
                handed_off = handed_off.join(clock)
        self._leaves[node] = _Leave(self._oracle.disks[node].clock, handed_off, set(self._leaving))

    def on_left(self, node: str, unreplicated_count: int, members: set[str]) -> None:
        leave = self._leaves.pop(node, None)
        # A node that reports unreplicated writes promises nothing. A foreign node is outside the cluster
        # under test.
        if leave is None or unreplicated_count or node in self._oracle.foreign.nodes:
            return
        staying = sorted(members - leave.also_leaving)
        lost_count = leave.required.count_beyond(leave.handed_off)
        if staying and lost_count:
            raise self.fail(
                f"{node} has left and reports nothing unreplicated, but {lost_count} of its writes are on no"
                f" node that stays, such as {staying[0]}"
            )

    def _record_stored(self, node: str, clock: NodeClock) -> None:
        """Credit all leaves in progress with ``clock``, the dots on the disk of a node that is staying."""
        self._stored_dots[node] = self._stored_dots.get(node, NodeClock()).join(clock)
        for leave in self._leaves.values():
            leave.handed_off = leave.handed_off.join(self._stored_dots[node])
