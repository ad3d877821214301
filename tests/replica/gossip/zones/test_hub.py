"""Branches that reach only a hub. All times are simulated."""

from collections import Counter
from itertools import permutations

import pytest

from tests.replica.gossip.zones.sites import Sites, numbered_keys
from tests.replica.manual_replica import with_tuning
from tests.suites import cases, slow

NO_PERIODIC_ROUNDS = with_tuning(exchange_interval_ms=600_000)
SMALL = ("h1", "a1,b1,c1")
SEVERAL_NODES = ("h1 h2", "a1 a2,b1 b2 b3")
TWO_HUBS = ("h1 i1", "a1,b1")
MANY = ("h1", ",".join(f"{zone}1" for zone in "abcdefgijklmopqr"))

both_origins = pytest.mark.parametrize("was_mesh", [True, False], ids=["cut-later", "never-linked"])


def star(hub: str, branches: str, *, was_mesh: bool = True, delay_ms: int = 1) -> Sites:
    """Start a cluster in which the comma-separated ``branches`` have no links to each other."""
    groups = [branch.split() for branch in branches.split(",")]
    blocked_links = [(a, b) for one, other in permutations(groups, 2) for a in one for b in other]
    names = f"{hub} {branches.replace(',', ' ')}"
    sites = Sites(
        names, tuning=NO_PERIODIC_ROUNDS, delay_ms=delay_ms, blocked_links=() if was_mesh else blocked_links
    )
    sites.wait(sites.have_converged)
    sites.blocked_links.update(blocked_links)
    return sites


def without_repair(sites: Sites) -> Sites:
    """Leave pushes as the only way for a write to travel."""
    sites.drops = lambda sender, receiver, name: name == "ExchangeOpen"
    return sites


def replicate(sites: Sites, writer: str, limit_ms: int, size: int = 100) -> None:
    sites.write(writer, [f"{writer}/{sites.ms}"], size)
    sites.wait(sites.have_converged, limit_ms)


@both_origins
@cases("layout", [SMALL, SEVERAL_NODES, TWO_HUBS, pytest.param(MANY, marks=pytest.mark.slow)], quick=1)
def test_every_write_arrives_promptly_and_once_per_zone(layout: tuple[str, str], was_mesh: bool) -> None:
    sites = without_repair(star(*layout, was_mesh=was_mesh))
    expected: Counter[str] = Counter()
    for limit_ms in (300, 50):  # a node's first write has to find the route
        for writer in sites.nodes:
            replicate(sites, writer, limit_ms)
            expected.update({name[0] for name in sites.nodes} - {writer[0]})
    sites.run(5_000)
    assert sites.entries == expected
    assert not sites.chunk_bytes.total()


