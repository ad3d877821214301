"""What an inner node knows of the members that it never contacts. All times are simulated."""

import pytest

from tests.replica.manual_replica import with_tuning
from tests.replica.membership.border.zones import names, report_vitals, start, two_zones, views

HOUR_MS = 3_600_000


def table(sites, name):
    return sites[name].replica.peers.membership.table


@pytest.mark.slow
def test_an_inner_node_learns_that_a_majority_has_been_running():
    sites = two_zones()
    since_ms = sites.ms
    assert not table(sites, "a6").has_running_majority(since_ms)
    sites.wait(lambda: table(sites, "a6").has_running_majority(since_ms), 40_000)
    sites.isolate_zones()
    since_ms = sites.ms
    for _ in range(200):
        sites.run(100)
        assert not table(sites, "a6").has_running_majority(since_ms)


@pytest.mark.slow
def test_a_member_that_is_not_probed_has_no_suspicion_level():
    sites = two_zones()
    sites.run(30_000)
    far = [each for each in sites["a6"].replica.members(sites["a6"].now) if each.member.zone == "b"]
    assert {(each.state, each.phi) for each in far} == {("alive", 0.0)}


@pytest.mark.slow
def test_a_border_does_not_vouch_for_neighbors_that_died_in_a_restart():
    """Six of thirteen members run, and the rows on their disks say that all do."""
    sites = start(f"{names('a', 3)} {names('b', 9)} c1", tuning=with_tuning(suspicion_mult=60))
    stopped = {name: sites.stop(name) for name in list(sites.nodes)}
    for name in ("a1", "a2", "a3", "b1", "b2", "b3"):
        sites.restart(name, stopped[name])
    for _ in range(300):
        sites.run(100)
        assert not any(table(sites, name).has_running_majority() for name in sites.nodes)
    assert table(sites, "a1").has_live_majority


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong", [names("a", 5), "a1 a2 a3 b1 b2 b3", "a3 a4 a5 b7"], ids=["a zone", "the borders", "inner nodes"]
)
def test_a_minority_of_wrong_clocks_is_corrected_wherever_it_is(wrong):
    sites = start(f"{names('a', 5)} {names('b', 8)}")
    for step_ms in (HOUR_MS, 0):
        for name in wrong.split():
            sites[name].wall_ms += step_ms or -HOUR_MS
        sites.run(45_000)
        for name, node in sites.nodes.items():
            expected_ms = -step_ms * (name in wrong.split())
            assert node.replica.wall_clock.offsets.correction_ms == pytest.approx(expected_ms, abs=1_000), (
                name
            )


@pytest.mark.slow
def test_the_loads_of_far_inner_members_arrive_and_are_added_up():
    sites = two_zones()
    for memory_bytes in (1_000, 5_000):
        report_vitals(sites, memory_bytes)
        sites.run(20_000)
        assert {view.member.load.memory_bytes for view in views(sites, "a6").values()} == {memory_bytes}
        total = sites["a6"].replica.aggregation.aggregate("memory_bytes", sites["a6"].now.monotonic_ms)
        assert (total.count, total.sum) == (12, 12 * memory_bytes)


@pytest.mark.slow
def test_changes_that_gossip_has_missed_cross_by_a_comparison_of_tables():
    sites = two_zones(tuning=with_tuning(news_bytes_max=1))
    sites.drops = lambda sender, receiver, name: name == "MemberNews" and sender[0] != receiver[0]
    sites["b6"].replica.set_tags((("rack", "7"),), sites["b6"].now)
    sites.start("b7")
    sites.wait(
        lambda: ("rack", "7") in views(sites, "a6")["b6"].member.tags and sites.are_all_alive(), 10_000
    )
    sites.run(5_000)
    report_vitals(sites)
    syncs = []
    sites.drops = lambda sender, receiver, name: sender[0] != receiver[0] and syncs.append(name)
    sites.run(10_000)
    assert "MemberSyn" not in syncs, "loads alone start no comparison"
