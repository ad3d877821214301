"""Anti-entropy fills a slow link without flooding it, and stays within ``repair_bytes_per_s``."""

import pytest

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.crdt.value import Value
from kvgossip.replica.repair.request_window import INITIAL_BYTES_MAX
from kvgossip.replica.writes.operations import Write
from tests.replica.manual_replica import ManualReplica, kv, run, with_tuning
from tests.replica.slow_links import SlowLinks
from tests.suites import cases

ENTRY_BYTES = 290
"""A value of 250 bytes with its key and metadata."""


def fill(node: ManualReplica, count: int, *, size: int = 250, prefix: str = "") -> None:
    node.apply_all([Write(kv(f"{prefix}{i:06}"), Value(bytes(size))) for i in range(count)])


def are_equal(*nodes: ManualReplica) -> bool:
    return len({node.store.tree.root.sum for node in nodes}) == 1


def aborted_count(*nodes: ManualReplica) -> int:
    return sum(node.replica.status().counters["exchanges_broken"] for node in nodes)


def pair(
    limited: str = "", bytes_per_s: int = 0, zones: tuple[str, str] = ("", "")
) -> tuple[ManualReplica, ManualReplica]:
    """Return two nodes. ``n1`` has the lower address, so it initiates the first exchange."""
    n1, n2 = (
        ManualReplica(
            name,
            seeds=seeds,
            zone=zone,
            tuning=with_tuning(repair_bytes_per_s=bytes_per_s * (name == limited)),
        )
        for name, seeds, zone in (("n1", [], zones[0]), ("n2", ["n1"], zones[1]))
    )
    return n1, n2


def repair_within_limit(links: SlowLinks, nodes: list[ManualReplica], bytes_per_s: int, *, burst: int) -> int:
    """Run until convergence, checking the limit over every interval. Return the seconds taken."""
    totals = [dict(links.frame_bytes)]
    while not are_equal(*nodes):
        assert len(totals) < 200
        links.run(1_000)
        for seconds, earlier in enumerate(reversed(totals), start=1):
            for to, total in links.frame_bytes.items():
                assert total - earlier.get(to, 0) <= (bytes_per_s + 300) * seconds + burst
        totals.append(dict(links.frame_bytes))
    return len(totals) - 1


@pytest.mark.slow
@pytest.mark.parametrize("counts", [(3_000, 0), (0, 3_000), (1_500, 1_500)])
def test_at_1_mbit_each_entry_crosses_once_and_the_queue_stays_short(counts: tuple[int, int]) -> None:
    n1, n2 = pair()
    fill(n1, counts[0], prefix="a")
    fill(n2, counts[1], prefix="b")
    links = SlowLinks([n1, n2], mbit=1)
    first_window_ms = INITIAL_BYTES_MAX // 125
    links.run(first_window_ms)
    assert links.queued_ms_max < 1.1 * first_window_ms
    links.queued_ms_max = 0
    limit_ms = int(1.25 * sum(counts) * ENTRY_BYTES / 125) + 1_500
    links.run_until(lambda: are_equal(n1, n2), limit_ms - first_window_ms)
    assert links.entries.total() == sum(counts)
    assert links.queued_ms_max < 1_700
    assert aborted_count(n1, n2) == 0


@pytest.mark.slow
def test_new_write_overtakes_the_first_window_on_a_slow_link() -> None:
    n1, n2 = pair()
    fill(n1, 3_000)
    links = SlowLinks([n1, n2], mbit=1)
    links.run_until(lambda: links.queued_ms_max > 3_000, 2_000)
    n1.write(kv("new"), b"")
    links.run_until(lambda: n2.replica.rows.get(kv("new")) is not None, 1_000)


@pytest.mark.slow
def test_high_latency_link_is_saturated_from_the_first_round_trip() -> None:
    n1, n2 = pair()
    fill(n1, 1_500)
    links = SlowLinks([n1, n2], mbit=100)
    links.run_until(lambda: links.entries.total() > 0, 2_000)
    links.run(100)
    assert links.entries.total() > 1_400


@pytest.mark.slow
@pytest.mark.parametrize("is_source_first", [True, False])
@cases(("round_trip_ms", "least", "most"), [(0, 4, 8), (150, 20, 32)], ci=1)
def test_window_grows_only_on_a_high_latency_link(
    is_source_first: bool, round_trip_ms: int, least: int, most: int
) -> None:
    n1, n2 = pair()
    fill(n1 if is_source_first else n2, 2_000, size=2_000)
    outstanding = [0]

    def is_done() -> bool:
        exchanges = [node.replica.exchanges.scheduler.current for node in (n1, n2)]
        if min(node.store.tree.root.row_count for node in (n1, n2)) > 500:  # the link has been measured
            outstanding.extend(len(exchange._in_flight._requests) for exchange in exchanges if exchange)
        return are_equal(n1, n2)

    SlowLinks([n1, n2], mbit=1_000, round_trip_ms=round_trip_ms, step_ms=2).run_until(is_done, 3_000)
    assert least <= max(outstanding) <= most


