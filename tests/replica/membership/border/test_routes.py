"""Requests to members without a direct link. All times are simulated."""

from itertools import permutations

import pytest

from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Lane
from tests.replica.manual_replica import kv
from tests.replica.membership.border.zones import names, replicate, request, start, two_zones, write_copies
from tests.suites import slow

SMALL = ("h1", "a1,b1,c1,d1")
LARGE = (names("h", 5), f"{names('a', 5)},{names('b', 4)}")


def star(hub, branches):
    groups = [branch.split() for branch in branches.split(",")]
    blocked = [(a, b) for one, other in permutations(groups, 2) for a in one for b in other]
    return start(f"{hub} {branches.replace(',', ' ')}", blocked_links=blocked)


def assert_all_respond(sites, name):
    assert write_copies(sites, name).is_goal_reached
    assert write_copies(sites, name, Quorum.MAJORITY).is_goal_reached
    sites.wait(sites.have_converged, 1_000)
    check = request(sites, name, lambda replica, now: replica.check_convergence(now))
    assert [member.root is not None for member in check.members] == [True] * len(sites.nodes)
    other = list(sites.nodes)[-1]
    sites[other].write(kv("read"), name.encode())
    read = request(
        sites, name, lambda replica, now: replica.catch_up_with(AckGoal(Quorum.ALL), now, wait_ms=3_000)
    )
    assert read.is_goal_reached
    assert sites[name].bodies(kv("read")) == [name.encode()]


@pytest.mark.slow
def test_an_inner_node_reaches_all_members_without_a_link_of_its_own():
    sites = two_zones(5)
    assert_all_respond(sites, "a5")
    assert not {"a4", "a5", "b4", "b5"} & set().union(*sites.crossed)


@pytest.mark.parametrize(("layout", "name"), [(SMALL, "a1"), slow(LARGE, "a5"), slow(LARGE, "a2")])
def test_quorums_and_checks_work_at_a_branch(layout, name):
    assert_all_respond(star(*layout), name)


@pytest.mark.slow
def test_a_write_at_a_large_branch_crosses_its_uplink_once():
    sites = star("h1", f"{names('a', 5)},b1,c1,d1")
    for _ in range(3):
        replicate(sites, "a5", 1_000)
    assert +sites.entries == {"h": 3, "b": 3, "c": 3, "d": 3}


@pytest.mark.slow
def test_a_detour_ends_when_the_direct_link_returns():
    sites = star(*SMALL)
    assert sites["a1"].replica.peers.routes.is_forwarded(sites["b1"].address)
    sites.blocked_links.clear()
    sites.run(15_000)
    sites.messages.clear()
    assert_all_respond(sites, "a1")
    assert "Via" not in sites.messages


@pytest.mark.slow
def test_requests_take_another_hub_node_when_one_dies():
    sites = star("h1 h2", "a1,b1,c1")
    for name in ("h1", "h2"):
        stopped = sites.stop(name)
        sites.run(15_000)
        assert write_copies(sites, "a1", 4).is_goal_reached
        sites.restart(name, stopped)
        sites.wait(sites.are_all_alive, 10_000)


@pytest.mark.parametrize(
    ("path", "target", "is_forwarded"),
    [(1, "b1:1", True), (1, "stranger:1", False), (messages.VIA_PATH_MAX, "b1:1", False)],
)
def test_a_frame_is_forwarded_only_to_members_and_not_for_ever(path, target, is_forwarded):
    sites = start("h1 a1 b1")
    frame = codec.encode(messages.RootAsk(1))
    sites["h1"].receive(sites["a1"], messages.Via(("a1:1",) * path, target, frame, Lane.CONTROL, True))
    assert [send.to for send in sites["h1"].sends] == [target] * is_forwarded


@pytest.mark.parametrize("is_nested", [True, False])
def test_a_malformed_forwarded_frame_is_refused(is_nested):
    sites = start("h1 a1 b1")
    via = messages.Via(("a1:1", "h1:1"), "b1:1", b"garbage", Lane.CONTROL, True)
    if is_nested:
        via = messages.Via(via.path, via.target, codec.encode(via), Lane.CONTROL, True)
    sites["b1"].receive(sites["h1"], via)
    assert sites["b1"].replica.status().counters["frames_refused"] == 1
