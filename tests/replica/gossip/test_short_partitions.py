"""After a partition, even one too short for the members to be declared down, each entry crosses once."""

from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.repair import anti_entropy, scheduler
from tests.simulation.experiments.harness import Harness
from tests.suites import cases

pytestmark = pytest.mark.slow
WRITE_COUNT = 200


@pytest.fixture(params=[Tuning(), Tuning(own_fanout=32)], ids=["gossip", "direct"])
def tuning(request):
    return request.param


def write_while_partitioned(harness, writers, duration_ms):
    """Split four nodes in half, and write. Return the keys and the action that heals the partition."""
    heal = harness.partition(harness.nodes[:2], harness.nodes[2:])
    keys = []
    for number in range(WRITE_COUNT):
        keys.append(harness.write(harness.nodes[writers[number % len(writers)]], f"k{number}"))
        harness.run(1)
    harness.run(duration_ms - WRITE_COUNT)
    return keys, heal


def count_duplicates(harness):
    statuses = [node.running.status() for node in harness.nodes]
    return sum(received.duplicates for status in statuses for received in status.received.values())


def have_all(harness, keys):
    return lambda: all(harness.has_key(node, key) for node in harness.nodes for key in keys)


@pytest.mark.parametrize(
    ("writers", "duration_ms"), [((0, 1, 2, 3), 1_000), ((0, 1, 2, 3), 2_200), ((0,), 1_500), ((0,), 3_000)]
)
def test_a_heal_sends_little_more_than_the_missing_entries(tuning, writers, duration_ms):
    harness = Harness(4, seed=1, tuning=tuning)
    keys, heal = write_while_partitioned(harness, writers, duration_ms)
    heal()
    bytes_before = harness.network.byte_count
    assert harness.wait(have_all(harness, keys), 1_000) is not None
    harness.run(2_500)
    # Two nodes lack each write, which takes 135 bytes in a push.
    assert harness.network.byte_count - bytes_before < 1.3 * 2 * WRITE_COUNT * 135


@cases("duration_ms", [2_000, 20_000], ci=1)
def test_small_backlogs_of_many_writers_are_sent_once(tuning, duration_ms):
    harness = Harness(6, seed=1, tuning=tuning)
    heal = harness.partition(harness.nodes[:3], harness.nodes[3:])
    keys = []
    for number in range(60):
        keys.append(harness.write(harness.nodes[number % 6], f"k{number}"))
        harness.run(duration_ms // 60)
    heal()
    duplicates_before = count_duplicates(harness)
    assert harness.wait(have_all(harness, keys), 2_000) is not None
    harness.run(2_500)
    missing_count = 3 * len(keys)
    assert count_duplicates(harness) - duplicates_before < 0.5 * missing_count


def test_a_few_repaired_entries_are_not_gossiped_after_a_large_partition(tuning, monkeypatch):
    """Scaled down from 64 nodes: a write takes several hops, and every node syncs at the heal."""
    for module in (anti_entropy, scheduler):
        monkeypatch.setattr(module, "JOIN_EXCHANGES_MAX", 5)
    harness = Harness(12, seed=1, tuning=replace(tuning, own_fanout=5))
    heal = harness.partition(harness.nodes[:6], harness.nodes[6:])
    keys = [harness.write(node, f"k{node.name}") for node in harness.nodes]
    harness.run(15_000)
    heal()
    duplicates_before = count_duplicates(harness)
    assert harness.wait(have_all(harness, keys), 2_000) is not None
    harness.run(2_500)
    assert count_duplicates(harness) - duplicates_before < 6 * len(keys)


@cases("duration_ms", [500, 1_500, 3_000], ci=1)
def test_writes_spread_although_their_writer_stays_cut_off(tuning, duration_ms):
    harness = Harness(4, seed=1, tuning=tuning)
    keys, heal = write_while_partitioned(harness, (0,), duration_ms)
    harness.partition(harness.nodes[:1], harness.nodes[1:])
    heal()
    assert harness.wait(have_all(harness, keys), 4_000) is not None
