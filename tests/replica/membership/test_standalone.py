"""Data that a node stored alone joins another cluster's data only through ``join``."""

from itertools import count, permutations

import pytest

from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS
from kvgossip.replica.bootstrap.phases import META_BOOTSTRAP
from kvgossip.replica.membership.seed_discovery import SILENT_SEED_MS
from tests.replica.manual_replica import WALL_MS, ManualReplica, is_ready, kv, roots, run
from tests.suites import cases

COLOR = kv("color")
_starts = count(1)


def start(name, *seeds, **options):
    return ManualReplica(name, seeds=seeds, start=next(_starts), **options)


def restart(node, *seeds, wall_ms=None):
    return node.crash_and_restart(start=next(_starts), seeds=seeds, wall_ms=wall_ms)


def stored_alone(name="trial", value=b"trial", **options):
    node = start(name, **options)
    node.write(COLOR, value)
    node.write(kv(value.decode()), b"1")
    return node


def production(*seeds):
    nodes = [start(name, "p1", "p2", *seeds) for name in ("p1", "p2")]
    run(nodes, 3_000)
    nodes[0].write(COLOR, b"production")
    run(nodes, 500)
    return nodes


def colors(nodes):
    """A node with a key of the trial counts as "trial", even if its color has lost."""
    return ["trial" if n.bodies(kv("trial")) else b"".join(n.bodies(COLOR)).decode() for n in nodes]


CLUSTERS = {
    "settled": production,
    "waiting for a dead seed": lambda: production("dead"),
    "waiting for this node": lambda: production("trial"),
    "single node": lambda: [stored_alone("p1", b"production")],
}


@pytest.mark.slow
@pytest.mark.parametrize("offset_ms", [-60_000, 60_000], ids=["older", "younger"])
@pytest.mark.parametrize("kind", CLUSTERS)
def test_leftover_keys_stay_out_of_the_cluster_of_the_seeds_until_a_join(kind, offset_ms) -> None:
    cluster = CLUSTERS[kind]()
    trial = restart(stored_alone(wall_ms=WALL_MS + offset_ms), "p1", "p2")
    for _ in range(30):
        assert not is_ready(trial)
        run([*cluster, trial], 200)
    assert set(colors(cluster)) == {"production"}
    assert all(map(is_ready, cluster))
    assert "its seed p" in trial.replica.why_incomplete
    assert "data directory" in trial.replica.bootstrap.remedy
    assert "kvgossip join p" in trial.replica.bootstrap.remedy

    trial.replica.join(cluster[0].address, trial.now)
    run([*cluster, trial], 6_000)
    assert len(roots([*cluster, trial])) == 1
    assert all(map(is_ready, [*cluster, trial]))


def test_join_at_a_member_of_the_cluster_admits_the_refused_node() -> None:
    cluster, trial = production(), restart(stored_alone(), "p1")
    run([*cluster, trial], 2_000)
    cluster[1].replica.join(trial.address, cluster[1].now)
    run([*cluster, trial], 6_000)
    assert len(roots([*cluster, trial])) == 1
    assert is_ready(trial)


def test_refused_node_stays_unready_while_its_seed_is_down_and_serves_again_without_seeds() -> None:
    cluster, trial = production(), restart(stored_alone(), "p1")
    run([*cluster, trial], 2_000)
    trial.replica.handle_send_failed(cluster[0].address, trial.now)
    run([trial], 60_000)
    assert not is_ready(trial)
    assert is_ready(restart(trial))


@pytest.mark.parametrize("delay_ms", [0, 3_000])
def test_new_node_that_has_the_refused_node_among_its_seeds_joins_the_cluster(delay_ms) -> None:
    cluster, trial = production(), restart(stored_alone(), "p1", "new")
    run([*cluster, trial], delay_ms)
    new = start("new", "trial", "p1", awaits_silent_seeds=True)
    run([*cluster, trial, new], 2_000, partitioned=[*cluster[:1], new])
    run([*cluster, trial, new], 20_000)
    assert colors([*cluster, new]) == ["production"] * 3
    assert not is_ready(trial)


