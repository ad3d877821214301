"""Anti-entropy fills a slow link without flooding it, and stays within ``repair_bytes_per_s``."""

from dataclasses import replace

import pytest

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.crdt.value import Value
from kvgossip.node.write_path.operations import Write
from kvgossip.protocol.anti_entropy.request_window import DISTANT_BYTES_FIRST
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, run, with_tuning
from tests.node.slow_links import SlowLinks

ENTRY_BYTES = 290
"""A value of 250 bytes with its key and metadata."""


def fill(hand: Hand, count: int, *, size: int = 250, prefix: str = "") -> None:
    hand.replica.write([Write(kv(f"{prefix}{i:06}"), Value(bytes(size))) for i in range(count)], hand.now)
    hand.pump()
    hand.commit()


def are_equal(*hands: Hand) -> bool:
    return len({hand.store.tree.root.sum for hand in hands}) == 1


def broken_count(*hands: Hand) -> int:
    return sum(hand.replica.status().counters["exchanges_broken"] for hand in hands)


def pair(limited: str = "", bytes_per_s: int = 0, zones: tuple[str, str] = ("", "")) -> tuple[Hand, Hand]:
    """``n1`` has the lower address, so it opens the first exchange."""
    one, two = (
        Hand(
            name,
            seeds=seeds,
            zone=zone,
            tuning=with_tuning(repair_bytes_per_s=bytes_per_s * (name == limited)),
        )
        for name, seeds, zone in (("n1", [], zones[0]), ("n2", ["n1"], zones[1]))
    )
    return one, two


def repair_within_limit(links: SlowLinks, hands: list[Hand], bytes_per_s: int, *, burst: int) -> int:
    """Run until all are equal, checking every interval of whole seconds. Returns the seconds taken."""
    totals = [dict(links.frame_bytes)]
    while not are_equal(*hands):
        assert len(totals) < 200
        links.run(1_000)
        for seconds, earlier in enumerate(reversed(totals), start=1):
            for to, total in links.frame_bytes.items():
                assert total - earlier.get(to, 0) <= (bytes_per_s + 300) * seconds + burst
        totals.append(dict(links.frame_bytes))
    return len(totals) - 1


@pytest.mark.long
@pytest.mark.parametrize("counts", [(3_000, 0), (0, 3_000), (1_500, 1_500)])
def test_at_1_mbit_each_entry_crosses_once_and_the_queue_stays_short(counts: tuple[int, int]) -> None:
    one, two = pair()
    fill(one, counts[0], prefix="a")
    fill(two, counts[1], prefix="b")
    links = SlowLinks([one, two], mbit=1)
    first_window_ms = DISTANT_BYTES_FIRST // 125
    links.run(first_window_ms)
    assert links.queued_ms_max < 1.1 * first_window_ms
    links.queued_ms_max = 0
    limit_ms = int(1.25 * sum(counts) * ENTRY_BYTES / 125) + 1_500
    links.run_until(lambda: are_equal(one, two), limit_ms - first_window_ms)
    assert links.entries.total() == sum(counts)
    assert links.queued_ms_max < 1_700
    assert broken_count(one, two) == 0


@pytest.mark.long
def test_a_new_write_passes_the_first_window_on_a_narrow_link() -> None:
    one, two = pair()
    fill(one, 3_000)
    links = SlowLinks([one, two], mbit=1)
    links.run_until(lambda: links.queued_ms_max > 3_000, 2_000)
    one.write(kv("new"), b"")
    links.run_until(lambda: two.replica.get(kv("new")) is not None, 1_000)


@pytest.mark.long
def test_a_long_link_is_full_from_the_first_round_trip() -> None:
    one, two = pair()
    fill(one, 1_500)
    links = SlowLinks([one, two], mbit=100)
    links.run_until(lambda: links.entries.total() > 0, 2_000)
    links.run(100)
    assert links.entries.total() > 1_400


@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_source_first", [True, False])
@pytest.mark.parametrize(("round_trip_ms", "least", "most"), [(0, 4, 8), (150, 20, 32)])
def test_the_window_grows_only_on_a_long_link(
    is_source_first: bool, round_trip_ms: int, least: int, most: int
) -> None:
    one, two = pair()
    fill(one if is_source_first else two, 2_000, size=2_000)
    outstanding = [0]

    def is_done() -> bool:
        exchanges = [hand.replica._exchanges.schedule.current for hand in (one, two)]
        if min(hand.store.tree.root.row_count for hand in (one, two)) > 500:  # the link has been measured
            outstanding.extend(len(exchange._flight._requests) for exchange in exchanges if exchange)
        return are_equal(one, two)

    SlowLinks([one, two], mbit=1_000, round_trip_ms=round_trip_ms, step_ms=2).run_until(is_done, 3_000)
    assert least <= max(outstanding) <= most


