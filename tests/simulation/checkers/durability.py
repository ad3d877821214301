"""Durability (guarantee 2), and the truth of every claim that a node has a write."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Generation, Key, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.interface.status import MemberStatus, WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.history import ClientWrite, History
from tests.simulation.world.oracle.clock_difference import newly_covered_dots
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch
from tests.simulation.world.oracle.disk_view import DiskView, writes_in
from tests.simulation.world.registers import Register, contains_or_supersedes


def _awaits_rebuild(operation: ClientWrite, disk: DiskView) -> bool:
    """Return True for a retry that got the dot of a stored row, while the node clock is being rebuilt."""
    if not disk.is_rebuilding_clock or operation.before is None:
        return False
    return any(write.dot == operation.dot for write in writes_in(operation.key, operation.before))


class DurableBeforeSeen(Checker):
    """No data leaves a node before it is durable there. All other guarantees depend on this.

    Every response, read and frame is compared with the sender's disk at that time. Every durable row and node
    clock is compared with the disks of the issuers of its dots. A frame may contain a superseded entry, but
    never an uncommitted one. A dot must identify the same write forever, even if disks are cloned or
    restored.
    """

    def on_acked(self, operation: ClientWrite) -> None:
        disk = self._oracle.disks[operation.node]
        row = self._oracle.logical_row(operation.node, operation.key)
        if not disk.clock.covers(operation.dot) and not _awaits_rebuild(operation, disk):
            raise self.fail(f"{operation} was acknowledged, but the clock on the disk does not cover it")
        if not contains_or_supersedes(row, operation.dot, operation.timestamp, operation.value):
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
                # A dot may change from a value to a tombstone, by expiry or as a recreated tombstone.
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
            if not contains_or_supersedes(row, write.dot, write.timestamp, write.value):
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


class AckedWritesSurvive(Checker):
    """An acknowledged write survives a crash or power loss of its node.

    At each restart, the disk must contain every write that was acknowledged on it, or on the disk from which
    it was copied. At the end, all nodes must have every acknowledged write that has not been erased.
    """

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        disk = self._oracle.disks[node]
        for number in sorted(disk.acked):
            operation = self._history.operations[number]
            problem = self._describe_loss(operation, rows)
            if problem is None and not clock.covers(operation.dot) and not _awaits_rebuild(operation, disk):
                problem = f"has a clock that does not cover {operation}"
            if problem is not None:
                raise self.fail(f"{node} restarted and {problem}")

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for operation in self._history.acked():
                problem = self._describe_loss(operation, state.rows)
                if problem is not None:
                    raise self.fail(f"at the end {state.node} {problem}")

    def _describe_loss(self, operation: ClientWrite, rows: dict[Key, Register]) -> str | None:
        """Return an error message unless ``rows`` contain ``operation`` or a write that replaced it."""
        row = self._oracle.gc_log.with_collected(operation.key, rows.get(operation.key))
        if not contains_or_supersedes(row, operation.dot, operation.timestamp, operation.value):
            return f"holds {row} instead of {operation}"
        # For a multi-value register, the test above shows only that the version vector covers the write. The
        # value must also still be a sibling, or have been legitimately replaced.
        if row is not None and self._causality.is_lost(operation.key, operation.dot, operation.value, row):
            return f"holds {row}: neither {operation} nor what replaced it"
        return None


class CopiesAreReal(Checker):
    """Every replica that is reported to a client as having a write really has its effect on disk.

    A write that is reported to have reached ``majority`` or ``all`` has that many copies among the members
    that its node knew, including those that the operator has only stopped.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._replaced: set[str] = set()
        self._will_return: dict[tuple[ReplicaId, Generation], bool] = {}
        """For each process that departed, whether it was only stopped, and no clone of it was removed."""

    def on_disk_replaced(self, node: str) -> None:
        self._replaced.add(node)

    def on_departure(self, member: Member, *, will_return: bool) -> None:
        process = member.replica, member.generation
        self._will_return[process] = will_return and self._will_return.get(process, True)

    def on_quorum(self, goal: AckGoal, members: Sequence[MemberStatus], copies: WriteAckReport) -> None:
        if not isinstance(goal.count, Quorum):
            return
        expected = {status.member.replica for status in members if status.state != "left"}
        stopped = [
            status.member.name
            for status in members
            if status.state == "left"
            and self._will_return.get((status.member.replica, status.member.generation))
        ]
        count, member_count = copies.count, len(expected) + len(stopped)
        if count < (member_count if goal.count is Quorum.ALL else member_count // 2 + 1):
            raise self.fail(
                f"{copies.dot} is said to have reached {goal.count.value} with {count} copies, although there"
                f" are {member_count} members, of which {stopped} are stopped"
            )

    def on_copies(self, copies: WriteAckReport, holders: dict[ReplicaId, list[str]]) -> None:
        """Check one report. A clone shares the ID of its original for a while, so one holder suffices.

        A replica is skipped if its disk was replaced, because the confirmation may refer to the old disk.
        """
        for replica, nodes in holders.items():
            if not nodes or self._replaced.intersection(nodes):
                continue
            clocks = [self._oracle.disks[node].clock for node in nodes]
            if not any(clock.covers(copies.dot) for clock in clocks):
                raise self.fail(f"{replica:x} at {nodes} is said to have {copies.dot}, and does not")


@dataclass(slots=True)
class _Leave:
    required: NodeClock
    """The dots of all writes on the leaving node's disk when the leave began."""
    handed_off: NodeClock
    """The dots that have been durable on some node that was not leaving. This must include ``required``."""
    also_leaving: set[str]
    """The nodes that were leaving, or had left, at some time during this leave."""


class LeavingHandsOver(Checker):
    """If a graceful leave reports no unreplicated writes, the remaining nodes have all its data.

    The operator may then delete the node's directory, so this includes writes that it received from others.
    A write is handed off once it is durable on a node that has not begun to leave. That recipient is then
    responsible for it, even if an operator later destroys the recipient's disk.

    A leave is not checked if all other known members are leaving or have left, because no recipient remains.
    """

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
