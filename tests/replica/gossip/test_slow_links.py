"""Large values, bursts and backlogs over slow links: the link is filled, and nothing is sent twice."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.replica.writes.operations import Write
from kvgossip.wire.messages import RumorPush
from tests.replica.manual_replica import ManualReplica, kv, roots, run, start_cluster, with_tuning
from tests.replica.slow_links import SlowLinks

DUPLICATION_MAX = 1.15
BODY = bytes(250)


def cluster(count: int = 2, tuning: Tuning | None = None) -> list[ManualReplica]:
    return start_cluster(count, 2_000, tuning=tuning)


def write(node: ManualReplica, count: int, body: bytes = BODY, prefix: str = "") -> None:
    writes = [Write(kv(f"{prefix}{node.address}/{number}"), Value(body)) for number in range(count)]
    node.apply_all(writes)


def partition(nodes: list[ManualReplica]) -> None:
    run(nodes, 30_000, partitioned=nodes)


def entry_count(node: ManualReplica) -> int:
    return node.replica.status().entry_count


@pytest.mark.slow
@pytest.mark.parametrize("after_partition", [False, True], ids=["gossip", "anti-entropy"])
def test_large_values_cross_a_narrow_link_once_and_small_writes_overtake_them(after_partition: bool) -> None:
    n1, n2 = nodes = cluster()
    if after_partition:
        partition(nodes)
    write(n1, 5, bytes(1_000_000))
    links, started_ms = SlowLinks(nodes, mbit=1), n1.ms
    links.run_until(lambda: entry_count(n2) > 0, 20_000)
    for size in (10, 10_000):
        key = kv(f"small/{size}")
        n1.write(key, bytes(size))
        links.run_until(lambda key=key: n2.replica.rows.read(key) is not None, 2_000)  # type: ignore[misc]
    links.run_until(lambda: len(roots(nodes)) == 1, 50_000 - (n1.ms - started_ms))
    links.run(3_000)
    assert links.chunk_bytes[n2.address] < 5_200_000
    assert not [event for event in n2.events if event.name == "transfer-failed"]


def test_large_values_fill_a_fast_link_with_a_long_round_trip() -> None:
    n1, n2 = nodes = cluster()
    write(n1, 10, bytes(1_000_000))
    SlowLinks(nodes, mbit=100).run_until(lambda: entry_count(n2) == 10, 2_500)


@pytest.mark.slow
def test_a_large_value_is_offered_once_however_long_its_transfer_takes() -> None:
    n1, n2 = nodes = cluster(tuning=with_tuning(exchange_interval_ms=600_000))
    write(n1, 1, bytes(1_000_000))
    SlowLinks(nodes, mbit=0.256).run_until(lambda: entry_count(n2) == 1, 40_000)
    assert n1.replica.status().counters["rumors_sent"] == 1


def test_several_large_values_are_offered_at_once() -> None:
    n1, _ = cluster()
    write(n1, 3, bytes(1_000_000))
    n1.advance(50)
    pushes = [message for message in n1.take_messages() if isinstance(message, RumorPush)]
    assert sum(len(push.offers) for push in pushes) == 3


@pytest.mark.slow
def test_a_transfer_that_fails_is_logged_and_resumes_where_it_stopped() -> None:
    n1, n2 = nodes = cluster()
    write(n1, 1, bytes(1_000_000))
    links = SlowLinks(nodes, mbit=1)
    links.run_until(lambda: links.chunk_bytes[n2.address] > 700_000, 10_000)
    run(nodes, 60_000, partitioned=nodes)
    (event,) = [event for event in n2.events if event.name == "transfer-failed"]
    assert event.fields["peer"] == n1.address
    assert "n1:1/0" in str(event.fields["key"])
    links = SlowLinks(nodes, mbit=1)
    links.run_until(lambda: entry_count(n2) == 1, 20_000)
    assert links.chunk_bytes[n2.address] < 500_000


@pytest.mark.slow
@pytest.mark.parametrize(("mbit", "writer_count"), [(1, 2), (0.256, 1)])
def test_a_backlog_crosses_a_narrow_link_once(mbit: float, writer_count: int) -> None:
    """With one writer, the other two could carry the same entries by anti-entropy."""
    nodes = cluster(4 - writer_count)
    partition(nodes)
    for node in nodes[:writer_count]:
        write(node, 2_000)
    links = SlowLinks(nodes, mbit=mbit)
    links.run_until(lambda: len(roots(nodes)) == 1, 60_000)
    links.run(3_000)
    assert 2_000 <= links.entries[nodes[-1].address] <= DUPLICATION_MAX * 2_000


@pytest.mark.slow
@pytest.mark.parametrize("writer", [0, 1])
def test_a_burst_of_writes_crosses_a_narrow_link_once(writer: int) -> None:
    nodes = cluster(tuning=with_tuning(exchange_interval_ms=2_000))
    n1, n2 = nodes[writer], nodes[1 - writer]
    write(n1, 3_000)
    links = SlowLinks(nodes, mbit=1)
    links.run_until(lambda: entry_count(n2) == 3_000, 20_000)
    links.run(5_000)
    assert links.entries[n2.address] <= DUPLICATION_MAX * 3_000


@pytest.mark.slow
@pytest.mark.parametrize("after_partition", [False, True], ids=["burst", "backlog"])
def test_replication_fills_a_fast_link_with_a_long_round_trip(after_partition: bool) -> None:
    n1, n2 = nodes = cluster(tuning=with_tuning(batch_rows_max=50))
    if after_partition:
        partition(nodes)
    write(n1, 3_000)
    links = SlowLinks(nodes, mbit=100, round_trip_ms=300)
    links.run_until(lambda: entry_count(n2) > 0, 10_000)
    links.run_until(lambda: entry_count(n2) == 3_000, 5 * 320)
