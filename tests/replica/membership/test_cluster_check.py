"""Nodes share a cluster if they know each other or were joined, not because of a reused address."""

import pytest

from kvgossip.config import FEATURES
from kvgossip.model.digest import entry_digest
from kvgossip.model.ids import Address
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages
from tests.replica.manual_replica import SECRET, WALL_MS, ManualReplica, kv, roots, run, start_cluster
from tests.replica.membership.clusters import cluster_ids

OTHER_SEED = 4_711


@pytest.mark.slow
def test_cluster_does_not_merge_with_a_foreign_node_at_a_former_address() -> None:
    cluster = [
        ManualReplica("n1"),
        ManualReplica("n2", seeds=("n1",), start=2),
        ManualReplica("n3", seeds=("n1",), start=3),
    ]
    run(cluster, 3_000)
    cluster[0].write(kv("ours"), b"1")
    run(cluster, 1_000)
    foreign = ManualReplica("n3", start=33, wall_ms=WALL_MS + 60_000)
    foreign.write(kv("theirs"), b"2")
    both = [*cluster[:2], foreign]
    run(both, 30_000)
    assert foreign.bodies(kv("ours")) == []
    assert cluster[0].bodies(kv("theirs")) == cluster[1].bodies(kv("theirs")) == []
    assert len(cluster_ids(both)) == 2
    logged = [event.fields["peer"] for event in cluster[0].events if event.name == "cluster-differs"]
    assert logged == [foreign.address], "once"

    foreign.replica.join(Address("n2:1"), foreign.now)
    foreign.perform_effects()
    run(both, 30_000)
    assert len(roots(both)) == len(cluster_ids(both)) == 1
    assert cluster[0].bodies(kv("theirs")) == [b"2"]
    assert "clusters-joined" in foreign.event_names()


def test_foreign_node_at_a_known_address_is_not_mistaken_for_the_member() -> None:
    """Otherwise data for that member would be sent to the foreign node."""
    n1, n2 = start_cluster(2)
    assert n1.replica.peers.address_book.is_handshake_complete(n2.address)
    foreign = ManualReplica("n2", start=22, wall_ms=WALL_MS + 60_000)
    local_id = n1.replica.local_member.replica_info()
    foreign_id = foreign.replica.local_member.replica_info()
    n1.receive(
        foreign,
        messages.Hello(
            foreign_id, None, False, local_id.start_number, bytes(range(16)), 7, features=FEATURES
        ),
    )
    assert n1.replica.peers.address_book.replica_at(n2.address) is None


@pytest.mark.slow
def test_older_identity_spreads_to_the_entire_younger_cluster() -> None:
    older = [ManualReplica("a1"), ManualReplica("a2", seeds=("a1",), start=2)]
    younger = [
        ManualReplica(f"b{i}", seeds=("b1",), start=10 + i, wall_ms=WALL_MS + 9_000) for i in (1, 2, 3)
    ]
    run(older, 3_000)
    run(younger, 3_000)
    (surviving_id,) = cluster_ids(older)
    assert cluster_ids(younger) != {surviving_id}
    younger[2].replica.handle_seeds([Address("a2:1")], younger[2].now)
    all_nodes = [*older, *younger]
    run(all_nodes, 20_000)
    assert cluster_ids(all_nodes) == {surviving_id}
    assert cluster_ids([node.crash_and_restart(start=50) for node in all_nodes]) == {surviving_id}


@pytest.mark.slow
def test_merge_of_two_clusters_with_data_is_logged_once_on_each_side() -> None:
    older = [ManualReplica("a1"), ManualReplica("a2", seeds=("a1",), start=2)]
    younger = [ManualReplica(f"b{i}", seeds=("b1",), start=10 + i, wall_ms=WALL_MS + 9_000) for i in (1, 2)]
    for cluster in (older, younger):
        run(cluster, 3_000)
        cluster[0].write(kv(cluster[0].address), b"1")
        run(cluster, 1_000)
    younger[0].replica.join(older[0].address, younger[0].now)
    run([*older, *younger], 20_000)
    for cluster in (older, younger):
        logged = [event.name for node in cluster for event in node.events if event.name == "clusters-joined"]
        assert logged == ["clusters-joined"]


