"""A node from a backup shows nobody what was deleted since, and an empty one does not say that keys are
missing."""

from collections.abc import Callable
from itertools import permutations
from random import Random
from typing import Any

import pytest

from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.interface.effects import Send
from kvgossip.node.lifecycle.bootstrap import GIVEN_UP_MS, META_FIRST_COPY, META_RESTORED
from kvgossip.node.membership.cluster_check import META_CLUSTER
from kvgossip.runtime.backup import LEFT_OUT
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import SECRET, WALL_MS, Hand, kv, mv, roots, run, with_tuning
from tests.suites import long

OTHER_SEED = 4_711
SLOW = with_tuning(batch_rows_max=4, exchange_requests_max=1)
"""Makes a copy last for many milliseconds."""


def restored(backup: MemoryStore, *, names_members: bool = True) -> MemoryStore:
    """What ``kvgossip restore --into`` makes of a node that was as ``backup``."""
    kept = backup.get_meta(META_CLUSTER)
    assert kept is not None
    identity = ClusterIdentity.restored(ClusterRecord.decode(kept).identity.id, Random(1))
    store = backup.reopen(identity.digest_seed)
    for name in list(store._meta):
        if name in LEFT_OUT or (name.startswith("member/") and not names_members):
            del store._meta[name]
    store._meta[META_CLUSTER] = ClusterRecord("test", identity).encode()
    store._meta[META_RESTORED] = b"\x01"
    return store


def events(hand: Hand) -> list[str]:
    return [
        event.name for event in hand.events if event.name in ("catching-up", "caught-up", "copy-incomplete")
    ]


@pytest.mark.parametrize("digest_seed", [SECRET.digest_seed, OTHER_SEED], ids=["same", "changed since"])
def test_a_restored_node_serves_once_it_has_the_deletes_and_the_others_keep_their_digests(
    digest_seed: int,
) -> None:
    """``digest_seed`` is of the secret at the birth of the cluster."""
    one = Hand("n1", store=MemoryStore(digest_seed))
    two = Hand("n2", store=MemoryStore(digest_seed), seeds=("n1",), start=2)
    run([one, two], 3_000)
    one.write(kv("a"), b"1")
    one.write(mv("a"), b"1")
    run([one, two], 1_000)
    backup = one.store.copy()
    one.write(kv("a"), None)
    one.write(mv("a"), None)
    run([one, two], 1_000)
    three = Hand("n3", store=restored(backup), start=3)
    assert three.replica.is_catching_up
    assert three.bodies(kv("a")) == three.bodies(mv("a")) == [b"1"]
    for _ in range(20_000):
        run([one, two, three], 1)
        if not three.replica.is_catching_up:
            break
    assert events(three) == ["catching-up", "caught-up"]
    assert three.bodies(kv("a")) == three.bodies(mv("a")) == []
    run([one, two, three], 12_000)
    assert {hand.store.digest_seed for hand in (one, two, three)} == {digest_seed}
    assert len(roots([one, two, three])) == 1
    assert not three.crashed(start=4).replica.is_catching_up


@pytest.mark.long
def test_if_all_nodes_were_lost_a_restored_one_serves_when_the_others_have_been_given_up() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 3_000)
    alone = Hand("n3", store=restored(one.store), start=3)
    run([alone], 2_000)
    assert alone.replica.is_catching_up
    again = alone.crashed(start=4)
    assert again.replica.is_catching_up, "a restart changes nothing"
    run([again], 30_000)
    assert not again.replica.is_catching_up


def test_a_restored_node_that_is_refused_does_not_take_the_others_for_gone() -> None:
    """It has another secret, so no frame comes through. They may know of deletes."""
    one, two = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 3_000)
    alone = Hand("n3", store=restored(one.store), start=3)
    for _ in range(20):
        alone.replica.handle_refused(alone.now)
        run([alone], 5_000)
        assert alone.replica.is_catching_up
    run([alone], 30_000)
    assert not alone.replica.is_catching_up, "nobody is there any more"


