"""An entry enters each zone once: in steady state, after a partition, and when new nodes bootstrap."""

import pytest

from kvgossip.config import Profile, Tuning
from tests.replica.gossip.zones.sites import DELAY_MS, Sites, numbered_keys
from tests.replica.manual_replica import with_tuning
from tests.suites import cases, slow

TWO_ZONES = "a1 a2 a3 b1 b2 b3"
THREE_ZONES = f"{TWO_ZONES} c1 c2 c3"


@cases("names", [TWO_ZONES, THREE_ZONES, "a1 b1 c1", "a1 a2 n1 n2"], quick=1)
def test_a_write_from_any_node_crosses_once_and_is_everywhere_after_one_hop(names: str) -> None:
    sites = Sites(names, tuning=with_tuning(exchange_interval_ms=600_000))
    for name in sites.nodes:
        sites.write(name, [f"opens the links of {name}"])
    sites.wait(sites.have_converged, 500)
    for name in sites.nodes:
        [key] = sites.write(name, [name])
        sites.run(DELAY_MS + 20)
        assert sites.holders(key) == set(sites.nodes)
    sites.run(5_000)
    assert sites.entries == {z: 2 * sum(name[0] != z for name in sites.nodes) for z, *_ in sites.nodes}


@pytest.mark.slow
def test_periodic_anti_entropy_adds_little_to_a_steady_stream_of_writes() -> None:
    sites = Sites(TWO_ZONES)
    for number in range(300):
        sites.write(TWO_ZONES.split()[number % 6], [str(number)])
        sites.run(50)
    sites.wait(sites.have_converged, 200)
    assert 300 <= sites.entries.total() <= 330


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "partition_ms", "profile"),
    [
        (TWO_ZONES, 4_000, Profile.LAN),
        (TWO_ZONES, 12_000, Profile.LAN),
        (TWO_ZONES, 20_000, Profile.WAN),
        slow(THREE_ZONES, 30_000, Profile.LAN),
    ],
)
def test_writes_made_during_a_partition_cross_once(names: str, partition_ms: int, profile: Profile) -> None:
    sites = Sites(names, tuning=Tuning.of(profile))
    sites.isolate_zones()
    sites.run(partition_ms // 2)
    for name in sites.nodes:
        sites.write(name, numbered_keys(name, 40))
    sites.run(partition_ms // 2)
    sites.blocked_links.clear()
    sites.wait(sites.have_converged, 6_000)
    sites.run(6_000)
    missing_count = 40 * (len(sites.nodes) - 3)
    assert all(missing_count <= count <= 1.1 * missing_count for count in sites.entries.values())


@pytest.mark.slow
def test_periodic_rounds_do_not_repeat_a_long_heal() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(exchange_interval_ms=2_000), bytes_per_ms=125)
    sites.isolate_zones()
    sites.run(8_000)
    sites.write("a2", numbered_keys("k", 400), size=3_000)
    sites.run(8_000)
    sites.blocked_links.clear()
    assert sites.wait(sites.have_converged) > 4 * 2_000
    assert 400 <= sites.entries["b"] <= 440


@pytest.mark.slow
def test_periodic_rounds_do_not_repeat_a_backlog_of_writes() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(exchange_interval_ms=2_000), bytes_per_ms=125)
    sites.write("a2", numbered_keys("k", 400), size=3_000)
    assert sites.wait(sites.have_converged) > 4 * 2_000
    sites.run(5_000)
    assert 400 <= sites.entries["b"] <= 440


@pytest.mark.slow
@cases(("size", "bytes_per_ms"), [(5_000, 125), (30_000, 125), (30_000, 1_250)], ci=2)
def test_medium_values_cross_once_and_small_writes_overtake_them(size: int, bytes_per_ms: int) -> None:
    sites = Sites("a1 b1", tuning=with_tuning(exchange_interval_ms=2_000), bytes_per_ms=bytes_per_ms)
    count = 6_000 * bytes_per_ms // size
    sites.write("a1", numbered_keys("medium", count), size=size)
    for key in numbered_keys("small", 3):
        sites.run(400)
        [written] = sites.write("a1", [key])
        sites.wait(lambda written=written: len(sites.holders(written)) == 2, 1_500)
    sites.wait(sites.have_converged, 8_000)
    assert sites.entries["b"] <= 1.1 * count + 3


@pytest.mark.slow
def test_large_values_cross_once_and_small_writes_overtake_them() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(exchange_interval_ms=2_000), bytes_per_ms=125)
    sites.write("a2", numbered_keys("large", 4), size=400_000)
    sites.run(4_000)
    [key] = sites.write("a2", ["small"])
    sites.wait(lambda: len(sites.holders(key)) == 6, 2_000)
    assert sites.wait(sites.have_converged) > 2 * 2_000
    assert 4 * 400_000 <= sites.chunk_bytes["b"] <= 4 * 440_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "pause_ms"), [("a1 a2 a3", "b3 b2 b1", 0), ("a1 a2 b1 b2", "c3 c2 c1", 1_000)]
)
def test_the_nodes_of_a_new_zone_share_one_copy(old: str, new: str, pause_ms: int) -> None:
    sites = Sites(old, bytes_per_ms=125)
    sites.write("a1", numbered_keys("k", 200), size=3_000)
    sites.wait(sites.have_converged)
    for name in new.split():
        sites.start(name)
        sites.run(pause_ms)
    sites.wait(sites.have_converged, 10_000)
    sites.run(5_000)
    assert 200 <= sites.entries[new[0]] <= 220


@pytest.mark.slow
def test_a_new_node_copies_from_its_own_zone_although_its_seed_is_in_another() -> None:
    sites = Sites("a1 a2 b1 b2")
    sites.write("a1", numbered_keys("k", 200))
    sites.wait(sites.have_converged)
    sites.start("b0")
    sites.wait(sites.have_converged, 2_000)
    sites.run(5_000)
    assert sites.entries["b"] == 200


@pytest.mark.slow
def test_a_gateway_that_was_away_catches_up_from_its_own_zone() -> None:
    sites = Sites("a1 a2 b1 b2")
    stopped = sites.stop("b1")
    sites.run(20_000)
    sites.write("a1", numbered_keys("k", 200))
    sites.wait(sites.have_converged)
    sites.restart("b1", stopped)
    sites.wait(sites.have_converged, 3_000)
    sites.run(5_000)
    assert sites.entries["b"] == 200


@cases("names", ["n1 n2 n3", "a1 a2 a3"], quick=1)
def test_a_cluster_with_one_zone_has_no_gateway(names: str) -> None:
    sites = Sites(names)
    sites.write(names[:2], numbered_keys("k", 10))
    sites.run(30_000)
    assert sites.have_converged()
    assert sites.messages["ExchangeOpen"]
    assert not sites.messages["GatewayAsk"]


@pytest.mark.slow
@pytest.mark.parametrize(("hot_bytes", "other_bytes"), [(5_000, 100), (300_000, 100_000)])
def test_a_value_that_is_overwritten_while_it_crosses_delays_no_other_write(
    hot_bytes: int, other_bytes: int
) -> None:
    sites = Sites("a1 b1 b2", tuning=with_tuning(exchange_interval_ms=600_000))
    for number in range(5):
        for step in range(8):
            sites.write("a1", ["hot"], hot_bytes)
            if step == 0:
                [key] = sites.write("a1", [str(number)], other_bytes)
            sites.run(100)
        assert sites.holders(key) == set(sites.nodes)
    sites.wait(sites.have_converged, 2_000)
