"""A majority read at one process sees every majority write at another."""

import pytest

from tests.faults.calls import MAJORITY_TARGET, call, members, write_and_read
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_majority_reads_survive_a_crash_and_fail_in_a_minority(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, flags=["--allow-faults"])
    start_and_wait(cluster)
    first, second, third = cluster.nodes
    until(lambda: all(len(members(node)) == 3 for node in cluster.nodes), "all know each other")
    write_and_read(first, third, "healthy")
    third.kill()
    latest = write_and_read(first, second, "down")
    first.kill()  # the returning node must now count toward every majority
    start_and_wait(third)
    assert call(third, "GET", MAJORITY_TARGET).body == latest
    write_and_read(second, third, "returned")

    assert call(third, "POST", "/v1/faults", b'{"block": ["n1", "n2"]}').status == 200
    refused = call(third, "GET", "/v1/kv/k?copies=majority&max-wait=0.2")
    assert (refused.status, refused.problem) == (503, "too-few-replicas")
    assert call(third, "GET", "/v1/kv/k").status == 200
