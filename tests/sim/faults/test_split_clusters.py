"""The simulated operator joins the clusters that wiped disks have split, unless they can merge unaided."""

import pytest

from tests.sim.faults.scripted_world import World
from tests.sim.scripted_history import KV, MV

pytestmark = pytest.mark.slow


def cluster_count(world: World) -> int:
    return len({node.running.peers.local_cluster.identity.id for node in world.cluster.nodes})


def split_by_wiping_the_seeds() -> World:
    world = World(3)
    *seeds, survivor = world.cluster.nodes
    world.write(survivor, KV)
    world.advance_s(5)
    heal = world.isolate(survivor)
    for node in seeds:
        world.operator.wipe(node)
    for node in seeds:
        world.cluster.start(node)
    world.advance_s(5)
    world.write(seeds[0], MV)
    world.advance_s(5)
    heal()
    world.advance_s(60)
    return world


def test_cluster_founded_by_wiped_seeds_is_joined_when_the_workload_ends() -> None:
    world = split_by_wiping_the_seeds()
    world.cluster.joins_split_clusters = True  # too late for the nodes' only warnings
    world.advance_s(60)
    assert cluster_count(world) == 2

    world.simulation._end_workload()
    world.advance_s(60)
    assert cluster_count(world) == 1, "the clusters stay apart"
    world.settle()


def test_node_that_followed_wiped_seeds_is_joined_while_they_are_cut_off() -> None:
    world = split_by_wiping_the_seeds()
    *seeds, survivor = world.cluster.nodes
    new = world.operator.join()
    world.advance_s(30)
    assert (
        new.running.peers.local_cluster.identity.id
        == seeds[0].running.peers.local_cluster.identity.id
        != survivor.running.peers.local_cluster.identity.id
    )

    world.operator.join_clusters_split_by_wipes()
    for node in seeds:
        world.isolate(node)
    world.advance_s(60)
    assert new.running.peers.local_cluster.identity.id == survivor.running.peers.local_cluster.identity.id, (
        "the new node stays apart"
    )


def test_wiped_node_that_has_not_settled_must_rejoin_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(3)
    wiped, _, survivor = world.cluster.nodes
    world.write(survivor, KV)
    world.advance_s(5)
    heal = world.isolate(wiped)
    world.operator.wipe(wiped)
    world.cluster.start(wiped)
    world.advance_s(1)
    world.write(wiped, MV)
    assert cluster_count(world) == 2

    monkeypatch.setattr(world.cluster, "join_clusters", lambda *_: pytest.fail("the operator intervened"))
    world.operator.join_clusters_split_by_wipes()
    heal()
    world.settle()
    assert cluster_count(world) == 1
