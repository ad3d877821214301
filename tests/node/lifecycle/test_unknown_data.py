"""A node that does not know its cluster's data does not answer for it, and one that does is not held up."""

from itertools import permutations

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.node.interface.results import NoChange
from kvgossip.node.lifecycle.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from tests.node.lifecycle.test_bootstrap import restore_backup, run_until
from tests.node.lifecycle.test_restore_wait import COMMAND, logged_remedies
from tests.node.manual_replica import ManualReplica, kv, run
from tests.simulation.world.disk import copy_without

LONG_MS = 2 * SOURCE_TIMEOUT_MS


def start(number: int, *seeds: str, **options) -> ManualReplica:
    return ManualReplica(f"n{number}", seeds=seeds, start=number, awaits_silent_seeds=True, **options)


def restart(node: ManualReplica, *, lose: tuple[str, ...] = (), **options) -> ManualReplica:
    store = copy_without(node.store, [kv(name) for name in lose])
    name, wall_ms = node.address.removesuffix(":1"), node.now.wall_ms
    return ManualReplica(
        name,
        store=store,
        start=wall_ms,
        wall_ms=wall_ms,
        lost_rows=bool(lose),
        awaits_silent_seeds=True,
        **options,
    )


def reports_absence(node: ManualReplica) -> bool:
    return not (node.replica.is_bootstrapping or node.replica.is_incomplete)


def settle(*nodes: ManualReplica) -> None:
    run_until(lambda: all(map(reports_absence, nodes)), list(nodes), 10 * DISCOVERY_MS)


def check_names_the_remedy(node: ManualReplica) -> None:
    assert not reports_absence(node)
    assert COMMAND in node.replica.bootstrap_remedy
    assert logged_remedies(node)


@pytest.fixture
def pair() -> tuple[ManualReplica, ManualReplica]:
    n1, n2 = start(1), start(2, "n1")
    n1.write(kv("a"), b"1")
    n1.write(kv("b"), b"1")
    settle(n1, n2)
    run([n1, n2], 3 * DISCOVERY_MS)
    return n1, n2


# -- a new node


@pytest.mark.parametrize("wait_for_seeds_ms", [0, 5_000])
def test_a_new_node_waits_for_a_silent_seed_and_then_copies_its_data(pair, wait_for_seeds_ms):
    new = start(3, "n1", wait_for_seeds_ms=wait_for_seeds_ms)
    run([new], LONG_MS)
    check_names_the_remedy(new)
    assert "no response from n1:1" in new.replica.bootstrap_remedy
    settle(new, *pair)
    assert new.bodies(kv("a")) == [b"1"]


def test_a_seed_that_itself_waits_for_a_seed_settles_nothing(pair):
    nodes = [start(3, "n1"), start(4, "n3")]
    run(nodes, LONG_MS)
    for node in nodes:
        check_names_the_remedy(node)
    settle(*nodes, *pair)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"1"]] * 2


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
@pytest.mark.parametrize("seeds", [("n1",), ("n1", "n2"), ("n1", "n2", "n3")])
def test_the_nodes_of_a_new_cluster_start_in_any_order(order, seeds):
    nodes = []
    for number in order:
        nodes.append(start(number, *(seed for seed in seeds if seed != f"n{number}")))
        run(nodes, 3 * DISCOVERY_MS)
    assert all(map(reports_absence, nodes))


def test_a_node_behind_nat_does_not_wait_for_its_own_public_address():
    n1, n2 = start(1, "public1", "n2"), start(2, "n1", "public2")
    run([n1, n2], 5 * DISCOVERY_MS)
    assert not reports_absence(n1)
    n1.replica.handle_reached_at("public1:1")
    settle(n1, n2)


def test_declaring_one_new_node_complete_releases_the_others():
    n1, n2 = start(1, "n2", "n3"), start(2, "n1", "n3")
    run([n1, n2], 5 * DISCOVERY_MS)
    assert n1.replica.may_skip_wait
    n1.replica.declare_complete(n1.now)
    settle(n1, n2)


