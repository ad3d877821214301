"""A majority read at one process sees every majority write at another."""

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, members
from tests.faults.conftest import MakeCluster
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

TARGET = "/v1/kv/k?copies=majority&max-wait=30"


def test_majority_reads_survive_a_crash_and_fail_in_a_minority(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, flags=["--allow-faults"])
    cluster.start()
    cluster.wait_ready(DEADLINE_S)
    first, second, third = cluster.nodes
    until(lambda: all(len(members(node)) == 3 for node in cluster.nodes), "all know each other")
    write_and_read(first, third, "healthy")
    third.kill()
    latest = write_and_read(first, second, "down")
    first.kill()  # the returning node must now count toward every majority
    third.start()
    third.wait_ready(DEADLINE_S)
    assert call(third, "GET", TARGET).body == latest
    write_and_read(second, third, "returned")

    assert call(third, "POST", "/v1/faults", b'{"block": ["n1", "n2"]}').status == 200
    refused = call(third, "GET", "/v1/kv/k?copies=majority&max-wait=0.2")
    assert (refused.status, refused.problem) == (503, "too-few-replicas")
    assert call(third, "GET", "/v1/kv/k").status == 200


def write_and_read(writer: NodeProcess, reader: NodeProcess, phase: str) -> bytes:
    """Return the last value."""
    for number in range(50):
        value = f"{phase} {number}".encode()
        assert call(writer, "PUT", TARGET, value).status in (201, 204)
        assert call(reader, "GET", TARGET).body == value
    return value
