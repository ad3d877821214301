"""Version histories of one key that ``simulation check --history`` seldom produces, or judges too late.

Unless a scenario partitions or slows the network, each request is replicated before the next one starts.
"""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.replica.writes.operations import Increment, Purge, SetPolicy
from tests.simulation.clients.counter_clients import COUNTER_KEYS
from tests.simulation.experiments.harness import Harness
from tests.simulation.history.cleanup import HistoryIsBounded, PurgedValuesStayGone
from tests.simulation.history.client import DAY_MS, WALK_INTERVAL_MS, check_history
from tests.simulation.history.completeness import HistoryIsComplete
from tests.simulation.history.conflicts import ConflictsAreExact
from tests.simulation.history.lineage import Lineage
from tests.simulation.history.stored_records import records_on
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation

KEY = make_key(Kind.KV, b"k")
NODE_COUNT = 3
REPLICATION_MS = 100
"""Enough time for a write to reach every node."""
REPAIR_MS = 20_000
"""Enough time for the nodes to converge after a short partition."""
SLOW_LINK_US = (300 * MS, 320 * MS)
"""A network delay within which a node can commit a purge and erase the values that it has."""


def run(scenario: Callable[[Harness], None], seed: int) -> None:
    """Run ``scenario``, and check the history on every node. Raises ``Violation``."""
    tuning = Tuning(history_walk_interval_ms=WALK_INTERVAL_MS)
    harness = Harness(NODE_COUNT, seed, tuning, checkers=[HistoryIsBounded, PurgedValuesStayGone])
    cluster, lineage = harness.cluster, Lineage()
    cluster.requests.submit = lineage.write
    cluster.checkers.append(ConflictsAreExact(cluster.history, cluster.oracle, lineage))
    completeness = HistoryIsComplete(cluster.history, cluster.oracle, lineage)
    cluster.checkers.append(completeness)
    for node in harness.nodes:
        completeness.on_started(node.name)
    scenario(harness)
    for node in harness.nodes:
        check_history(cluster, node, KEY, is_final=True)
    harness.run(2 * WALK_INTERVAL_MS)  # time for the background cleanup
    for checker in cluster.checkers:
        checker.on_settled(cluster.states())


def gap(harness: Harness) -> None:
    """A recorded write is replaced while history is off. No record names it as a parent."""
    enable = SetPolicy(KEY, DAY_MS, 100)
    disable = SetPolicy(KEY, 0, 1)
    _set_policy(harness, enable)
    _put(harness, b"before the gap")
    _set_policy(harness, disable)
    for number in range(harness.rng.randrange(1, 4)):
        _put(harness, b"unrecorded %d" % number)
    _set_policy(harness, enable)
    _put(harness, b"after the gap")


def repeats(harness: Harness) -> None:
    """Each value is rewritten more often than the version limit, as a periodic job would do."""
    versions_max = harness.rng.randrange(2, 5)
    _set_policy(harness, SetPolicy(KEY, DAY_MS, versions_max))
    for number in range(harness.rng.randrange(1, 6)):
        for _ in range(3 * versions_max):
            _put(harness, b"value %d" % number)
    records = records_on(harness.cluster.oracle.disks[harness.nodes[0].name])[KEY]
    if all(record.repeat_of is None for record, _ in records):
        raise Violation("Shape", "no write was recorded as a repeat")


def conflict(harness: Harness) -> None:
    """A delete and a write lose to a later write, because no node reaches another."""
    _set_policy(harness, SetPolicy(KEY, DAY_MS, 100))
    _put(harness, b"before the partition")
    nodes = harness.rng.sample(harness.nodes, NODE_COUNT)
    heals = [harness.partition([node], nodes[index + 1 :]) for index, node in enumerate(nodes)]
    for node, value in zip(nodes, (None, Value(b"loser"), Value(b"winner")), strict=True):
        harness.cluster.requests.write(node, KEY, value, None, lambda _: None)
        harness.run(REPLICATION_MS)
    for heal in heals:
        heal()
    harness.run(REPAIR_MS)


def purge(harness: Harness) -> None:
    """A key is purged after several writes."""
    _set_policy(harness, SetPolicy(KEY, DAY_MS, 100))
    for number in range(harness.rng.randrange(2, 5)):
        _put(harness, b"secret %d" % number)
    harness.cluster.requests.change(harness.rng.choice(harness.nodes), Purge(KEY), lambda _: None)
    harness.run(REPLICATION_MS)


def late_record(harness: Harness) -> None:
    """A record reaches a node that has already purged its key, and is read before the cleanup erases it."""
    cluster = harness.cluster
    _set_policy(harness, SetPolicy(KEY, DAY_MS, 100))
    _put(harness, b"replicated secret")
    writer, purging = harness.rng.sample(harness.nodes, 2)
    # The record and the purge marker cross on a slow network.
    delay_us, harness.network.quality.delay_us = harness.network.quality.delay_us, SLOW_LINK_US
    cluster.requests.write(writer, KEY, Value(b"late secret"), None, lambda _: None)
    harness.run(REPLICATION_MS)
    cluster.requests.change(purging, Purge(KEY), lambda _: None)
    harness.run(REPLICATION_MS)
    purges = PurgedValuesStayGone(cluster.history, cluster.oracle)

    def has_purged_value() -> bool:
        return any(purges.find_leftovers(purging.name))

    harness.wait(has_purged_value, REPAIR_MS, step_ms=1)
    harness.run(1)  # a commit becomes readable just after it is durable
    if not has_purged_value():
        raise Violation("Shape", "no purged value was on the disk at the time of the read")
    check_history(cluster, purging, KEY, is_final=False)
    harness.network.quality.delay_us = delay_us
    harness.run(REPAIR_MS)


def collected_counter_is_trimmed(seed: int) -> None:
    """GC records the last values of an expiring counter. Only the periodic scan applies the version limit."""
    tuning = Tuning(
        history_walk_interval_ms=WALK_INTERVAL_MS, expired_kept_ms=1_000, frontier_interval_ms=1_000
    )
    harness = Harness(1, seed, tuning, checkers=[HistoryIsBounded])
    script, cluster, (node,) = Script(harness), harness.cluster, harness.nodes
    key = COUNTER_KEYS[0]
    _set_policy(harness, SetPolicy(key, DAY_MS, 1))
    for amount in (1, 2):
        cluster.requests.change(
            node, Increment(key, amount, cluster.history.wall_ms() + 1_000), lambda _: None
        )
        script.wait("the counter is stored", lambda: node.disk.store.get(key))
        script.wait("the counter is collected", lambda: node.disk.store.get(key) is None)
    if len(records_on(cluster.oracle.disks[node.name])[key]) <= 1:
        raise Violation("Shape", "the history is not over its limit")
    harness.run_and_check(2 * WALK_INTERVAL_MS)


def _set_policy(harness: Harness, policy: SetPolicy) -> None:
    harness.cluster.requests.change(harness.rng.choice(harness.nodes), policy, lambda _: None)
    harness.run(REPLICATION_MS)


def _put(harness: Harness, body: bytes) -> None:
    harness.cluster.requests.write(harness.rng.choice(harness.nodes), KEY, Value(body), None, lambda _: None)
    harness.run(REPLICATION_MS)
