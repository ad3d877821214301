"""Accountants: clients that add to numbers, and keep sets and maps, at any node.

Some keys have an end, which is renewed now and then, or are dropped as a whole. What these show depends on
clocks, so only their convergence is judged, and that nothing is left of them.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refused, Unneeded, Written
from kvgossip.node.replica import Replica
from kvgossip.node.write_path.operations import Add, Change, Drop, Touch, Write
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.counter_operations import NUMBERS, Op, TallyChange
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS

SHARE = 0.4
"""The share of runs that have accountants."""
COUNT = 4
PAUSE_MS = 900
TTL_MS = (500, 3_000, 20_000)
ENDING = 0.3

NUMBER_KEYS = tuple(Key(NUMBERS + b"%d" % i) for i in range(3))
SET, MAP = make_collection_key(Kind.SET, b"set"), make_collection_key(Kind.MAP, b"map")
MEMBERS = tuple(make_element(SET, b"%d" % i) for i in range(3))
FIELDS = tuple(make_element(MAP, b"%d" % i) for i in range(2))
BRIEF_NUMBERS = tuple(Key(NUMBERS + b"brief %d" % i) for i in range(2))
BRIEF = tuple(make_collection_key(kind, b"brief") for kind in (Kind.SET, Kind.MAP))


class CounterClients:
    """They come until ``stop``."""

    def __init__(self, cluster: Cluster, make_rng: Callable[[str], Random]) -> None:
        self._cluster = cluster
        self._rngs = [make_rng(f"accountant {i}") for i in range(COUNT)]
        self._has_stopped = make_rng("accountants").random() >= SHARE

    def start(self) -> None:
        for rng in self._rngs:
            self._pause(rng)

    def stop(self) -> None:
        self._has_stopped = True

    def _pause(self, rng: Random) -> None:
        if not self._has_stopped:
            self._cluster.scheduler.after(int(rng.expovariate(1 / PAUSE_MS) * MS), partial(self._act, rng))

    def _act(self, rng: Random) -> None:
        nodes = [node for node in self._cluster.up_nodes() if node.is_started and not node.is_frozen]
        if nodes and not self._has_stopped:
            node = rng.choice(nodes)
            if rng.random() < ENDING:
                change = self._brief_change(rng, self._cluster.requests.wall_ms(node))
                self._cluster.requests.change(node, change, lambda outcome: None)
            else:
                self._cluster.feed(node, partial(self._begin, node, rng))
        self._pause(rng)

    def _begin(self, node: SimNode, rng: Random, replica: Replica, now: Now) -> None:
        """Change a key that is judged."""
        key = rng.choice((*NUMBER_KEYS, *MEMBERS, *FIELDS))
        ops = (Op.PUT, Op.PUT, Op.DELETE) if key in MEMBERS else (Op.ADD,) * 4 + (Op.PUT, Op.DELETE)
        op, value = rng.choice(ops), 0 if key in MEMBERS else rng.randint(1, 10**6)
        begin_judged(self._cluster, node, key, op, value, replica, now)

    def _brief_change(self, rng: Random, wall_ms: int) -> Change:
        """Change a key that has an end, or had one."""
        expires_ms = rng.choice((0, wall_ms + rng.choice(TTL_MS), wall_ms + rng.choice(TTL_MS)))
        if rng.random() < 0.4:
            key, roll = rng.choice(BRIEF_NUMBERS), rng.random()
            if roll < 0.6:
                return Add(key, 1, expires_ms)
            return Touch(key, expires_ms) if roll < 0.9 else Write(key, None)
        whole, roll = rng.choice(BRIEF), rng.random()
        if roll < 0.3:
            return Touch(whole, expires_ms)
        if roll < 0.4:
            return Drop(whole)
        element = make_element(whole, b"%d" % rng.randrange(4))
        if roll < 0.5 and whole[0] == Kind.MAP:
            return Add(element, 1, expires_ms)
        return Write(element, None if roll < 0.65 else Value(b"", "", expires_ms))


def begin_judged(
    cluster: Cluster, node: SimNode, key: Key, op: Op, value: int, replica: Replica, now: Now
) -> None:
    """Make a change, and record it with its dot and with what the node has seen at this moment."""
    staging = replica._staging
    tallied = TallyChange(key, op, value, staging.writer.next_dot(), staging.clock)
    cluster.history.changes.append(tallied)
    change: Change
    if op in (Op.ADD, Op.TOUCH):
        change = Add(key, value) if op is Op.ADD else Touch(key, value)
    else:
        body = Value(b"" if key[0] == Kind.SET else b"%d" % value)
        change = Write(key, None if op is Op.DELETE else body)
    cluster.requests.begin_change(node, change, partial(_end, tallied), replica, now)


def _end(tallied: TallyChange, outcome: Written | Unneeded | Refused) -> None:
    tallied.was_unneeded = isinstance(outcome, Unneeded)
    if isinstance(outcome, Refused):
        tallied.refusal = outcome.reason
