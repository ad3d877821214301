"""A node clock covers a dot only if the node stores that write or one that superseded it.

Everything that skips data based on a clock relies on this, such as ignoring known rumors and adopting a
peer's clock. Each batch is checked only for its newly covered dots. That suffices because rows never lose
writes (``NoUnseenLoss``).
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.oracle.clock_difference import newly_covered_dots
from tests.simulation.world.oracle.disk_oracle import DurableBatch
from tests.simulation.world.oracle.disk_view import writes_in
from tests.simulation.world.quorum_reads import QuorumRead, decode_row
from tests.simulation.world.registers import contains_or_supersedes


class NodeClockIsHonest(Checker):
    """Checks that a node clock never shrinks, and covers exactly the writes that its node has applied."""

    def on_durable(self, durable: DurableBatch) -> None:
        if not durable.new_clock.includes(durable.old_clock):
            # With the clocks swapped, this finds the dots that only the old clock covers.
            lost = newly_covered_dots(durable.new_clock, durable.old_clock)[0]
            raise self.fail(f"the clock of {durable.node} covered {lost} and no longer does")
        if not self._oracle.disks[durable.node].is_rebuilding_clock:
            self._check_rows_are_covered(durable)
        self._check_stored(durable.node, newly_covered_dots(durable.old_clock, durable.new_clock))

    def _check_rows_are_covered(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.stored_after):
                if not durable.new_clock.covers(write.dot):
                    raise self.fail(
                        f"{durable.node} holds {write.dot} of {change.key!r}, but its clock does not"
                    )

    def on_quorum_read(self, read: QuorumRead) -> None:
        """Check that each node that vouches for its clock covers all its rows, of any type."""
        for node, state in read.before.items():
            for key, data in state.rows.items() if state.is_vouched else ():
                if not state.clock.covers_all(decode_row(key, data).known_dots()):
                    raise self.fail(f"{node} vouches for its clock, which omits a write of {key!r}")

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            self._check_stored(state.node, newly_covered_dots(NodeClock(), state.clock))

    def _check_stored(self, node: str, dots: list[Dot]) -> None:
        """Check that the node's disk has the write of each dot, or a legitimate replacement."""
        for dot in dots:
            write = self._find_write(dot)
            if write is None:
                continue  # superseded within its own batch, and never acknowledged
            key, timestamp, value = write
            row = self._oracle.logical_row(node, key)
            if not contains_or_supersedes(row, dot, timestamp, value):
                raise self.fail(
                    f"the clock of {node} covers {dot}, a write of {key!r}, but {node} holds {row}"
                )
            if row is not None and self._causality.is_lost(key, dot, value, row):
                raise self.fail(f"the clock of {node} covers {dot} of {key!r}, but {node} lost it: {row}")

    def _find_write(self, dot: Dot) -> tuple[Key, Timestamp, Value | None] | None:
        acked = self._history.of_dot(dot)
        if acked:
            return acked[0].key, acked[0].timestamp, acked[0].value
        write = self._oracle.writes.get(dot)
        return None if write is None else (write.key, write.timestamp, write.value)
