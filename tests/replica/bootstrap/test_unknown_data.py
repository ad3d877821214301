"""A node that does not know its cluster's data does not answer for it, and one that does is not held up."""

from itertools import permutations

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from kvgossip.replica.interface.results import NoChange
from kvgossip.wire import codec
from kvgossip.wire.messages import ALIASES_MAX, ExchangeMessage, Hello
from tests.replica.bootstrap.scenarios import COMMAND, logged_remedies, restore_backup
from tests.replica.manual_replica import ManualReplica, is_a, kv, run, run_until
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


def move(node: ManualReplica, host: str, peers: list[ManualReplica]) -> None:
    """Change the address of ``node``, and reopen its links, as the runtime does."""
    node.address = f"{host}:1"
    node.replica.move(node.address, f"{host}:2", node.now)
    for peer in peers:
        peer.replica.handle_connected(node.address, peer.now)
        node.replica.handle_connected(peer.address, node.now)
        peer.perform_effects()
    node.perform_effects()


def reports_absence(node: ManualReplica) -> bool:
    return not (node.replica.bootstrap.is_unready or node.replica.bootstrap.is_incomplete)


def settle(*nodes: ManualReplica) -> None:
    run_until(lambda: all(map(reports_absence, nodes)), list(nodes), 10 * DISCOVERY_MS)


def check_names_the_remedy(node: ManualReplica) -> None:
    assert not reports_absence(node)
    assert COMMAND in node.replica.bootstrap.remedy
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


@pytest.mark.slow
@pytest.mark.parametrize("wait_for_seeds_ms", [0, 5_000])
def test_a_new_node_waits_for_a_silent_seed_and_then_copies_its_data(pair, wait_for_seeds_ms):
    new = start(3, "n1", wait_for_seeds_ms=wait_for_seeds_ms)
    run([new], LONG_MS)
    check_names_the_remedy(new)
    assert "no response from n1:1" in new.replica.bootstrap.remedy
    settle(new, *pair)
    assert new.bodies(kv("a")) == [b"1"]


@pytest.mark.slow
def test_a_seed_that_itself_waits_for_a_seed_settles_nothing(pair):
    nodes = [start(3, "n1"), start(4, "n3")]
    run(nodes, LONG_MS)
    for node in nodes:
        check_names_the_remedy(node)
    settle(*nodes, *pair)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"1"]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
@pytest.mark.parametrize("seeds", [("n1",), ("n1", "n2"), ("n1", "n2", "n3")])
def test_the_nodes_of_a_new_cluster_start_in_any_order(order, seeds):
    nodes = []
    for number in order:
        nodes.append(start(number, *(seed for seed in seeds if seed != f"n{number}")))
        run(nodes, 3 * DISCOVERY_MS)
    assert all(map(reports_absence, nodes))


@pytest.mark.slow
def test_nodes_behind_nat_learn_their_public_addresses_from_their_peers():
    n1, n2 = start(1, "public1", "public2", "n2"), start(2, "public1", "public2")
    n1.reach("public2:1", n2.address)
    run([n1, n2], LONG_MS)
    assert "from public1:1" in n1.replica.bootstrap.remedy
    check_names_the_remedy(n2)
    n2.reach("public1:1", n1.address)
    settle(n1, n2)


@pytest.mark.slow
@pytest.mark.parametrize("waiter", [0, 1])
def test_nodes_behind_nat_still_wait_for_a_seed_that_nobody_has_reached(pair, waiter):
    seeds = [["public3", "n4"], ["public3"]]
    seeds[waiter].append("n1")
    nodes = [start(3, *seeds[0]), start(4, *seeds[1])]
    nodes[1].reach("public3:1", nodes[0].address)
    run(nodes, LONG_MS)
    assert "no response from n1:1:" in nodes[waiter].replica.bootstrap.remedy
    check_names_the_remedy(nodes[1 - waiter])
    settle(*nodes, *pair)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"1"]] * 2


def behind_one_router(first: str, second: str) -> list[ManualReplica]:
    """Start three nodes. Only the third can dial the seeds that lead to the other two."""
    n1, n2, n3 = (start(number, first, second, "n3") for number in (1, 2, 3))
    n3.reach(f"{first}:1", n1.address)
    n3.reach(f"{second}:1", n2.address)
    return [n1, n2, n3]


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [("11.0.0.1", "11.0.0.2"), ("[2600::1]", "[2600::2]")])
def test_nodes_behind_one_router_learn_each_others_public_addresses_from_a_third(hosts):
    nodes = behind_one_router(*hosts)
    run(nodes, LONG_MS, partitioned=nodes[:2])
    assert not any(map(reports_absence, nodes)), "a report does not replace the seed's own response"
    run_until(lambda: all(map(reports_absence, nodes)), nodes, LONG_MS)


@pytest.mark.slow
@pytest.mark.parametrize("host", ["172.17.0.2", "127.0.0.1", "[fd00::2]", "name"])
def test_a_private_address_of_a_third_node_may_mean_another_host(host):
    n1, _, _ = nodes = behind_one_router("11.0.0.1", host)
    run(nodes, LONG_MS)
    assert f"no response from {host}:1:" in n1.replica.bootstrap.remedy


@pytest.mark.slow
def test_a_node_is_not_told_that_its_former_address_leads_to_it():
    """The seed that has taken over the address may hold data."""
    n1, n2 = start(1, "11.0.0.1", "n2"), start(2, "11.0.0.1")
    n2.reach("11.0.0.1:1", n1.address)
    n2.open_aliases.clear()
    run([n1, n2], LONG_MS)
    check_names_the_remedy(n1)
    check_names_the_remedy(n2)