@pytest.mark.slow
def test_a_burst_and_a_large_value_cross_each_link_once() -> None:
    sites = without_repair(star(*SMALL))
    sites.write("a1", ["first"])
    sites.run(10)
    sites.write("a1", numbered_keys("k", 600))
    sites.wait(sites.have_converged, 500)
    replicate(sites, "a1", 500, size=100_000)
    assert [(sites.entries[zone], sites.chunk_bytes[zone] // 100_000) for zone in "hbc"] == [(601, 1)] * 3


@cases("delay_ms", [1, 75, 300], quick=1, ci=2)
def test_a_full_mesh_relays_nothing(delay_ms: int) -> None:
    sites = without_repair(Sites("a1 b1 c1", tuning=NO_PERIODIC_ROUNDS, delay_ms=delay_ms))
    for _ in range(5):
        replicate(sites, "a1", delay_ms + 50)
    sites.run(5_000)
    assert sites.entries == Counter(b=5, c=5)


def test_a_former_stall_of_one_link_does_not_delay_the_search_for_its_relay() -> None:
    sites = without_repair(Sites("h1 a1 b1 c1", tuning=NO_PERIODIC_ROUNDS, delay_ms=1))
    sites.bytes_per_ms_by_zone["b"] = 1
    sites.partition("b1", "h1 c1")  # so that the slow push is acknowledged, and not relayed
    replicate(sites, "a1", 2_000, size=500)
    sites.run(100)
    sites.bytes_per_ms_by_zone.clear()
    sites.blocked_links.clear()
    sites.run(2_000)
    sites.partition("a1", "b1 c1")
    replicate(sites, "a1", 300)


def test_a_slow_link_keeps_its_route_when_another_link_is_cut() -> None:
    sites = without_repair(Sites("h1 a1 b1 c1", tuning=NO_PERIODIC_ROUNDS, delay_ms=300))
    sites.partition("a1", "c1")
    for _ in range(10):
        replicate(sites, "a1", 5_000)
    sites.run(5_000)
    assert sites.entries == Counter(h=10, b=10, c=10)


@pytest.mark.slow
def test_the_direct_link_is_used_again_when_it_returns() -> None:
    sites = star(*SMALL, delay_ms=75)
    replicate(sites, "a1", 1_000)
    replicate(sites, "a1", 200)
    sites.blocked_links.clear()
    sites.run(11_000)
    replicate(sites, "a1", 100)


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "failed"), [(SEVERAL_NODES, "h1"), (TWO_HUBS, "h1"), (TWO_HUBS, "i1")])
def test_another_hub_node_takes_over(layout: tuple[str, str], failed: str) -> None:
    sites = without_repair(star(*layout))
    replicate(sites, "a1", 300)
    sites.stop(failed)
    replicate(sites, "a1", 5_000)
    replicate(sites, "a1", 50)


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["h1", "i1"])
def test_a_hub_that_loses_a_branch_is_replaced(hub: str) -> None:
    sites = star(*TWO_HUBS)
    replicate(sites, "a1", 300)
    sites.partition(hub, "b1")
    for limit_ms in (500, 500, 500, 50):
        replicate(sites, "a1", limit_ms)


@pytest.mark.slow
@cases("outage_ms", [5_000, slow(60_000)], ci=1)
@pytest.mark.parametrize("branch", ["a1", "b1"])
def test_relaying_resumes_after_an_outage(branch: str, outage_ms: int) -> None:
    sites = star(*SMALL)
    replicate(sites, "a1", 300)
    sites.partition(branch, "h1")
    sites.write("a1", ["during"])
    sites.run(outage_ms)
    sites.blocked_links -= {(branch, "h1"), ("h1", branch)}
    sites.wait(lambda: sites.are_all_alive() and sites.have_converged(), 30_000)
    sites.run(2_000)
    replicate(without_repair(sites), "a1", 300)


@both_origins
@cases(
    ("hub", "branches"),
    [
        SMALL,
        pytest.param(*SEVERAL_NODES, marks=pytest.mark.slow),
        pytest.param(*MANY, marks=pytest.mark.nightly),
        pytest.param("n0", ",".join(f"n{i}" for i in range(1, 13)), marks=pytest.mark.slow),
        pytest.param("n0", "n1 n2 n3 n4 n5,n6 n7", marks=pytest.mark.slow),
    ],
    quick=1,
)
def test_branches_never_suspect_each_other(hub: str, branches: str, was_mesh: bool) -> None:
    sites = star(hub, branches, was_mesh=was_mesh)
    sites.run(40_000)
    views = [view for node in sites.nodes.values() for view in node.replica.members(node.now)]
    assert {(view.state, view.incarnation) for view in views} == {("alive", 0)}, "refuting raises it"


@pytest.mark.slow
def test_a_branch_that_dies_is_still_declared_down() -> None:
    sites = star(*SMALL)
    sites.run(10_000)
    sites.stop("c1")
    node = sites["a1"]
    expected = {"a1": "alive", "b1": "alive", "c1": "down", "h1": "alive"}
    sites.wait(lambda: {v.member.name: v.state for v in node.replica.members(node.now)} == expected, 30_000)
