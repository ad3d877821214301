"""Which nodes talk to other zones, and what happens if they fail. All times are simulated."""

from dataclasses import replace

import pytest

from kvgossip.config import FEATURES_MIN
from kvgossip.model.member import TAGS_MAX
from kvgossip.replica.interface.effects import MemberEvent
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.membership.border.zones import (
    border,
    names,
    only_links,
    replica_id,
    replicate,
    report_vitals,
    reported,
    start,
    states,
    two_zones,
    views,
    write_copies,
)

BORDERS = {"a1", "a2", "a3", "b1", "b2", "b3"}


@pytest.mark.slow
def test_only_the_borders_send_frames_to_other_zones():
    sites = two_zones(5)
    assert border(sites) == BORDERS
    for writer in sites.nodes:
        replicate(sites, writer, 150)
    report_vitals(sites)
    sites.run(12_000)
    assert set().union(*sites.crossed) == BORDERS
    assert sites.entries == {"a": 5, "b": 5}


@pytest.mark.slow
@pytest.mark.parametrize("size", [5_000, 100_000, 300_000])
def test_a_large_value_of_an_inner_node_is_pushed_across(size):
    sites = start("a1 a2 a3 a4 b1", tuning=with_tuning(exchange_interval_ms=600_000))
    for _ in range(2):
        sites.write("a4", ["large"], size)
        sites.wait(sites.have_converged, 1_000)
    assert sites.entries["b"] + sites.chunk_bytes["b"] // size == 2


@pytest.mark.slow
def test_a_standby_becomes_a_bridge_when_only_the_border_loses_its_uplink():
    sites = two_zones()
    sites.partition("a1 a2 a3", names("b", 6))
    replicate(sites, "a6", 13_000)
    sites.run(20_000)
    assert not reported(sites, "a6", "member-down") | (reported(sites, "b6", "member-down") - BORDERS)
    replicate(sites, "a6", 200)
    replicate(sites, "b6", 200)


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["a1 a2 a3 b1 b2 b3", "n1 n2 n3 n4 n5", "a1 a2 a3 a4 a5"])
def test_small_zones_and_single_zones_have_no_inner_nodes(layout):
    sites = start(layout)
    assert border(sites) == set(sites.nodes)
    assert "Via" not in sites.messages


def test_no_node_is_inner_while_a_member_runs_the_previous_release():
    sites = start("a1 a2 a3 a4 b1")
    table = sites["b1"].replica.peers.membership.table
    current = table.local_member.features
    for features, expected in ((FEATURES_MIN, True), (current, False)):
        table.set_local_member(replace(table.local_member, features=features))
        sites.run(2_000)
        assert ("a4" in border(sites)) is expected
        replicate(sites, "a4", 150)


def test_the_role_is_no_event_and_survives_a_change_of_tags():
    sites = start("a1 a2 a3 a4 b1")
    events = [event for event in sites["b1"].events if isinstance(event, MemberEvent)]
    assert not [event for event in events if "inner" in str(event.fields) or "role" in event.name]
    node = sites["a4"]
    node.replica.set_tags((("rack", "7"),), node.now)
    assert "a4" not in border(sites)
    node.replica.set_tags(tuple((f"tag{number:02}", "") for number in range(TAGS_MAX)), node.now)
    sites.run(2_000)
    assert "a4" in border(sites), "its tags leave no room for the role"
    replicate(sites, "a4", 150)


@pytest.mark.slow
@pytest.mark.parametrize("dead", ["a1", "a1 a2 a3", names("a", 6), "a1 a2 a3 b1 b2 b3"])
def test_writes_cross_within_three_seconds_when_a_border_dies(dead):
    sites = two_zones(7)
    for name in dead.split():
        sites.stop(name)
    sites.write("a7", ["from a"])
    sites.write("b7", ["from b"])
    sites.wait(sites.have_converged, 3_400)
    sites.wait(
        lambda: all(reported(sites, name, "member-down") >= set(dead.split()) for name in ("a7", "b7"))
    )
    assert reported(sites, "a7", "member-down") == reported(sites, "b7", "member-down") == set(dead.split())
    replicate(sites, "a7", 150)


@pytest.mark.slow
def test_a_border_that_is_stopped_does_not_take_its_zone_along():
    sites = two_zones()
    for name in ("a1", "a2", "a3"):
        sites[name].replica.leave(sites[name].now, will_return=True)
        sites[name].perform_effects()
    sites.run(300)
    for name in ("a1", "a2", "a3"):
        sites.stop(name)
    sites.run(10_000)
    assert not reported(sites, "b6", "member-down")
    assert border(sites) == {"a4", "a5", "a6", "b1", "b2", "b3"}
    replicate(sites, "b6", 150)


