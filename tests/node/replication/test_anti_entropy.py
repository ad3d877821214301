"""Whole nodes exchange: entries come from one exchange at a time, and a heal is soon over."""

from collections.abc import Callable

import pytest

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.errors import StoreFullError
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import key_hash
from kvgossip.model.ids import Address, Key
from kvgossip.node.interface.effects import Arrived, Send, Way
from kvgossip.node.write_path import group_commit as staging
from kvgossip.node.write_path.operations import Write
from kvgossip.store import memory
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, mv, roots, run, with_tuning


class CarriedBytes:
    """Counts the entries on the wire that did not come by rumor."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, send: object) -> bool:
        message = codec.decode(send.data)  # type: ignore[attr-defined]
        if isinstance(message, m.Fetched | m.Give | m.Compared):
            self.count += len(message.entries)
        return False


@pytest.mark.long
def test_a_joining_node_gets_each_entry_once_although_all_would_give_it() -> None:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(4)]
    run(hands, 100)
    for i in range(600):
        hands[i % 4].write(kv(f"k{i}"), b"x" * 50)
        run(hands, 1)
    run(hands, 500)
    assert len(roots(hands)) == 1
    carried = CarriedBytes()
    joiner = Hand("new", seeds=["n0"])
    joiner.ms = hands[0].ms
    run([*hands, joiner], 3_000, drops=carried)
    assert len(roots([*hands, joiner])) == 1
    assert 600 <= carried.count <= 700


@pytest.mark.parametrize(("count", "least", "most"), [(16, 16, 16), (200, 6, 30)])
def test_of_many_who_come_to_life_some_are_met_at_once(count: int, least: int, most: int) -> None:
    """Two hundred that all exchanged with one that joins would overrun it, and suspect it for that."""
    hand = Hand("n1")
    exchanges, schedule = hand.replica._exchanges, hand.replica._exchanges.schedule
    peers = [Address(f"{'am'[i % 2]}{i}:1") for i in range(count)]
    schedule.set_targets(peers)
    for peer in peers:
        exchanges.meet(peer, hand.ms)
    met = len(schedule._wanted) + len(schedule._put_off) + (schedule.current is not None)
    assert least <= met <= most


@pytest.mark.long
def test_two_halves_settle_soon_and_each_difference_crosses_about_once_a_node() -> None:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(6)]
    run(hands, 200)
    left = {hand.address for hand in hands[:3]}
    cut = {"is_on": True}
    by_address = {hand.address: hand for hand in hands}

    for index, hand in enumerate(hands):  # different on each side, before either knows of it
        for i in range(100):
            hand.put(kv(f"{index}/{i}"), b"x" * 50)
    assert len(by_address) == 6

    def crosses(sender: Hand, send: object) -> bool:
        return cut["is_on"] and (sender.address in left) != (send.to in left)  # type: ignore[attr-defined]

    for _ in range(8_000):
        for hand in hands:
            hand.advance(1)
            hand.commit()
        for hand in hands:
            sends, hand.sends = hand.sends, []
            for send in sends:
                if not crosses(hand, send):
                    by_address[send.to].receive_bytes(hand, send.data)
    assert len(roots(hands)) == 2
    cut["is_on"] = False
    carried = CarriedBytes()
    healed_ms = hands[0].ms
    while len(roots(hands)) > 1:
        run(hands, 10, drops=carried)
        assert hands[0].ms < healed_ms + 5_000, "not converged 5 s after the heal"
    lacking = 6 * 300  # each of six nodes lacked the other side's 300 entries
    assert carried.count <= 1.5 * lacking


def test_concurrent_writes_on_both_sides_become_siblings_everywhere() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 100)
    one.put(mv("a"), b"left")
    two.put(mv("a"), b"right")
    run([one, two], 2_000)
    assert sorted(one.bodies(mv("a"))) == sorted(two.bodies(mv("a"))) == [b"left", b"right"]


@pytest.mark.long
def test_a_first_copy_ends_with_equal_rows_and_clocks_although_its_clock_was_full_meanwhile() -> None:
    source, joiner = Hand("n1"), Hand("n2", seeds=["n1"], start=2)
    source.commit()
    source.replica.write([Write(kv(f"{number}"), Value(b"v")) for number in range(12_000)], source.now)
    source.pump()
    source.commit()
    seen: list[tuple[int, int, int]] = []

    def look(_: Send) -> bool:
        ranges = joiner.replica.clock.ranges.get(source.replica.writer, ())
        seen.append((joiner.store.tree.root.row_count, joiner.store.tree.leaf_count, len(ranges)))
        return False

    run([source, joiner], 2_000, drops=look)
    assert len(roots([source, joiner])) == 1
    assert joiner.replica.clock == source.replica.clock
    assert any(range_count == CLOCK_RANGES_MAX for _, _, range_count in seen)
    assert any(rows < 8_192 and leaves == 12_000 // 32 for rows, leaves, _ in seen), "the tree grew late"
    joiner.store.check_invariants()


@pytest.mark.long
def test_a_node_that_cannot_commit_does_not_keep_the_others_apart() -> None:
    hands = [Hand(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(hands, 200)
    full = hands[1]
    for i in range(20):
        hands[0].put(kv(f"left/{i}"), b"1")
    hands[2].put(kv("right"), b"1")
    by_address = {hand.address: hand for hand in hands}
    for _ in range(20_000):
        for hand in hands:
            hand.advance(1)
            while hand.commits:
                batch = hand.commits.pop(0)
                if hand is full and batch.changes:
                    error = StoreFullError("no space")
                    hand.replica.handle_commit_failed(batch, error, hand.now)
                else:
                    hand.store.write(batch)
                    hand.replica.handle_committed(batch, hand.now)
                hand.pump()
        for hand in hands:
            sends, hand.sends = hand.sends, []
            for send in sends:
                if not isinstance(codec.decode(send.data), m.RumorPush):
                    by_address[send.to].receive_bytes(hand, send.data)
        if len(roots([hands[0], hands[2]])) == 1:
            return
    raise AssertionError("two healthy nodes did not agree in 20 s beside one with a full disk")


@pytest.mark.parametrize("count", [2, 3])
def test_with_three_nodes_or_fewer_what_rumors_gave_up_comes_by_an_exchange_at_once(count: int) -> None:
    """The period is ten times as long."""
    hands = [Hand(f"n{i}", seeds=["n0"], tuning=with_tuning(rumors_hot_max=5)) for i in range(count)]
    run(hands, 3_000)
    assert len(roots(hands)) == 1
    for i in range(100):
        hands[0].put(kv(f"k{i}"), b"x")
    run(hands, 1_000)
    assert len(roots(hands)) == 1
    by_exchange = [hand.replica.status().counters["entries_by_exchange"] for hand in hands[1:]]
    assert max(by_exchange) > 50, "rumors brought it all"


@pytest.mark.sampled(3)
@pytest.mark.parametrize("later_ms", [0, 5])
@pytest.mark.parametrize("kinds", [(kv, kv), (kv, mv), (mv, kv), (mv, mv)])
def test_of_two_keys_with_one_hash_no_clock_covers_one_that_its_node_lacks(
    monkeypatch: pytest.MonkeyPatch, kinds: tuple[Callable[[str], Key], Callable[[str], Key]], later_ms: int
) -> None:
    for module in (staging, memory):
        monkeypatch.setattr(
            module, "key_hash", lambda seed, key: 7 if b"tied" in key else key_hash(seed, key)
        )
    hands = a, b = Hand("a", seeds=["b"]), Hand("b", seeds=["a"], start=2)
    keys = [kind(f"tied{i}") for i, kind in enumerate(kinds)]
    dots = [a.write(keys[0], b"1").dot]
    a.ms = b.ms = later_ms
    dots.append(b.write(keys[1], b"2").dot)
    for _ in range(1_000):
        run([a, b], 1)
        for hand in hands:
            clock = hand.replica.status().clock
            for key, dot in zip(keys, dots, strict=True):
                assert hand.replica.get(key) is not None or not clock.covers(dot), f"{hand.ms} ms"
    assert len(roots([a, b])) == 1
    assert all(hand.replica.get(key) for hand in hands for key in keys)


def test_with_three_nodes_news_whose_pushes_are_lost_does_not_wait_for_the_period() -> None:
    """Every second push is lost, and the period is ten minutes."""
    hands = [Hand(f"n{i}", seeds=["n0"], tuning=with_tuning(exchange_interval_ms=600_000)) for i in range(3)]
    run(hands, 3_000)
    pushes = 0

    def drops(send: Send) -> bool:
        nonlocal pushes
        if isinstance(codec.decode(send.data), m.RumorPush):
            pushes += 1
            return pushes % 2 == 1
        return False

    for i in range(20):
        hands[i % 3].write(kv(f"k{i}"), b"x")
        run(hands, 5, drops=drops)
    run(hands, 4_000, drops=drops)
    assert pushes > 20
    assert len(roots(hands)) == 1


def test_a_node_of_the_laboratory_tells_how_each_write_came():
    one, two, three = (Hand(name, seeds=["n1"], announces_arrivals=True) for name in ("n1", "n2", "n3"))
    run([one, two], 3_000)
    one.write(kv("a"), b"1")
    run([one, two], 3_000)
    run([one, two, three], 10_000)
    assert one.arrivals == [Arrived((kv("a"),), Way.CLIENT, "")]
    assert two.arrivals == [Arrived((kv("a"),), Way.RUMOR, one.address)]
    assert [(told.keys, told.way) for told in three.arrivals] == [((kv("a"),), Way.EXCHANGE)]


def test_a_failed_send_ends_an_opening_and_a_late_answer_frees_the_peer() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 3_000)
    schedule = one.replica._exchanges.schedule
    one.replica.refresh(one.now)
    one.pump()
    [opening] = [message for message in one.take_messages() if isinstance(message, m.ExchangeOpen)]
    one.replica.handle_send_failed(two.address, one.now)
    assert (schedule.current, schedule.broken_count) == (None, 1)
    one.receive(two, m.ExchangeOpened(opening.session, 1, 1, 1, bytes(1_024)))
    assert m.ExchangeOver(opening.session, is_busy=False) in one.take_messages()
