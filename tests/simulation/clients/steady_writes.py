"""Sequential writes to a cluster that has been free of faults for a while.

They let ``WritesCrossOnce`` measure the steady-state cost of replication, which fault bursts would hide.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of
from tests.simulation.world.cluster import Cluster

RECOVERY_US = 35 * SECOND
"""Time for the nodes' records of failed peers to expire."""
WRITE_COUNT = 20
PAUSE_US = 400 * MS


def write_steadily(cluster: Cluster, keys: Sequence[Key], rng: Random) -> None:
    scheduler = cluster.scheduler
    if cluster.reports_reconnections:  # a write that caused a reconnection would be sent again
        cluster.redial_lost_connections()
    scheduler.run_until(scheduler.now_us + RECOVERY_US)
    lww_keys = [key for key in keys if kind_of(key) is Kind.KV]
    for number in range(WRITE_COUNT):
        node, value = rng.choice(cluster.nodes), Value(b"steady %d" % number)
        for checker in cluster.checkers:
            checker.on_steady_write(node.name, value)
        cluster.requests.write(node, lww_keys[number % len(lww_keys)], value, None, lambda _: None)
        scheduler.run_until(scheduler.now_us + PAUSE_US)