@pytest.mark.slow
@pytest.mark.parametrize("limited", ["n1", "n2"])
@pytest.mark.parametrize("counts", [(1_000, 0), (0, 1_000), (1_000, 1_000)])
def test_a_limit_on_either_node_holds_in_both_directions(limited: str, counts: tuple[int, int]) -> None:
    n1, n2 = pair(limited, 50_000)
    fill(n1, counts[0], prefix="a")
    fill(n2, counts[1], prefix="b")
    links = SlowLinks([n1, n2], mbit=10)
    seconds = repair_within_limit(links, [n1, n2], 50_000, burst=50_000)
    assert seconds <= 1.5 * 1_000 * ENTRY_BYTES / 50_000 + 2, "the limit is also used"
    assert links.entries.total() == sum(counts)
    assert aborted_count(n1, n2) == 0


@pytest.mark.slow
@pytest.mark.parametrize("limited", ["n1", "n2"])
@cases("holder", [0, 1], ci=1)
def test_large_values_are_paced_chunk_by_chunk_for_longer_than_any_timeout(limited: str, holder: int) -> None:
    nodes = n1, n2 = pair(limited, 8_000)
    fill(nodes[holder], 2, size=320_000)
    links = SlowLinks([n1, n2], mbit=10)
    assert repair_within_limit(links, [n1, n2], 8_000, burst=CHUNK_BYTES + 8_000) <= 90
    assert links.chunk_bytes.total() < 641_000
    assert aborted_count(n1, n2) == 0


@pytest.mark.slow
def test_lowest_limit_aborts_no_exchange() -> None:
    n1, n2 = pair("n2", 1_000)
    fill(n1, 150, prefix="a")
    fill(n2, 1, size=60_000)
    links = SlowLinks([n1, n2], mbit=1)
    assert links.run_until(lambda: are_equal(n1, n2), 150_000) > 40_000
    assert (links.entries.total(), aborted_count(n1, n2)) == (151, 0)


@pytest.mark.parametrize("size", [250, 200_000])
def test_new_writes_overtake_a_throttled_repair(size: int) -> None:
    n1, n2 = pair("n2", 4_000)
    fill(n1, 3, size=300_000)
    links = SlowLinks([n1, n2], mbit=10)
    links.run(5_000)
    n1.write(kv("new"), bytes(size))
    links.run_until(lambda: n2.replica.rows.get(kv("new")) is not None, 600)
    assert not are_equal(n1, n2)


@pytest.mark.slow
def test_the_backlog_of_a_partition_stays_within_the_limit() -> None:
    nodes = n1, n2 = pair("n2", 50_000)
    run([n1, n2], 3_000)
    run([n1, n2], 30_000, partitioned=nodes)
    fill(n1, 1_000, prefix="a")
    fill(n2, 1_000, prefix="b")
    run([n1, n2], 1_000, partitioned=nodes)
    links = SlowLinks([n1, n2], mbit=10)
    repair_within_limit(links, [n1, n2], 50_000, burst=50_000)
    assert links.entries.total() == 2_000


@pytest.mark.slow
def test_empty_nodes_that_copy_from_a_limited_one_share_its_limit() -> None:
    source = ManualReplica("z", tuning=with_tuning(repair_bytes_per_s=50_000))
    fill(source, 1_000)
    nodes = [source, ManualReplica("n1", seeds=["z"]), ManualReplica("n2", seeds=["z"])]
    links = SlowLinks(nodes, mbit=10)
    links.run(5_000)
    assert 100_000 < source.replica.status().counters["exchange_bytes_sent"] <= 5 * 50_000
    links.run_until(lambda: are_equal(*nodes), 30_000)


@cases(
    ("zones", "is_limited"),
    [(("a", "a"), False), (("a", "b"), True), (("", "b"), True), (("", ""), True)],
    quick=1,
)
def test_the_limit_applies_everywhere_but_inside_a_named_zone(
    zones: tuple[str, str], is_limited: bool
) -> None:
    n1, n2 = pair("n2", 10_000, zones)
    fill(n1, 500)
    SlowLinks([n1, n2], mbit=10).run(4_000)
    assert are_equal(n1, n2) != is_limited
