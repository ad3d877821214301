"""The siege: a connected core of nodes is healed first, while everything around it stays broken.

The nodes that are left must converge without those that are gone. So when the storms are over, some nodes
become the core. All of them reach one node of it, the hub; any other link within the core may be cut. The
nodes outside stay down, frozen, or cut off from the core in one or both directions. Once the core has
converged, everything is healed.

The hub is a seed address: two nodes that have never heard of each other can meet nowhere else.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.network import Link, links_between
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import SECOND

BLOCKED_SHARE = 0.5
"""The share of links within the core that are cut. Those of the hub never are."""
EXCUSED_US = 600 * SECOND


class PartialHeal:
    """A siege of a healed cluster, of which the first ``seeds`` nodes are seed addresses."""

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
        """Mend, wake and start everything."""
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
