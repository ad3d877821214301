"""Writes reach the other zones although gateways, writers and links fail."""

import pytest

from kvgossip.config import Tuning
from kvgossip.errors import OutcomeUnknownError
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire import codec
from kvgossip.wire.messages import ExchangeOpen
from tests.replica.gossip.zones.sites import Sites, numbered_keys
from tests.replica.manual_replica import kv, with_tuning
from tests.suites import cases, slow

TWO_ZONES = "a1 a2 a3 b1 b2 b3"
INTERVAL_MS = Tuning().exchange_interval_ms
NO_PERIODIC_ROUNDS = with_tuning(exchange_interval_ms=600_000)


@pytest.mark.slow
@pytest.mark.parametrize("failed", ["b1", "b1 b2"])
@cases("size", [100, 100_000], ci=1)
def test_the_writer_tries_another_node_within_seconds(failed: str, size: int) -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(exchange_interval_ms=600_000, suspicion_mult=60))
    for name in failed.split():
        sites.stop(name)
    sites.write("a2", ["first"], size)
    sites.wait(sites.have_converged, 3_000 + size // 30)
    sites.write("a2", ["second"], size)
    sites.wait(sites.have_converged, 500)
    assert sites.entries["b"] + sites.chunk_bytes["b"] // size == 2


@pytest.mark.slow
def test_a_write_crosses_although_its_writer_died_first() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(suspicion_mult=60))
    sites.partition("a2", "b1 b2 b3")
    [key] = sites.write("a2", ["orphan"])
    sites.run(20)
    sites.stop("a2")
    assert sites.holders(key) == {"a1", "a3"}
    sites.wait(sites.have_converged, 3 * INTERVAL_MS // 2 + 1_000)
    assert sites.entries["b"] == 1


@pytest.mark.slow
def test_a_write_spreads_although_the_gateway_died_after_acknowledging_it() -> None:
    sites = Sites(TWO_ZONES, tuning=NO_PERIODIC_ROUNDS)
    sites.partition("b1", "b2 b3")
    [key] = sites.write("a2", ["lost"])
    sites.run(200)
    assert sites.holders(key) == {"a1", "a2", "a3", "b1"}
    sites.stop("b1")
    sites.wait(sites.have_converged, 20_000)


@pytest.mark.slow
def test_a_writer_that_cannot_reach_a_zone_has_its_gateway_deliver() -> None:
    sites = Sites(TWO_ZONES, tuning=NO_PERIODIC_ROUNDS)
    sites.partition("a2", "b1 b2 b3")
    sites.write("a2", ["first"])
    sites.wait(sites.have_converged, 6_000)
    sites.write("a2", ["second"])
    sites.wait(sites.have_converged, 3_000)


@pytest.mark.slow
@pytest.mark.parametrize("bridge", [slow("a1 b3"), slow("a3 b1"), "a3 b2"])
def test_a_single_link_between_any_two_nodes_is_enough(bridge: str) -> None:
    sites = Sites(TWO_ZONES)
    sites.isolate_zones()
    for name in sites.nodes:
        sites.write(name, numbered_keys(name, 40))
    sites.run(15_000)
    first, second = bridge.split()
    sites.blocked_links -= {(first, second), (second, first)}
    sites.wait(sites.have_converged, 2 * INTERVAL_MS)
    sites.write("a2", ["later"])
    sites.wait(sites.have_converged, 3 * INTERVAL_MS)


@pytest.mark.slow
def test_a_node_that_is_cut_off_from_its_own_zone_syncs_through_another() -> None:
    sites = Sites(TWO_ZONES)
    sites.partition("a3", "a1 a2")
    for name in ("a2", "a3", "b2"):
        sites.write(name, [name])
    sites.wait(sites.have_converged, 3 * INTERVAL_MS)


@pytest.mark.slow
def test_a_zone_that_is_split_in_two_syncs_through_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """Random choices almost never fall on another zone here, and each node still reaches a neighbor."""
    monkeypatch.setattr("kvgossip.replica.membership.peer_selection.CROSS_ZONE_SHARE", 0.001)
    sites = Sites("a1 a2 a3 a4 b1", tuning=with_tuning(suspicion_mult=600))
    sites.partition("a1 a2", "a3 a4")
    sites.write("a2", ["k"])
    sites.wait(sites.have_converged, 3 * INTERVAL_MS)


def test_a_zone_without_a_healthy_node_does_not_depend_on_its_gateway() -> None:
    sites = Sites("a1 a2 b1", tuning=with_tuning(suspicion_mult=60))
    broken, stalled = sites["a1"], sites["a2"]
    broken.put(kv("never stored"), b"")
    broken.replica.handle_commit_failed(broken.commits.pop(0), OutcomeUnknownError("io"), broken.now)
    broken.replica.handle_vitals(Vitals(0, 0, 0), broken.now)
    stalled.replica.handle_vitals(Vitals(0, 0, 0, ("loop-stalled",)), stalled.now)
    broken.perform_effects()
    stalled.perform_effects()
    sites.run(3_000)
    sites.drops = lambda sender, receiver, name: name == "RumorPush"
    [key] = sites.write("b1", ["k"])
    sites.wait(lambda: "a2" in sites.holders(key), 3 * INTERVAL_MS)


@pytest.mark.slow
def test_two_zones_that_cannot_reach_each_other_sync_through_a_third() -> None:
    sites = Sites("a1 a2 b1 b2 c1 c2")
    sites.partition("a1 a2", "c1 c2")
    for name in ("a2", "c2"):
        sites.write(name, [name])
    sites.wait(sites.have_converged, 3 * INTERVAL_MS)


def test_a_new_node_copies_from_another_zone_if_it_cannot_reach_its_own() -> None:
    sites = Sites("a1 a2 b1")
    sites.write("a1", numbered_keys("k", 50))
    sites.wait(sites.have_converged)
    sites.partition("b2", "b1 a2")
    sites.start("b2")
    sites.wait(sites.have_converged, INTERVAL_MS)


@pytest.mark.slow
def test_a_new_node_gets_past_unreachable_sources_although_periodic_rounds_are_frequent() -> None:
    sites = Sites("a1 b1 b2 b3", tuning=with_tuning(exchange_interval_ms=1_000, suspicion_mult=600))
    sites.write("a1", numbered_keys("k", 50))
    sites.wait(sites.have_converged)
    sites.partition("b4", "b1 b2 b3")
    sites.drops = lambda sender, receiver, name: (sender, receiver, name) == ("a1", "b4", "ExchangeOpen")
    sites.start("b4")
    sites.wait(sites.have_converged, INTERVAL_MS)


def test_a_node_that_is_bootstrapping_is_not_the_gateway() -> None:
    sites = Sites("a1 a2 b1", tuning=NO_PERIODIC_ROUNDS)
    sites.write("a1", numbered_keys("k", 50))
    sites.wait(sites.have_converged)
    sites.drops = lambda sender, receiver, name: "b0" in (sender, receiver) and name.startswith("Exchange")
    sites.start("b0")
    sites.wait(sites.are_all_alive)
    sites.run(1_000)
    assert sites["b0"].replica.bootstrap.is_unready
    sites.partition("b0", "b1")
    [key] = sites.write("a2", ["new"])
    sites.wait(lambda: "b1" in sites.holders(key), 200)


@pytest.mark.slow
@pytest.mark.parametrize("goal", [AckGoal(Quorum.ALL), AckGoal(1, "b")])
def test_cross_zone_acks_take_one_round_trip_even_for_an_overwritten_write(
    goal: AckGoal,
) -> None:
    sites = Sites(TWO_ZONES, tuning=NO_PERIODIC_ROUNDS)
    writer = sites["a2"]
    dot = writer.write(kv("k"), b"overwritten before it is sent").dot
    writer.write(kv("k"), b"final")
    assert dot is not None
    ticket = writer.replica.find_copies(dot, writer.now, goal=goal, wait_ms=5_000)
    writer.perform_effects()
    sites.wait(lambda: ticket in writer.results, 200)
    copies = writer.results[ticket]
    assert isinstance(copies, WriteAckReport)
    assert copies.is_goal_reached


@pytest.mark.slow
def test_a_session_that_waits_for_a_missed_write_gets_it_through_the_gateway() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(exchange_interval_ms=600_000, suspicion_mult=60))
    sites.partition("a2", "b1 b2 b3")
    [key] = sites.write("a2", ["orphan"])
    sites.run(20)
    sites.stop("a2")
    reader = sites["b3"]

    def has_arrived() -> bool:
        reader.request_anti_entropy()
        return "b3" in sites.holders(key)

    sites.wait(has_arrived, 2_000)


