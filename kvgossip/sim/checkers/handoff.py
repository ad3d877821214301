"""A node that leaves in order, and reports no unreplicated writes, has handed all it held to nodes that stay.

Its operator may then delete its directory. "All it held" includes writes that it took over from others. A
node stays if it has not begun to leave when the write is on its disk: from then on the write is its own to
hand over. What an operator destroys on such a disk afterwards still counts as handed over.

A leave is not judged if every member that the node knows of leaves too, or has left as far as it knows: then
the whole cluster stops, and there is nobody to hand anything to.
"""

from dataclasses import dataclass

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.disk_oracle import Durable, Ledger
from kvgossip.sim.world.history import History


@dataclass(slots=True)
class _Leave:
    owed: NodeClock
    handed: NodeClock
    companions: set[str]
    """The nodes that were leaving, or had left, at some time during this leave."""


class LeavingHandsOver(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._had: dict[str, NodeClock] = {}
        """By node: all that its disk has held while it was staying."""
        self._gone: set[str] = set()
        """The nodes that have begun to leave, and have not started since."""
        self._leaves: dict[str, _Leave] = {}

    def on_started(self, node: str) -> None:
        self._gone.discard(node)
        self._leaves.pop(node, None)
        self._note_held(node, self._ledger.disks[node].clock)

    def on_durable(self, durable: Durable) -> None:
        if durable.node not in self._gone and durable.new_clock is not durable.old_clock:
            self._note_held(durable.node, durable.new_clock)

    def on_leaving(self, node: str) -> None:
        self._gone.add(node)
        for leave in self._leaves.values():
            leave.companions.add(node)
        handed = NodeClock()
        for other, clock in self._had.items():
            if other not in self._gone:
                handed = handed.join(clock)
        self._leaves[node] = _Leave(self._ledger.disks[node].clock, handed, set(self._gone))

    def on_left(self, node: str, unshared_count: int, members: set[str]) -> None:
        leave = self._leaves.pop(node, None)
        if leave is None or unshared_count or node in self._ledger.strangers:
            return
        staying = sorted(members - leave.companions)
        lost_count = leave.owed.count_beyond(leave.handed)
        if staying and lost_count:
            raise self.fail(
                f"{node} has left and reports nothing unreplicated, but {lost_count} of its writes are on no"
                f" node that stays, such as {staying[0]}"
            )

    def _note_held(self, node: str, clock: NodeClock) -> None:
        self._had[node] = self._had.get(node, NodeClock()).join(clock)
        for leave in self._leaves.values():
            leave.handed = leave.handed.join(self._had[node])
