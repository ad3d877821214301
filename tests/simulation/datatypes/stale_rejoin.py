"""A node rejoins with stale data, after the others have garbage-collected what replaced it.

The node was either restored from an old copy of its data directory, or partitioned and removed. In the
meantime, clients deleted counters and maps, cleared their TTLs and recreated them. Afterwards, all nodes must
match the single-server model (``datatypes/reference_model.py``), even once every TTL that was ever set
has passed.

Just before it rejoins, the node increments the counters that it still has. Those increments must count on top
of the other nodes' values, but its old totals must not.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from tests.simulation.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from tests.simulation.datatypes.reference_model import FIELDS, KEYS, MAP, PROPAGATION_MS, ReferenceModel

COLLECTED_MS = 45_000
"""The time after which all tombstones, and the rows of cleared TTLs, have been collected."""
OTHER = make_key(Kind.KV, b"other")
NO_TTL = 0
TTLS_MS = (NO_TTL, 100_000, 240_000)
"""In some schedules the shorter TTL passes while the node is away. The longer one passes afterwards."""


class _Scenario:
    """A three-node cluster and a reference model that receive the same requests."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(f"comebacks {seed}")
        self.cluster = ThreeNodeCluster(seed)
        self.model = ReferenceModel()
        self._requests: list[tuple[int, str, Change]] = []

    @property
    def request_count(self) -> int:
        return len(self._requests)

    def apply_random(
        self, nodes: list[InstantNode], count: int, draw_change: Callable[[Random, int], Change]
    ) -> None:
        for _ in range(count):
            self.change(self.rng.choice(nodes), draw_change(self.rng, self.model.sync_time(self.cluster)))

    def change(self, node: InstantNode, change: Change) -> None:
        self.model.sync_time(self.cluster)
        self.cluster.change(node, change)
        # ``DropCollection`` works by making the map's TTL run out now, so it leaves a map that never had one
        # intact. Like the server, follow it with a delete of each field.
        if isinstance(change, DropCollection):
            for key in FIELDS:
                self.cluster.change(node, Write(key, None))
        self.model.apply(change)
        self._requests.append((self.cluster.now_ms, node.address, change))
        self.cluster.advance(PROPAGATION_MS)

    def check(self) -> None:
        self.model.sync_time(self.cluster)
        self.model.check_same(self.cluster, "Comebacks", self._requests)


def run(seed: int) -> dict[str, float]:
    """Run one random schedule, and return the number of requests. Raises ``Violation``."""
    scenario = _Scenario(seed)
    rng, cluster = scenario.rng, scenario.cluster
    *others, absent = cluster.nodes
    draw_initial = partial(_draw_initial, TTLS_MS if seed % 3 else (NO_TTL,))
    # ``absent`` is listed three times, so that most of the initial writes are its own.
    scenario.apply_random([*cluster.nodes, absent, absent], rng.randint(4, 12), draw_initial)
    cluster.heal()
    backup = absent.store.copy() if seed % 2 else None
    if backup is None:
        cluster.isolate_and_forget(absent)
    _remove_and_recreate(scenario, others)
    if backup is not None:
        cluster.restore(absent, backup)
        # A counter keeps one running total per writer ID. Given time to verify its ID, the restored node
        # keeps it, and so adds to a total that the others have already deleted.
        if rng.random() < 0.5:
            cluster.advance(PROPAGATION_MS)
    for key in (*KEYS, *FIELDS):
        if _is_increment_predictable(scenario, absent, key):
            scenario.change(absent, Increment(key, 1))
    _rejoin_and_check(scenario)
    return {"requests": scenario.request_count}


def _is_increment_predictable(scenario: _Scenario, absent: InstantNode, key: Key) -> bool:
    """Return True if the stale node has ``key``, and an increment there must act as on a single server.

    The exception is a counter with a TTL that the others have deleted. A concurrent increment keeps that TTL,
    whereas a single server would create a permanent counter.
    """
    stale = scenario.cluster.read(absent, key)
    return stale is not None and (stale.expires_ms == NO_TTL or scenario.model.read(key) is not None)


def _remove_and_recreate(scenario: _Scenario, others: list[InstantNode]) -> None:
    """Remove data and TTLs on ``others``, wait for garbage collection, and write some keys again."""
    rng, cluster = scenario.rng, scenario.cluster
    scenario.apply_random(others, rng.randint(2, 6), _draw_removal)
    cluster.advance(COLLECTED_MS)
    scenario.apply_random(others, rng.randint(0, 4), _draw_recreation)
    for _ in range(rng.choice((0, 0, 9))):  # in a third of the runs, unrelated deletes cause more GC rounds
        scenario.change(others[0], Write(OTHER, None))
        cluster.advance(COLLECTED_MS // 3)


def _rejoin_and_check(scenario: _Scenario) -> None:
    """Compare all nodes with the model after the rejoin, and again once every TTL has passed."""
    rng, cluster = scenario.rng, scenario.cluster
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    cluster.heal()
    scenario.check()
    scenario.apply_random(cluster.nodes, rng.randint(0, 2), _draw_recreation)
    cluster.advance(max(0, max(TTLS_MS) + DOWN_MS - cluster.now_ms))
    scenario.check()


def _draw_initial(ttls_ms: tuple[int, ...], rng: Random, now_ms: int) -> Change:
    key, roll, ttl_ms = rng.choice((*KEYS, *FIELDS)), rng.random(), rng.choice(ttls_ms)
    expires_ms = now_ms + ttl_ms if ttl_ms else NO_TTL
    if roll < 0.1:
        return Increment(key, rng.randint(100, 900), expires_ms)
    if roll < 0.55:
        return Increment(key, rng.randint(100, 900), NO_TTL)
    if roll < 0.7:
        return Write(key, Value(b"20", "", expires_ms))
    return Touch(MAP if key in FIELDS else key, expires_ms)


def _draw_removal(rng: Random, now_ms: int) -> Change:
    key, roll = rng.choice((*KEYS, *FIELDS)), rng.random()
    if roll < 0.15 and key in FIELDS:
        return DropCollection(MAP)
    if roll < 0.5:
        return Write(key, None)
    if roll < 0.7:  # half of these PUTs expire soon, and are then collected like a DELETE
        return Write(key, Value(b"30", "", rng.choice((NO_TTL, now_ms + 1_500))))
    return Touch(MAP if key in FIELDS else key, NO_TTL)


def _draw_recreation(rng: Random, now_ms: int) -> Change:
    key = rng.choice((*KEYS, *FIELDS))
    return Increment(key, 5) if rng.random() < 0.6 else Write(key, Value(b"40"))
