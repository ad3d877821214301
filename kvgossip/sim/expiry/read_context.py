"""The facts by which the simulator judges one read of a counter, set or map that uses TTLs.

The exact result of a read depends on timestamps and on the order of delivery. The simulator therefore derives
only which writes it must include (``required.py``) and which it must not (``forbidden.py``). Both start from
the clients' operations, and use neither the stored rows nor the merge code.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import is_element
from kvgossip.node.write_path.operations import Write
from kvgossip.sim.expiry.operations import Operation


@dataclass(frozen=True)
class ReadContext:
    operations: Sequence[Operation]
    """The operations on this counter, set or map that any node may have applied, in order of submission."""
    applied: NodeClock
    """The dots of the writes that the reading node has applied."""
    now_ms: int
    """The time of the read, by the reading node's clock."""
    collected_ms: int = 0
    """Garbage collection may have removed what expired by this time, even if the reader's clock is behind."""
    has_stale_node: bool = False
    """True if garbage collection went ahead without some node. Any TTL may then apply, or be revoked."""

    @cached_property
    def ttls(self) -> list[Operation]:
        """The operations that gave the whole counter, set or map an expiry time."""
        return [ttl for ttl in self.operations if ttl.expires_ms != NO_TTL and not is_element(ttl.key)]

    @cached_property
    def are_ttls_reliable(self) -> bool:
        """False if a timely renewal may have no effect, or an expiry may be revoked.

        In the format of release 0.4.0, a renewal cannot undo an expiry that another node has recorded.
        """
        # The PUTs of this workload write only set members and map fields, so they never set a shared TTL.
        has_old_format = any(
            operation.is_old_format and not operation.is_put for operation in self.operations
        )
        return not self.has_stale_node and not has_old_format

    def operations_through(self, write: Operation) -> Sequence[Operation]:
        return self.operations[: self.operations.index(write) + 1]

    def operations_after(self, write: Operation) -> Sequence[Operation]:
        return self.operations[self.operations.index(write) + 1 :]

    def later_puts_and_deletes(self, write: Operation) -> list[Operation]:
        """Return the PUTs and deletes of the same key that were submitted after ``write``."""
        return [
            later
            for later in self.operations_after(write)
            if isinstance(later.change, Write) and later.key == write.key
        ]

    def later_increments_of_total(self, write: Operation) -> list[Operation]:
        """Return the later increments that share a total with ``write``. A counter has one per writer."""
        if not write.is_increment:
            return []
        by_same_writer = (
            later for later in self.operations_after(write) if later.dot.writer == write.dot.writer
        )
        return [later for later in by_same_writer if later.is_increment and later.key == write.key]
