"""The guarantee for reads with ``copies``. ``row_comparison.py`` defines *reflects*.

A majority write that depends on the state of its key is judged as a read of that state. Neither may give up
early on a goal that the members could reach.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.ids import ReplicaId
from tests.simulation.checkers.row_comparison import RowChecker, stored_entry
from tests.simulation.world.history import History, is_non_register
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import DiskWrite
from tests.simulation.world.quorum_reads import MajorityWrite, Members, QuorumRead


@dataclass(slots=True)
class QuorumReadCounts:
    reads: int = 0
    successes: int = 0
    members_judged: int = 0
    """For each successful read, the peers whose state it was compared with."""
    members_exempt: int = 0
    majority_reads: int = 0
    """The successful ones."""
    majority_reads_exempt: int = 0
    """Those for which at least one write was exempt."""
    writes_judged: int = 0
    """For each successful majority read, the earlier majority writes that it had to reflect."""
    writes_exempt: int = 0


class ReadsReflectCopies(RowChecker):
    """A read reflects what its members had stored, and a majority read reflects all majority writes."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self.counts = QuorumReadCounts()
        self._nodes_of: dict[ReplicaId | None, set[str]] = {}
        """The nodes that have used each replica ID. There are several if a directory was cloned."""

    def on_quorum_read(self, read: QuorumRead) -> None:
        for name, state in (*read.before.items(), *read.after.items()):
            self._nodes_of.setdefault(state.replica, set()).add(name)
        self.counts.reads += 1
        if not read.report.is_goal_reached:
            if read.is_early and 0 < read.report.required_count <= read.report.member_count:
                raise self.fail(f"{read.node} stops catching up before its time limit: {read.report}")
            return
        self.counts.successes += 1
        if len(read.report.synced) < read.report.required_count:
            raise self.fail(f"a read at {read.node} succeeds with too few members: {read.report}")
        for replica in read.report.synced:
            if replica != read.after[read.node].replica:
                self._check_member(read, replica)
        if read.acked is not None:
            self._check_majority(
                read, (write for write in read.acked if not read.keys or write.key in read.keys)
            )

    # -- the members that the read counted

    def _check_member(self, read: QuorumRead, replica: ReplicaId) -> None:
        """A clone shares the ID of its original for a while, so either may have been the one to respond."""
        names = sorted(self._nodes_of.get(replica, ()))
        if (
            not names
            or any(name not in read.before for name in names)
            or self._is_replaced(names, read.began_ms)
        ):
            self.counts.members_exempt += 1
            return
        self.counts.members_judged += 1
        result, keys = read.after[read.node], read.keys or self._judged_keys()
        names = [
            name for name in names if replica in (read.before[name].replica, read.after[name].replica)
        ] or names
        flaws = [self._find_flaw(result, read.before[name], keys) for name in names]
        if all(flaws):
            raise self.fail(f"a read at {read.node} counts {names[0]}, but {flaws[0]}")

    # -- the writes that a majority acknowledged

    def _check_majority(self, read: QuorumRead, acked: Iterable[MajorityWrite]) -> None:
        exempt_count = self.counts.writes_exempt
        for write in acked:
            if not self._must_overlap(read, write):
                self.counts.writes_exempt += 1
                continue
            self.counts.writes_judged += 1
            if not self._reflects_write(read, write):
                shown = stored_entry(read.after[read.node], write.key)
                raise self.fail(
                    f"a majority had acknowledged {write.dot} of {write.key!r}, but a majority read at"
                    f" {read.node} shows {shown}"
                )
        self.counts.majority_reads += 1
        self.counts.majority_reads_exempt += self.counts.writes_exempt > exempt_count

    def _must_overlap(self, read: QuorumRead, write: MajorityWrite) -> bool:
        """Return False only if a change of members or disks may have kept the two majorities apart."""
        common = write.ackers.intersection(read.report.synced)
        if any(self._is_intact(replica, write.began_ms) for replica in common):
            return True
        if not common and len(write.memberships | read.memberships) == 1:
            return True
        # The write may have spread far enough since the change.
        holders = {
            state.replica
            for state in read.before.values()
            if state.clock.covers(write.dot) and self._is_intact(state.replica, read.began_ms)
        }
        return all(_is_minority(members - holders, members) for members in read.memberships)

    def _reflects_write(self, read: QuorumRead, write: MajorityWrite) -> bool:
        result = read.after[read.node]
        shown = stored_entry(result, write.key)
        if is_non_register(write.key):
            # A row does not name every increment or delete, so a node with the write stands in for it.
            holders = (state for state in read.before.values() if state.clock.covers(write.dot))
            return result.clock.covers(write.dot) or any(
                self._find_flaw(result, holder, [write.key]) is None for holder in holders
            )
        assert not isinstance(shown, CounterEntry)
        operation = self._history.of_dot(write.dot)[0]
        return not self._lacks_write(
            shown, DiskWrite(write.dot, write.key, operation.timestamp, operation.value, None)
        )

    def _is_intact(self, replica: ReplicaId | None, since_ms: int) -> bool:
        names = self._nodes_of.get(replica, set())
        return len(names) == 1 and not self._is_replaced(names, since_ms)


def _is_minority(part: Members, members: Members) -> bool:
    return len(part) <= len(members) // 2