def test_a_node_with_its_data_serves_in_isolation(pair):
    assert reports_absence(restart(pair[1], seeds=["n1"]))


# -- a restored node


@pytest.mark.parametrize("count", [1, 2])
def test_restored_nodes_wait_for_a_complete_member(pair, count):
    stores = [restore_backup(pair[0].store) for _ in range(count)]
    pair[0].write(kv("a"), None)
    nodes = [start(3 + index, *["n3"][:index], store=store) for index, store in enumerate(stores)]
    run(nodes, LONG_MS)
    for node in nodes:
        check_names_the_remedy(node)
        assert node.replica.may_skip_wait
    run_until(lambda: all(map(reports_absence, nodes)), [*nodes, *pair], LONG_MS)
    assert [node.bodies(kv("a")) for node in nodes] == [[]] * count


def test_declaring_one_restored_node_complete_releases_the_other(pair):
    n3, n4 = (
        start(3, store=restore_backup(pair[0].store)),
        start(4, "n3", store=restore_backup(pair[0].store)),
    )
    run([n3, n4], LONG_MS)
    n3.replica.declare_complete(n3.now)
    settle(n3, n4)


# -- a node that has lost rows


def test_a_damaged_node_is_incomplete_until_it_has_synced_even_after_a_restart(pair):
    damaged = restart(pair[1], lose=("a",))
    run([damaged], LONG_MS)
    check_names_the_remedy(damaged)
    damaged = restart(damaged)
    assert damaged.replica.is_incomplete
    assert not damaged.replica.is_bootstrapping, "it serves the rows that it has"
    settle(damaged, pair[0])
    assert damaged.bodies(kv("a")) == [b"1"]
    run([damaged], 100)
    assert reports_absence(restart(damaged))


def test_nodes_that_are_all_damaged_complete_each_other(pair):
    nodes = [restart(pair[0], lose=("a",)), restart(pair[1], lose=("b",))]
    settle(*nodes)
    assert [node.bodies(kv(name)) for node in nodes for name in "ab"] == [[b"1"]] * 4


def test_a_damaged_node_without_members_is_complete_at_once():
    node = start(1)
    node.write(kv("a"), b"1")
    assert reports_absence(restart(node, lose=("a",)))


def test_a_damaged_node_can_be_declared_complete(pair):
    damaged = restart(pair[1], lose=("a",))
    damaged.replica.declare_complete(damaged.now)
    run([damaged], 100)
    assert reports_absence(restart(damaged))


# -- a node that starts on a full disk


def fail_commit(node: ManualReplica) -> None:
    node.replica.handle_commit_failed(node.commits.pop(), StoreFullError("no space"), node.now)
    node.pump()


def test_a_member_that_starts_on_a_full_disk_serves_once_there_is_space(pair):
    node = restart(pair[1], commit_startup=False)
    fail_commit(node)
    check_names_the_remedy(node)
    settle(node)


def test_a_member_on_a_full_disk_can_be_told_to_serve(pair):
    node = restart(pair[1], commit_startup=False)
    fail_commit(node)
    assert node.replica.may_skip_wait
    ticket = node.replica.declare_complete(node.now)
    node.pump()
    assert node.results[ticket] == NoChange()
    while not node.commits:
        node.advance(100)
    fail_commit(node)
    assert reports_absence(node)


def test_a_node_without_members_serves_from_a_full_disk():
    node = start(1)
    node.write(kv("a"), b"1")
    node = restart(node, commit_startup=False)
    fail_commit(node)
    assert reports_absence(node)


def test_a_disk_that_fills_later_does_not_stop_reads(pair):
    pair[1].put(kv("c"), b"1")
    fail_commit(pair[1])
    assert reports_absence(pair[1])
