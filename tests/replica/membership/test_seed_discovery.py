"""Seeds join a new node to its cluster and heal a split first start, but never merge settled clusters."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.interface.identity import META_GENERATION, META_REPLICA
from kvgossip.replica.membership.merge_rule import FORMATION_MS
from kvgossip.replica.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.replica.writes.writer_id import META_WRITER
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, roots, run
from tests.replica.membership.clusters import LATER_MS, cluster_ids, has_keys, named_cluster, restart
from tests.suites import cases


@pytest.mark.slow
@cases("wall_ms", [WALL_MS - 60_000, LATER_MS + 60_000], ci=1)
@pytest.mark.parametrize("has_written", [False, True])
def test_a_new_node_whose_seeds_belong_to_two_clusters_joins_one(wall_ms: int, has_written: bool) -> None:
    """This holds whether the node is older or younger than the clusters, and whether it has data."""
    cluster_a, cluster_b = named_cluster("a1", "a2", start=1), named_cluster("b1", start=10, wall_ms=LATER_MS)
    new = ManualReplica("new", seeds=("a1", "b1"), start=20, wall_ms=wall_ms)
    if has_written:
        new.write(kv("new"), b"1")
    all_nodes = [*cluster_a, *cluster_b, new]
    run(all_nodes, 30_000)
    assert len(cluster_ids(all_nodes)) == 2
    assert sorted(has_keys(new, "a1", "b1")) == [False, True]
    assert has_keys(cluster_a[1], "b1") == has_keys(cluster_b[0], "a1") == [False]
    joined = cluster_a[1] if has_keys(new, "a1") == [True] else cluster_b[0]
    assert has_keys(joined, "new") == [has_written]
    restarted = restart(new, "a1", "b1", start=30)
    run([*cluster_a, *cluster_b, restarted], 30_000)
    assert len(cluster_ids([*cluster_a, *cluster_b, restarted])) == 2, "nor does it ask the other one later"


@pytest.mark.slow
def test_new_nodes_with_the_same_seeds_in_two_clusters_do_not_connect_them() -> None:
    """They know each other before a seed of either cluster is up."""
    for round_ in range(10):
        seeds = ("a1", "b1", "f", "g")
        new = [ManualReplica(name, seeds=seeds, start=20 + round_) for name in "fg"]
        run(new, 2_500)
        assert len(cluster_ids(new)) == 1
        cluster_a, cluster_b = named_cluster("a1", start=1 + round_), named_cluster("b1", start=40 + round_)
        all_nodes = [*cluster_a, *cluster_b, *new]
        run(all_nodes, 15_000)
        assert len(cluster_ids(all_nodes)) == 2
        assert has_keys(cluster_a[0], "b1") == has_keys(cluster_b[0], "a1") == [False]


@pytest.mark.slow
def test_new_nodes_that_know_each_other_do_not_connect_two_clusters_that_they_find_at_once() -> None:
    new = [ManualReplica(name, seeds=("a1", "b1", "f", "g"), start=20) for name in "fg"]
    run(new, 2_500)
    assert len(cluster_ids(new)) == 1
    (cluster_a,), (cluster_b,) = named_cluster("a1", start=1), named_cluster("b1", start=40)
    for caller, other in zip(new, (cluster_a, cluster_b), strict=True):
        caller.replica.handle_connected(other.address, caller.now)
        caller.perform_effects()
    all_nodes = [cluster_a, cluster_b, *new]
    run(all_nodes, 15_000)
    assert len(cluster_ids(all_nodes)) == 2
    assert has_keys(cluster_a, "b1") == has_keys(cluster_b, "a1") == [False]


@pytest.mark.slow
def test_seeds_do_not_merge_two_settled_clusters() -> None:
    cluster_a, cluster_b = (
        named_cluster("a1", "a2", start=1),
        named_cluster("b1", "b2", start=10, wall_ms=LATER_MS),
    )
    for node in cluster_a:
        node.replica.handle_seeds([Address("b1:1")], node.now)
    cluster_b[1].replica.handle_seeds([Address("a1:1")], cluster_b[1].now)
    cluster_a[1] = restart(cluster_a[1], "a1", "b1", start=30)
    all_nodes = [*cluster_a, *cluster_b]
    run(all_nodes, 20_000)
    assert len(cluster_ids(all_nodes)) == 2
    cluster_a[0].replica.join(Address("b1:1"), cluster_a[0].now)
    run(all_nodes, 20_000)
    assert len(cluster_ids(all_nodes)) == len(roots(all_nodes)) == 1


@pytest.mark.slow
def test_halves_of_a_partitioned_first_start_merge_with_their_data() -> None:
    names = ("n1", "n2", "n3", "n4")
    nodes = [
        ManualReplica(name, seeds=[s for s in names if s != name], start=i) for i, name in enumerate(names, 1)
    ]
    for half in (nodes[:2], nodes[2:]):
        for node in half:
            node.write(kv(node.address), b"1")
        run(half, 4_000)
        assert len(cluster_ids(half)) == len(roots(half)) == 1
    nodes = [restart(node, *names, start=10 + i) for i, node in enumerate(nodes)]
    run(nodes, 20_000)
    assert len(cluster_ids(nodes)) == len(roots(nodes)) == 1


def test_member_with_a_replaced_disk_rejoins_with_its_new_writes() -> None:
    """It was the first node of its cluster, so it has no seeds."""
    nodes = named_cluster("n1", "n2", "n3", start=1)
    new = ManualReplica("n1", start=20, wall_ms=LATER_MS)
    new.write(kv("early"), b"1")
    nodes[0] = new
    run(nodes, 20_000)
    assert len(cluster_ids(nodes)) == len(roots(nodes)) == 1
    assert has_keys(new, "n1", "early") == [True, True]


@pytest.mark.slow
def test_unrelated_node_at_a_seed_address_stays_separate() -> None:
    nodes = named_cluster("n1", "n2", "n3", start=1)
    other = ManualReplica("n1", start=20, wall_ms=LATER_MS, display_name="shop")
    other.write(kv("theirs"), b"1")
    nodes[0] = other
    run(nodes, 20_000)
    assert len(cluster_ids(nodes)) == 2
    assert has_keys(nodes[1], "theirs") == has_keys(other, "n1") == [False]


def from_backup(node: ManualReplica, name: str, *seeds: str, start: int) -> ManualReplica:
    store = node.store.reopen()
    for record in (META_REPLICA, META_GENERATION, META_WRITER):
        del store._meta[record]
    store._meta[META_DISCOVERY] = DiscoveryRecord.RESTORED.value
    return ManualReplica(name, seeds=seeds, store=store, start=start, wall_ms=LATER_MS)


@pytest.mark.slow
@pytest.mark.parametrize("is_empty", [False, True])
def test_restored_backup_does_not_merge_with_the_cluster_of_its_seeds(is_empty: bool) -> None:
    cluster_a = named_cluster("a1", "a2", start=1)
    cluster_b = (
        [ManualReplica("b1", start=10), ManualReplica("b2", seeds=("b1",), start=11)] if is_empty else []
    )
    cluster_b = cluster_b or named_cluster("b1", "b2", start=10)
    run(cluster_b, 2_000)
    restored = from_backup(cluster_a[1], "x", "b1", start=20)
    all_nodes = [*cluster_a, *cluster_b, restored]
    run(all_nodes, 20_000)
    assert len(cluster_ids(all_nodes)) == 2
    assert cluster_ids([restored]) == cluster_ids(cluster_a)
    assert has_keys(cluster_b[0], "a1") == [False]


@pytest.mark.slow
def test_empty_nodes_adopt_the_identity_of_a_restored_node() -> None:
    """Two of them have met before. All have the same seeds, as with the same command on each machine."""
    cluster_a = named_cluster("a1", "a2", "a3", start=1)
    seeds = ("a1", "a2", "a3")
    new = [
        ManualReplica("a2", seeds=seeds, start=20, wall_ms=LATER_MS),
        ManualReplica("a3", seeds=seeds, start=21),
    ]
    run(new, 3_000)
    restored = from_backup(cluster_a[0], "a1", *seeds, start=22)
    run([*new, restored], 20_000)
    assert cluster_ids([*new, restored]) == cluster_ids(cluster_a)
    assert has_keys(new[0], "a1") == has_keys(new[1], "a1") == [True]


def test_no_node_settles_in_the_cluster_that_a_new_node_is_leaving() -> None:
    """The new node has found a cluster with data, but a pending commit delays the switch."""
    (cluster_a,) = named_cluster("a1", start=1)
    new = ManualReplica("m", seeds=("a1",), start=20)
    late = ManualReplica("n", seeds=("m",), start=21, wall_ms=LATER_MS)
    new.put(kv("m"), b"1")
    for caller, other in ((new, cluster_a), (late, new)):
        caller.replica.handle_connected(other.address, caller.now)
        for _ in range(4):
            for sender, receiver in ((caller, other), (other, caller)):
                sender.perform_effects()
                for message in sender.take_messages():
                    receiver.receive(sender, message)
        late.commit()
    all_nodes = [cluster_a, new, late]
    run(all_nodes, 10_000)
    assert len(cluster_ids(all_nodes)) == len(roots(all_nodes)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("age_ms", "name", "merges"),
    [(0, "all:1", True), (FORMATION_MS, "all:1", False), (0, "other:1", False)],
    ids=["forming", "established", "another name"],
)
def test_pairs_behind_a_round_robin_name_merge_only_while_forming(
    age_ms: int, name: str, merges: bool
) -> None:
    partners = {"a1": "a2", "a2": "a1", "b1": "b2", "b2": "b1"}
    nodes = [
        ManualReplica(own, seeds=(partner,), start=index + 1, wall_ms=WALL_MS + index)
        for index, (own, partner) in enumerate(partners.items())
    ]
    for node, partner in zip(nodes, partners.values(), strict=True):
        seed = Address(f"{partner}:1")
        node.replica.handle_seeds([seed], node.now, {Address("all:1"): [seed]})
    run(nodes, 3_000)
    nodes[0].write(kv("a"), b"1")
    nodes[2].write(kv("b"), b"2")
    run(nodes, 3_000)
    for node in nodes:
        node.wall_ms += age_ms
    nodes[0].replica.handle_seeds([nodes[3].address], nodes[0].now, {Address(name): [nodes[3].address]})
    run(nodes, 20_000)
    assert len({node.replica.status().cluster_id for node in nodes}) == (1 if merges else 2)
    assert nodes[1].bodies(kv("b")) == ([b"2"] if merges else [])
