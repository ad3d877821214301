"""A node whose disk has no room for values takes deletes alone, from clients and from peers."""

import pytest

from kvgossip.node.health import Vitals
from kvgossip.node.interface.effects import Send
from kvgossip.node.interface.results import Refusal, Refused, Written
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, mv, run

VALUE_BYTES = 2_000
VALUES = 300


@pytest.mark.parametrize("make_key", [kv, mv])
def test_a_client_can_delete_and_not_put(make_key: type) -> None:
    hand = Hand()
    hand.write(make_key("a"), b"1")
    hand.store.why_full = "no room"
    put, delete = hand.put(make_key("b"), b"2"), hand.delete(make_key("a"))
    assert [change.key for batch in hand.commits for change in batch.changes] == [make_key("a")]
    hand.commit()
    refused = hand.results[put]
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.DISK_FULL
    assert isinstance(hand.results[delete], Written)
    assert (hand.bodies(make_key("a")), hand.bodies(make_key("b"))) == ([], [])


def test_the_node_says_that_its_disk_is_full_while_it_takes_deletes() -> None:
    hand = Hand()
    hand.write(kv("a"), b"1")
    hand.store.why_full = "no room"
    hand.write(kv("a"), None)
    assert hand.replica.troubles == ("disk-full",)
    assert "no room" in str(hand.replica.read_only_because)
    hand.store.why_full = None
    assert hand.replica.troubles == ()
    hand.write(kv("a"), b"2")


@pytest.mark.long
def test_deletes_of_peers_are_merged_and_their_values_come_once_there_is_room() -> None:
    one, two = Hand(), Hand("n2", seeds=["n1"])
    one.write(kv("old"), b"1")
    run([one, two], 3_000)
    assert two.bodies(kv("old")) == [b"1"]
    two.store.why_full = "no room"
    one.write(kv("new"), b"2")
    one.write(kv("large"), bytes(100_000))
    one.write(kv("old"), None)
    run([one, two], 60_000)
    assert two.bodies(kv("old")) == []
    assert (two.bodies(kv("new")), two.bodies(kv("large"))) == ([], [])
    two.store.why_full = None
    run([one, two], 120_000)
    assert (two.bodies(kv("new")), two.bodies(kv("large"))) == ([b"2"], [bytes(100_000)])
    assert one.replica.status().root == two.replica.status().root
    assert one.replica.status().clock == two.replica.status().clock


def announce(hand: Hand, *troubles: str) -> None:
    hand.replica.handle_vitals(Vitals(0, 0, 0, troubles), hand.now)
    hand.pump()


def pair_with_full_second(*, holds_old_values: bool = False) -> tuple[Hand, Hand]:
    one, two = Hand(), Hand("n2", seeds=["n1"])
    one.write(kv("old"), b"1")
    for number in range(VALUES * holds_old_values):
        one.write(kv(f"k{number}"), b"o" * VALUE_BYTES)
    run([one, two], 3_000)
    announce(two, "disk-full")
    run([one, two], 3_000)
    return one, two


def write_values(hand: Hand) -> None:
    for number in range(VALUES):
        hand.write(kv(f"k{number}"), b"n" * VALUE_BYTES)


def is_a(send: Send, kind: type) -> bool:
    return isinstance(codec.decode(send.data), kind)


@pytest.mark.long
@pytest.mark.parametrize("holds_old_values", [False, True])
def test_a_node_that_reports_a_full_disk_is_sent_deletes_and_not_the_values(holds_old_values: bool) -> None:
    one, two = pair_with_full_second(holds_old_values=holds_old_values)
    two.store.why_full = "no room"
    one.write(kv("old"), None)
    write_values(one)
    sent_bytes = run([one, two], 100)
    assert two.bodies(kv("old")) == []
    sent_bytes += run([one, two], 60_000)
    assert sent_bytes < VALUES * VALUE_BYTES, "a dozen exchanges together cost less than the values once"
    two.store.why_full = None
    announce(two)
    run([one, two], 60_000)
    assert one.replica.status().root == two.replica.status().root
    assert one.replica.status().clock == two.replica.status().clock


@pytest.mark.long
def test_a_delete_reaches_a_full_node_by_an_exchange_if_its_rumor_is_lost() -> None:
    one, two = pair_with_full_second()
    two.store.why_full = "no room"
    write_values(one)
    one.write(kv("old"), None)
    run([one, two], 60_000, drops=lambda send: is_a(send, m.RumorPush))
    assert two.bodies(kv("old")) == []


@pytest.mark.long
def test_a_node_that_is_wrongly_taken_for_full_gets_a_probe_and_never_claims_what_was_withheld() -> None:
    one, two = pair_with_full_second()
    dots = {kv(f"k{number}"): one.write(kv(f"k{number}"), b"n").dot for number in range(VALUES)}
    run([one, two], 60_000)
    held = {key for key in dots if two.bodies(key)}
    assert 0 < len(held) < VALUES
    assert {key for key, dot in dots.items() if two.replica.status().clock.covers_all([dot])} == held
