"""A seed is a name: one response is enough, and a seed that stays silent is given up after a time."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.membership.seed_discovery import META_WAITING_SINCE, SILENT_SEED_MS
from kvgossip.wire.messages import AddressAlias, Hello
from tests.replica.manual_replica import ManualReplica, kv, run
from tests.replica.membership.clusters import LATER_MS, cluster_ids, has_keys, named_cluster, restart


def start(name: str, names: dict[str, list[str]], **options) -> ManualReplica:
    """Start a node whose seeds have these addresses, with connections to all of them still pending."""
    node = ManualReplica(name, seeds=["unresolved"], **options)
    seeds = list(dict.fromkeys(a for several in names.values() for a in several if a != node.address))
    node.replica.handle_seeds(seeds, node.now, names)
    node.replica.handle_pending_seeds(seeds, node.now)
    for seed in seeds:
        node.replica.handle_connected(seed, node.now)
    node.perform_effects()
    return node


def is_settled(node: ManualReplica) -> bool:
    return node.replica.peers.cluster_check.seed_discovery.is_settled


ONE_HOST_PER_NAME = {
    "IPv6": {"a:1": ["n1:1", "[fd00::1]:1"], "b:1": ["n2:1", "[fd00::2]:1"]},
    "second IPv4": {"a:1": ["n1:1", "10.9.0.1:1"], "b:1": ["10.9.0.2:1", "n2:1"]},
    "one name for all": {"all:1": ["n1:1", "n2:1", "[fd00::1]:1", "[fd00::2]:1"]},
    "overlapping names": {"b:1": ["n2:1", "[fd00::2]:1"], "all:1": ["n1:1", "n2:1"]},
}


@pytest.mark.parametrize("names", ONE_HOST_PER_NAME.values(), ids=ONE_HOST_PER_NAME)
def test_unusable_addresses_delay_neither_the_start_nor_settling(names) -> None:
    nodes = [start(name, names, wait_for_seeds_ms=60_000) for name in ("n1", "n2")]
    run(nodes, 3_000)
    assert not any(node.replica.bootstrap.is_waiting_for_seeds for node in nodes)
    nodes[0].write(kv("k"), b"1")
    run(nodes, 1_000)
    assert all(map(is_settled, nodes))
    assert not [event for node in nodes for event in node.events if event.name == "seeds-silent"]


def test_empty_nodes_wait_for_the_third_node_behind_their_name() -> None:
    """It may be the only one that still has its disk."""
    names = {"all:1": ["n1:1", "n2:1", "n3:1", "[fd00::1]:1"]}
    nodes = [start(name, names, wait_for_seeds_ms=60_000) for name in ("n1", "n2")]
    run(nodes, 3_000)
    assert all(node.replica.bootstrap.is_waiting_for_seeds for node in nodes)
    run(nodes, 60_000)
    (reason,) = [event.fields["reason"] for event in nodes[0].events if event.name == "seeds-silent"]
    assert "all:1 at n3:1 " in reason


def test_silent_seed_is_reported_once_by_its_name() -> None:
    node = start("n1", ONE_HOST_PER_NAME["IPv6"], wait_for_seeds_ms=60_000)
    run([node], 3_000)
    (reason,) = [event.fields["reason"] for event in node.events if event.name == "waiting-for-seeds"]
    assert reason.startswith("no response from b:1:")


@pytest.mark.parametrize(
    ("seeds", "settles"), [(("n2", "dead"), True), (("n1", "dead"), True), (("dead",), False)]
)
@pytest.mark.parametrize("kind", ["running", "restarted", "upgraded"])
def test_silent_seed_is_given_up_only_by_a_node_that_has_reached_a_seed(seeds, settles, kind) -> None:
    n1, n2 = ManualReplica("n1", seeds=seeds), ManualReplica("n2", seeds=("n1",), start=2)
    n1.write(kv("k"), b"1")
    run([n1, n2], 3_000)
    n1.wall_ms += SILENT_SEED_MS - 10_000
    run([n1, n2], 1_500)
    assert not is_settled(n1)
    n1.wall_ms += 10_000
    if kind == "upgraded":
        del n1.store._meta[META_WAITING_SINCE]
    if kind != "running":
        n1 = restart(n1, *seeds, start=3)
    run([n1], 1_500)
    assert is_settled(n1) == settles


@pytest.mark.parametrize(("name", "settles"), [("n2:1", True), ("n2.example:1", True), ("n9:1", False)])
def test_old_directory_of_the_last_release_settles_before_it_meets_the_member_at_its_seed(
    name, settles
) -> None:
    n1, n2 = ManualReplica("n1", seeds=("n2", "dead")), ManualReplica("n2", seeds=("n1",), start=2)
    n1.write(kv("k"), b"1")
    run([n1, n2], 3_000)
    del n1.store._meta[META_WAITING_SINCE]
    names = {name: ["10.0.0.2:1"], "dead:1": ["dead:1"]}
    n1 = start("n1", names, store=n1.store.reopen(), start=3, wall_ms=n1.wall_ms + 2 * SILENT_SEED_MS)
    assert is_settled(n1) == settles


def test_time_before_the_first_seed_responded_does_not_count() -> None:
    seeds = ("late", "dead")
    n1, n2 = ManualReplica("n1", seeds=seeds), ManualReplica("n2", seeds=("n1",), start=2)
    n1.write(kv("k"), b"1")
    run([n1, n2], 3_000)
    n1.wall_ms += 2 * SILENT_SEED_MS
    nodes = [restart(n1, *seeds, start=3), ManualReplica("late", seeds=("n1",), start=4, wall_ms=n1.wall_ms)]
    run(nodes, 3_000)
    assert len(cluster_ids(nodes)) == 1
    assert not is_settled(nodes[0])


def test_completed_join_does_not_apply_to_a_cluster_that_reuses_the_address() -> None:
    ours, theirs = named_cluster("a1", "a2", start=1), named_cluster("b1", "b2", start=10, wall_ms=LATER_MS)
    ours[0].replica.join(Address("b1:1"), ours[0].now)
    run([*ours, *theirs], 3_000)
    assert len(cluster_ids([*ours, *theirs])) == 1
    others = named_cluster("c1", "b1", start=20, wall_ms=LATER_MS)
    run([*ours, *others], 20_000)
    assert has_keys(ours[0], "c1") == [False]
    ours[0].replica.join(Address("b1:1"), ours[0].now)
    run([*ours, *others], 5_000)
    assert has_keys(ours[0], "c1") == [True]


@pytest.mark.parametrize("earlier_target", ["a member", "this node", "no node"])
def test_a_load_balancer_is_shared_once_it_has_led_to_this_cluster(earlier_target: str) -> None:
    n1, n2 = ManualReplica("n1", seeds=["balancer"]), ManualReplica("n2", seeds=["n1"], start=2)
    if earlier_target == "this node":
        n2.reach("balancer:1", n1.address)
    elif earlier_target == "a member":
        n1.replica.handle_advertised("balancer:1", n2.address)
    run([n1, n2], 3_000)
    n1.replica.handle_advertised("balancer:1", "n3:1")
    seeds = n1.replica.peers.cluster_check.seed_discovery.seeds
    assert seeds.is_shared_with("n3:1") == (earlier_target != "no node")


def test_a_reported_alias_lapses_when_a_node_advertises_that_address() -> None:
    n1, n2 = ManualReplica("n1", seeds=["n3"]), ManualReplica("n2", seeds=["n1"], start=2)
    seeds = n1.replica.peers.cluster_check.seed_discovery.seeds
    n2.reach("n3:1", n1.address)
    run([n1, n2], 3_000)
    assert seeds.silent() == []
    run([n1, ManualReplica("n3", seeds=["n1"], start=3)], 3_000)
    assert seeds.silent() == ["n3:1"]


def test_a_reported_alias_lapses_when_its_address_is_no_longer_a_seed() -> None:
    n1, n2 = ManualReplica("n1", seeds=["n3"]), ManualReplica("n2", seeds=["n1"], start=2)
    seeds = n1.replica.peers.cluster_check.seed_discovery.seeds
    n2.reach("n3:1", n1.address)
    run([n1, n2], 3_000)
    assert seeds.silent() == []
    n1.replica.handle_seeds(["n4:1"], n1.now)
    n1.replica.handle_seeds(["n3:1"], n1.now)
    assert seeds.silent() == ["n3:1"]


@pytest.mark.parametrize("has_data", [False, True])
def test_only_an_unsettled_node_reports_aliases(has_data: bool) -> None:
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"], start=2)
    if has_data:
        n1.write(kv("k"), b"1")
    n2.reach("public1:1", n1.address)
    run([n1, n2], 3_000)
    assert is_settled(n2) == has_data
    n2.replica.handle_connected(n1.address, n2.now)
    n2.perform_effects()
    (hello,) = (message for message in n2.take_messages() if isinstance(message, Hello))
    assert hello.aliases == (() if has_data else (AddressAlias("public1:1", n1.address),))
