"""Writes in steady state: one at a time, in a cluster that has been free of faults for a while.

They show what replication costs when nothing goes wrong, which the writes of a storm cannot.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.scheduler import MS, SECOND

RECOVERY_US = 35 * SECOND
"""Time for the nodes to forget which peers have failed them."""
WRITE_COUNT = 20
PAUSE_US = 400 * MS


def write_steadily(cluster: Cluster, keys: Sequence[Key], rng: Random) -> None:
    """Run a healed and converged cluster until it is calm, and then through the writes."""
    scheduler = cluster.scheduler
    scheduler.run_until(scheduler.now_us + RECOVERY_US)
    lww_keys = [key for key in keys if kind_of(key) is Kind.KV]
    for number in range(WRITE_COUNT):
        node, value = rng.choice(cluster.nodes), Value(b"steady %d" % number)
        for checker in cluster.checkers:
            checker.on_steady_write(node.name, value)
        cluster.requests.write(node, lww_keys[number % len(lww_keys)], value, None, lambda _: None)
        scheduler.run_until(scheduler.now_us + PAUSE_US)
