"""A node that leaves hands on its news, tells its peers, and is alive again at once when it comes back."""

from dataclasses import replace

import pytest

from kvgossip.config import HANDOVER_SINCE
from kvgossip.node.interface.effects import Send
from kvgossip.node.interface.results import Left
from kvgossip.node.lifecycle.graceful_leave import GRACE_MS, LEAVE_TIMEOUT_MS
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, run


def state_of(name: str, seen_by: Hand) -> str:
    members = seen_by.replica.members(seen_by.now)
    return next(status.state for status in members if status.member.name == name)


def pair() -> tuple[Hand, Hand]:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 3_000)
    assert state_of("n2", one) == state_of("n1", two) == "alive"
    return one, two


def leave(hand: Hand, others: list[Hand], *, within_ms: int) -> Left:
    ticket = hand.replica.leave(hand.now)
    hand.pump()
    for _ in range(within_ms):
        if ticket in hand.results:
            break
        run([hand, *others], 1)
    left = hand.results[ticket]
    assert isinstance(left, Left)
    return left


def test_a_node_that_leaves_hands_on_its_news_before_it_tells_its_peers() -> None:
    one, two = pair()
    for number in range(50):
        two.put(kv(f"k{number}"), b"v")
    two.commit()
    left = leave(two, [one], within_ms=100)
    assert left == Left(told_count=1, unshared_count=0)
    run([one, two], 2)
    assert one.bodies(kv("k49")) == [b"v"]
    assert state_of("n2", one) == "left"


def test_a_node_alone_leaves_at_once_and_owes_nobody_anything() -> None:
    hand = Hand("n1")
    hand.write(kv("a"), b"1")
    assert leave(hand, [], within_ms=1) == Left(told_count=0, unshared_count=0)


def test_a_node_whose_peers_are_silent_leaves_after_its_time() -> None:
    _, two = pair()
    two.write(kv("a"), b"1")
    ticket = two.replica.leave(two.now)
    two.advance(LEAVE_TIMEOUT_MS - 10)
    assert ticket not in two.results
    two.advance(20)
    assert two.results[ticket] == Left(told_count=1, unshared_count=1)


def trio() -> tuple[Hand, Hand, Hand]:
    hands = Hand("n1"), Hand("n2", seeds=["n1"], start=2), Hand("n3", seeds=["n1"], start=3)
    run([*hands], 3_000)
    return hands


def write_orders(hand: Hand) -> None:
    for number in range(20):
        hand.write(kv(f"order/{number}"), b"v")


def begin_to_leave(*hands: Hand) -> None:
    for hand in hands:
        hand.replica.leave(hand.now)
        hand.pump()


def unshared_count(hand: Hand) -> int | None:
    """None while ``hand`` has not left."""
    return next((r.unshared_count for r in hand.results.values() if isinstance(r, Left)), None)


def test_two_nodes_that_leave_wait_for_the_one_that_stays_while_it_pauses() -> None:
    one, two, three = trio()
    write_orders(two)
    run([two, three], 100)
    begin_to_leave(two, three)
    run([two, three], 3_000)
    assert unshared_count(two) is unshared_count(three) is None
    run([one, two, three], 1_500)
    assert unshared_count(two) == unshared_count(three) == 0
    assert one.store.tree.root.row_count == 20


@pytest.mark.long
def test_writes_that_were_taken_over_from_a_node_that_left_are_handed_on_or_counted() -> None:
    one, two, three = trio()
    one.write(kv("old"), b"v")
    run([one, two, three], 60_000)
    write_orders(two)
    assert leave(two, [three], within_ms=100).unshared_count == 0
    run([three], 20_000)
    assert leave(three, [], within_ms=LEAVE_TIMEOUT_MS).unshared_count == 20


def test_writes_that_no_rumor_carries_any_more_are_handed_over_by_an_exchange() -> None:
    one, two = pair()
    write_orders(two)
    again = two.crashed(start=2)
    assert leave(again, [one], within_ms=LEAVE_TIMEOUT_MS).unshared_count == 0
    assert one.store.tree.root.row_count == 20


def test_a_whole_cluster_stops_at_once_and_reports_nothing() -> None:
    hands = trio()
    write_orders(hands[1])
    begin_to_leave(*hands)
    run([*hands], 20)
    assert [unshared_count(hand) for hand in hands] == [0, 0, 0]
    assert [hand.store.tree.root.row_count for hand in hands] == [20, 20, 20]


def test_a_node_waits_only_a_moment_for_a_silent_peer_that_is_known_to_have_everything() -> None:
    one, two = pair()
    write_orders(two)
    run([one, two], 30_000)
    assert leave(two, [], within_ms=GRACE_MS + 300).unshared_count == 0


