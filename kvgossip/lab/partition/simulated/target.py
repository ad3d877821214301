"""Assembles a simulated cluster, and performs one run on it."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.partition.clock import SimulatedLoop, now_s
from kvgossip.lab.partition.experiment import POLL_S, Cluster, run_experiment
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.load import HostLoad
from kvgossip.lab.partition.local_nodes import PREFIX, READY_TIMEOUT_S
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.polling import SIMULATED_BACKOFF
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.simulated.network import Network, SimulatedLink
from kvgossip.lab.partition.simulated.nodes import SimulatedNode
from kvgossip.lab.partition.tasks import Progress
from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import Scheduler
from kvgossip.replica.replica import NodeProfile
from kvgossip.terminal.exit_code import CommandError

HEAL_POLL_S = 0.005
"""Polling does not slow simulated nodes, so it is as frequent in a large cluster as in a small one."""
SETTLE_S = 1.0
"""Time for the exchanges that follow new connections."""
SEEDS_PER_SIDE = 2
"""Every node has the first nodes of each side as its seeds, as the manual recommends for sites."""


@dataclass(frozen=True, slots=True)
class SimulatedTarget:
    """The simulated counterpart of ``LocalTarget``."""

    node_count: int
    shape: LinkShape | None
    zone_count: int
    tuning: Tuning
    seed: int = 0
    split: Split = field(default_factory=Split)
    profile: str = "lan"
    """The profile on which ``tuning`` is based."""
    is_local = True

    @asynccontextmanager
    async def open(self, progress: Progress) -> AsyncIterator[Cluster]:
        """Start the nodes on the running ``SimulatedLoop``. Raises ``CommandError``."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        progress.begin(f"Starting {self.node_count} nodes")
        rng, sides = Random(f"cluster {self.seed}"), self.split.sides(self.node_count)
        link = (
            SimulatedLink(self.shape, len(sides.groups), Random(f"link {self.seed}")) if self.shape else None
        )
        network = Network(loop.scheduler, Random(rng.random()), link, has_zones=self.zone_count > 1)
        addresses = [address_of(index) for index in range(self.node_count)]
        all_seeds = [addresses[index] for side in sides.groups for index in side[:SEEDS_PER_SIDE]]
        nodes = []
        for index, address in enumerate(addresses):
            seeds = tuple(seed for seed in all_seeds if seed != address)
            zone = sides.zone_of(index) if self.zone_count > 1 else ""
            profile = NodeProfile(f"n{index + 1}", address, f"node{index}:7700", seeds, self.tuning, zone)
            nodes.append(SimulatedNode(profile, loop, network, rng))
        for node in nodes:
            node.cluster = nodes
        network.attach(nodes, sides)
        # Nodes that start with their seeds meet under rival cluster IDs, and then all greet each other again.
        await _start([node for node in nodes if node.address in all_seeds], nodes[0], Progress())
        await _start([node for node in nodes if node.address not in all_seeds], nodes[0], progress)
        await asyncio.sleep(SETTLE_S)
        yield Cluster(
            nodes,
            sides,
            network,
            PREFIX,
            link,
            heal_poll_s=HEAL_POLL_S,
            backoff=SIMULATED_BACKOFF,
            has_crossed=network.has_crossed,
        )


def simulate(
    target: SimulatedTarget, plan: ExperimentPlan, seed: int, progress: Progress | None = None
) -> RunMeasurements:
    """Perform one run in this process, with the workload of the real run that has this seed.

    Raises ``CommandError``.
    """
    progress = progress or Progress()

    async def run() -> RunMeasurements:
        async with replace(target, seed=seed).open(progress) as cluster:
            return await run_experiment(cluster, plan, Random(seed), progress)

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(Scheduler())) as runner:
        outcome = runner.run(run())
    for heal in outcome.heals:
        heal.host_load = HostLoad()  # it has no effect on simulated time
        heal.seed = seed
    return outcome


async def _start(nodes: Sequence[SimulatedNode], first: SimulatedNode, progress: Progress) -> None:
    """Start ``nodes`` at once, and wait until they are ready members of the cluster of ``first``."""
    for node in nodes:
        node.start()
    for index, node in enumerate(nodes):
        progress.advance(index / len(nodes))
        while node.replica.bootstrap.is_unready or node.replica.cluster_id != first.replica.cluster_id:
            if now_s() > READY_TIMEOUT_S:
                raise CommandError(f"the nodes were not ready within {READY_TIMEOUT_S:.0f} s")
            await asyncio.sleep(POLL_S)
