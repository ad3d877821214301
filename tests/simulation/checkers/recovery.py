"""After starts, stops, removals and partitions, a cluster returns to normal without an operator.

Some nodes may stay away for good, and others stay apart by design, because they have removed each other or
have settled in different clusters. These checkers therefore judge each ``Group`` of nodes by itself.
"""

from collections.abc import Sequence
from itertools import permutations

from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, MemberClaim, MemberState
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import History
from tests.simulation.world.members import Condition, Forgetting, Group, IdlePeriod, Process, Row, describe
from tests.simulation.world.oracle.disk_oracle import DiskOracle

IDLE_BYTES_PER_S_MAX = 500
"""For each node. Probes and anti-entropy rounds without a difference take less than half of this."""
WITNESS_MS = 15_000
"""How long a node may take to hear from a majority that it can reach."""
BUSY_MESSAGES = ("Hello", "MemberSyn", "MemberNews")
"""Nodes send these only while they disagree about a connection or a member."""


class MembersReunite(Checker):
    """Two running nodes are in contact if one has a reason to contact the other's address.

    The reason is a member that counts, even a stopped one, or a seed that may still lead into its cluster.
    """

    def on_recovered(self, groups: Sequence[Group]) -> None:
        for group, other_group in permutations(groups, 2):
            for condition in group.conditions:
                for other in other_group.processes:
                    if _must_contact(condition, other):
                        tables = f"{condition.process.describe_table()}; {other.describe_table()}"
                        raise self.fail(f"{condition.process.node} stays apart from {other.node}: {tables}")


class MemberTablesAgree(Checker):
    """Nodes in contact count the same members in the same states, and exactly each other as alive."""

    def on_recovered(self, groups: Sequence[Group]) -> None:
        for group in groups:
            first, present = group.processes[0], {process.member.replica for process in group.processes}
            for process in group.processes:
                if _states(process) != _states(first):
                    raise self.fail(f"{first.describe_table()}, but {process.describe_table()}")
                for replica, row in process.counted.items():
                    is_alive = row.is_live and row.claim.state is MemberState.ALIVE
                    if not is_alive if replica in present else row.claim.is_present:
                        raise self.fail(
                            f"the state of {row.member.name} is wrong: {process.describe_table()}"
                        )


class DepartedMembersAreForgotten(Checker):
    """A member stops counting once it is replaced or, given a majority, is ephemeral or overdue.

    The checker times each absence itself, so it notices if a node restarts its timer. For a member that is
    down, the time starts only once the observer has had a majority for ``WITNESS_MS``.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._absences: dict[tuple[ReplicaId, ReplicaId], tuple[MemberClaim, int]] = {}
        """For each observer and member, the latest claim, and the true time at which it was first seen."""
        self._unwitnessed_ms: dict[tuple[ReplicaId, ReplicaId], tuple[int, int]] = {}
        """While that time has not started: the observer's generation, and since when it has a majority."""

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        wall_ms = self._history.wall_ms()
        for process in processes:
            for replica, row in process.counted.items():
                pair = (process.member.replica, replica)
                if pair not in self._absences or self._absences[pair][0] != row.claim:
                    self._absences[pair] = (row.claim, wall_ms)
                    self._unwitnessed_ms.pop(pair, None)
                    if row.claim.state is MemberState.DOWN:
                        self._unwitnessed_ms[pair] = (process.member.generation, now_ms)
                if pair in self._unwitnessed_ms:
                    self._absences[pair] = (row.claim, wall_ms)
                    self._await_witnesses(process, pair, now_ms)

    def _await_witnesses(self, observer: Process, pair: tuple[ReplicaId, ReplicaId], now_ms: int) -> None:
        generation, since_ms = self._unwitnessed_ms[pair]
        has_majority = observer.reaches_majority and observer.sees_majority
        if generation != observer.member.generation or not has_majority:
            self._unwitnessed_ms[pair] = (observer.member.generation, now_ms)
        elif now_ms >= since_ms + WITNESS_MS:
            del self._unwitnessed_ms[pair]

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        """If the member comes back from an outdated table, its absence begins anew."""
        self._absences.pop((forgetting.process.member.replica, forgetting.member.replica), None)

    def on_recovered(self, groups: Sequence[Group]) -> None:
        for group in groups:
            names = {(process.member.name, process.member.peer) for process in group.processes}
            table = group.processes[0].describe_table()
            for row in group.absent:
                if (row.member.name, row.member.peer) in names:
                    raise self.fail(f"{describe(row.member)} was replaced, but {table}")
                if group.has_majority and any(self._is_overdue(row, each) for each in group.processes):
                    raise self.fail(f"{describe(row.member)} is overdue, but {table}")

    def _is_overdue(self, row: Row, observer: Process) -> bool:
        claim, since_ms = self._absences.get((observer.member.replica, row.member.replica), (None, 0))
        is_late = claim == row.claim and self._history.wall_ms() > since_ms + observer.tuning.forget_after_ms
        return is_late or EPHEMERAL_TAG in row.member.tags