@pytest.mark.long
@pytest.mark.parametrize("limited", ["n1", "n2"])
@pytest.mark.parametrize("counts", [(1_000, 0), (0, 1_000), (1_000, 1_000)])
def test_a_limit_on_either_node_holds_in_both_directions(limited: str, counts: tuple[int, int]) -> None:
    one, two = pair(limited, 50_000)
    fill(one, counts[0], prefix="a")
    fill(two, counts[1], prefix="b")
    links = SlowLinks([one, two], mbit=10)
    seconds = repair_within_limit(links, [one, two], 50_000, burst=50_000)
    assert seconds <= 1.5 * 1_000 * ENTRY_BYTES / 50_000 + 2, "the limit is also used"
    assert links.entries.total() == sum(counts)
    assert broken_count(one, two) == 0


@pytest.mark.long
@pytest.mark.parametrize("limited", ["n1", "n2"])
@pytest.mark.parametrize("holder", [0, 1])
def test_large_values_are_paced_chunk_by_chunk_for_longer_than_any_timeout(limited: str, holder: int) -> None:
    hands = one, two = pair(limited, 8_000)
    fill(hands[holder], 2, size=320_000)
    links = SlowLinks([one, two], mbit=10)
    assert repair_within_limit(links, [one, two], 8_000, burst=CHUNK_BYTES + 8_000) <= 90
    assert links.chunk_bytes.total() < 641_000
    assert broken_count(one, two) == 0


@pytest.mark.long
def test_the_lowest_limit_breaks_no_exchange() -> None:
    one, two = pair("n2", 1_000)
    fill(one, 150, prefix="a")
    fill(two, 1, size=60_000)
    links = SlowLinks([one, two], mbit=1)
    assert links.run_until(lambda: are_equal(one, two), 150_000) > 40_000
    assert (links.entries.total(), broken_count(one, two)) == (151, 0)


@pytest.mark.parametrize("size", [250, 200_000])
def test_new_writes_pass_a_repair_that_waits_for_its_limit(size: int) -> None:
    one, two = pair("n2", 4_000)
    fill(one, 3, size=300_000)
    links = SlowLinks([one, two], mbit=10)
    links.run(5_000)
    one.write(kv("new"), bytes(size))
    links.run_until(lambda: two.replica.get(kv("new")) is not None, 600)
    assert not are_equal(one, two)


@pytest.mark.long
def test_the_backlog_of_a_partition_stays_within_the_limit() -> None:
    hands = one, two = pair("n2", 50_000)
    run([one, two], 3_000)
    run([one, two], 30_000, cut=hands)
    fill(one, 1_000, prefix="a")
    fill(two, 1_000, prefix="b")
    run([one, two], 1_000, cut=hands)
    links = SlowLinks([one, two], mbit=10)
    repair_within_limit(links, [one, two], 50_000, burst=50_000)
    assert links.entries.total() == 2_000


@pytest.mark.long
def test_empty_nodes_that_copy_from_a_limited_one_share_its_limit() -> None:
    source = Hand("z", tuning=with_tuning(repair_bytes_per_s=50_000))
    fill(source, 1_000)
    hands = [source, Hand("n1", seeds=["z"]), Hand("n2", seeds=["z"])]
    links = SlowLinks(hands, mbit=10)
    links.run(5_000)
    assert 100_000 < source.replica.status().counters["exchange_bytes_sent"] <= 5 * 50_000
    links.run_until(lambda: are_equal(*hands), 30_000)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("zones", "is_limited"), [(("a", "a"), False), (("a", "b"), True), (("", "b"), True), (("", ""), True)]
)
def test_the_limit_applies_everywhere_but_inside_a_named_zone(
    zones: tuple[str, str], is_limited: bool
) -> None:
    one, two = pair("n2", 10_000, zones)
    fill(one, 500)
    SlowLinks([one, two], mbit=10).run(4_000)
    assert are_equal(one, two) != is_limited


def test_a_limited_node_drives_the_exchange_with_an_earlier_release_and_ignores_its_backlog() -> None:
    old, limited = pair("n2", 50_000)
    fill(old, 1)
    run([old, limited], 3_000)
    old.replica.handle_connected(limited.address, old.now)
    old.pump()
    [hello] = [message for message in old.take_messages() if isinstance(message, m.Hello)]
    limited.receive(old, replace(hello, features=5))
    limited.take_messages()
    key = kv("000000")
    limited.receive(old, m.RumorPush(1 << 63, (m.Carried(key, old.store.get(key)),), (), (), m.MISSED_NOTE))
    limited.commit()
    assert limited.take_messages() == []
    limited.receive(old, m.ExchangeOpen(7, 0, 1, 1, 0, limited.replica.frontier.name))
    refusal, opening = limited.take_messages()
    assert refusal == m.ExchangeOver(7, is_busy=True)
    assert isinstance(opening, m.ExchangeOpen)
