"""A refused merge is a health problem only if the clusters probably belong together, and while it lasts."""

import pytest

from kvgossip.replica.membership.merge_rule import FORMATION_MS
from tests.replica.manual_replica import ManualReplica, kv, run
from tests.suites import cases

GONE_MS = 45_000


def settled_pair(prefix: str, start: int) -> list[ManualReplica]:
    first = ManualReplica(f"{prefix}1", start=start)
    nodes = [first, ManualReplica(f"{prefix}2", seeds=(f"{prefix}1",), start=start + 1)]
    run(nodes, 2_000)
    first.write(kv(prefix), b"1")
    run(nodes, 500)
    return nodes


def single_node() -> ManualReplica:
    node = ManualReplica("single", start=30)
    node.write(kv("early"), b"1")
    return node


def reporting(nodes: list[ManualReplica]) -> list[ManualReplica]:
    return [
        node for node in nodes if node.replica.peers.cluster_check.is_merge_refused(node.now.monotonic_ms)
    ]


@cases("ending", ["join", "seed-removed", "unreachable", "silent"], quick=1)
def test_only_the_node_whose_seed_is_foreign_reports_it_until_the_split_ends(ending: str) -> None:
    nodes = [*settled_pair("a", 1), *settled_pair("b", 11)]
    node, seed = nodes[0], nodes[2].address
    node.replica.handle_seeds([seed], node.now)
    run(nodes, 4_900)
    assert not reporting(nodes), "a rejection can be temporary"
    run(nodes, 10_000)
    assert reporting(nodes) == [node]
    if ending == "join":
        nodes[3].replica.join(nodes[1].address, nodes[3].now)
        run(nodes, 5_000)
    elif ending == "seed-removed":
        node.replica.handle_seeds([], node.now)
    elif ending == "unreachable":
        node.replica.handle_send_failed(seed, node.now)
    else:
        run(nodes[:2], GONE_MS)
    assert not reporting(nodes)


@pytest.mark.slow
@pytest.mark.parametrize("is_young", [True, False])
def test_a_node_without_members_reports_a_peer_only_if_it_was_young_when_they_met(is_young: bool) -> None:
    pair, single = settled_pair("a", 1), single_node()
    run([single], FORMATION_MS - 20_000 if is_young else FORMATION_MS)
    pair[0].replica.handle_seeds([single.address], pair[0].now)
    for _ in range(3):
        run([*pair, single], 15_000)
        assert bool(reporting([single])) == is_young
    run([single], GONE_MS)
    assert not reporting([single])


def test_a_stranger_that_dials_once_is_not_reported() -> None:
    pair, single = settled_pair("a", 1), single_node()
    pair[0].replica.handle_connected(single.address, pair[0].now)
    run([*pair, single], 7_000)
    assert single.replica.peers.cluster_check.foreign_nodes.is_at(pair[0].address)
    assert not reporting([single])