def test_a_backup_that_names_no_members_leaves_the_seeds_to_wait_for() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 3_000)
    store = restored(one.store, names_members=False)
    assert not Hand("n3", store=store.copy(), start=3).replica.is_catching_up, "there is nobody"
    three = Hand("n3", store=store, seeds=("n1",), start=3)
    run([three], 30_000)
    assert three.replica.is_catching_up
    run([one, two, three], 20_000)
    assert not three.replica.is_catching_up


KEYS = 600


def is_ready(hand: Hand) -> bool:
    return not hand.replica.is_catching_up


def is_whole(hand: Hand) -> bool:
    return hand.replica.why_incomplete is None


def filled() -> Hand:
    """A cluster of one node, as it was long ago."""
    one = Hand("n1", tuning=SLOW, wall_ms=WALL_MS - 1_000_000)
    for i in range(KEYS):
        one.put(kv(f"k{i}"), b"%d" % i)
    one.commit()
    return one.crashed(start=2)


def run_until(claim: Callable[[], bool], hands: list[Hand], ms_max: int, **faults: Any) -> int:
    """How long it took."""
    for ms in range(ms_max):
        if claim():
            return ms
        run(hands, 1, **faults)
    raise AssertionError(f"not within {ms_max} ms")


def copies_half(one: Hand, two: Hand) -> None:
    """Run until ``two`` has a part of the data."""
    run_until(lambda: two.store.tree.root.row_count > 0, [one, two], 5_000)
    assert two.store.tree.root.row_count < KEYS
    assert not is_ready(two)


@pytest.mark.long
@pytest.mark.parametrize("has_seeds", [True, False], ids=["it has seeds", "it is a seed itself"])
def test_an_empty_node_serves_only_when_it_has_all_that_the_others_hold(has_seeds: bool) -> None:
    one = filled()
    two = Hand("n2", seeds=("n1",) if has_seeds else (), start=3)
    assert is_ready(two) is not has_seeds
    if not has_seeds:
        one.replica.handle_seeds([two.address], one.now)
    run_until(lambda: two.store.tree.root.row_count > 0, [one, two], 5_000)
    assert not is_ready(two)
    assert not is_whole(two)
    run_until(lambda: is_ready(two), [one, two], 5_000)
    assert two.store.tree.root.row_count == KEYS
    assert is_whole(two)
    assert events(two) == ["catching-up", "caught-up"]
    run([one, two], 100)
    assert [member.member.troubles for member in one.replica.members(one.now)] == [(), ()]
    assert is_ready(two.crashed(start=4, seeds=("n1",)))


def test_empty_nodes_that_start_together_serve_at_once_and_are_whole() -> None:
    names = [f"n{i}" for i in range(5)]
    hands = [Hand(name, seeds=[n for n in names if n != name], start=i) for i, name in enumerate(names, 1)]
    assert run_until(lambda: all(map(is_ready, hands)), hands, 1_500) > 0
    assert all(map(is_whole, hands))
    run_until(lambda: all(hand.store.get_meta(META_FIRST_COPY) is None for hand in hands), hands, 3_000)
    assert not any(map(events, hands)), "nobody needs to know"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("round_", range(4))
def test_a_first_write_while_nodes_still_meet_keeps_none_of_them_from_serving(round_: int) -> None:
    """It reaches others before they have said Hello, so they seem to hold data, each to the other."""
    names = [f"n{i}" for i in range(1, 6)]
    hands = [Hand(name, seeds=names if i else (), start=1 + i + 100 * round_) for i, name in enumerate(names)]
    run_until(lambda: is_ready(hands[2]), hands, 1_500)
    hands[2].write(kv("a"), b"1")
    run(hands, 1_500)
    for _ in range(1_000):
        run(hands, 1)
        assert all(map(is_ready, hands))
    run_until(lambda: all(map(is_whole, hands)), hands, 3_000)