@pytest.mark.parametrize("names", ["a1 b1 b2 b3", "a1 a2 b1 b2"])
def test_a_node_that_leaves_hands_over_what_no_other_zone_has(names: str) -> None:
    sites = Sites(names, tuning=NO_PERIODIC_ROUNDS)
    sites.drops = lambda sender, receiver, name: name == "RumorPush" and sender == "a1"
    [key] = sites.write("a1", ["last"])
    leaver = sites["a1"]
    ticket = leaver.leave()
    sites.wait(lambda: ticket in leaver.results, 2_000)
    assert leaver.results[ticket] == LeaveResult(notified_count=3, unreplicated_count=0)
    sites.run(10)
    sites.stop("a1")
    sites.wait(lambda: len(sites.holders(key)) == 3, 2_000)


@pytest.mark.slow
def test_tombstones_are_collected_in_all_zones() -> None:
    sites = Sites(TWO_ZONES, tuning=with_tuning(frontier_interval_ms=3_000))
    sites["a2"].write(kv("k"), b"value")
    sites.run(200)
    sites["b3"].write(kv("k"), None)
    sites.wait(lambda: not sites.holders(kv("k")), 30_000)


@pytest.mark.slow
def test_a_node_that_reaches_neither_its_gateway_nor_another_zone_does_not_retry_in_a_tight_loop() -> None:
    """Each failure used to start the next attempt at once, as fast as connections were refused."""
    sites = Sites("a1 a2 b1", tuning=with_tuning(exchange_interval_ms=1_000, suspicion_mult=60))
    node, attempts = sites["a2"], 0
    for _ in range(10_000):
        node.advance(1)
        sends, node.sends = node.sends, []
        attempts += sum(isinstance(codec.decode(send.data), ExchangeOpen) for send in sends)
        for address in sorted({send.to for send in sends}):
            node.replica.handle_send_failed(address, node.now)
            node.perform_effects()
    assert 0 < attempts < 100