@pytest.mark.slow
def test_a_partition_is_one_fact_about_a_zone():
    sites = two_zones()
    sites.isolate_zones()
    sites.write("a6", ["from a"])
    far_zone = {"a": "b", "b": "a"}
    sites.wait(
        lambda: all(states(sites, name, far_zone[name[0]]) == {"down"} for name in sites.nodes), 30_000
    )
    assert reported(sites, "a6", "member-down") == set(names("b", 6).split())
    assert not any(node.replica.peers.membership.table.has_majority for node in sites.nodes.values())
    sites.write("b6", ["from b"])
    sites.run(2_000)
    sites.blocked_links.clear()
    sites.wait(sites.have_converged, 2_000)
    sites.wait(sites.are_all_alive, 3_000)
    sites.run(10_000)
    assert {name for name, view in views(sites, "a6").items() if view.incarnation} == BORDERS
    assert border(sites) == BORDERS


@pytest.mark.slow
def test_the_death_of_an_inner_node_is_known_in_other_zones():
    sites = two_zones()
    sites.stop("a6")
    sites.wait(lambda: all(views(sites, name)["a6"].state == "down" for name in sites.nodes), 12_000)
    assert reported(sites, "b6", "member-down") == {"a6"}


@pytest.mark.slow
def test_a_node_that_restarts_while_cut_off_remembers_since_when():
    sites = two_zones(5)
    far = replica_id(sites, "b5")
    sites.isolate_zones()
    sites.wait(lambda: states(sites, "a5", "b") == {"down"}, 30_000)
    sites.run(20_000)
    sites.restart("a5", sites.stop("a5"))
    assert states(sites, "a5", "b") == {"down"}
    assert sites["a5"].replica.absent_ms(far, sites["a5"].now) >= 20_000
    sites.blocked_links.clear()
    sites.wait(sites.are_all_alive, 5_000)
    assert views(sites, "a5")["b5"].incarnation == 0, "nobody was told that it is down"


@pytest.mark.slow
def test_only_the_larger_side_forgets_a_lost_site_and_it_rejoins():
    sites = start(f"{names('a', 6)} {names('b', 4)}", tuning=with_tuning(forget_after_ms=40_000))
    sites.isolate_zones()
    sites.wait(lambda: not states(sites, "a6", "b"), 120_000)
    assert states(sites, "b4", "a") == {"down"}
    sites.write("b4", ["meanwhile"])
    sites.blocked_links.clear()
    sites.wait(lambda: sites.are_all_alive() and sites.have_converged(), 30_000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("link", "was_mesh"), [("a5 b4", True), ("a5 b4", False), ("a5 b2", True), ("a2 b3", False)]
)
def test_one_link_between_two_zones_is_enough(link, was_mesh):
    one, other = link.split()
    layout = f"{names('a', 5)} {names('b', 5)}"
    sites = start(layout) if was_mesh else start(f"{one} {other}")
    sites.blocked_links.update(only_links(layout, link))
    for name in layout.split():
        if name not in sites.nodes:
            sites.start(name, seed=one if name[0] == "a" else other)
    sites.run(70_000)
    sites.wait(sites.are_all_alive, 1_000)
    for node in sites.nodes.values():
        node.events.clear()
    for writer in ("a1", "a4", "b1", "b5"):
        replicate(sites, writer, 1_000)
    sites.run(40_000)
    assert border(sites) == BORDERS | {one, other}
    assert not reported(sites, "a4", "member-down")
    sites.blocked_links.clear()
    sites.wait(lambda: border(sites) == BORDERS, 60_000)


@pytest.mark.slow
def test_an_inner_node_that_loses_its_zone_turns_to_the_others():
    sites = two_zones(7)
    sites.partition("a7", names("a", 6))
    sites["a7"].write(kv("alone"), b"value")
    sites.wait(sites.have_converged, 15_000)
    assert "a7" in border(sites)


@pytest.mark.slow
def test_a_far_inner_member_is_not_replaced_by_a_namesake_during_a_partition():
    """Two sites name their nodes from one template. No frame of the far namesake shows that it still runs."""
    sites = start(f"{names('a', 5)} b1 b2 b3")
    sites.display_names.update(a6="kv-3", b4="kv-3")
    sites.start("b4")
    sites.wait(sites.are_all_alive)
    far = sites["b4"].replica.members(sites["b4"].now)[0].member.replica
    write_copies(sites, "a5")
    sites.start("a6")
    sites.run(20_000)
    sites.isolate_zones()
    sites.run(70_000)
    assert [
        view.state for view in sites["a5"].replica.members(sites["a5"].now) if view.member.replica == far
    ] == ["down"]
