"""No data leaves a node before it is durable there. All other guarantees depend on this.

Every response, read and frame is compared with the sender's disk at that time. Every durable row and node
clock (the dots of all writes that a node has applied) is compared with the disks of the nodes that issued its
dots. A frame may contain a superseded entry, but never an uncommitted one. A dot must also identify the same
write forever, even if disks are cloned or restored.

Disk contents come from ``_oracle``, the simulator's own record of every durable batch
(``sim/world/oracle``). The *issuer* of a dot is the node that accepted the write from a client.
"""

from collections.abc import Iterable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.history import ClientWrite
from kvgossip.sim.world.lww_order import contains_or_supersedes
from kvgossip.sim.world.oracle.clock_difference import newly_covered_dots
from kvgossip.sim.world.oracle.disk_oracle import DurableBatch
from kvgossip.sim.world.oracle.disk_view import writes_in
from kvgossip.sim.world.registers import Register


class DurableBeforeSeen(Checker):
    def on_acked(self, operation: ClientWrite) -> None:
        disk = self._oracle.disks[operation.node]
        row = self._oracle.logical_row(operation.node, operation.key)
        if not disk.clock.covers(operation.dot):
            raise self.fail(f"{operation} was acknowledged, but the clock on the disk does not cover it")
        if not contains_or_supersedes(row, operation.dot, operation.stamp, operation.value):
            raise self.fail(f"{operation} was acknowledged, but the disk holds {row}")

    def on_read(self, node: str, key: Key, entry: Register | None) -> None:
        if entry is not None:
            self._check_revealed(node, key, entry, "a read")

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        disk = self._oracle.disks[node]
        for key, entry in contents.entries:
            self._check_revealed(node, key, entry, contents.name)
        for key, digest in contents.digests:
            if (key, digest) not in disk.past_digests:
                raise self.fail(
                    f"{contents.name} of {node} names a version of {key!r} that was never on its disk"
                )
        for clock in contents.clocks:
            if not disk.clock.includes(clock):
                dots = newly_covered_dots(disk.clock, clock)
                raise self.fail(
                    f"{contents.name} of {node} shows a clock that covers {dots[0]}; its disk's does not"
                )
        for root in contents.roots:
            if root not in disk.past_roots:
                raise self.fail(f"{contents.name} of {node} shows root {root:032x}, which its disk never had")
        # The sender claims to have applied these dots. After data loss, its node clock lags behind its rows
        # until the clock has been rebuilt.
        for dot in contents.dots:
            if not disk.clock.covers(dot) and not disk.is_rebuilding_clock:
                raise self.fail(f"{contents.name} of {node} names {dot}, which its disk does not cover")
        # The sender claims only that these dots exist.
        for dot in contents.referenced_dots:
            if not self._oracle.was_durable(dot):
                raise self.fail(f"{contents.name} of {node} names {dot}, which is not durable at its issuer")

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            for write in writes_in(change.key, change.stored_after):
                issued = self._oracle.writes.get(write.dot)
                if issued is None:
                    raise self.fail(
                        f"{durable.node} holds {write.dot} of {change.key!r} before its issuer does"
                    )
                # A dot may change from a value to a tombstone in two cases: the value has expired, or it came
                # back after its delete was garbage-collected and a node recreated the tombstone.
                is_same = write.same_as(issued) or self._oracle.is_recreated_tombstone(write)
                if not is_same and self._oracle.expired_value(write) is None:
                    raise self.fail(f"{write.dot} names {issued}, and at {durable.node} {write}")
            if isinstance(change.stored_after, MvRegister):
                self._check_issued(durable.node, change.stored_after.version_vector.last_dots())
        self._check_issued(durable.node, newly_covered_dots(durable.old_clock, durable.new_clock))

    def _check_revealed(self, node: str, key: Key, entry: Register, where: str) -> None:
        """Check that the node's disk has ``entry``, or a later state. ``where`` names the read or frame."""
        row = self._oracle.logical_row(node, key)
        for write in writes_in(key, entry):
            if not contains_or_supersedes(row, write.dot, write.stamp, write.value):
                raise self.fail(f"{where} of {node} shows {write.dot} of {key!r}, but its disk holds {row}")
        if not isinstance(entry, MvRegister) or not isinstance(row, MvRegister):
            return
        if not row.version_vector.includes(entry.version_vector):
            raise self.fail(
                f"{where} of {node} has seen {entry.version_vector}, but its disk {row.version_vector}"
            )

    def _check_issued(self, node: str, dots: Iterable[Dot]) -> None:
        for dot in dots:
            if not self._oracle.was_durable(dot):
                raise self.fail(f"{node} covers {dot} before it is durable at its issuer")