@pytest.mark.slow
def test_empty_nodes_with_common_seeds_merge_when_a_partition_heals() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=("n1", "n2"), start=i) for i in (1, 2, 3, 4)]
    halves = ({"n1:1", "n3:1"}, {"n2:1", "n4:1"})
    run([nodes[0], nodes[2]], 5_000)
    run([nodes[1], nodes[3]], 5_000)
    assert len(cluster_ids(nodes)) == len(halves)
    run(nodes, 20_000)
    assert len(cluster_ids(nodes)) == 1


def test_lost_hello_to_a_seed_with_another_advertised_address_is_retried() -> None:
    seed, node = ManualReplica("n1"), ManualReplica("n2", seeds=("elsewhere",), start=2)
    node.replica.handle_advertised(Address("elsewhere:1"), seed.address)
    node.replica.handle_connected(Address("elsewhere:1"), node.now)
    node.perform_effects()
    node.sends = []  # lost
    for _ in range(200):
        for sender, other in ((seed, node), (node, seed)):
            sender.advance(100)
            sender.commit()
            sends, sender.sends = sender.sends, []
            for send in sends:
                other.receive_bytes(sender, send.data)
    assert len(cluster_ids([seed, node])) == 1
    assert len(seed.replica.members(seed.now)) == 2


def test_seed_with_another_advertised_address_is_not_logged_as_foreign() -> None:
    seed, node = ManualReplica("n1"), ManualReplica("n2", seeds=("elsewhere",), start=2)
    node.replica.handle_advertised(Address("elsewhere:1"), seed.address)
    node.replica.handle_connected(Address("elsewhere:1"), node.now)
    seed.replica.handle_connected(node.address, seed.now)
    for member in (seed, node):
        member.perform_effects()
    for _ in range(200):
        for sender, other in ((seed, node), (node, seed)):
            sends, sender.sends = sender.sends, []
            for send in sends:
                other.receive_bytes(sender, send.data)
            sender.advance(100)
            sender.commit()
    assert len(cluster_ids([seed, node])) == 1
    foreign_counts = [member.replica.status().counters.get("strangers_met", 0) for member in (seed, node)]
    assert sum(foreign_counts) > 0, "or this test shows nothing"
    assert not [
        event for member in (seed, node) for event in member.events if event.name == "cluster-differs"
    ]


@pytest.mark.slow
def test_new_node_with_a_wrong_clock_does_not_change_the_digest_seed() -> None:
    """Otherwise every node with data would have to recompute all its digests."""
    n1 = ManualReplica("n1")
    n1.write(kv("a"), b"1")
    before = cluster_ids([n1])
    new = ManualReplica("n2", seeds=("n1",), start=2, store=MemoryStore(OTHER_SEED), wall_ms=60_000)
    run([n1, new], 20_000)
    assert cluster_ids([n1, new]) == before
    assert n1.store.digest_seed == SECRET.digest_seed
    assert new.bodies(kv("a")) == [b"1"]


def test_directories_of_release_0_1_0_that_know_each_other_are_one_cluster() -> None:
    nodes = start_cluster(2)
    nodes[0].write(kv("k"), b"v")
    run(nodes, 1_000)
    for node in nodes:
        del node.store._meta[META_CLUSTER]
    restarted = [node.crash_and_restart(start=20 + number) for number, node in enumerate(nodes)]
    assert len(cluster_ids(restarted)) == 2
    run(restarted, 20_000)
    assert len(cluster_ids(restarted)) == 1
    assert not [event for node in restarted for event in node.events if event.name == "clusters-joined"]


def test_node_created_after_a_secret_change_adopts_the_digest_seed() -> None:
    """The digest seed derives from the cluster's original secret, so a later node has a different one."""
    n1 = ManualReplica("n1")
    n1.write(kv("a"), b"1")
    n2 = ManualReplica("n2", seeds=("n1",), start=2, store=MemoryStore(OTHER_SEED), wall_ms=WALL_MS + 1)
    n2.write(kv("b"), b"2")
    late = n2.put(kv("c"), b"3")
    run([n1, n2], 20_000)
    assert n2.store.digest_seed == SECRET.digest_seed
    assert late in n2.results
    assert len(roots([n1, n2])) == 1
    for node in (n1, n2):
        assert [node.bodies(kv(name)) for name in "abc"] == [[b"1"], [b"2"], [b"3"]]
        node.store.check_invariants()
        node.replica.check_invariants()
    found = n2.replica.rows.read(kv("a"))
    data = n2.store.get(kv("a"))
    assert found is not None
    assert data is not None
    assert found[1] == f"{entry_digest(SECRET.digest_seed, kv('a'), data):032x}"
