"""Clients that increment counters and modify sets and maps on random nodes.

Most operations go to keys without a TTL, whose exact final values ``checkers/counter_semantics.py``
verifies. The rest go to separate keys that expire during the run, which ``expiry/checker.py`` verifies.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_collection_key, make_element_key
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Change, Increment, Touch, Write
from tests.simulation.expiry.checker import TtlsHold
from tests.simulation.expiry.operations import draw_change, owner_of, recording
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.history import COUNTER_PREFIX, CounterOperation, Op
from tests.simulation.world.node import SimNode
from tests.simulation.world.requests import OnChanged

ENABLED_PROBABILITY = 0.4
"""The fraction of runs in which these clients are active, besides those that require them."""
CLIENT_COUNT = 4
PAUSE_MS = 900
EXPIRING_PROBABILITY = 0.3

COUNTER_KEYS = tuple(Key(COUNTER_PREFIX + b"%d" % i) for i in range(3))
SET, MAP = make_collection_key(Kind.SET, b"set"), make_collection_key(Kind.MAP, b"map")
MEMBERS = tuple(make_element_key(SET, b"%d" % i) for i in range(3))
FIELDS = tuple(make_element_key(MAP, b"%d" % i) for i in range(2))


class CounterClients:
    def __init__(
        self, cluster: Cluster, make_rng: Callable[[str], Random], *, is_required: bool = False
    ) -> None:
        self._cluster = cluster
        # The names seed independent random streams. Changing them would change the run of every seed.
        self._rngs = [make_rng(f"accountant {i}") for i in range(CLIENT_COUNT)]
        self._has_stopped = not is_required and make_rng("accountants").random() >= ENABLED_PROBABILITY
        (self._ttl_checker,) = (checker for checker in cluster.checkers if isinstance(checker, TtlsHold))

    def start(self) -> None:
        for rng in self._rngs:
            self._schedule_next(rng)

    def stop(self) -> None:
        self._has_stopped = True

    def _schedule_next(self, rng: Random) -> None:
        if not self._has_stopped:
            self._cluster.scheduler.after(int(rng.expovariate(1 / PAUSE_MS) * MS), partial(self._act, rng))

    def _act(self, rng: Random) -> None:
        nodes = self._cluster.responsive_nodes()
        if nodes and not self._has_stopped:
            node = rng.choice(nodes)
            if rng.random() < EXPIRING_PROBABILITY:
                self._cluster.feed(node, partial(self._submit_expiring, node, rng))
            else:
                self._cluster.feed(node, partial(self._submit_permanent, node, rng))
        self._schedule_next(rng)

    def _submit_permanent(self, node: SimNode, rng: Random, replica: Replica, now: Now) -> None:
        key = rng.choice((*COUNTER_KEYS, *MEMBERS, *FIELDS))
        if key in MEMBERS:
            op = rng.choice((Op.PUT, Op.PUT, Op.DELETE))
            value = 0  # a set member has no value
        else:
            op = rng.choice((Op.INCREMENT,) * 4 + (Op.PUT, Op.DELETE))
            value = rng.randint(1, 10**6)
        submit_recorded(self._cluster, node, key, op, value, replica, now)

    def _submit_expiring(self, node: SimNode, rng: Random, replica: Replica, now: Now) -> None:
        wall_ms = replica.wall_clock.wall_ms(now)
        change = draw_change(rng, wall_ms)
        owner = owner_of(change.key)
        self._ttl_checker.before_operation(node.name, owner, wall_ms)
        with recording(self._ttl_checker.operations[owner], change, replica, wall_ms) as operation:
            self._cluster.requests.begin_change(node, change, operation.record_outcome, replica, now)


def submit_recorded(
    cluster: Cluster,
    node: SimNode,
    key: Key,
    op: Op,
    value: int,
    replica: Replica,
    now: Now,
    on_changed: OnChanged | None = None,
) -> None:
    """Submit an operation, and record it in the history with its dot and the current node clock.

    Both come from the replica's private state just before the write, because the node may crash before it
    responds. The clock tells the checker which other operations this one had observed.
    """
    group_commit = replica.group_commit
    operation = CounterOperation(key, op, value, group_commit.writer.next_dot(), group_commit.clock)
    cluster.history.counter_operations.append(operation)
    change = _to_change(key, op, value)
    cluster.requests.begin_change(node, change, partial(_record_outcome, operation, on_changed), replica, now)


def _to_change(key: Key, op: Op, value: int) -> Change:
    match op:
        case Op.INCREMENT:
            return Increment(key, value)
        case Op.TOUCH:
            return Touch(key, value)
        case Op.DELETE:
            return Write(key, None)
        case Op.PUT:
            body = b"" if kind_of(key) is Kind.SET else b"%d" % value
            return Write(key, Value(body))


def _record_outcome(
    operation: CounterOperation, on_changed: OnChanged | None, outcome: Written | NoChange | Rejected
) -> None:
    operation.was_noop = isinstance(outcome, NoChange)
    if isinstance(outcome, Rejected):
        operation.rejection = outcome.reason
    if on_changed is not None:
        on_changed(outcome)
