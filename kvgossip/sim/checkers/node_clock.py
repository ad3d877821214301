"""A node clock covers a dot only if the node holds its effect: the write itself, or what superseded it.

Everything that skips data because of a clock relies on this: rumors that are not news, and the take-over of
clocks. Each batch is checked for the dots that it newly covers. That is enough, because a row never loses
anything (``NoUnseenLoss``).
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.disk_oracle import Durable, dots_covered
from kvgossip.sim.world.disk_view import writes_in
from kvgossip.sim.world.lww_order import holds_or_supersedes


class NodeClockIsHonest(Checker):
    def on_durable(self, durable: Durable) -> None:
        if not durable.new_clock.includes(durable.old_clock):
            lost = dots_covered(durable.new_clock, durable.old_clock)[0]
            raise self.fail(f"the clock of {durable.node} covered {lost} and no longer does")
        is_whole = not self._ledger.disks[durable.node].makes_clock_anew
        for change in durable.changes if is_whole else ():
            for write in writes_in(change.key, change.written):
                if not durable.new_clock.covers(write.dot):
                    raise self.fail(
                        f"{durable.node} holds {write.dot} of {change.key!r}, but its clock does not"
                    )
        self._check_held(durable.node, dots_covered(durable.old_clock, durable.new_clock))

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            self._check_held(state.node, dots_covered(NodeClock(), state.clock))

    def _check_held(self, node: str, dots: list[Dot]) -> None:
        for dot in dots:
            named = self._named(dot)
            if named is None:
                continue  # superseded in the batch that would have shown it, and never acknowledged
            key, stamp, value = named
            row = self._ledger.row(node, key)
            if not holds_or_supersedes(row, dot, stamp, value):
                raise self.fail(
                    f"the clock of {node} covers {dot}, a write of {key!r}, but {node} holds {row}"
                )
            if row is not None and self._causality.is_lost(key, dot, value, row):
                raise self.fail(f"the clock of {node} covers {dot} of {key!r}, but {node} lost it: {row}")

    def _named(self, dot: Dot) -> tuple[Key, Stamp, Value | None] | None:
        """The write that ``dot`` names, from its answer or from a disk."""
        answered = self._history.of_dot(dot)
        if answered:
            return answered[0].key, answered[0].stamp, answered[0].value
        write = self._ledger.writes.get(dot)
        return None if write is None else (write.key, write.stamp, write.value)
