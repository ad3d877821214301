"""Clients without a session, which write with ``copies=majority`` at one node and read with ``copies``.

Each *visit* usually begins with a write. Once that is acknowledged, the client at once sends one or more
overlapping reads to another node. Sometimes that node is already serving a read that began before the write.
Most visits take place during bursts, when faults begin. A read is a listing of all keys, a read of the
written key, or the preparation of a conditional write to it.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND, Action
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.replica.interface.identity import META_REPLICA
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.interface.status import ReadQuorumReport, WriteAckReport
from kvgossip.replica.quorums.row_polls import must_catch_up, rows_read_by
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.writes.operations import Condition, Increment, Touch, Write
from tests.simulation.clients.counter_clients import COUNTER_KEYS, FIELDS, MEMBERS, submit_recorded
from tests.simulation.faults.bursts import WORKLOAD_US, Burst
from tests.simulation.world.cluster import ROWS_MAX, Cluster
from tests.simulation.world.history import ClientWrite, Op, content_of
from tests.simulation.world.node import SimNode
from tests.simulation.world.quorum_reads import MajorityWrite, Members, QuorumRead, StoredState

MAJORITY = AckGoal(Quorum.MAJORITY)
BURST_VISITS = 24
BACKGROUND_VISITS = 12
WRITE_PROBABILITY = 0.8
NON_REGISTER_PROBABILITY = 0.3
DELETE_PROBABILITY = 0.35
EARLY_READ_PROBABILITY = 0.25
READ_COUNTS = (1, 1, 1, 2, 4)
READ_SPREAD_US = 4 * MS
WAIT_MS = 1_000


class QuorumRequests:
    """Sends requests with ``copies`` to nodes that are serving, and reports them to the checkers."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._acked: list[MajorityWrite] = []

    def write(self, node: SimNode, key: Key, value: Value | None, on_acked: Action) -> None:
        """Overwrite or delete a register. Calls ``on_acked`` if a majority acknowledges that."""
        requests, began_ms = self._cluster.requests, self._cluster.history.wall_ms()
        view = requests.read(node, key)
        observed = frozenset(() if view.context is None else map(content_of, view.values))

        def finish(operation: ClientWrite) -> None:
            if operation.was_acked:
                self._wait_for_majority(node, key, operation.dot, began_ms, on_acked)

        requests.write(node, key, value, view.context, finish, observed=observed)

    def change(self, node: SimNode, key: Key, op: Op, value: int, on_acked: Action) -> None:
        """Like ``write``, for a counter, a set member or a map field."""
        cluster, began_ms = self._cluster, self._cluster.history.wall_ms()

        def finish(outcome: Written | NoChange | Rejected) -> None:
            if isinstance(outcome, Written):
                wait = partial(self._wait_for_majority, node, key, outcome.dot, began_ms, on_acked)
                cluster.scheduler.after(0, wait)

        cluster.feed(node, partial(submit_recorded, cluster, node, key, op, value, on_changed=finish))

    def read(
        self,
        node: SimNode,
        goal: AckGoal = MAJORITY,
        on_read: Callable[[QuorumRead], None] | None = None,
        keys: tuple[Key, ...] = (),
    ) -> None:
        if is_serving(self._cluster, node):
            finish = self._begin_read(node, goal, keys, on_read)
            self._cluster.requests.catch_up_with(node, goal, WAIT_MS, finish, keys=keys)

    def prepare(
        self,
        node: SimNode,
        change: Write | Increment | Touch,
        on_read: Callable[[QuorumRead], None] | None = None,
    ) -> None:
        """Catch up as the service layer would before ``change``, which depends on the state of its key."""
        if not is_serving(self._cluster, node):
            return
        record = change.idempotency_key if isinstance(change, Increment) else None
        finish = self._begin_read(node, MAJORITY, (change.key, record) if record else (change.key,), on_read)
        if must_catch_up(change):
            keys = rows_read_by(change)
            self._cluster.requests.catch_up_with(node, MAJORITY, WAIT_MS, finish, keys=keys)
        else:
            finish(ReadQuorumReport(is_goal_reached=True))

    def _begin_read(
        self,
        node: SimNode,
        goal: AckGoal,
        keys: tuple[Key, ...],
        on_read: Callable[[QuorumRead], None] | None,
    ) -> Callable[[ReadQuorumReport], None]:
        """Record the state before a read, and return the callback that has its result judged."""
        cluster = self._cluster
        began_ms, before, members = cluster.history.wall_ms(), self._stored_states(), self._members(node)
        deadline_ms = node.now(cluster.scheduler.now_us).monotonic_ms + WAIT_MS
        acked = tuple(self._acked) if isinstance(goal.count, Quorum) and goal.zone is None else None

        def finish(report: ReadQuorumReport) -> None:
            cluster.log(node, f"read with copies ends: {report.is_goal_reached}")
            memberships = frozenset((members, self._members(node)))
            is_early = node.now(cluster.scheduler.now_us).monotonic_ms < deadline_ms
            read = QuorumRead(
                node.name, report, began_ms, before, self._stored_states(), memberships, acked, keys, is_early
            )
            for checker in cluster.checkers:
                checker.on_quorum_read(read)
            if on_read is not None:
                on_read(read)

        cluster.log(node, f"read with copies {goal.count} {goal.zone}")
        return finish

    def _wait_for_majority(self, node: SimNode, key: Key, dot: Dot, began_ms: int, on_acked: Action) -> None:
        if not is_serving(self._cluster, node):
            return
        members = self._members(node)

        def finish(report: WriteAckReport) -> None:
            if report.is_goal_reached:
                ackers = frozenset(member.replica for member in report.members if member.has_write)
                memberships = frozenset((members, self._members(node)))
                self._acked.append(MajorityWrite(key, dot, began_ms, ackers, memberships))
                self._cluster.log(node, f"a majority has {dot}")
                self._cluster.scheduler.after(0, on_acked)

        self._cluster.requests.find_copies(node, dot, MAJORITY, WAIT_MS, finish)

    def _members(self, node: SimNode) -> Members:
        """Return who should count, from the member list, since the counts in reports are under test."""
        statuses = node.running.members(node.now(self._cluster.scheduler.now_us))
        return frozenset(s.member.replica for s in statuses if s.state != "left" or s.is_stopped)

    def _stored_states(self) -> dict[str, StoredState]:
        return {node.name: stored_state(node) for node in self._cluster.nodes}


