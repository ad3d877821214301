"""The simulated network: what each fault does to a frame, and that it is counted."""

from random import Random

import pytest

from kvgossip.errors import EncodingError
from kvgossip.lab.sim.scheduler import MS, SECOND, Scheduler
from kvgossip.model.ids import Address
from kvgossip.wire.codec import decode, encode
from kvgossip.wire.messages import RumorAnswer
from tests.simulation.world.fault import Fault, FaultCounts
from tests.simulation.world.network import FUTURE_FRAMES, SimNetwork, WanLink

A, B, C = Address("a:1"), Address("b:1"), Address("c:1")


class NetworkHarness:
    """A simulated network that records the frames that it delivers."""

    def __init__(self) -> None:
        self.scheduler = Scheduler()
        self.injected = FaultCounts()
        self.arrived: list[tuple[Address, Address, bytes]] = []
        self.network = SimNetwork(
            self.scheduler, Random(1), lambda *frame: self.arrived.append(frame), self.injected
        )

    def send_many(self, count: int = 200) -> list[int]:
        """Send frames from A to B. Returns the numbers of those that arrive, in order of arrival."""
        for number in range(count):
            self.network.send(A, B, b"%d" % number)
        self.scheduler.run_until(self.scheduler.now_us + 10 * SECOND)
        arrived, self.arrived = self.arrived, []
        return [int(data) for _, _, data in arrived]


def test_a_good_network_delivers_every_frame_once_and_in_order() -> None:
    harness = NetworkHarness()
    assert harness.send_many() == list(range(200))
    assert not harness.injected


def test_a_heavy_tail_delays_and_keeps_the_order() -> None:
    harness = NetworkHarness()
    harness.network.quality.tail = 0.3
    assert harness.send_many() == list(range(200))
    assert harness.injected[Fault.DELAY] > 0


def test_lost_frames_are_counted() -> None:
    harness = NetworkHarness()
    harness.network.quality.loss = 0.5
    arrived = harness.send_many()
    assert len(arrived) == 200 - harness.injected[Fault.LOSS] < 200


@pytest.mark.parametrize(("fault", "share"), [(Fault.DUPLICATION, 0.5), (Fault.REPLAY, 0.3)])
def test_duplicated_and_replayed_frames_are_counted(fault: Fault, share: float) -> None:
    harness = NetworkHarness()
    setattr(harness.network.quality, fault.name.lower(), share)
    arrived = harness.send_many()
    assert len(arrived) == 200 + harness.injected[fault] > 200
    assert set(arrived) == set(range(200))


def test_throttled_link_limits_bandwidth_and_drops_on_overflow() -> None:
    harness = NetworkHarness()
    harness.network.quality.bytes_per_s = 50
    arrived = harness.send_many()
    assert 0 < len(arrived) < 200
    assert sum(len(str(number)) for number in arrived) <= 50 * 4 + 3
    assert harness.injected[Fault.NARROW_LINK] > 0


def test_queue_of_a_throttled_link_drains_when_the_fault_ends() -> None:
    harness = NetworkHarness()
    harness.network.quality.bytes_per_s = 50
    frames = [b"first", bytes(1_000)]
    assert all(harness.network.send(A, B, frame) for frame in frames)
    harness.network.unthrottle()
    harness.network.send(A, B, b"last")
    harness.scheduler.run_until(5 * MS)
    assert [data for _, _, data in harness.arrived] == [*frames, b"last"]
    harness.scheduler.run_until(60 * SECOND)
    assert len(harness.arrived) == 3


def two_zones() -> NetworkHarness:
    """A and B are in one zone, and C in another. The WAN link carries 1,000 bytes per second."""
    harness = NetworkHarness()
    harness.network.zones = {A: "a", B: "a", C: "c"}
    harness.network.wan_link = WanLink(delay_us=100 * MS, bytes_per_s=1_000)
    return harness


def test_all_nodes_of_a_zone_share_the_wan_link() -> None:
    harness = two_zones()
    for link in ((A, C), (B, C), (C, A), (A, B)):
        harness.network.send(*link, bytes(1_000), is_bulk=True)
    for at_ms, expected in ((1_099, {(A, B)}), (1_105, {(A, C), (C, A)}), (2_099, set()), (2_105, {(B, C)})):
        harness.scheduler.run_until(at_ms * MS)
        assert {frame[:2] for frame in harness.arrived} == expected
        harness.arrived.clear()


def test_control_frames_overtake_and_a_full_wan_link_drops_only_bulk_frames() -> None:
    harness = two_zones()
    assert [harness.network.send(A, C, bytes(3_000), is_bulk=True) for _ in range(3)] == [True, True, False]
    assert harness.network.send(A, C, b"ping")
    harness.scheduler.run_until(10 * SECOND)
    assert [len(data) for _, _, data in harness.arrived] == [4, 3_000, 3_000]


def test_message_with_an_extra_field_still_decodes() -> None:
    harness = NetworkHarness()
    harness.network.quality.newer_nodes = frozenset([A])
    message = RumorAnswer(7, b"\x01")
    harness.network.send(A, B, encode(message))
    harness.scheduler.run_until(SECOND)
    ((_, _, data),) = harness.arrived
    assert data != encode(message)
    assert decode(data) == message
    for frame in FUTURE_FRAMES:
        with pytest.raises(EncodingError):
            decode(frame)
    assert harness.injected[Fault.FUTURE_VERSION] == 1


def test_reordered_frames_overtake_and_none_is_lost() -> None:
    harness = NetworkHarness()
    harness.network.quality.reorder = 0.5
    arrived = harness.send_many()
    assert sorted(arrived) == list(range(200)) != arrived
    assert harness.injected[Fault.REORDER] > 0


def test_one_way_partition_drops_in_flight_frames_only_in_its_direction() -> None:
    harness = NetworkHarness()
    harness.network.send(A, B, b"0")
    harness.network.partition([(A, B)], Fault.ONE_WAY)
    assert not harness.network.send(A, B, b"1")
    harness.network.send(B, A, b"2")
    harness.network.send(A, C, b"3")
    harness.scheduler.run_until(SECOND)
    assert sorted(data for _, _, data in harness.arrived) == [b"2", b"3"]
    assert harness.injected[Fault.ONE_WAY] == 2


def test_overlapping_partitions_heal_independently() -> None:
    harness = NetworkHarness()
    harness.network.partition([(A, B)], Fault.PARTITION)
    harness.network.partition([(A, B)], Fault.BRIDGE)
    harness.network.heal([(A, B)], Fault.PARTITION)
    assert harness.network.is_blocked(A, B)
    harness.network.heal([(A, B)], Fault.BRIDGE)
    assert not harness.network.is_blocked(A, B)
