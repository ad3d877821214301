"""After stops and removals, nodes find each other, agree on their members and collect their garbage."""

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, members, status, wait_for_state
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def start_without_seeds(node: NodeProcess) -> None:
    if "--seeds" in node.command:
        position = node.command.index("--seeds")
        del node.command[position : position + 2]
    start_and_wait(node)


def test_nodes_without_seeds_reunite_and_agree_on_a_member_that_one_has_forgotten(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(4, tuning={"frontier_interval_ms": 1_000})
    start_and_wait(cluster)
    witness, first, second, retired = cluster.nodes
    until(lambda: call(first, "PUT", "/v1/kv/key?copies=4", b"1").status in (201, 204), "all have the key")

    for node in (second, first, retired):
        assert node.stop() == 0
        wait_for_state(node.name, "left", seen_by=witness)
    start_without_seeds(second)
    wait_for_state(first.name, "left", seen_by=second)
    wait_for_state(retired.name, "left", seen_by=second)
    assert call(second, "POST", f"/v1/cluster/forget/{retired.name}").status == 200
    until(lambda: retired.name not in members(witness), "the witness hears of it")
    assert witness.stop() == 0
    assert second.stop() == 0

    # Each remembers the other as stopped, and the first still counts the retired node.
    start_without_seeds(first)
    start_without_seeds(second)
    running = (first, second)
    expected = {witness.name, first.name, second.name}
    until(lambda: all(set(members(node)) == expected for node in running), "the member tables agree")
    until(
        lambda: call(first, "PUT", "/v1/kv/other?copies=majority", b"1").status in (201, 204),
        "they form a majority",
    )
    start_without_seeds(witness)
    assert call(first, "DELETE", "/v1/kv/key").status == 204
    until(lambda: all(status(node)["entries"] == 1 for node in running), "the tombstone is collected")