class QuorumClients:
    def __init__(self, cluster: Cluster, rng: Random, keys: Sequence[Key], bursts: Sequence[Burst]) -> None:
        self._cluster = cluster
        self._requests = QuorumRequests(cluster)
        self._rng = rng
        self._keys = keys
        self._bursts = bursts
        self._write_count = 0

    def start(self) -> None:
        rng = self._rng
        periods = [
            *rng.choices(self._bursts, k=BURST_VISITS),
            *[Burst(SECOND, WORKLOAD_US)] * BACKGROUND_VISITS,
        ]
        for period in periods:
            self._cluster.scheduler.at(rng.randrange(period.start_us, period.end_us), self._visit)

    def _visit(self) -> None:
        rng = self._rng
        nodes = [node for node in self._cluster.nodes if is_serving(self._cluster, node)]
        if len(nodes) < 2:
            return
        writer, reader = rng.sample(nodes, 2)
        if rng.random() < EARLY_READ_PROBABILITY:
            self._requests.read(reader)
        if rng.random() < WRITE_PROBABILITY:
            self._write(writer, partial(self._read, reader))
        else:
            self._read(reader, rng.choice(self._keys))

    def _write(self, node: SimNode, on_acked: Callable[[Key], None]) -> None:
        rng = self._rng
        is_delete = rng.random() < DELETE_PROBABILITY
        if rng.random() >= NON_REGISTER_PROBABILITY:
            self._write_count += 1
            value = None if is_delete else Value(b"%d with copies" % self._write_count)
            key = rng.choice(self._keys)
            self._requests.write(node, key, value, partial(on_acked, key))
            return
        key = rng.choice((*COUNTER_KEYS, *MEMBERS, *FIELDS))
        op, number = (Op.PUT, 0) if key in MEMBERS else (Op.INCREMENT, rng.randint(1, 10**6))
        self._requests.change(node, key, Op.DELETE if is_delete else op, number, partial(on_acked, key))

    def _read(self, node: SimNode, key: Key) -> None:
        rng = self._rng
        zone = rng.choice(self._cluster.nodes).zone or None
        goals = (*[MAJORITY] * 7, AckGoal(2), AckGoal(Quorum.ALL), AckGoal(Quorum.MAJORITY, zone))
        for number in range(rng.choice(READ_COUNTS)):
            delay_us = rng.randrange(READ_SPREAD_US) if number else 0
            self._cluster.scheduler.after(delay_us, partial(self._requests.read, node, rng.choice(goals)))
        if key[0] in (Kind.KV, Kind.MV):
            self._cluster.scheduler.after(
                0, partial(self._requests.read, node, rng.choice(goals), keys=(key,))
            )
            create = Write(key, Value(b""), condition=Condition(if_none_match=("*",)))
            self._cluster.scheduler.after(0, partial(self._requests.prepare, node, create))


def is_serving(cluster: Cluster, node: SimNode) -> bool:
    return node in cluster.responsive_nodes() and node.name not in cluster.oracle.foreign.nodes


def stored_state(node: SimNode) -> StoredState:
    store = node.disk.store
    rows = {row.key: row.data for row in store.scan(Key(b""), None, rows_max=ROWS_MAX, bytes_max=1 << 30)}
    stored_id = store.get_meta(META_REPLICA)
    replica = None if stored_id is None else ReplicaId(int.from_bytes(stored_id, "big"))
    if node.replica is None:
        return StoredState(
            replica, rows, NodeClock() if node.disk.has_lost_rows else node.stored_node_clock(), False
        )
    is_vouched = node.replica.group_commit.is_clock_complete
    return StoredState(
        node.replica.status().replica, rows, node.replica.group_commit.committed_clock, is_vouched
    )
