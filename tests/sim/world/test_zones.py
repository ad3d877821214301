"""Zones in the seeds of the simulator, and the comparison of reads."""

from random import Random

import pytest

from kvgossip.model.ids import Kind, make_key
from tests.simulation.case import Case
from tests.simulation.clients.read_agreement import do_reads_agree
from tests.simulation.experiments.harness import Harness
from tests.simulation.run import Simulation
from tests.simulation.world.network import draw_layout


def test_about_a_third_of_the_layouts_have_two_or_three_zones() -> None:
    layouts = [layout for seed in range(300) if (layout := draw_layout(Random(seed), 5))]
    assert 80 <= len(layouts) <= 120
    assert {len(set(layout.zones)) for layout in layouts} == {2, 3}
    assert {layout.zones.count("a") for layout in layouts} == {1, 2, 3, 4}


@pytest.mark.slow
def test_all_members_learn_the_zones_of_the_first_nodes_and_of_one_that_joins() -> None:
    simulation = Simulation(Case(1, windows=(), clients=(), nodes=3, zones=2))
    cluster = simulation.cluster
    for node in cluster.nodes:
        cluster.start(node)
    simulation.operator.join()
    cluster.scheduler.run_until(5_000_000)
    zones = {node.name: node.zone for node in cluster.nodes}
    assert all(zones.values())
    assert cluster.network.wan_link is not None
    for node in cluster.nodes:
        assert node.replica is not None
        views = node.replica.members(node.now(cluster.scheduler.now_us))
        assert {view.member.name: view.member.zone for view in views} == zones


def test_reads_differ_in_a_value_but_not_in_a_tombstone() -> None:
    harness = Harness(2, seed=1)
    writer, peer = harness.nodes
    harness.partition([writer], [peer])
    harness.write(writer, "k")
    harness.run(100)
    assert not do_reads_agree(harness.nodes, harness.cluster.history.wall_ms())
    harness.cluster.requests.write(writer, make_key(Kind.KV, b"k"), None, None, lambda _: None)
    harness.run(100)
    assert len({state.root for state in harness.cluster.states()}) == 2
    assert do_reads_agree(harness.nodes, harness.cluster.history.wall_ms())