@pytest.mark.long
def test_a_node_whose_seeds_do_not_answer_serves_alone_and_does_not_pass_for_whole() -> None:
    two = Hand("n2", seeds=("n1",), start=2)
    run_until(lambda: is_ready(two), [two], 1_500)
    two.write(kv("own"), b"1")
    assert not is_whole(two)
    again = two.crashed(start=3, seeds=("n1",))
    assert not is_ready(again), "a restart asks again"
    run_until(lambda: is_ready(again), [again], 1_500)
    assert not is_whole(again)
    one = filled()
    run_until(lambda: not is_ready(again), [one, again], 10_000)
    run_until(lambda: is_ready(again), [one, again], 5_000)
    assert again.store.tree.root.row_count == KEYS + 1


@pytest.mark.long
def test_a_first_node_goes_on_serving_when_the_others_come() -> None:
    one = Hand("n1", seeds=("n2", "n3"))
    run([one], 1_500)
    one.write(kv("own"), b"1")
    two, three = Hand("n2", seeds=("n1", "n3"), start=2), Hand("n3", seeds=("n1", "n2"), start=3)
    for _ in range(3_000):
        run([one, two, three], 1)
        assert is_ready(one)
        assert not is_ready(two) or two.bodies(kv("own")) == [b"1"]
    assert all(map(is_whole, (one, two, three)))


def test_two_nodes_that_wrote_before_they_met_become_one_and_the_elder_never_stops() -> None:
    one, two = Hand("n1", seeds=("n2",)), Hand("n2", seeds=("n1",), start=2, wall_ms=WALL_MS + 5)
    for hand in (one, two):
        run([hand], 1_500)
        hand.write(kv(hand.address), b"1")
    for _ in range(15_000):
        run([one, two], 1)
        assert is_ready(one)
        if is_whole(one) and is_whole(two) and len(roots([one, two])) == 1:
            break
    assert is_ready(two)
    assert len(roots([one, two])) == 1


@pytest.mark.long
def test_a_restart_in_the_middle_of_the_copy_waits_again() -> None:
    one, two = filled(), Hand("n2", seeds=("n1",), start=3, tuning=SLOW)
    copies_half(one, two)
    again = two.crashed(start=4)
    assert not is_ready(again)
    run([again], 10_000)
    assert not is_ready(again), "the other one may only be restarting, too"
    run_until(lambda: is_ready(again), [one, again], 20_000)
    assert again.store.tree.root.row_count == KEYS


@pytest.mark.long
def test_after_a_restart_another_half_copy_is_no_whole_one() -> None:
    """A node has forgotten that the other one copies, too: its directory does not say."""
    one = filled()
    two = Hand("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    three = Hand("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (two, three)) > 0, [one, two, three], 5_000)
    three.replica.set_tags((("rack", "7"),), three.now)  # so its row is written
    run([two, three], 100)
    again = two.crashed(start=5)
    for _ in range(10_000):
        run([again, three], 1)
        assert not is_ready(again)
        assert not is_ready(three)


@pytest.mark.long
def test_if_the_others_vanish_a_node_serves_its_half_and_says_that_it_is_one() -> None:
    one, two = filled(), Hand("n2", seeds=("n1",), start=3, tuning=SLOW)
    copies_half(one, two)
    waited_ms = run_until(lambda: is_ready(two), [two], 2 * GIVEN_UP_MS)
    assert waited_ms >= GIVEN_UP_MS - 1_000
    assert not is_whole(two)
    assert two.replica.troubles == (DATA_INCOMPLETE,)
    assert events(two) == ["catching-up", "copy-incomplete"]
    run_until(lambda: not is_ready(two), [one, two], 10_000)
    run_until(lambda: is_whole(two), [one, two], 20_000)
    assert is_ready(two)
    assert two.store.tree.root.row_count == KEYS


