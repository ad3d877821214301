"""A connected core is healed first, and must converge while all other nodes are still away."""

from random import Random

import pytest

from kvgossip.lab.sim.scheduler import SECOND
from tests.simulation.case import Case
from tests.simulation.faults.partial_heal import PartialHeal
from tests.simulation.run import SEED_NODE_COUNT, Simulation
from tests.simulation.world.fault import Fault
from tests.simulation.world.node import SimNode
from tests.suites import cases

pytestmark = pytest.mark.slow


def reachable_from_hub(partial_heal: PartialHeal, simulation: Simulation) -> list[SimNode]:
    """The nodes of the core that its hub reaches by links which work both ways, maybe through others."""
    network = simulation.cluster.network
    found = [partial_heal.core[0]]
    for node in found:  # grows while it is walked
        found += [
            other
            for other in partial_heal.core
            if other not in found
            and not network.is_blocked(node.address, other.address)
            and not network.is_blocked(other.address, node.address)
        ]
    return found


@cases("seed", range(20), ci=2)
def test_core_is_connected_and_running_and_all_other_nodes_are_unreachable(seed: int) -> None:
    simulation = Simulation(Case(3, windows=(), clients=(0,), nodes=6))
    cluster = simulation.cluster
    for node in cluster.nodes:
        cluster.start(node)
    cluster.scheduler.run_until(5 * SECOND)
    partial_heal = PartialHeal(cluster, Random(seed), SEED_NODE_COUNT)
    partial_heal.begin()
    assert 2 <= len(partial_heal.core) <= 6
    assert len(reachable_from_hub(partial_heal, simulation)) == len(partial_heal.core)
    assert all(node.is_up and not node.is_frozen for node in partial_heal.core)
    for node in cluster.nodes:
        if node not in partial_heal.core:
            links = [(node.address, other.address) for other in partial_heal.core]
            blocked = [cluster.network.is_blocked(a, b) for a, b in links + [(b, a) for a, b in links]]
            assert not node.is_up or node.is_frozen or sum(blocked) >= len(links)
    partial_heal.end()
    assert all(node.is_up and not node.is_frozen for node in cluster.nodes)
    assert not any(
        cluster.network.is_blocked(a.address, b.address) for a in cluster.nodes for b in cluster.nodes
    )


def test_core_that_does_not_converge_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test blocks all links within the core, which ``PartialHeal`` itself never does."""
    begin = PartialHeal.begin

    def begin_and_partition(self: PartialHeal) -> None:
        begin(self)
        links = [(a.address, b.address) for a in self.core for b in self.core if a is not b]
        simulation.cluster.network.partition(links, Fault.PARTIAL_HEAL)

    monkeypatch.setattr(PartialHeal, "begin", begin_and_partition)
    simulation = Simulation(Case(6, windows=(), clients=(0, 1), writes_each=40, nodes=3))
    cluster = simulation.cluster
    all_links = [(a.address, b.address) for a in cluster.nodes for b in cluster.nodes if a is not b]
    for node in cluster.nodes:
        node.awaits_silent_seeds = False  # or they would take no writes, since they never meet
    cluster.network.partition(all_links, Fault.ISOLATE)
    report = simulation.run()
    assert report.violation is not None
    assert "did not converge" in report.violation.detail
