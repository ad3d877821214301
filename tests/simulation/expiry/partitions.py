"""Random operations with TTLs on one counter, set or map, under partitions, clock skew and GC.

A full simulation spreads few such operations over several keys. These schedules are short and dense, and
every node is checked at every step. Half of them begin with a case that random operations seldom produce: a
TTL passes on one side of a partition while the other side renews it.
"""

from random import Random

from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from tests.simulation.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from tests.simulation.expiry.operations import COLLECTIONS, OWNERS, TTL_MS, Operation, recording, value_keys
from tests.simulation.expiry.reads import ReadContext, Snapshot

SKEWS_MS = (0, 0, 250, 450)
PAUSES_MS = (*(5, 100, 300, 300, 1_000, 3_000) * 4, 20_000)
"""The rare long pause lets garbage collection run."""
PARTITION_CHANGE_PROBABILITY = 0.2


def run(seed: int) -> dict[str, float]:
    """Run one random schedule, and return the number of requests that wrote. Raises ``Violation``."""
    rng, owner = Random(f"expiry {seed}"), OWNERS[seed % len(OWNERS)]
    cluster = ThreeNodeCluster(seed, skews_ms=[rng.choice(SKEWS_MS) for _ in range(3)])
    operations: list[Operation] = []
    # Consecutive seeds cycle through the owners, and every other cycle begins with the scripted case.
    if seed // len(OWNERS) % 2 == 0:
        _renew_during_partition(cluster, owner, operations)
    for _ in range(rng.randint(10, 40)):
        if rng.random() < PARTITION_CHANGE_PROBABILITY:
            cluster.isolated = frozenset(() if cluster.isolated else (rng.choice(cluster.nodes),))
        node = rng.choice(cluster.nodes)
        _submit(cluster, node, _draw_change(rng, owner, cluster.wall_ms(node)), operations)
        cluster.advance(rng.choice(PAUSES_MS))
        _check(cluster, owner, operations)
    cluster.isolated = frozenset()
    # Keep checking while the remaining TTLs pass and the isolated node is marked alive again.
    for pause_ms in (*TTL_MS, DOWN_MS):
        cluster.advance(pause_ms)
        _check(cluster, owner, operations)
    return {"requests": len(operations)}


def _renew_during_partition(cluster: ThreeNodeCluster, owner: Key, operations: list[Operation]) -> None:
    """One node renews ``owner`` in time. An isolated node sees it expire, and creates it again."""
    renewing, _, isolated = cluster.nodes
    first_key, last_key = value_keys(owner)[0], value_keys(owner)[-1]

    def write_with_ttl(node: InstantNode, key: Key, ttl_ms: int) -> None:
        write = Write(key, Value(b"")) if kind_of(key) is Kind.SET else Increment(key, 1)
        _submit(cluster, node, write, operations)
        _submit(cluster, node, Touch(owner, cluster.wall_ms(node) + ttl_ms), operations)

    write_with_ttl(renewing, first_key, 3_000)
    cluster.heal()  # waits until all nodes have the first TTL
    cluster.isolated = frozenset((isolated,))
    write_with_ttl(renewing, first_key, 20_000)
    cluster.advance(3_000)
    write_with_ttl(isolated, last_key, 20_000)
    cluster.heal()
    _check(cluster, owner, operations)


def _submit(
    cluster: ThreeNodeCluster, node: InstantNode, change: Change, operations: list[Operation]
) -> None:
    with recording(operations, change, node.replica, cluster.wall_ms(node)) as operation:
        operation.record_outcome(cluster.change(node, change))


def _check(cluster: ThreeNodeCluster, owner: Key, operations: list[Operation]) -> None:
    for node in cluster.nodes:
        known, wall_ms = node.replica.group_commit.committed_clock, cluster.wall_ms(node)
        snapshot = Snapshot(node.address, owner, node.replica.rows.get)
        snapshot.check_values(ReadContext(operations, known, wall_ms))
        # A reported TTL is binding only if the node has all writes, because a missing one could change it.
        if all(operation.is_in(known) for operation in operations):
            snapshot.check_reported_ttls(operations, wall_ms)


def _draw_change(rng: Random, owner: Key, wall_ms: int) -> Change:
    """Return an operation on ``owner``. Elements get no TTLs of their own, which would widen the bounds."""
    expires_ms = rng.choice((NO_TTL, *(wall_ms + ttl_ms for ttl_ms in TTL_MS)))
    key, roll = rng.choice(value_keys(owner)), rng.random()
    if roll < 0.4:
        return Touch(owner, expires_ms)
    if roll < 0.48:
        return DropCollection(owner) if roll < 0.43 and owner in COLLECTIONS else Write(key, None)
    if owner not in COLLECTIONS:
        return Increment(key, 1, expires_ms)
    return Increment(key, 1) if roll < 0.85 and kind_of(owner) is Kind.MAP else Write(key, Value(b""))
