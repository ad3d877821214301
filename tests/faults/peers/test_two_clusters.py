"""New nodes whose seeds belong to two clusters of one name: each joins one, and nothing connects the two."""

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.cli.node_processes import NodeProcesses, cluster_id, keys, node_processes, put
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]
nodes = node_processes


def test_new_nodes_with_seeds_in_two_clusters_do_not_merge_them(nodes: NodeProcesses) -> None:
    """They start at once, know each other, and one is killed while it joins."""
    addresses = free_addresses(5)
    first, second = nodes.start("a", addresses[0]), nodes.start("b", addresses[1])
    put(first, "ours")
    put(second, "theirs")
    seeds = ",".join(addresses)
    new = [nodes.start(f"n{i}", addresses[i], seeds=seeds) for i in (2, 3, 4)]
    nodes.kill("n4")
    new[2] = nodes.start("n4", addresses[4], seeds=seeds)
    both = {cluster_id(first): {"ours"}, cluster_id(second): {"theirs"}}
    assert len(both) == 2
    until(lambda: all(keys(url) == both.get(cluster_id(url)) for url in new), "each has joined one")
    put(first, "later")
    until(
        lambda: all(keys(url) == {"ours", "later"} for url in new if cluster_id(url) == cluster_id(first)),
        "news",
    )
    assert keys(second) == {"theirs"}
    assert cluster_id(first) != cluster_id(second)
