"""Overlapping absences, which together outlast the forget time although no single one does.

Some member is always away, so only partial rounds can collect garbage (``replica/gc/partial_rounds.py``).
Most absent nodes are partitioned, and keep serving their clients.
"""

from dataclasses import replace
from functools import partial
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import SECOND, Action
from tests.simulation.faults.network import NetworkFaults
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.node import SimNode

ABSENCE_SHARE = 0.2
"""The fraction of runs with such absences."""
FIRST_ABSENCE_US = 20 * SECOND
ABSENCE_US = (18 * SECOND, 30 * SECOND)
OVERLAP_US = (1 * SECOND, 5 * SECOND)
CRASH_SHARE = 0.15


def with_short_forget_time(tuning: Tuning) -> Tuning:
    return replace(
        tuning,
        forget_after_ms=45_000,
        frontier_interval_ms=6_000,
        expired_kept_ms=10_000,
        probe_interval_ms=1_000,
    )


class Absences:
    def __init__(self, cluster: Cluster, network: NetworkFaults) -> None:
        self._cluster = cluster
        self._network = network
        self._last: SimNode | None = None

    def inject(self, rng: Random, duration_us: int) -> Action:
        """Take away any node but the previous one, which has yet to return."""
        cluster = self._cluster
        node = self._last = rng.choice([node for node in cluster.nodes if node is not self._last])
        if rng.random() >= CRASH_SHARE:
            return self._network.isolate(node, Fault.ABSENCE)
        cluster.injected[Fault.ABSENCE] += 1
        cluster.excuse(node, duration_us)
        cluster.crash(node, is_power_loss=False)
        return partial(cluster.start, node)