@pytest.mark.long
def test_two_halves_of_a_copy_make_no_whole_one() -> None:
    """Two new nodes copy from the same one, which stops. Each has all that the other one has."""
    one = filled()
    two = Hand("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    three = Hand("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (two, three)) > 0, [one, two, three], 5_000)
    assert not is_whole(two)
    assert not is_whole(three)
    run([two, three], 2 * GIVEN_UP_MS)
    assert is_ready(two)
    assert len(roots([two, three])) == 1
    assert not is_whole(two)
    assert not is_whole(three)
    gone = one.replica.members(one.now)[0].member.replica
    assert two.replica.forget(gone, two.now)
    run_until(lambda: is_whole(two) and is_whole(three), [two, three], 30_000)


@pytest.mark.long
def test_an_empty_node_does_not_take_a_half_copy_for_a_whole_one() -> None:
    """The only seed of a new node is one that is copying itself."""
    one, two = filled(), Hand("n2", seeds=("n1",), start=3, tuning=SLOW)
    copies_half(one, two)
    three = Hand("n3", seeds=("n2",), start=4)
    for _ in range(20_000):
        run([one, two, three], 1)
        assert not is_ready(three) or three.store.tree.root.row_count == KEYS
        if is_whole(three) and is_whole(two):
            break
    assert is_whole(three)


@pytest.mark.long
def test_new_nodes_do_not_take_themselves_for_complete_while_the_one_with_the_data_is_slow() -> None:
    """They have its Hello, and nothing else for seconds."""
    one = filled()
    two, three = (Hand(name, seeds=("n1", "n2", "n3"), start=3 + i) for i, name in enumerate(("n2", "n3")))

    def is_late(send: Send) -> bool:
        return send in from_one and not isinstance(codec.decode(send.data), m.Hello)

    from_one: list[Send] = []
    for _ in range(4_000):
        from_one = one.sends
        run([one, two, three], 1, drops=is_late)
        assert not is_whole(two)
        assert not is_whole(three)
    run_until(lambda: is_whole(two) and is_whole(three), [one, two, three], 20_000)
    assert roots([two, three]) == roots([one])


@pytest.mark.long
def test_an_empty_node_is_no_complete_copy_before_it_has_said_that_it_copies() -> None:
    """A new node opens an exchange with another one that does not have its member record yet."""
    one = filled()
    two = Hand("n2", seeds=("n1", "n3"), start=3)
    three = Hand("n3", seeds=("n1", "n2"), start=4)

    def is_late(send: Send) -> bool:
        message = codec.decode(send.data)
        if send.to == two.address:
            return not isinstance(message, m.Hello | m.ExchangeOpen)
        return not isinstance(message, m.Hello | m.MemberSyn | m.MemberAck | m.MemberNews | m.ExchangeOpen)

    for _ in range(2_000):
        run([one, two, three], 1, drops=is_late)
        assert not is_ready(two)
    run_until(lambda: is_whole(two) and is_whole(three), [one, two, three], 20_000)
    assert roots([two, three]) == roots([one])


@pytest.mark.long
def test_a_new_node_waits_for_the_first_write_that_it_was_told_of() -> None:
    """Another member of its cluster, which has deleted and forgotten all, has not got that write yet."""
    one, two = Hand("n1", seeds=("n2",)), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 5_000)
    one.write(kv("a"), b"0")
    one.write(kv("a"), None)
    run([one, two], 300_000)
    assert two.store.tree.root.row_count == 0
    one.write(kv("a"), b"1")
    one.sends.clear()
    three = Hand("n3", seeds=("n1",), start=3)

    def is_late(send: Send) -> bool:
        told = (m.Hello, m.Ping, m.Ack, m.MemberSyn, m.MemberAck, m.MemberAck2)
        return send in from_one and not isinstance(codec.decode(send.data), told)

    for _ in range(2_500):
        from_one = one.sends
        run([one, two, three], 1, drops=is_late)
        assert not is_ready(three)
    run_until(lambda: is_ready(three), [one, two, three], 20_000)
    assert three.bodies(kv("a")) == [b"1"]