@pytest.mark.parametrize("is_committed", [False, True], ids=["the peer crashes", "the peer commits it"])
def test_a_clock_that_was_given_to_a_peer_counts_only_once_the_peer_shows_it(is_committed: bool) -> None:
    """Overwritten writes are in no row, so only the clock hands them over."""
    one, two = pair()
    for number in range(4):
        one.write(kv("a"), b"%d" % number)
    one = one.crashed(start=2)
    for _ in range(3_000):
        run([one, two], 1)
        if any(isinstance(codec.decode(send.data), m.ClockShared) for send in two.sends):
            break
    for send in two.sends:
        one.receive_bytes(two, send.data)
    assert two.bodies(kv("a")) == [b"3"]
    assert two.commits, "the peer has answered before the clock is on its disk"
    if is_committed:
        run([one, two], 30_000)
    assert leave(one, [], within_ms=LEAVE_TIMEOUT_MS).unshared_count == (0 if is_committed else 4)


@pytest.mark.parametrize("is_refused", [True, False], ids=["nothing listens", "it is silent"])
def test_a_node_that_has_never_reached_its_seed_counts_its_writes(is_refused: bool) -> None:
    two = Hand("n2", seeds=["n1"])
    run([two], 2_000)
    write_orders(two)
    begin_to_leave(two)
    if is_refused:
        two.replica.handle_send_failed(Hand("n1").address, two.now)
        two.pump()
    assert (unshared_count(two) is not None) is is_refused
    run([two], LEAVE_TIMEOUT_MS)
    assert unshared_count(two) == 20


def test_a_node_that_has_only_heard_of_members_that_left_does_not_take_the_cluster_for_stopped() -> None:
    """The record of its seed is in a later part of a long member table."""
    one, gone = pair()
    leave(gone, [one], within_ms=100)
    run([one, gone], 2)
    record = one.replica._peers.membership.table.record_of(gone.replica.status().replica)
    assert record is not None
    new = Hand("n3", seeds=["n1"], start=3)
    run([new], 2_000)
    write_orders(new)
    new.replica._peers.membership.table.take_record(record, new.ms)
    assert leave(new, [], within_ms=LEAVE_TIMEOUT_MS).unshared_count == 20


def test_a_peer_of_an_older_release_is_not_asked_and_confirms_by_an_exchange() -> None:
    one, two = pair()
    (peer,) = two.replica._peers.membership.table.peers.values()
    peer.member = replace(peer.member, features=HANDOVER_SINCE - 1, version=peer.member.version + 1_000)

    def check_frame(send: Send) -> bool:
        assert not isinstance(codec.decode(send.data), m.HandoverAsk)
        return False

    write_orders(two)
    begin_to_leave(two)
    run([one, two], 100, drops=check_frame)
    assert unshared_count(two) == 0
    assert one.store.tree.root.row_count == 20


def test_an_exchange_of_a_node_that_has_left_does_not_hold_up_the_next_handover() -> None:
    one, two, three = trio()
    one.write(kv("old"), b"v")
    run([one, two, three], 1_000)
    one.receive(two, m.ExchangeOpen(7, 7, 1, 5, 1, one.replica.frontier.name))
    assert one.replica._exchanges._answers.is_receiving(one.ms)
    leave(two, [one], within_ms=100)
    run([one, two], 2)
    write_orders(three)
    three = three.crashed(start=4)
    assert leave(three, [one], within_ms=1_500).unshared_count == 0


def test_a_crash_is_not_a_leave() -> None:
    one, _ = pair()
    run([one], 10_000)
    assert state_of("n2", one) == "down"


def test_a_node_that_comes_back_after_a_leave_is_alive_at_once() -> None:
    one, two = pair()
    leave(two, [one], within_ms=100)
    run([one, two], 2)
    assert state_of("n2", one) == "left"
    again = two.crashed(start=2)
    run([one, again], 100)
    assert state_of("n2", one) == "alive"
    assert state_of("n1", again) == "alive"


def test_the_backlog_lasts_until_an_exchange_shows_that_a_peer_holds_the_writes() -> None:
    one, two = pair()
    write_orders(two)
    owed = two.replica.status().clock
    assert two.replica.count_backlog(owed) == 20
    for _ in range(2):
        two.replica.refresh(two.now)
        run([one, two], 1_000)
    assert two.replica.count_backlog(owed) == 0


@pytest.mark.parametrize(("seeds", "backlog"), [([], 0), (["n1"], 20)])
def test_a_node_without_members_has_a_backlog_only_if_it_has_seeds(seeds: list[str], backlog: int) -> None:
    two = Hand("n2", seeds=seeds)
    run([two], 2_000)
    write_orders(two)
    assert two.replica.count_backlog(two.replica.status().clock) == backlog
