"""Which nodes are one cluster: who is asked for or known, and not who has a remembered address."""

import pytest

from kvgossip.model.digest import entry_digest
from kvgossip.model.ids import Address
from kvgossip.node.membership.cluster_check import META_CLUSTER
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages as m
from tests.node.manual_replica import SECRET, WALL_MS, Hand, kv, roots, run

OTHER_SEED = 4_711


def ids(hands: list[Hand]) -> set[str]:
    return {hand.replica.status().cluster_id for hand in hands}


@pytest.mark.long
def test_a_cluster_does_not_merge_with_whoever_has_the_address_of_a_node_that_is_gone() -> None:
    ours = [Hand("n1"), Hand("n2", seeds=("n1",), start=2), Hand("n3", seeds=("n1",), start=3)]
    run(ours, 3_000)
    ours[0].write(kv("ours"), b"1")
    run(ours, 1_000)
    theirs = Hand("n3", start=33, wall_ms=WALL_MS + 60_000)
    theirs.write(kv("theirs"), b"2")
    both = [*ours[:2], theirs]
    run(both, 30_000)
    assert theirs.bodies(kv("ours")) == []
    assert ours[0].bodies(kv("theirs")) == ours[1].bodies(kv("theirs")) == []
    assert len(ids(both)) == 2
    told = [event.fields["peer"] for event in ours[0].events if event.name == "cluster-differs"]
    assert told == [theirs.address], "once"

    theirs.replica.join(Address("n2:1"), theirs.now)
    theirs.pump()
    run(both, 30_000)
    assert len(roots(both)) == len(ids(both)) == 1
    assert ours[0].bodies(kv("theirs")) == [b"2"]
    assert "clusters-joined" in [event.name for event in theirs.events]


def test_a_stranger_at_a_known_address_is_no_longer_taken_for_the_member_that_was_there() -> None:
    """Else data for that member would go to the stranger."""
    one, two = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 3_000)
    assert one.replica._peers.acquaintances.has_word_of(two.address)
    stranger, me = Hand("n2", start=22, wall_ms=WALL_MS + 60_000), one.replica._me.known()
    theirs = stranger.replica._me.known()
    one.receive(stranger, m.Hello(theirs, None, False, me.start_number, bytes(range(16)), 7))
    assert one.replica._peers.acquaintances.replica_at(two.address) is None


@pytest.mark.long
def test_the_elder_identity_reaches_all_of_the_younger_cluster() -> None:
    elder = [Hand("a1"), Hand("a2", seeds=("a1",), start=2)]
    younger = [Hand(f"b{i}", seeds=("b1",), start=10 + i, wall_ms=WALL_MS + 9_000) for i in (1, 2, 3)]
    run(elder, 3_000)
    run(younger, 3_000)
    (stays,) = ids(elder)
    assert ids(younger) != {stays}
    younger[2].replica.handle_seeds([Address("a2:1")], younger[2].now)
    everybody = [*elder, *younger]
    run(everybody, 20_000)
    assert ids(everybody) == {stays}
    assert ids([hand.crashed(start=50) for hand in everybody]) == {stays}


def test_both_sides_are_told_once_when_two_clusters_with_data_become_one() -> None:
    elder = [Hand("a1"), Hand("a2", seeds=("a1",), start=2)]
    younger = [Hand(f"b{i}", seeds=("b1",), start=10 + i, wall_ms=WALL_MS + 9_000) for i in (1, 2)]
    for cluster in (elder, younger):
        run(cluster, 3_000)
        cluster[0].write(kv(cluster[0].address), b"1")
        run(cluster, 1_000)
    younger[0].replica.join(elder[0].address, younger[0].now)
    run([*elder, *younger], 20_000)
    for cluster in (elder, younger):
        told = [event.name for hand in cluster for event in hand.events if event.name == "clusters-joined"]
        assert told == ["clusters-joined"]


@pytest.mark.long
def test_empty_nodes_with_each_other_as_seeds_find_together_whenever_the_line_allows_it() -> None:
    hands = [Hand(f"n{i}", seeds=("n1", "n2"), start=i) for i in (1, 2, 3, 4)]
    halves = ({"n1:1", "n3:1"}, {"n2:1", "n4:1"})
    run([hands[0], hands[2]], 5_000)
    run([hands[1], hands[3]], 5_000)
    assert len(ids(hands)) == len(halves)
    run(hands, 20_000)
    assert len(ids(hands)) == 1


