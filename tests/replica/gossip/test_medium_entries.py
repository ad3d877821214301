"""Entries of 4 to 256 KiB are pushed inline, but neither they nor a hot key delay other writes."""

import pytest

from kvgossip.model.ids import Key
from kvgossip.replica.writes.metadata import read_clock
from tests.replica.gossip.clusters import NO_ANTI_ENTROPY, idle_cluster, linked
from tests.replica.manual_replica import ManualReplica, counter_values, kv, roots, run
from tests.replica.slow_links import SlowLinks
from tests.suites import cases

SIZE = 60_000


def write_and_wait(nodes: list[ManualReplica], links: SlowLinks, key: Key, size: int, ms_max: int) -> None:
    nodes[0].write(key, bytes(size))
    links.run_until(lambda: all(node.bodies(key) for node in nodes), ms_max)


def test_each_peer_gets_one_copy_and_fetches_nothing() -> None:
    nodes = idle_cluster(3)
    for size in (5_000, SIZE, 200_000):
        nodes[0].write(kv(str(size)), bytes(size))
        run(nodes, 300)
    assert len(roots(nodes)) == 1
    assert counter_values(nodes, "transfer_messages_sent") == [0, 0, 0]
    assert counter_values(nodes, "rumors_sent") == [6, 0, 0]


@pytest.mark.parametrize("round_trip_ms", [0, 150])
def test_burst_on_a_fast_link_waits_for_room_instead_of_being_offered(round_trip_ms: int) -> None:
    nodes, links = linked(2, mbit=100, round_trip_ms=round_trip_ms)
    for index in range(20):
        nodes[0].write(kv(str(index)), bytes(SIZE))
    assert nodes[0].replica.disseminator.unreplicated_count == 20
    links.run_until(lambda: len(roots(nodes)) == 1, 1_000)
    assert links.chunk_bytes.total() == 0


@pytest.mark.parametrize("size", [1_000, SIZE])
def test_overwrites_do_not_pile_up_for_a_peer_that_lags(size: int) -> None:
    writer, peer = nodes = idle_cluster(2)
    for version in range(100):
        writer.write(kv("a"), bytes([version]) * size)
    run(nodes, 100)
    assert peer.bodies(kv("a")) == [bytes([99]) * size]
    assert counter_values([writer], "rumor_bytes_sent")[0] < 20_000 + 2 * size
    assert read_clock(peer.store.get_meta) == read_clock(writer.store.get_meta), (
        "the skipped versions left gaps"
    )


def test_small_version_replaces_a_held_one_at_once() -> None:
    (writer, peer), links = linked(2, mbit=1, tuning=NO_ANTI_ENTROPY)
    for name in "abcd":
        writer.write(kv(name), bytes(SIZE))
    writer.write(kv("d"), b"small")
    links.run_until(lambda: peer.bodies(kv("d")) == [b"small"], 600)
    links.run(3_000)
    assert links.frame_bytes[peer.address] < 3.5 * SIZE
    assert read_clock(peer.store.get_meta) == read_clock(writer.store.get_meta)


def test_peer_that_does_not_respond_holds_back_no_other_peer_for_long() -> None:
    writer, peer, _ = idle_cluster(3)
    for name in "abcd":
        writer.write(kv(name), bytes(SIZE))
    run([writer, peer], 1_100)
    assert len(roots([writer, peer])) == 1


@pytest.mark.slow
@cases(("mbit", "count", "delay_ms_max"), [(0.256, 8, 4_500), (1, 8, 1_200), (10, 40, 600)], ci=2)
def test_small_write_overtakes_a_burst_on_a_slow_link(mbit: float, count: int, delay_ms_max: int) -> None:
    writer, peer = nodes = [ManualReplica("n1"), ManualReplica("n2", seeds=["n1"], start=2)]
    links = SlowLinks(nodes, mbit=mbit)
    links.run(5_000)
    for burst in ("before the link is measured", "afterward"):
        for index in range(count):
            writer.write(kv(f"{burst} {index}"), bytes(SIZE))
        links.run(400)
        writer.write(kv("small"), burst.encode())
        links.run_until(lambda: peer.store.get(kv("small")) == writer.store.get(kv("small")), delay_ms_max)
        links.run_until(lambda: len(roots(nodes)) == 1, 60_000)
        links.run(8_000)  # duplicates from anti-entropy may still occupy the link


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node_count", "size", "round_trip_ms", "was_fast"),
    [
        (2, 30_000, 0, False),
        (2, 5_000, 0, False),
        (3, SIZE, 0, False),
        (2, 100_000, 0, True),
        (2, 30_000, 200, True),
    ],
)
def test_small_writes_overtake_throughout_a_burst_at_1_mbit(
    node_count: int, size: int, round_trip_ms: int, was_fast: bool
) -> None:
    nodes, links = linked(node_count, mbit=100 if was_fast else 1, round_trip_ms=round_trip_ms)
    if was_fast:
        for index in range(20):
            nodes[0].write(kv(f"earlier {index}"), bytes(SIZE))
        links.run(2_000)
        links.set_rate(1)
    for index in range(750_000 // size):
        nodes[0].write(kv(f"burst {index}"), bytes(size))
    for index in range(6):
        write_and_wait(nodes, links, kv(f"small {index}"), 1, ms_max=1_500)
        links.run(300)
    links.run_until(lambda: len(roots(nodes)) == 1, 15_000)


@pytest.mark.slow
@pytest.mark.parametrize("is_catching_up", [False, True])
@cases(("size", "writes_per_step"), [(1_500, 4), (4_000, 2), (30_000, 1)], ci=1)
def test_hot_key_advances_and_starves_no_other_key(
    size: int, writes_per_step: int, is_catching_up: bool
) -> None:
    """The key is rewritten at two to four times the rate of the link."""
    nodes, links = linked(2, mbit=1, tuning=NO_ANTI_ENTROPY)
    writer, peer = nodes
    if is_catching_up:
        for index in range(150):
            writer.write(kv(f"missed {index}"), bytes(2_000))
        run([writer], 20_000)
        peer.advance(20_000)
        links.run_until(lambda: bool(peer.bodies(kv("missed 0"))), 10_000)
        assert not peer.bodies(kv("missed 149"))
    steps_behind_max = 0
    for step in range(1, 500):
        for _ in range(writes_per_step if size < 30_000 or step % 3 == 0 else 0):
            writer.write(kv("hot"), step.to_bytes(size))
        if step == 100:
            writer.write(kv("small"), b"1")
            writer.write(kv("medium"), bytes(20_000))
        links.run(20)
        steps_behind_max = max(steps_behind_max, step - int.from_bytes(b"".join(peer.bodies(kv("hot")))))
        assert step < 200 or peer.bodies(kv("small"))
        assert step < 400 or peer.bodies(kv("medium"))
    assert steps_behind_max * 20 < (4_000 if is_catching_up else 2_000)
    assert not is_catching_up or all(peer.bodies(kv(f"missed {index}")) for index in range(150))
