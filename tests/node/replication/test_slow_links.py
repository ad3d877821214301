"""Large values, bursts and backlogs over slow links: the link is filled, and nothing is sent twice."""

from dataclasses import replace

import pytest

from kvgossip.config import FEATURES, Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.node.write_path.operations import Write
from kvgossip.wire.messages import RumorPush
from tests.node.manual_replica import Hand, kv, roots, run, with_tuning
from tests.node.slow_links import SlowLinks

COPIES_MAX = 1.15
BODY = bytes(250)


def cluster(count: int = 2, tuning: Tuning | None = None) -> list[Hand]:
    hands = [Hand(f"n{n}", seeds=("n1",) * (n > 1), start=n, tuning=tuning) for n in range(1, count + 1)]
    run(hands, 2_000)
    return hands


def write(hand: Hand, count: int, body: bytes = BODY, prefix: str = "") -> None:
    writes = [Write(kv(f"{prefix}{hand.address}/{number}"), Value(body)) for number in range(count)]
    hand.replica.write(writes, hand.now)
    hand.pump()
    hand.commit()


def partition(hands: list[Hand]) -> None:
    run(hands, 30_000, cut=hands)


def entry_count(hand: Hand) -> int:
    return hand.replica.status().entry_count


@pytest.mark.long
@pytest.mark.parametrize("is_healing", [False, True], ids=["gossip", "anti-entropy"])
def test_large_values_cross_a_narrow_link_once_and_small_writes_overtake_them(is_healing: bool) -> None:
    one, two = hands = cluster()
    if is_healing:
        partition(hands)
    write(one, 5, bytes(1_000_000))
    links, began_ms = SlowLinks(hands, mbit=1), one.ms
    links.run_until(lambda: entry_count(two) > 0, 20_000)
    for size in (10, 10_000):
        key = kv(f"small/{size}")
        one.write(key, bytes(size))
        links.run_until(lambda key=key: two.replica.read(key) is not None, 2_000)  # type: ignore[misc]
    links.run_until(lambda: len(roots(hands)) == 1, 50_000 - (one.ms - began_ms))
    links.run(3_000)
    assert links.chunk_bytes[two.address] < 5_200_000
    assert not [event for event in two.events if event.name == "transfer-failed"]


def test_large_values_fill_a_fast_link_with_a_long_round_trip() -> None:
    one, two = hands = cluster()
    write(one, 10, bytes(1_000_000))
    SlowLinks(hands, mbit=100).run_until(lambda: entry_count(two) == 10, 2_500)


@pytest.mark.long
def test_a_large_value_is_offered_once_however_long_its_transfer_takes() -> None:
    one, two = hands = cluster(tuning=with_tuning(exchange_interval_ms=600_000))
    write(one, 1, bytes(1_000_000))
    SlowLinks(hands, mbit=0.256).run_until(lambda: entry_count(two) == 1, 40_000)
    assert one.replica.status().counters["rumors_sent"] == 1


@pytest.mark.parametrize(("features", "offer_count"), [(5, 1), (FEATURES, 3)])
def test_an_earlier_release_is_offered_one_large_value_at_a_time(features: int, offer_count: int) -> None:
    one, _ = cluster()
    machines = one.replica._machines
    (peer,) = machines.peers.membership.table.live()
    peer.member = replace(peer.member, features=features)
    machines.spreading.handle_members(one.ms)
    write(one, 3, bytes(1_000_000))
    one.advance(50)
    pushes = [message for message in one.take_messages() if isinstance(message, RumorPush)]
    assert sum(len(push.offers) for push in pushes) == offer_count


@pytest.mark.long
def test_a_transfer_that_fails_is_logged_and_resumes_where_it_stopped() -> None:
    one, two = hands = cluster()
    write(one, 1, bytes(1_000_000))
    links = SlowLinks(hands, mbit=1)
    links.run_until(lambda: links.chunk_bytes[two.address] > 700_000, 10_000)
    run(hands, 60_000, cut=hands)
    (event,) = [event for event in two.events if event.name == "transfer-failed"]
    assert event.fields["peer"] == one.address
    assert "n1:1/0" in str(event.fields["key"])
    links = SlowLinks(hands, mbit=1)
    links.run_until(lambda: entry_count(two) == 1, 20_000)
    assert links.chunk_bytes[two.address] < 500_000


@pytest.mark.long
@pytest.mark.parametrize(("mbit", "writer_count"), [(1, 2), (0.256, 1)])
def test_a_backlog_crosses_a_narrow_link_once(mbit: float, writer_count: int) -> None:
    """With one writer, the other two could carry the same entries by anti-entropy."""
    hands = cluster(4 - writer_count)
    partition(hands)
    for hand in hands[:writer_count]:
        write(hand, 2_000)
    links = SlowLinks(hands, mbit=mbit)
    links.run_until(lambda: len(roots(hands)) == 1, 60_000)
    links.run(3_000)
    assert 2_000 <= links.entries[hands[-1].address] <= COPIES_MAX * 2_000


@pytest.mark.long
@pytest.mark.parametrize("writer", [0, 1])
def test_a_burst_of_writes_crosses_a_narrow_link_once(writer: int) -> None:
    hands = cluster(tuning=with_tuning(exchange_interval_ms=2_000))
    one, two = hands[writer], hands[1 - writer]
    write(one, 3_000)
    links = SlowLinks(hands, mbit=1)
    links.run_until(lambda: entry_count(two) == 3_000, 20_000)
    links.run(5_000)
    assert links.entries[two.address] <= COPIES_MAX * 3_000


@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_healing", [False, True], ids=["burst", "backlog"])
def test_the_log_fills_a_fast_link_with_a_long_round_trip(is_healing: bool) -> None:
    one, two = hands = cluster(tuning=with_tuning(batch_rows_max=50))
    if is_healing:
        partition(hands)
    write(one, 3_000)
    links = SlowLinks(hands, mbit=100, round_trip_ms=300)
    links.run_until(lambda: entry_count(two) > 0, 10_000)
    links.run_until(lambda: entry_count(two) == 3_000, 5 * 320)