def test_a_seed_that_advertises_another_address_is_asked_again_if_the_first_hello_is_lost() -> None:
    seed, node = Hand("n1"), Hand("n2", seeds=("elsewhere",), start=2)
    node.replica.handle_advertised(Address("elsewhere:1"), seed.address)
    node.replica.handle_connected(Address("elsewhere:1"), node.now)
    node.pump()
    node.sends = []  # lost
    for _ in range(200):
        for one, other in ((seed, node), (node, seed)):
            one.advance(100)
            one.commit()
            sends, one.sends = one.sends, []
            for send in sends:
                other.receive_bytes(one, send.data)
    assert len(ids([seed, node])) == 1
    assert len(seed.replica.members(seed.now)) == 2


def test_a_seed_that_advertises_another_address_is_not_called_a_stranger() -> None:
    seed, node = Hand("n1"), Hand("n2", seeds=("elsewhere",), start=2)
    node.replica.handle_advertised(Address("elsewhere:1"), seed.address)
    node.replica.handle_connected(Address("elsewhere:1"), node.now)
    seed.replica.handle_connected(node.address, seed.now)
    for hand in (seed, node):
        hand.pump()
    for _ in range(200):
        for one, other in ((seed, node), (node, seed)):
            sends, one.sends = one.sends, []
            for send in sends:
                other.receive_bytes(one, send.data)
            one.advance(100)
            one.commit()
    assert len(ids([seed, node])) == 1
    met = [hand.replica.status().counters.get("strangers_met", 0) for hand in (seed, node)]
    assert sum(met) > 0, "or this test shows nothing"
    assert not [event for hand in (seed, node) for event in hand.events if event.name == "cluster-differs"]


def test_a_new_node_with_a_wrong_clock_does_not_change_how_a_cluster_hashes() -> None:
    """Else every node with data computes all digests anew."""
    one = Hand("n1")
    one.write(kv("a"), b"1")
    before = ids([one])
    new = Hand("n2", seeds=("n1",), start=2, store=MemoryStore(OTHER_SEED), wall_ms=60_000)
    run([one, new], 20_000)
    assert ids([one, new]) == before
    assert one.store.digest_seed == SECRET.digest_seed
    assert new.bodies(kv("a")) == [b"1"]


def test_directories_of_release_0_1_0_that_know_each_other_are_one_cluster() -> None:
    hands = [Hand("n1"), Hand("n2", seeds=("n1",), start=2)]
    run(hands, 3_000)
    hands[0].write(kv("k"), b"v")
    run(hands, 1_000)
    for hand in hands:
        del hand.store._meta[META_CLUSTER]
    again = [hand.crashed(start=20 + number) for number, hand in enumerate(hands)]
    assert len(ids(again)) == 2
    run(again, 20_000)
    assert len(ids(again)) == 1
    assert not [event for hand in again for event in hand.events if event.name == "clusters-joined"]


def test_a_node_of_another_secrets_time_takes_over_how_the_cluster_hashes() -> None:
    """Digests are of the secret at the birth of a cluster, so a node that comes later has others."""
    one = Hand("n1")
    one.write(kv("a"), b"1")
    two = Hand("n2", seeds=("n1",), start=2, store=MemoryStore(OTHER_SEED), wall_ms=WALL_MS + 1)
    two.write(kv("b"), b"2")
    late = two.put(kv("c"), b"3")
    run([one, two], 20_000)
    assert two.store.digest_seed == SECRET.digest_seed
    assert late in two.results
    assert len(roots([one, two])) == 1
    for hand in (one, two):
        assert [hand.bodies(kv(name)) for name in "abc"] == [[b"1"], [b"2"], [b"3"]]
        hand.store.check_invariants()
        hand.replica.check_invariants()
    found = two.replica.read(kv("a"))
    data = two.store.get(kv("a"))
    assert found is not None
    assert data is not None
    assert found[1] == f"{entry_digest(SECRET.digest_seed, kv('a'), data):032x}"