@pytest.mark.slow
def test_a_peer_does_not_overrule_what_a_node_has_found_behind_a_load_balancer(pair):
    n3, n4 = start(3, "balancer", "n4"), start(4, "balancer")
    n3.reach("balancer:1", pair[0].address)
    n4.reach("balancer:1", n3.address)
    run([n3, n4], LONG_MS)
    assert "from balancer:1" in n3.replica.bootstrap.remedy
    check_names_the_remedy(n4)


def test_a_node_reports_no_more_aliases_than_a_hello_can_hold():
    n1, n2 = start(1, "public1", "n2"), start(2, "public1")
    for number in range(2 * ALIASES_MAX):
        n2.reach(f"11.0.0.{number}:1", f"n{number + 3}:1")
    n2.reach("public1:1", n1.address)
    settle(n1, n2)


@pytest.mark.parametrize("is_open", [True, False])
def test_a_waiting_node_dials_an_alias_again_when_its_link_has_closed(is_open):
    n1, n2 = start(1, "public1", "n2"), start(2, "public1", "n3")
    n2.reach("public1:1", n1.address)
    run([n1, n2], DISCOVERY_MS // 2)
    if not is_open:
        n2.open_aliases.clear()
    n2.advance(DISCOVERY_MS)
    greeted = {send.to for send in n2.sends if isinstance(codec.decode(send.data), Hello)}
    assert ("public1:1" in greeted) != is_open


def test_new_nodes_do_not_wait_for_the_former_addresses_of_their_peers():
    n1, n2 = start(1, "n2", "n3"), start(2, "n1", "n3")
    run([n1, n2], DISCOVERY_MS // 4)
    move(n1, "moved1", [n2])
    run([n1, n2], DISCOVERY_MS // 4)
    move(n2, "moved2", [n1])
    for node in (n1, n2):
        node.replica.handle_seeds([other.address for other in (n1, n2) if other is not node], node.now)
    run([n1, n2], 3 * DISCOVERY_MS)
    assert all(map(reports_absence, (n1, n2)))
    assert not [event for node in (n1, n2) for event in node.events if event.name == "seeds-silent"]


@pytest.mark.slow
@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_peer_that_has_moved_is_awaited_while_it_misses_a_seed(pair, is_reachable):
    n3, n4, n5 = nodes = [start(3, "n1", "n5"), start(4, "n3"), start(5, "n3", "n4")]
    run(nodes, 3 * DISCOVERY_MS)
    move(n3, "moved3", [n4, n5] if is_reachable else [n5])
    run(nodes, LONG_MS, partitioned=() if is_reachable else (n3, n4))
    for node in nodes:
        check_names_the_remedy(node)
    settle(*nodes, *pair)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"1"]] * 3


def test_declaring_one_new_node_complete_releases_the_others():
    n1, n2 = start(1, "n2", "n3"), start(2, "n1", "n3")
    run([n1, n2], 5 * DISCOVERY_MS)
    assert n1.replica.bootstrap.may_skip_wait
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
        assert node.replica.bootstrap.may_skip_wait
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
    assert damaged.replica.bootstrap.is_incomplete
    assert not damaged.replica.bootstrap.is_unready, "it serves the rows that it has"
    settle(damaged, pair[0])
    assert damaged.bodies(kv("a")) == [b"1"]
    run([damaged], 100)
    assert reports_absence(restart(damaged))


def test_nodes_that_are_all_damaged_complete_each_other(pair):
    nodes = [restart(pair[0], lose=("a",)), restart(pair[1], lose=("b",))]
    settle(*nodes)
    assert [node.bodies(kv(name)) for node in nodes for name in "ab"] == [[b"1"]] * 4


def test_a_damaged_node_does_not_wait_for_the_former_address_of_a_member(pair):
    n1, n2 = nodes = [restart(pair[0], lose=("a",)), restart(pair[1], lose=("b",))]
    run(nodes, DISCOVERY_MS // 4)
    for node, host, peer in ((n1, "moved1", n2), (n2, "moved2", n1)):
        move(node, host, [peer])
        run(nodes, 2 * DISCOVERY_MS, drops=is_a(ExchangeMessage))
    assert not any(map(reports_absence, nodes))
    run_until(lambda: all(map(reports_absence, nodes)), nodes, LONG_MS)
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


def test_a_member_that_starts_on_a_full_disk_serves_once_there_is_space(pair):
    node = restart(pair[1], commit_startup=False)
    node.fail_commit(StoreFullError("no space"))
    check_names_the_remedy(node)
    settle(node)


def test_a_member_on_a_full_disk_can_be_told_to_serve(pair):
    node = restart(pair[1], commit_startup=False)
    node.fail_commit(StoreFullError("no space"))
    assert node.replica.bootstrap.may_skip_wait
    ticket = node.replica.declare_complete(node.now)
    node.perform_effects()
    assert node.results[ticket] == NoChange()
    while not node.commits:
        node.advance(100)
    node.fail_commit(StoreFullError("no space"))
    assert reports_absence(node)


def test_a_node_without_members_serves_from_a_full_disk():
    node = start(1)
    node.write(kv("a"), b"1")
    node = restart(node, commit_startup=False)
    node.fail_commit(StoreFullError("no space"))
    assert reports_absence(node)


def test_a_disk_that_fills_later_does_not_stop_reads(pair):
    pair[1].put(kv("c"), b"1")
    pair[1].fail_commit(StoreFullError("no space"))
    assert reports_absence(pair[1])
