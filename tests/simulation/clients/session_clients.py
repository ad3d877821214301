"""Clients that move between nodes and carry the session token from their last response.

If a node has not seen all writes of the session, the client moves on, as it would after a 503. Sometimes it
first triggers anti-entropy on that node. After many rejections in a row it starts a new session, because the
writes that it saw may be lost. Clients also occasionally query which replicas have their last write.

A busy client soon depends on a write that a partitioned node lacks, and is then always rejected there. There
are therefore also *readers*, which occasionally read a single key. A reader's session may depend on nothing
but the delete of that key, which tests that a node that missed the delete does not serve the old value.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.causality.dot import Dot
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.session_token import Session, decode_session
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.reads.view import View
from kvgossip.replica.replica import Replica
from tests.simulation.world.checker import SessionRead
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.history import ClientWrite, WriteOutcome, content_of
from tests.simulation.world.node import SimNode
from tests.simulation.world.registers import Register, as_register

PAUSE_MS = 1_500
READER_PAUSE_MS = 12_000
WRITE_PROBABILITY = 0.2
REFRESH_PROBABILITY = 0.3
ACK_QUERY_PROBABILITY = 0.5
GOALS = (None, AckGoal(2), AckGoal(Quorum.MAJORITY), AckGoal(Quorum.ALL))
"""How many replicas a query for the copies of a write waits for. None sets no goal."""
WAIT_MS = 2_000
REJECTIONS_MAX = 20


@dataclass(slots=True, eq=False)
class _SessionClient:
    name: str
    rng: Random
    only_key: Key | None = None
    """The single key of a reader, or None for a client that reads and writes all keys."""
    token: str = ""
    gc_horizon: GcHorizon = INITIAL_HORIZON
    """The latest GC horizon of any node that has served this session."""
    last_reads: dict[Key, Register | None] = field(default_factory=dict)
    last_writes: dict[Key, ClientWrite] = field(default_factory=dict)
    write_count: int = 0
    rejection_count: int = 0
    session_count: int = 1

    def reset_session(self) -> None:
        """Start a new session, which the checkers treat as a different client."""
        self.session_count += 1
        self.token, self.rejection_count = "", 0
        self.gc_horizon = INITIAL_HORIZON
        self.last_reads.clear()
        self.last_writes.clear()


class SessionClients:
    def __init__(
        self,
        cluster: Cluster,
        secret: ClusterSecret,
        make_rng: Callable[[str], Random],
        *,
        keys: Sequence[Key],
        count: int,
        reader_count: int,
    ) -> None:
        self._cluster = cluster
        self._secret = secret
        self._keys = keys
        self._clients = [_SessionClient(f"visitor {i}", make_rng(f"visitor {i}")) for i in range(count)]
        for i in range(reader_count):
            rng = make_rng(f"reader {i}")
            self._clients.append(_SessionClient(f"reader {i}", rng, rng.choice(keys)))
        self._has_stopped = False

    def start(self) -> None:
        for client in self._clients:
            self._schedule_next(client)

    def stop(self) -> None:
        self._has_stopped = True

    def _schedule_next(self, client: _SessionClient) -> None:
        if not self._has_stopped:
            is_idle_reader = client.only_key is not None and not client.rejection_count
            pause_ms = READER_PAUSE_MS if is_idle_reader else PAUSE_MS
            pause_us = int(client.rng.expovariate(1 / pause_ms) * MS)
            self._cluster.scheduler.after(pause_us, partial(self._act, client))

    def _act(self, client: _SessionClient) -> None:
        if self._has_stopped:
            return
        rng = client.rng
        nodes = self._cluster.responsive_nodes()
        nodes = [node for node in nodes if node.name not in self._cluster.oracle.foreign.nodes]
        if not nodes:
            self._schedule_next(client)
            return
        node, key = rng.choice(nodes), client.only_key or rng.choice(self._keys)
        session = decode_session(self._secret, client.token) if client.token else Session()
        if not node.running.can_serve_session(session):
            self._handle_rejection(client, node)
            self._schedule_next(client)
            return
        client.rejection_count = 0
        if self._is_in_other_cluster(client.gc_horizon, node.running):
            client.reset_session()
            session = Session()
        try:
            view = self._read(client, session, node, key)
        except CorruptRowError:  # a real client would get a 500
            self._schedule_next(client)
            return
        if client.only_key is None and rng.random() < WRITE_PROBABILITY:
            self._write(client, node, key, view)
        else:
            self._schedule_next(client)

    def _handle_rejection(self, client: _SessionClient, node: SimNode) -> None:
        if client.rng.random() < REFRESH_PROBABILITY:
            self._cluster.feed(node, lambda replica, now: replica.request_anti_entropy(now))
        client.rejection_count += 1
        if client.rejection_count > REJECTIONS_MAX:
            client.reset_session()

    def _is_in_other_cluster(self, gc_horizon: GcHorizon, replica: Replica) -> bool:
        """Return True if ``replica`` lacks writes of ``gc_horizon`` and is in another cluster.

        Horizon numbers are comparable only within one cluster, and wiped nodes may form another. Such a node
        can accept a session because its own horizon has a higher number, although it lacks the session's
        writes. No guarantee applies across clusters, so the client must then start a new session.
        """
        horizon, clock = replica.horizon_state.effective, replica.group_commit.committed_clock
        if horizon.id <= gc_horizon.id or clock.includes(gc_horizon.seen):
            return False
        return (
            self._cluster.cluster_id_by_horizon[replica.horizon_state.effective.id]
            != self._cluster.cluster_id_by_horizon[gc_horizon.id]
        )

    def _read(self, client: _SessionClient, session: Session, node: SimNode, key: Key) -> View:
        view = self._cluster.requests.read(node, key)
        entry = None if view.entry is None else as_register(view.entry)
        before, last_write = client.last_reads.get(key), client.last_writes.get(key)
        label = f"{client.name}, session {client.session_count},"
        session_read = SessionRead(
            label, key, entry, before, last_write, node.running.horizon_state.effective
        )
        for checker in self._cluster.checkers:
            checker.on_session_read(session_read)
        client.last_reads[key] = entry
        self._advance_session(client, session, view.dots(), node)
        return view

    def _write(self, client: _SessionClient, node: SimNode, key: Key, view: View) -> None:
        """Overwrite the value that was just read."""
        client.write_count += 1
        value = Value(b"%d of %s" % (client.write_count, client.name.encode()))
        context = view.context
        siblings = () if context is None else view.values
        observed = frozenset(content_of(sibling) for sibling in siblings)
        on_response = partial(self._finish_write, client, node)
        self._cluster.requests.write(node, key, value, context, on_response, observed=observed)

    def _finish_write(self, client: _SessionClient, node: SimNode, operation: ClientWrite) -> None:
        if operation.outcome is WriteOutcome.ACKED and node.replica is not None:
            client.last_writes[operation.key] = operation
            session = decode_session(self._secret, client.token)
            self._advance_session(client, session, [operation.dot], node)
            if client.rng.random() < ACK_QUERY_PROBABILITY:
                goal = client.rng.choice(GOALS)
                self._cluster.requests.find_copies(
                    node, operation.dot, goal, WAIT_MS, partial(check_copies, self._cluster)
                )
        self._schedule_next(client)

    def _advance_session(
        self, client: _SessionClient, session: Session, dots: Sequence[Dot], node: SimNode
    ) -> None:
        replica = node.replica
        assert replica is not None
        if replica.horizon_state.effective.id > client.gc_horizon.id:
            client.gc_horizon = replica.horizon_state.effective

        advanced = replica.advance_session(session, dots)
        if advanced is not session or not client.token:
            client.token = replica.session_token(advanced, self._secret)


def check_copies(cluster: Cluster, copies: WriteAckReport) -> None:
    """Tell the checkers which nodes are reported to have a write.

    Skip nodes whose data directory was copied. Two nodes may then share a replica ID, and the report does
    not say which of them responded.
    """
    holders: dict[ReplicaId, list[str]] = {copy.replica: [] for copy in copies.members if copy.has_write}
    for node in cluster.up_nodes():
        is_copied = node.name in cluster.copied
        if node.replica is not None and not is_copied and node.replica.status().replica in holders:
            holders[node.replica.status().replica].append(node.name)
    for checker in cluster.checkers:
        checker.on_copies(copies, holders)