class SpaceComesBack(Checker):
    """Tombstones and expired values are collected, unless the nodes must wait for a member or for data."""

    def on_recovered(self, groups: Sequence[Group]) -> None:
        for group in groups:
            for condition in () if group.awaits_member or group.awaits_data else group.conditions:
                if condition.garbage:
                    raise self.fail(f"{condition.garbage} remain, and {condition.process.describe_table()}")


class NodesAreHealthy(Checker):
    """A majority reports no health problem, and serves majority reads. A check passes if no member is down.

    A node may report a refused merge only if a seed, or a member that is down, ties it to another cluster.
    It may report a wrong clock only if it has one.
    """

    def on_recovered(self, groups: Sequence[Group]) -> None:
        processes = [process for group in groups for process in group.processes]
        for group in groups:
            for condition in group.conditions if group.must_serve else ():
                problems = set(condition.problems)
                if any(_is_split(condition.process, other) for other in processes):
                    problems.discard(HealthProblem.MERGE_REFUSED)
                # A correction lasts down to half of the limit, and its estimate can be a clock's tick off.
                if condition.clock_error_ms > condition.process.tuning.clock_drift_ms_max // 4:
                    problems.discard(HealthProblem.CLOCK_WRONG)
                if problems:
                    table = condition.process.describe_table()
                    raise self.fail(
                        f"{condition.process.node} reports {', '.join(sorted(problems))}: {table}"
                    )

    def on_request_failed(self, group: Group, node: str, request: str) -> None:
        raise self.fail(f"{request} fails at {node}: {group.processes[0].describe_table()}")


class IdleClustersAreQuiet(Checker):
    """Idle nodes send only a trickle, and neither repeat their handshakes nor compare their member tables."""

    def on_idle(self, period: IdlePeriod) -> None:
        is_light = period.byte_count <= IDLE_BYTES_PER_S_MAX * period.node_seconds
        if not is_light or any(period.messages[name] for name in BUSY_MESSAGES):
            raise self.fail(f"idle nodes keep sending {period.byte_count} bytes in {dict(period.messages)}")


def _states(process: Process) -> dict[ReplicaId, MemberState]:
    return {replica: row.claim.state for replica, row in process.counted.items()}


def _must_contact(condition: Condition, other: Process) -> bool:
    process, address = condition.process, other.member.peer
    is_same_cluster = process.cluster_id == other.cluster_id
    if address in process.seeds and (is_same_cluster or not condition.is_settled):
        return True
    members = [replica for replica, row in process.counted.items() if row.member.peer == address]
    return other.member.replica in members or (is_same_cluster and bool(members))


def _is_split(process: Process, other: Process) -> bool:
    """True if ``other`` is in another cluster, but a seed or an expected member ties it to ``process``."""
    if process.cluster_id == other.cluster_id:
        return False
    address = process.member.peer
    is_expected = any(
        row.member.peer == address and not row.claim.is_stopped for row in other.counted.values()
    )
    return is_expected or address in other.seeds or other.member.peer in process.seeds
