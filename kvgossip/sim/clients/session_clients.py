"""Clients with a session: each goes from node to node of its cluster, with the token of its last answer.

A node that has not seen all that the session names is left, as a client does that is answered 503. Some
clients then have the node compare its data first. A client that is refused again and again begins a new
session: what it has seen may be lost. Now and then a client asks who has its last write.

Who reads and writes much soon knows of something that a node lacks which is cut off, and is not served there
any more. So there are also *readers*, who look at one key from time to time. All that they know may be that
its value is gone.

A session is valid in one cluster only, and nodes whose disks were wiped may found another one. Their frontier
can have a later number than the session's without including it. A client that such a node accepts begins a
new session.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import FIRST, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from kvgossip.node.interface.status import Copies
from kvgossip.node.read_path.view import View
from kvgossip.node.replica import Replica
from kvgossip.node.replication.write_acks import Goal, Part
from kvgossip.sim.world.checker import Visit
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.history import Operation, Outcome
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.registers import Register, as_register
from kvgossip.sim.world.scheduler import MS

PAUSE_MS = 1_500
READER_PAUSE_MS = 12_000
WRITES = 0.2
REFRESHES = 0.3
ASKS = 0.5
GOALS = (None, Goal(2), Goal(Part.MAJORITY), Goal(Part.ALL))
WAIT_MS = 2_000
REFUSALS_MAX = 20
"""So often in a row a client is refused before it begins a new session."""


@dataclass(slots=True, eq=False)
class _Visitor:
    name: str
    rng: Random
    only: Key | None = None
    """The key of a reader; None for a client that reads and writes all."""
    token: str = ""
    frontier: GcHorizon = FIRST
    """The latest one in effect at a node that has served this session."""
    read: dict[Key, Register | None] = field(default_factory=dict)
    wrote: dict[Key, Operation] = field(default_factory=dict)
    write_count: int = 0
    refusal_count: int = 0
    """How often it was refused since it was last served."""
    session_count: int = 1

    def begin_anew(self) -> None:
        """Forget what it has seen: from now on it is another client."""
        self.session_count += 1
        self.token, self.refusal_count = "", 0
        self.frontier = FIRST
        self.read.clear()
        self.wrote.clear()


class SessionClients:
    """``count`` visitors of a run, and ``reader_count`` readers. They come until ``stop``."""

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
        self._visitors = [_Visitor(f"visitor {i}", make_rng(f"visitor {i}")) for i in range(count)]
        for i in range(reader_count):
            rng = make_rng(f"reader {i}")
            self._visitors.append(_Visitor(f"reader {i}", rng, rng.choice(keys)))
        self._has_stopped = False

    def start(self) -> None:
        for visitor in self._visitors:
            self._pause(visitor)

    def stop(self) -> None:
        self._has_stopped = True

    def _pause(self, visitor: _Visitor) -> None:
        if not self._has_stopped:
            is_patient = visitor.only is not None and not visitor.refusal_count
            pause_ms = READER_PAUSE_MS if is_patient else PAUSE_MS
            pause_us = int(visitor.rng.expovariate(1 / pause_ms) * MS)
            self._cluster.scheduler.after(pause_us, partial(self._visit, visitor))

    def _visit(self, visitor: _Visitor) -> None:
        if self._has_stopped:
            return
        rng = visitor.rng
        nodes = [node for node in self._cluster.up_nodes() if node.is_started and not node.is_frozen]
        nodes = [node for node in nodes if node.name not in self._cluster.ledger.strangers]
        if not nodes:
            self._pause(visitor)
            return
        node, key = rng.choice(nodes), visitor.only or rng.choice(self._keys)
        session = decode_session(self._secret, visitor.token) if visitor.token else Session()
        if not session.is_held(node.running.clock, node.running.frontier):
            if rng.random() < REFRESHES:
                self._cluster.feed(node, lambda replica, now: replica.refresh(now))
            visitor.refusal_count += 1
            if visitor.refusal_count > REFUSALS_MAX:
                visitor.begin_anew()
            self._pause(visitor)
            return
        visitor.refusal_count = 0
        if self._is_foreign(visitor.frontier, node.running):
            visitor.begin_anew()
            session = Session()
        try:
            view = self._read(visitor, session, node, key)
        except CorruptRowError:  # the client is answered 500
            self._pause(visitor)
            return
        if visitor.only is None and rng.random() < WRITES:
            self._write(visitor, node, key, view)
        else:
            self._pause(visitor)

    def _is_foreign(self, frontier: GcHorizon, replica: Replica) -> bool:
        """True if ``replica`` lacks writes of ``frontier``, and has a later one of another cluster."""
        if replica.frontier.name <= frontier.name or replica.clock.includes(frontier.seen):
            return False
        return self._cluster.agreed_in[replica.frontier.name] != self._cluster.agreed_in[frontier.name]

    def _read(self, visitor: _Visitor, session: Session, node: SimNode, key: Key) -> View:
        view = self._cluster.requests.read(node, key)
        entry = None if view.entry is None else as_register(view.entry)
        before, wrote = visitor.read.get(key), visitor.wrote.get(key)
        client = f"{visitor.name}, session {visitor.session_count},"
        visit = Visit(client, key, entry, before, wrote, node.running.frontier)
        for checker in self._cluster.checkers:
            checker.on_visited(visit)
        visitor.read[key] = entry
        self._go_on(visitor, session, view.dots(), node)
        return view

    def _write(self, visitor: _Visitor, node: SimNode, key: Key, view: View) -> None:
        """Replace what was just read."""
        visitor.write_count += 1
        value = Value(b"%d of %s" % (visitor.write_count, visitor.name.encode()))
        context = view.context
        shown = frozenset(() if context is None else (value[:2] for value in view.values))
        answer = partial(self._end_write, visitor, node)
        self._cluster.requests.write(node, key, value, context, answer, shown=shown)

    def _end_write(self, visitor: _Visitor, node: SimNode, operation: Operation) -> None:
        if operation.outcome is Outcome.ACKED and node.replica is not None:
            visitor.wrote[operation.key] = operation
            session = decode_session(self._secret, visitor.token)
            self._go_on(visitor, session, [operation.dot], node)
            if visitor.rng.random() < ASKS:
                goal = visitor.rng.choice(GOALS)
                self._cluster.requests.find_copies(node, operation.dot, goal, WAIT_MS, self._take_copies)
        self._pause(visitor)

    def _go_on(self, visitor: _Visitor, session: Session, dots: Sequence[Dot], node: SimNode) -> None:
        """``node`` has shown ``dots``."""
        replica = node.replica
        assert replica is not None
        if replica.frontier.name > visitor.frontier.name:
            visitor.frontier = replica.frontier
        after = replica.go_on(session, dots)
        if after is not session or not visitor.token:
            visitor.token = encode_session(self._secret, after, replica.frontier)

    def _take_copies(self, copies: Copies) -> None:
        """Whose directory was copied is left out: the other one may have answered under the same id."""
        holders: dict[ReplicaId, list[str]] = {copy.replica: [] for copy in copies.members if copy.has_it}
        for node in self._cluster.up_nodes():
            is_copied = node.name in self._cluster.copied
            if node.replica is not None and not is_copied and node.replica.status().replica in holders:
                holders[node.replica.status().replica].append(node.name)
        for checker in self._cluster.checkers:
            checker.on_copies(copies, holders)
