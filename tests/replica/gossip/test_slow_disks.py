"""A slow disk adds its sync time to the lag, but does not throttle replication. Bursts stay in order."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.replica.merging import early_acks
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec
from kvgossip.wire.messages import EarlyAck
from tests.replica.manual_replica import kv
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.network import WanLink


class Cluster(Harness):
    """One node for each letter of ``zones``. The first is the writer, and the others have the given disks."""

    def __init__(self, zones, sync_ms, **tuning):
        names = zones if "b" in zones else ()
        super().__init__(len(zones), 1, Tuning(**tuning), zones=names, warmup_ms=1_500)
        self.writer, *self.peers = self.nodes
        for node in self.nodes:
            self.write(node, node.name)
        self.run(1_000)
        for peer in self.peers:
            peer.disk.sync_us = (sync_ms * 1_000, sync_ms * 1_000 + 1)
        self.frames = []
        self.network.on_frame = lambda _source, _target, data, at: at and self.frames.append(data)

    def move_last_node_away(self, mbit, round_trip_ms=80):
        self.network.wan_link = WanLink(round_trip_ms * 500, mbit * 125_000, 10**8, has_send_queue=True)
        self.network.zones.update({node.address: str(node is self.nodes[-1]) for node in self.nodes})

    def load(self, count, size, prefix="bulk/"):
        keys = [kv(f"{prefix}{number}") for number in range(count)]
        writes = [(Write(key, Value(self.rng.randbytes(size))), frozenset()) for key in keys]
        self.cluster.requests.write_batch(self.writer, writes, lambda _: None)
        self.run(4)
        return keys

    def have_all(self, keys):
        return all(self.has_key(peer, key) for key in reversed(keys) for peer in self.peers)

    def arrive_within(self, keys, limit_ms):
        has_arrived = self.wait(lambda: self.have_all(keys), limit_ms) is not None
        self.cluster.check_invariants()
        return has_arrived

    def early_ack_count(self):
        return sum(isinstance(codec.decode(frame), EarlyAck) for frame in self.frames)


@pytest.mark.slow
@pytest.mark.parametrize("zones", ["aaa", "ab"])
@pytest.mark.parametrize(("count", "size"), [(150, 3_000), (40, 30_000), (8, 500_000)])
def test_import_takes_the_sync_under_way_and_its_own(zones, count, size):
    cluster = Cluster(zones, 400)
    assert cluster.arrive_within(cluster.load(count, size), 900)


def test_batch_that_waits_for_a_very_slow_disk_is_not_requested_again():
    cluster = Cluster("aaa", 1_500)
    assert cluster.arrive_within(cluster.load(100, 3_000), 3_100)
    assert sum(map(len, cluster.frames)) < 1.1 * 2 * 300_000


def test_slow_disk_does_not_shrink_the_window_of_anti_entropy():
    cluster = Cluster("aa", 700, rumors_hot_max=20)
    assert cluster.arrive_within(cluster.load(500, 4_000), 5_000)


@pytest.mark.parametrize(("sync_ms", "count"), [(10, 100), (400, 1)])
def test_fast_disks_and_isolated_writes_cause_no_early_acknowledgment(sync_ms, count):
    cluster = Cluster("aa", sync_ms)
    assert cluster.arrive_within(cluster.load(count, 1_000), 500)
    assert cluster.early_ack_count() == 0


@pytest.mark.parametrize(("bytes_max", "entries_max"), [(400_000, 10_000), (10**8, 50)])
def test_hung_disk_stops_the_sender(bytes_max, entries_max, monkeypatch):
    monkeypatch.setattr(early_acks, "WAITING_ENTRIES_MAX", entries_max)
    cluster = Cluster("aa", 60_000, staged_bytes_max=bytes_max)
    for number in range(30):
        cluster.load(10, 4_000, f"bulk/{number}/")
        cluster.run(30)
    assert 200_000 < sum(map(len, cluster.frames)) < 400_000


@pytest.mark.parametrize("zones", ["aa", "ab"])
def test_early_acknowledgment_is_no_handover(zones):
    cluster, results = Cluster(zones, 60_000), []
    cluster.load(20, 3_000)
    cluster.cluster.requests.leave(cluster.writer, results.append, will_return=True)
    cluster.wait(lambda: results, 6_000)
    assert cluster.early_ack_count() > 0
    assert results[0].unreplicated_count == 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zones", "size", "is_far"),
    [("aa", 4_000, False), ("ab", 100_000, False), ("aa", 40_000, True), ("aa", 200_000, True)],
)
def test_stopping_node_hands_over_20_megabytes(zones, size, is_far):
    cluster, results = Cluster(zones, 400), []
    if is_far:
        cluster.move_last_node_away(mbit=200, round_trip_ms=200)
    keys = [key for part in range(10) for key in cluster.load(2_000_000 // size, size, f"bulk/{part}/")]
    cluster.cluster.requests.leave(cluster.writer, results.append, will_return=True)
    cluster.wait(lambda: results, 6_000)
    assert results[0].unreplicated_count == 0
    assert cluster.have_all(keys)


@pytest.mark.parametrize("zones", ["aa", "ab"])
def test_stopping_node_skips_slow_start(zones):
    cluster = Cluster(zones, 1)
    cluster.move_last_node_away(mbit=100, round_trip_ms=600)
    keys = cluster.load(100, 4_000)
    cluster.cluster.requests.leave(cluster.writer, lambda _: None, will_return=True)
    assert cluster.arrive_within(keys, 500)


@pytest.mark.parametrize(
    ("zones", "size", "is_far"),
    [("aa", 3_000, False), ("aa", 10_000, False), ("ab", 3_000, True), ("aaa", 3_000, True)],
)
def test_pointer_does_not_overtake_a_short_burst_even_if_it_is_rewritten(zones, size, is_far):
    cluster = Cluster(zones, 10)
    if is_far:
        cluster.move_last_node_away(mbit=100, round_trip_ms=130)
    keys = []
    for release in "12":
        keys += cluster.load(90_000 // size, size, f"app/{release}/")
        [pointer] = cluster.load(1, 10, "current")
    latest = cluster.writer.running.rows.get(pointer)
    assert cluster.wait(lambda: cluster.nodes[-1].running.rows.get(pointer) == latest, 600, step_ms=1)
    assert all(cluster.has_key(cluster.nodes[-1], key) for key in keys)


@pytest.mark.parametrize("zones", ["aa", "ab", "aaa"])
def test_small_write_overtakes_a_long_import_despite_a_slow_disk(zones):
    cluster = Cluster(zones, 100)
    cluster.move_last_node_away(mbit=1)
    keys = cluster.load(200, 3_000)
    assert cluster.arrive_within(cluster.load(1, 10, "flag"), 1_400)
    assert not cluster.have_all(keys)
