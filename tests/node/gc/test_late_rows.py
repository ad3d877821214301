"""Rows that reach a node after it has collected them do not keep Merkle roots apart for long."""

from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element
from kvgossip.node.interface.effects import Send
from kvgossip.node.write_path.operations import Touch, Write
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import ExchangeOpen
from tests.node.manual_replica import Hand, kv, mv, roots, run, with_tuning

KEPT_MS = 30_000
TUNING = with_tuning(
    frontier_interval_ms=1_200, expired_kept_ms=KEPT_MS, exchange_interval_ms=1_000, probe_interval_ms=3_000
)


def two(tuning: Tuning = TUNING) -> list[Hand]:
    hands = [Hand("n1", tuning=tuning), Hand("n2", seeds=("n1",), tuning=tuning, start=2)]
    run(hands, 2_000)
    return hands


def agree_on_a_frontier(hands: list[Hand]) -> None:
    hands[0].write(kv("deleted"), None)
    run(hands, 5_000)
    assert all(hand.replica.get(kv("deleted")) is None for hand in hands)


def is_opening(send: Send) -> bool:
    return isinstance(decode(send.data), ExchangeOpen)


def next_sweep_ms(hand: Hand) -> int:
    """The wall time of a sweep for expired values that is at least a minute away."""
    return (hand.now.wall_ms // (2 * KEPT_MS) + 2) * 2 * KEPT_MS


@pytest.mark.long
@pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])
@pytest.mark.parametrize("opener", [0, 1], ids=["the other node opens", "the restarted node opens"])
def test_a_node_that_restarted_during_a_sweep_soon_loses_the_expired_values_too(
    key: Key, opener: int
) -> None:
    hands = two()
    sweep_ms = next_sweep_ms(hands[0])
    hands[0].begin(Write(key, Value(b"x", "", sweep_ms - KEPT_MS - 1)))
    hands[0].begin(Write(kv("later"), Value(b"x", "", sweep_ms + 10 * KEPT_MS)))
    agree_on_a_frontier(hands)
    run(hands, sweep_ms - hands[0].now.wall_ms - 3_000)
    hands[1] = hands[1].crashed(start=3, seeds=("n1",))
    run(hands, 2_900)
    run(hands, 7_000, drops=lambda send: send.to == hands[opener].address and is_opening(send))
    assert [hand.replica.get(key) for hand in hands] == [None, None]
    assert [hand.bodies(kv("later")) for hand in hands] == [[b"x"]] * 2
    assert len(roots(hands)) == 1
    for hand in hands:
        hand.replica.check_invariants()


@pytest.mark.long
def test_a_node_that_missed_a_sweep_does_not_wait_for_the_periodic_exchange() -> None:
    hands = two(replace(TUNING, exchange_interval_ms=600_000))
    sweep_ms = next_sweep_ms(hands[0])
    hands[0].begin(Write(kv("a"), Value(b"x", "", sweep_ms - KEPT_MS - 1)))
    agree_on_a_frontier(hands)
    run(hands, sweep_ms - hands[0].now.wall_ms - 5_000)
    hands[1] = hands[1].crashed(start=3, seeds=("n1",))
    run(hands, 5_500)
    assert [hand.replica.get(kv("a")) is None for hand in hands] == [True, False]
    run(hands, 3_500)
    assert [hand.replica.get(kv("a")) for hand in hands] == [None, None]


@pytest.mark.long
@pytest.mark.parametrize("lasts_ms", [-KEPT_MS // 2, 10 * KEPT_MS], ids=["just expired", "live"])
def test_a_lost_value_that_no_sweep_can_have_removed_is_repaired(lasts_ms: int) -> None:
    one, other = hands = two()
    sweep_ms = next_sweep_ms(one)
    one.begin(Write(kv("a"), Value(b"x", "", sweep_ms + lasts_ms)))
    agree_on_a_frontier(hands)
    run(hands, sweep_ms - one.now.wall_ms + 1_000)
    entry, staging = one.replica.get(kv("a")), other.replica._machines.staging
    mark = staging.find_mark(kv("a"), {})
    assert mark is not None
    staging.stage_removal(kv("a"), mark)
    other.write(kv("b"), b"1")
    assert other.replica.get(kv("a")) is None
    run(hands, 5_000)
    assert [hand.replica.get(kv("a")) for hand in hands] == [entry] * 2


def test_an_element_that_becomes_a_tombstone_in_a_merge_is_collected_within_seconds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A slow member still has the element of a set that has ended, and offers it to the other one."""
    whole = make_collection_key(Kind.SET, b"session")
    element = make_element(whole, b"ada")
    one, slow = hands = two()
    one.write(element, b"")
    one.begin(Touch(whole, one.now.wall_ms + 500))
    run(hands, KEPT_MS - 2_000)
    forgetting = slow.replica._machines.forgetting
    monkeypatch.setattr(forgetting, "_close", lambda closing: forgetting._closings.popleft())
    monkeypatch.setattr(slow.replica._machines.retirement, "_read_closed_ms", lambda: 0)
    while not one.replica.frontier.ended_ms > one.replica.get(whole).end.at_ms:
        run(hands, 100)
    for hand in hands:  # no later frontier starts another sweep
        monkeypatch.setattr(hand.replica._machines.retirement, "_leads", lambda: False)
    run(hands, 8_000)
    assert [hand.replica.get(element) for hand in hands] == [None, None]
    assert len(roots(hands)) == 1
