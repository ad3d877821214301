"""A peer below ``FEATURES_MIN`` is refused and named, and its data is not mistaken for absent."""

from dataclasses import replace

import pytest
from msgspec import structs

from kvgossip.config import FEATURES_MIN
from kvgossip.replica.bootstrap.bootstrap_peers import SOURCE_TIMEOUT_MS
from kvgossip.replica.membership.outdated_peers import SILENT_MS_MAX
from kvgossip.wire.messages import Hello, MemberNews, MemberRecord
from tests.replica.manual_replica import ManualReplica, kv, run, start_cluster, table_of, with_tuning


def greet(node, sender, features=FEATURES_MIN - 1):
    hello = sender.replica.peers.handshake._new_hello(node.address)
    node.receive(sender, structs.replace(hello, features=features))


def named(node):
    return [peer.address for peer in node.replica.peers.cluster_check.outdated_peers.report(node.ms)]


def log_count(node):
    return sum(event.name == "release-refused" for event in node.events)


@pytest.fixture
def old():
    node = ManualReplica("old")
    node.write(kv("a"), b"1")
    return node


@pytest.fixture
def pair():
    return start_cluster(2, 5_000, start=1)


@pytest.mark.parametrize("refuser", ["replica", "transport"])
def test_new_node_is_incomplete_until_its_seed_is_upgraded(old, refuser):
    new = ManualReplica("new", seeds=["old"])
    if refuser == "replica":
        greet(new, old)
    else:
        new.replica.handle_outdated(old.address, new.now)
    assert named(new) == [old.address]
    run([new], 100)
    new = new.crash_and_restart(start=2, seeds=["old"])
    run([new], 4 * SOURCE_TIMEOUT_MS)
    assert new.replica.bootstrap.is_incomplete
    new.write(kv("b"), b"2")
    greet(new, old)
    run([new, old], 2 * SOURCE_TIMEOUT_MS)
    assert not new.replica.bootstrap.is_incomplete
    assert not old.replica.bootstrap.is_incomplete
    assert (new.bodies(kv("a")), old.bodies(kv("b"))) == ([b"1"], [b"2"])
    assert not new.replica.peers.cluster_check.outdated_peers.is_refused(old.address)


def test_new_nodes_do_not_complete_each_other(old):
    nodes = [ManualReplica(name, seeds=["old", "n1", "n2"]) for name in ("n1", "n2")]
    for node in nodes:
        greet(node, old)
    run(nodes, 2 * SOURCE_TIMEOUT_MS)
    nodes[0].write(kv("b"), b"2")
    run(nodes, 2 * SOURCE_TIMEOUT_MS)
    assert all(node.replica.bootstrap.is_incomplete for node in nodes)


def test_supported_seed_with_data_suffices(old, pair):
    pair[0].write(kv("b"), b"2")
    new = ManualReplica("new", seeds=["old", "n1"])
    greet(new, old)
    run([new, *pair], 5_000)
    assert not new.replica.bootstrap.is_incomplete


def test_operator_can_end_the_wait(old):
    new = ManualReplica("new", seeds=["old"])
    greet(new, old)
    assert "declare-complete" in new.replica.bootstrap.remedy
    new.replica.declare_complete(new.now)
    greet(new, old)
    assert not new.replica.bootstrap.is_incomplete


def test_stray_node_is_logged_once_and_named_while_it_dials(old, pair):
    node = pair[0]
    for _ in range(3):
        greet(node, old)
    assert (named(node), log_count(node)) == ([old.address], 1)
    assert not node.replica.bootstrap.is_incomplete
    run(pair, SILENT_MS_MAX)
    assert not named(node)


def test_lowest_supported_level_is_admitted(pair):
    greet(*pair, features=FEATURES_MIN)
    assert not named(pair[0])
    assert pair[0].replica.peers.membership.table.has_live_majority