@pytest.mark.long
def test_new_disks_where_members_were_are_no_complete_copies() -> None:
    """All nodes restart at once, three of five with an empty disk. Each is still known as what it was."""
    names = [f"n{i}" for i in range(1, 6)]
    hands = [Hand(name, seeds=names, start=i) for i, name in enumerate(names)]
    run(hands, 2_500)
    hands[0].write(kv("a"), b"1")
    run(hands, 3_000)
    for i, hand in enumerate(hands):
        if i in (0, 1, 3):
            hands[i] = Hand(names[i], seeds=names, start=10 + i)
        else:
            hands[i] = hand.crashed(start=10 + i, seeds=names)
    for _ in range(3_000):
        run(hands, 1)
        assert all(hand.bodies(kv("a")) == [b"1"] for hand in hands if is_ready(hand))
    assert all(map(is_whole, hands))


def test_a_node_without_data_and_members_waits_for_nobody() -> None:
    assert is_ready(Hand("n1"))
    assert is_whole(Hand("n1"))


def test_a_node_with_data_waits_for_nobody_when_it_restarts() -> None:
    one, two = filled(), Hand("n2", seeds=("n1",), start=3)
    run_until(lambda: is_whole(two), [one, two], 5_000)
    two.commit()
    assert is_ready(one.crashed(start=5, seeds=("n2",)))
    assert is_ready(two.crashed(start=6, seeds=("n1",)))


@pytest.mark.parametrize("second_stops", [False, True])
def test_first_nodes_do_not_copy_from_a_newcomer_that_has_only_joined_them(second_stops: bool) -> None:
    """The newcomer says that its cluster holds data. Those are the writes of the first nodes."""
    one, two = Hand("n1"), Hand("n2", seeds=("n1",), start=2)
    run([one, two], 100)
    one.write(kv("a"), b"1")
    run([one, two], 100)
    three = Hand("n3", seeds=("n1",), start=3)
    first = [one] if second_stops else [one, two]
    for _ in range(2_000):
        run([*first, three], 1)
        assert all(map(is_ready, first))
    assert is_ready(three)
    assert three.bodies(kv("a")) == [b"1"]


@pytest.mark.long
@pytest.mark.parametrize("seeds_of_three", [("n1", "n2"), ("n2",)], ids=["both", "a chain"])
def test_empty_nodes_wait_if_the_one_with_the_data_stalls_after_its_first_hello(
    seeds_of_three: tuple[str, ...],
) -> None:
    one = filled()
    two, three = Hand("n2", seeds=("n1", "n3"), start=3), Hand("n3", seeds=seeds_of_three, start=4)
    run_until(lambda: "catching-up" in events(two), [one, two], 1_000)
    for _ in range(100):
        run([two, three], 100)
        assert not is_ready(two)
        assert not is_ready(three)
    run_until(lambda: is_ready(two) and is_ready(three), [one, two, three], 20_000)
    assert roots([two, three]) == roots([one])


def test_a_new_cluster_whose_rows_were_all_garbage_collected_serves_after_a_restart() -> None:
    """The two with seeds were stopped before they had noted that they are whole."""
    tuning = with_tuning(frontier_interval_ms=1_000)
    hands = [Hand(f"n{i}", seeds=("n1",) if i > 1 else (), start=i, tuning=tuning) for i in (1, 2, 3)]
    run(hands, 3_000)
    hands[0].write(kv("a"), b"1")
    hands[0].write(kv("a"), None)
    run(hands, 100)
    for _ in range(600):
        run(hands, 1_000)
        if not any(hand.store.tree.root.row_count for hand in hands):
            break
    assert not any(hand.store.tree.root.row_count for hand in hands)
    for hand in hands[1:]:
        hand.store._meta[META_FIRST_COPY] = b"\x00"
    again = [hand.crashed(start=10 + i, seeds=("n1",) if i else ()) for i, hand in enumerate(hands)]
    for hand, other in permutations(again, 2):
        hand.replica.handle_connected(other.address, hand.now)
        hand.pump()
    run_until(lambda: all(map(is_ready, again)) and all(map(is_whole, again)), again, 3_000)


