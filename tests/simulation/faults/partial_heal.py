"""The partial heal: a connected core of nodes must converge while all other nodes stay broken.

This checks that convergence does not depend on failed nodes. When the scheduled faults have ended, some nodes
are chosen as the core. All of them can reach one core node, the hub, but any other link within the core may
be blocked. The remaining nodes are down, frozen, or partitioned from the core in one or both directions.
Everything is healed once the core has converged.

The hub is a seed node, because nodes that do not know each other can meet only through a seed.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.lab.sim.scheduler import SECOND
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import Link, links_between
from tests.simulation.world.node import SimNode

BLOCKED_SHARE = 0.5
EXCUSED_US = 600 * SECOND
"""How long a broken node is exempt from the availability check. This outlasts the partial heal."""


class PartialHeal:
    """Breaks all but a random core of a healed cluster, whose first ``seeds`` nodes are seed nodes."""

    def __init__(self, cluster: Cluster, rng: Random, seeds: int) -> None:
        self._cluster = cluster
        self._rng = rng
        hub = rng.choice(cluster.nodes[:seeds])
        others = [node for node in cluster.nodes if node is not hub]
        self.core = [hub, *rng.sample(others, rng.randrange(1, len(others) + 1))]
        self._links = self._draw_blocked_links(self.core[1:])

    def begin(self) -> None:
        for node in self._cluster.nodes:
            if node not in self.core:
                self._fail_node(node)
        self._cluster.network.partition(self._links, Fault.PARTIAL_HEAL)

    def end(self) -> None:
        self._cluster.network.heal(self._links, Fault.PARTIAL_HEAL)
        for node in self._cluster.nodes:
            self._cluster.thaw(node)
            self._cluster.start(node)

    def _fail_node(self, node: SimNode) -> None:
        cluster, rng = self._cluster, self._rng
        cluster.excuse(node, EXCUSED_US)
        roll = rng.random()
        if roll < 0.4:
            cluster.injected[Fault.PARTIAL_HEAL] += 1
            cluster.crash(node, is_power_loss=rng.random() < 0.5)
        elif roll < 0.6:
            cluster.injected[Fault.PARTIAL_HEAL] += 1
            cluster.freeze(node)
        else:
            to_core = [(node.address, other.address) for other in self.core]
            from_core = [(b, a) for a, b in to_core]
            self._links += rng.choice((to_core + from_core, to_core + from_core, to_core, from_core))

    def _draw_blocked_links(self, nodes: Sequence[SimNode]) -> list[Link]:
        links: list[Link] = []
        for i, node in enumerate(nodes):
            for other in nodes[i + 1 :]:
                if self._rng.random() < BLOCKED_SHARE:
                    links += links_between([node], [other])
        return links
