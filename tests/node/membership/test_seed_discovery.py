"""What seeds join: a new node and its cluster, or the halves of a first run; never two clusters with data."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.node.interface.identity import META_GENERATION, META_REPLICA
from kvgossip.node.membership.seed_discovery import META_SEARCH, SearchRecord
from kvgossip.node.write_path.writer_id import META_WRITER
from tests.node.manual_replica import WALL_MS, Hand, kv, roots, run
from tests.node.membership.test_cluster_check import ids

LATER_MS = WALL_MS + 60_000


def cluster(
    *names: str, start: int, wall_ms: int = WALL_MS, seeds: tuple[str, ...] | None = None
) -> list[Hand]:
    """Nodes that have met and hold a value of their own."""
    seeds = names[:1] if seeds is None else seeds
    hands = [
        Hand(name, seeds=[seed for seed in seeds if seed != name], start=start + i, wall_ms=wall_ms)
        for i, name in enumerate(names)
    ]
    run(hands, 3_000)
    hands[0].write(kv(names[0]), b"1")
    run(hands, 1_500)
    assert len(roots(hands)) == len(ids(hands)) == 1
    return hands


def holds(hand: Hand, *names: str) -> list[bool]:
    return [hand.bodies(kv(name)) == [b"1"] for name in names]


def restarted(hand: Hand, *seeds: str, start: int) -> Hand:
    name = hand.address.split(":")[0]
    return Hand(name, seeds=seeds, store=hand.store.reopen(), start=start, wall_ms=hand.wall_ms + hand.ms)


@pytest.mark.long
@pytest.mark.parametrize("wall_ms", [WALL_MS - 60_000, LATER_MS + 60_000])
@pytest.mark.parametrize("has_written", [False, True])
def test_a_new_node_whose_seeds_belong_to_two_clusters_joins_one(wall_ms: int, has_written: bool) -> None:
    """Whether it is older or younger than they are, and whatever clients have written to it."""
    ours, theirs = cluster("a1", "a2", start=1), cluster("b1", start=10, wall_ms=LATER_MS)
    new = Hand("new", seeds=("a1", "b1"), start=20, wall_ms=wall_ms)
    if has_written:
        new.write(kv("new"), b"1")
    everybody = [*ours, *theirs, new]
    run(everybody, 30_000)
    assert len(ids(everybody)) == 2
    assert sorted(holds(new, "a1", "b1")) == [False, True]
    assert holds(ours[1], "b1") == holds(theirs[0], "a1") == [False]
    joined = ours[1] if holds(new, "a1") == [True] else theirs[0]
    assert holds(joined, "new") == [has_written]
    again = restarted(new, "a1", "b1", start=30)
    run([*ours, *theirs, again], 30_000)
    assert len(ids([*ours, *theirs, again])) == 2, "nor does it ask the other one later"


@pytest.mark.long
def test_new_nodes_with_the_same_seeds_in_two_clusters_do_not_connect_them() -> None:
    """They know each other before a seed of either cluster is up."""
    for round_ in range(10):
        seeds = ("a1", "b1", "f", "g")
        new = [Hand(name, seeds=seeds, start=20 + round_) for name in "fg"]
        run(new, 2_500)
        assert len(ids(new)) == 1
        ours, theirs = cluster("a1", start=1 + round_), cluster("b1", start=40 + round_)
        everybody = [*ours, *theirs, *new]
        run(everybody, 15_000)
        assert len(ids(everybody)) == 2
        assert holds(ours[0], "b1") == holds(theirs[0], "a1") == [False]


@pytest.mark.long
def test_new_nodes_that_know_each_other_do_not_connect_two_clusters_that_they_find_at_once() -> None:
    new = [Hand(name, seeds=("a1", "b1", "f", "g"), start=20) for name in "fg"]
    run(new, 2_500)
    assert len(ids(new)) == 1
    (ours,), (theirs,) = cluster("a1", start=1), cluster("b1", start=40)
    for one, other in zip(new, (ours, theirs), strict=True):
        one.replica.handle_connected(other.address, one.now)
        one.pump()
    everybody = [ours, theirs, *new]
    run(everybody, 15_000)
    assert len(ids(everybody)) == 2
    assert holds(ours, "b1") == holds(theirs, "a1") == [False]


@pytest.mark.long
def test_a_seed_of_a_member_joins_no_cluster_that_holds_data() -> None:
    ours, theirs = cluster("a1", "a2", start=1), cluster("b1", "b2", start=10, wall_ms=LATER_MS)
    for hand in ours:
        hand.replica.handle_seeds([Address("b1:1")], hand.now)
    theirs[1].replica.handle_seeds([Address("a1:1")], theirs[1].now)
    ours[1] = restarted(ours[1], "a1", "b1", start=30)
    everybody = [*ours, *theirs]
    run(everybody, 20_000)
    assert len(ids(everybody)) == 2
    ours[0].replica.join(Address("b1:1"), ours[0].now)
    run(everybody, 20_000)
    assert len(ids(everybody)) == len(roots(everybody)) == 1


def test_a_node_that_was_alone_joins_by_its_seeds_with_its_data() -> None:
    ours, (alone,) = cluster("a1", "a2", start=1), cluster("b1", start=10)
    alone = restarted(alone, "a2", start=20)
    run([*ours, alone], 20_000)
    assert len(ids([*ours, alone])) == len(roots([*ours, alone])) == 1
    assert holds(alone, "a1", "b1") == [True, True]


@pytest.mark.long
def test_the_halves_of_a_first_run_find_together_with_what_clients_have_written() -> None:
    names = ("n1", "n2", "n3", "n4")
    hands = [Hand(name, seeds=[s for s in names if s != name], start=i) for i, name in enumerate(names, 1)]
    for half in (hands[:2], hands[2:]):
        for hand in half:
            hand.write(kv(hand.address), b"1")
        run(half, 4_000)
        assert len(ids(half)) == len(roots(half)) == 1
    hands = [restarted(hand, *names, start=10 + i) for i, hand in enumerate(hands)]
    run(hands, 20_000)
    assert len(ids(hands)) == len(roots(hands)) == 1


def test_a_member_whose_disk_was_replaced_is_taken_in_with_what_it_was_written_meanwhile() -> None:
    """It was the first node of its cluster, so it has no seeds."""
    hands = cluster("n1", "n2", "n3", start=1)
    new = Hand("n1", start=20, wall_ms=LATER_MS)
    new.write(kv("early"), b"1")
    hands[0] = new
    run(hands, 20_000)
    assert len(ids(hands)) == len(roots(hands)) == 1
    assert holds(new, "n1", "early") == [True, True]


@pytest.mark.long
def test_another_store_at_the_address_of_a_seed_stays_apart() -> None:
    hands = cluster("n1", "n2", "n3", start=1)
    other = Hand("n1", start=20, wall_ms=LATER_MS, node="shop")
    other.write(kv("theirs"), b"1")
    hands[0] = other
    run(hands, 20_000)
    assert len(ids(hands)) == 2
    assert holds(hands[1], "theirs") == holds(other, "n1") == [False]


def from_backup(hand: Hand, name: str, *seeds: str, start: int) -> Hand:
    store = hand.store.reopen()
    for record in (META_REPLICA, META_GENERATION, META_WRITER):
        del store._meta[record]
    store._meta[META_SEARCH] = SearchRecord.PARTED.value
    return Hand(name, seeds=seeds, store=store, start=start, wall_ms=LATER_MS)


@pytest.mark.long
@pytest.mark.parametrize("is_empty", [False, True])
def test_a_backup_of_one_cluster_does_not_bring_it_to_its_seeds(is_empty: bool) -> None:
    ours = cluster("a1", "a2", start=1)
    theirs = [Hand("b1", start=10), Hand("b2", seeds=("b1",), start=11)] if is_empty else []
    theirs = theirs or cluster("b1", "b2", start=10)
    run(theirs, 2_000)
    restored = from_backup(ours[1], "x", "b1", start=20)
    everybody = [*ours, *theirs, restored]
    run(everybody, 20_000)
    assert len(ids(everybody)) == 2
    assert ids([restored]) == ids(ours)
    assert holds(theirs[0], "a1") == [False]


@pytest.mark.long
def test_empty_nodes_take_over_the_identity_of_a_restored_one() -> None:
    """Two of them have met before. All have the same seeds, as with the same command on each machine."""
    ours = cluster("a1", "a2", "a3", start=1)
    seeds = ("a1", "a2", "a3")
    new = [Hand("a2", seeds=seeds, start=20, wall_ms=LATER_MS), Hand("a3", seeds=seeds, start=21)]
    run(new, 3_000)
    restored = from_backup(ours[0], "a1", *seeds, start=22)
    run([*new, restored], 20_000)
    assert ids([*new, restored]) == ids(ours)
    assert holds(new[0], "a1") == holds(new[1], "a1") == [True]


def test_nobody_settles_in_the_cluster_that_a_new_node_is_just_leaving() -> None:
    """It has found one that holds data, and its disk is busy, so it is not there yet."""
    (ours,) = cluster("a1", start=1)
    new, late = Hand("m", seeds=("a1",), start=20), Hand("n", seeds=("m",), start=21, wall_ms=LATER_MS)
    new.put(kv("m"), b"1")
    for one, other in ((new, ours), (late, new)):
        one.replica.handle_connected(other.address, one.now)
        for _ in range(4):
            for sender, receiver in ((one, other), (other, one)):
                sender.pump()
                for message in sender.take_messages():
                    receiver.receive(sender, message)
        late.commit()
    everybody = [ours, new, late]
    run(everybody, 10_000)
    assert len(ids(everybody)) == len(roots(everybody)) == 1
