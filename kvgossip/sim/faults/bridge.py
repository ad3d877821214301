"""A fault that tests that one misconfigured node cannot merge two unrelated clusters.

One node, the *founder*, is replaced by the first node of a second cluster. A second later, a new node starts
that has ties to both clusters, the *bridge*. It may join either, but must not carry data between them. When
the fault ends, the founder gets its directory back, and the bridge is wiped and joins the main cluster.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.model.ids import Address
from kvgossip.sim.faults.operator import Backup, Operator
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import SECOND


class BridgeFault:
    """Starts the second cluster at once. The caller then schedules one of the two kinds of bridge."""

    def __init__(
        self,
        cluster: Cluster,
        operator: Operator,
        founder: SimNode,
        duration_us: int,
        may_add_node: Callable[[], bool],
    ) -> None:
        self._cluster = cluster
        self._operator = operator
        self._founder = founder
        self._duration_us = duration_us
        self._may_add_node = may_add_node
        self._main_seeds = founder.seeds
        self._bridge: SimNode | None = None
        self._has_ended = False
        cluster.excuse(founder, duration_us)  # from the availability check
        self._end_second_cluster = operator.take_over_address(founder)

    def schedule_restored_bridge(self, backup: Backup) -> None:
        """The bridge starts from a backup of the main cluster, with its only seed in the second."""
        self._cluster.scheduler.after(SECOND, partial(self._start_restored, backup))

    def schedule_empty_bridge(self, rng: Random) -> None:
        """The bridge starts without data, and with a seed in each cluster."""
        self._cluster.scheduler.after(SECOND, partial(self._start_empty, rng.choice(self._main_seeds)))

    def end(self) -> None:
        self._has_ended = True
        if self._bridge is not None:
            self._operator.return_to_cluster(self._bridge, self._main_seeds)
        self._end_second_cluster()
        if self._bridge is not None:
            self._cluster.start(self._bridge)

    def _start_restored(self, backup: Backup) -> None:
        if self._may_start():
            self._start((self._founder.address,), backup)

    def _start_empty(self, main_seed: Address) -> None:
        if not self._may_start():
            return
        if self._must_clusters_stay_apart(main_seed):
            self._start((main_seed, self._founder.address), backup=None)
        else:
            self._cluster.scheduler.after(SECOND // 4, partial(self._start_empty, main_seed))

    def _may_start(self) -> bool:
        return not self._has_ended and self._may_add_node()

    def _must_clusters_stay_apart(self, main_seed: Address) -> bool:
        """A merge is legitimate until the second cluster has data and the seed has joined the main one."""
        replica = self._founder.replica
        if replica is None or replica.status().entry_count == 0:
            return False
        seed_node = next(node for node in self._cluster.nodes if node.address == main_seed)
        return seed_node.has_settled_in_cluster

    def _start(self, seeds: tuple[Address, ...], backup: Backup | None) -> None:
        self._cluster.injected[Fault.BETWEEN_CLUSTERS] += 1
        self._bridge = self._operator.start_between_clusters(seeds, backup)
        self._cluster.excuse(self._bridge, self._duration_us)