@cases("order", list(permutations("abc")), ids="".join, quick=2)
def test_single_node_grows_by_empty_seeds_in_any_order(order) -> None:
    first, nodes = stored_alone("a"), []
    for name in order:
        nodes.append(restart(first, *"abc") if name == "a" else start(name, *"abc", awaits_silent_seeds=True))
        run(nodes, 300)
    run(nodes, 5_000)
    assert colors(nodes) == ["trial"] * 3
    assert all(map(is_ready, nodes))
    assert not any(event.name == "cluster-differs" for node in nodes for event in node.events)


def test_single_node_serves_while_its_new_seeds_are_silent() -> None:
    node = restart(stored_alone(), "b")
    run([node], DISCOVERY_MS)
    assert is_ready(node)


def test_single_node_serves_again_once_the_leftovers_of_its_seed_are_gone() -> None:
    first = restart(stored_alone("p1", b"production"), "p1", "trial")
    run([first, restart(stored_alone(), "p1", "trial")], 2_000)
    nodes = [first, start("trial", "p1", "trial", awaits_silent_seeds=True)]
    run(nodes, 8_000)
    assert colors(nodes) == ["production"] * 2
    assert all(map(is_ready, nodes))


def test_leftovers_stay_out_after_they_have_gained_a_member_and_restarted() -> None:
    cluster, nodes = production(), [restart(stored_alone(), "p1", "new"), start("new", "trial")]
    run(nodes, 5_000)
    assert colors(nodes) == ["trial"] * 2
    nodes[0] = restart(nodes[0], "p1", "new", wall_ms=WALL_MS + SILENT_SEED_MS // 2)
    assert is_ready(nodes[0]), "a node with members may be the one that clients depend on"
    run([*cluster, *nodes], 20_000)
    assert colors(cluster) == ["production"] * 2
    [advice] = [event.fields["reason"] for event in nodes[0].events if event.name == "cluster-differs"]
    assert "data directory away" in advice
    assert is_ready(nodes[0])


def test_leftovers_at_the_address_of_a_member_are_not_taken_for_a_replaced_disk() -> None:
    cluster = production()
    trial = restart(stored_alone("p1", wall_ms=WALL_MS + 60_000))
    run([trial, cluster[1]], 20_000)
    assert colors(cluster[1:]) == ["production"]


def test_writes_from_before_the_seeds_responded_still_join_them_after_a_restart() -> None:
    cluster, branch = production(), start("branch", "p1")
    run([branch], 2_000)
    branch.write(kv("order"), b"1")
    branch = restart(branch, "p1")
    run([*cluster, branch], 5_000)
    assert len(roots([*cluster, branch])) == 1
    assert cluster[0].bodies(kv("order")) == [b"1"]


def test_seeds_of_a_run_before_the_trial_do_not_admit_its_keys() -> None:
    trial = restart(start("trial", "mistyped"), wall_ms=WALL_MS + 60_000)
    trial.write(COLOR, b"trial")
    cluster = production()
    run([*cluster, restart(trial, "p1")], 5_000)
    assert colors(cluster) == ["production"] * 2


def test_nor_do_those_that_an_earlier_release_has_recorded() -> None:
    trial = stored_alone()
    trial.store._meta[META_BOOTSTRAP] = b"\x00"
    cluster, trial = production(), restart(trial, "p1")
    run([*cluster, trial], 5_000)
    assert colors(cluster) == ["production"] * 2
    assert not is_ready(trial)

    trial.replica.join(cluster[0].address, trial.now)
    run([*cluster, trial], 6_000)
    assert len(roots([*cluster, trial])) == 1
    assert is_ready(trial)


def test_node_that_took_writes_before_it_reached_a_single_node_still_joins_it() -> None:
    single, branch = restart(stored_alone("p1", b"production")), start("branch", "p1")
    run([branch], 2_000)
    branch.write(kv("order"), b"1")
    run([single, branch], 8_000)
    assert len(roots([single, branch])) == 1


def test_node_that_stored_its_data_with_members_is_not_standalone() -> None:
    nodes = [start("b1", "p1", "b2"), start("b2", "b1")]
    run(nodes, 3_000)
    nodes[0].write(kv("order"), b"1")
    run(nodes, 3_000)
    cluster, nodes[0] = production(), restart(nodes[0], "p1", "b2")
    run([*cluster, *nodes], 20_000)
    assert len(roots([*cluster, *nodes])) == 1