@pytest.mark.long
@pytest.mark.parametrize(
    ("seeds_of_three", "wait_ms"),
    [(("n1", "n2"), 2 * GIVEN_UP_MS), (("n2",), GIVEN_UP_MS - 5_000)],
    ids=["both", "a chain"],
)
def test_a_restart_does_not_complete_a_copy_whose_source_never_became_a_member(
    seeds_of_three: tuple[str, ...], wait_ms: int
) -> None:
    """The directory does not say who told the node that there is data."""
    one = filled()
    two, three = Hand("n2", seeds=("n1", "n3"), start=3), Hand("n3", seeds=seeds_of_three, start=4)
    run_until(lambda: "catching-up" in events(two), [one, two], 1_000)
    run([two, three], 2_000)
    again = three.crashed(start=5, seeds=seeds_of_three)
    run([two, again], wait_ms)
    assert not is_whole(two)
    assert not is_whole(again)
    run_until(lambda: is_whole(two) and is_whole(again), [one, two, again], 60_000)
    assert roots([two, again]) == roots([one])


@pytest.mark.long
def test_restarted_nodes_complete_each_other_once_their_source_is_removed() -> None:
    one = filled()
    two = Hand("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    three = Hand("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (two, three)) > 0, [one, two, three], 5_000)
    run([two, three], 1_000)
    again = [two.crashed(start=5, seeds=("n1", "n3")), three.crashed(start=6, seeds=("n1", "n2"))]
    run(again, 2 * GIVEN_UP_MS)
    assert not any(map(is_whole, again))
    assert again[0].replica.forget(one.replica.members(one.now)[0].member.replica, again[0].now)
    run_until(lambda: all(map(is_whole, again)), again, 30_000)


@pytest.mark.long
def test_an_empty_cluster_that_joins_one_with_data_copies_and_is_no_complete_copy() -> None:
    """Two new nodes were cut off from the start. A third has only heard that there is data."""
    one = filled()
    two, three = Hand("n2", seeds=("n1", "n3"), start=3), Hand("n3", seeds=("n1", "n2"), start=4)
    run([two, three], 3_000)
    assert is_whole(two)
    assert is_whole(three)
    four = Hand("n4", seeds=("n1", "n2", "n3"), start=5)
    run_until(lambda: "catching-up" in events(four), [one, four], 1_000)
    new = [two, three, four]
    run(new, 15_000)
    assert not any(map(is_ready, new))
    run_until(lambda: all(map(is_whole, new)), [one, *new], 60_000)
    assert roots(new) == roots([one])


@pytest.mark.long
@pytest.mark.parametrize(
    "order", [order if order == (0, 1, 2) else long(order) for order in permutations(range(3))], ids=str
)
def test_if_all_nodes_copy_none_serves_before_it_has_compared_with_each(order: tuple[int, ...]) -> None:
    """The only source is lost and forgotten. Two nodes have nothing of it, and the third has a part."""
    one = filled()
    names = ("n2", "n3", "n4")
    new = [Hand(name, seeds=("n1", *names), start=3 + i, tuning=SLOW) for i, name in enumerate(names)]
    lucky, *others = (new[i] for i in order)

    def is_data_for_others(send: Send) -> bool:
        is_data = bool(getattr(codec.decode(send.data), "entries", ()))
        return is_data and send.to in [hand.address for hand in others]

    run_until(lambda: lucky.store.tree.root.row_count > 0, [one, *new], 10_000, drops=is_data_for_others)
    run(new, 2 * GIVEN_UP_MS, drops=is_data_for_others)
    assert [hand.store.tree.root.row_count for hand in others] == [0, 0]
    assert lucky.replica.forget(one.replica.members(one.now)[0].member.replica, lucky.now)
    run(new, 30_000, drops=is_data_for_others)
    assert not any(map(is_whole, others))
    run_until(lambda: all(map(is_whole, new)), new, 30_000)
    assert len(roots(new)) == 1