def test_downgraded_member_is_ignored_but_counted_until_it_is_forgotten(pair):
    node, peer = pair
    node.take_messages()
    greet(node, peer)
    peer.write(kv("b"), b"2")
    peer.advance(500)
    for message in peer.take_messages():
        node.receive(peer, message)
    node.commit()
    assert not node.bodies(kv("b"))
    assert not node.replica.peers.membership.table.has_live_majority
    node.advance(3_000)
    assert {type(message) for message in node.take_messages()} == {Hello}
    assert node.replica.peers.membership.forget(table_of(peer).local_member.replica)
    run([node], 2_000)
    assert not named(node)


def test_member_known_from_gossip_is_expected_but_not_live(old, pair):
    node, peer = pair
    member = replace(table_of(old).local_member, features=FEATURES_MIN - 1)
    node.receive(peer, MemberNews(records=(MemberRecord(member, table_of(old).claim),), claims=()))
    assert (named(node), log_count(node)) == ([old.address], 1)
    assert [each.address for each in table_of(node).live()] == [peer.address]
    assert len(table_of(node).expected_members()) == len(table_of(node).counted_members()) == 2
    assert [status.state for status in node.replica.members(node.now)] == ["alive", "alive", "down"]
    node.replica.check_invariants()


@pytest.mark.slow
@pytest.mark.parametrize("order", ["refusal first", "meeting first", "write first"])
@pytest.mark.parametrize("remedy", ["upgrade", "declare-complete"])
def test_nodes_behind_a_waiting_node_wait_with_it(old, order, remedy):
    seeds = {"n1": "old", "n2": "n1", "n3": "n2"}
    nodes = [ManualReplica(name, seeds=[seed]) for name, seed in seeds.items()]
    first = nodes[0]
    if order == "meeting first":
        run(nodes, 500)
    greet(first, old)
    if order == "write first":
        first.write(kv("b"), b"2")
    run(nodes, 2 * SOURCE_TIMEOUT_MS)
    assert [node.replica.bootstrap.is_incomplete for node in nodes] == [True] * 3
    if remedy == "upgrade":
        nodes[-1].write(kv("c"), b"3")
        run(nodes, 5_000)
        assert all(node.replica.bootstrap.is_incomplete for node in nodes)
        nodes.append(old)
    else:
        first.replica.declare_complete(first.now)
    run(nodes, 2 * SOURCE_TIMEOUT_MS)
    assert not any(node.replica.bootstrap.is_incomplete for node in nodes)
    if remedy == "upgrade":
        assert all(node.bodies(kv("a")) and node.bodies(kv("c")) for node in nodes)


def test_tombstone_gc_waits_for_an_outdated_member(old):
    tuning = with_tuning(frontier_interval_ms=1_200)
    node, peer = nodes = [ManualReplica(name, seeds=["n1"], tuning=tuning) for name in ("n1", "n2")]
    run(nodes, 5_000)
    member = replace(table_of(old).local_member, features=FEATURES_MIN - 1)
    node.receive(peer, MemberNews(records=(MemberRecord(member, table_of(old).claim),), claims=()))
    node.write(kv("a"), None)
    run(nodes, 30_000)
    assert all(each.replica.rows.get(kv("a")) is not None for each in nodes)
    assert [each.address for each in node.replica.gc_coordinator.status().blocked_by] == [old.address]
    assert node.replica.peers.membership.forget(member.replica)
    run(nodes, 30_000)
    assert node.replica.rows.get(kv("a")) is None


@pytest.mark.parametrize("has_data", [True, False])
def test_join_with_an_outdated_node_interrupts_only_an_empty_node(old, has_data):
    node = ManualReplica("n1")
    if has_data:
        node.write(kv("b"), b"2")
    node.replica.join(old.address, node.now)
    greet(node, old)
    assert named(node) == [old.address]
    assert node.replica.bootstrap.is_incomplete is not has_data
    run([node, old], 2 * SOURCE_TIMEOUT_MS)  # it has been upgraded
    assert node.bodies(kv("a")) == [b"1"]
    assert not node.replica.bootstrap.is_incomplete
