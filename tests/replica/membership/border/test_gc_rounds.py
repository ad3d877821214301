"""Tombstone GC in a cluster with large zones. All times are simulated."""

import pytest

from tests.replica.manual_replica import kv, with_tuning
from tests.replica.membership.border.zones import names, replica_id, start, two_zones

TUNING = with_tuning(frontier_interval_ms=6_000)
KEY = kv("deleted")
GC_MESSAGES = ("ClockAsk", "ClockTold", "HorizonDraft", "HorizonCovered", "HorizonShare")


def delete(sites, name):
    sites[name].write(KEY, b"value")
    sites.wait(sites.have_converged, 1_000)
    sites[name].write(KEY, None)


def leader_and_far_zone(sites):
    leader = min(sites.nodes, key=lambda name: replica_id(sites, name))
    return leader, "b" if leader[0] == "a" else "a"


@pytest.mark.parametrize("size", [4, pytest.param(8, marks=pytest.mark.slow)])
def test_a_round_sends_the_same_messages_to_a_zone_of_any_size(size):
    sites, crossed = two_zones(size, tuning=TUNING), []
    sites.drops = lambda sender, receiver, name: crossed.append(name) if sender[0] != receiver[0] else False
    delete(sites, "a4")
    sites.wait(lambda: not sites.holders(KEY), 20_000)
    assert [crossed.count(name) for name in GC_MESSAGES] == [1, 2, 1, 2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["ClockTold", "HorizonCovered"])
def test_a_far_inner_member_that_does_not_respond_blocks_the_round(lost):
    sites = two_zones(5, tuning=TUNING)
    leader, zone = leader_and_far_zone(sites)
    sites.drops = lambda sender, receiver, name: name == lost and sender == f"{zone}5"
    delete(sites, leader)
    sites.run(10_000)
    assert sites.holders(KEY) == set(sites.nodes)
    if lost == "ClockTold":
        assert [peer.member.name for peer in sites[leader].replica.gc_coordinator.status().blocked_by] == [
            f"{zone}5"
        ]
    sites.drops = lambda sender, receiver, name: False
    sites.wait(lambda: not sites.holders(KEY), 10_000)


@pytest.mark.slow
def test_a_round_fetches_a_write_that_only_a_far_inner_member_has():
    sites = two_zones(5, tuning=with_tuning(frontier_interval_ms=6_000, exchange_interval_ms=600_000))
    leader, zone = leader_and_far_zone(sites)
    writer = f"{zone}5"
    delete(sites, leader)
    sites.drops = lambda sender, receiver, name: name.startswith("Rumor") and writer == sender
    (key,) = sites.write(writer, ["only here"])
    sites.wait(lambda: len(sites.holders(KEY)) < len(sites.nodes), 70_000)
    assert sites.holders(key) == set(sites.nodes)


@pytest.mark.slow
def test_overdue_tombstones_are_collected_while_failures_overlap():
    """Some member is always down, so only a partial round can collect, and it needs contact with the rest."""
    tuning = with_tuning(frontier_interval_ms=24_000, forget_after_ms=60_000)
    sites = start(f"{names('a', 4)} {names('b', 5)}", tuning=tuning)
    sites.run(40_000)
    down, stopped = "b5", sites.stop("b5")
    sites.run(15_000)
    delete(sites, "a4")
    for name in ("b4", "a4", "b5", "b4"):
        next_stopped = sites.stop(name)
        sites.run(10_000)
        sites.restart(down, stopped)
        down, stopped = name, next_stopped
        sites.run(35_000)
    assert not sites.holders(KEY)
