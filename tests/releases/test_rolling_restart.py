"""A rolling restart under a writing client, in a cluster of the last release and the present code."""

import json
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, get, has_key, put
from tests.faults.failover_clients import FailoverLoad
from tests.releases.nodes import MixedCluster
from tests.releases.release import CURRENT, LAST
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_a_rolling_restart_loses_nothing_and_a_new_node_catches_up_from_old_ones(
    shared: Path, cluster: MixedCluster
) -> None:
    """There is only one new node, so every peer that it can catch up from is old."""
    old = LAST.build(shared)
    codes = {"old-1": old, "new": CURRENT, "old-2": old}
    for name, code in codes.items():
        cluster.add(name, code)
    cluster.wait_converged()
    with FailoverLoad(cluster.nodes, threads=1) as load:
        for node in cluster.nodes:
            load.wait_for_writes(5)
            cluster.stop(node)
            missed = write_at_the_others(cluster, node)
            earlier_count = len(catch_up_events(node))
            cluster.start(node, codes[node.name])
            wait_for_readyz(node)
            if codes[node.name] is CURRENT:
                assert get(node, missed).body == b"missed"
                assert wait_for_catch_up_events(node, earlier_count) == ["catch-up-ended"]
        load.wait_for_writes(5)
    cluster.wait_converged()
    assert not load.failed
    for node in cluster.nodes:
        assert not load.lost_at(node)


def write_at_the_others(cluster: MixedCluster, stopped: NodeProcess) -> str:
    """Return the key of a write that both running nodes have."""
    first, second = (node for node in cluster.nodes if node is not stopped)
    key = f"missed-by-{stopped.name}"
    assert put(first, key, "missed").status == 201
    until(lambda: has_key(second, key), "the write is replicated")
    return key


def wait_for_readyz(node: NodeProcess) -> None:
    until(lambda: call(node, "GET", "/readyz").status == 200, f"{node.name} is ready", ignoring=OSError)


def wait_for_catch_up_events(node: NodeProcess, earlier_count: int) -> list[str]:
    return until(lambda: catch_up_events(node)[earlier_count:], "the end of catching up is logged")


def catch_up_events(node: NodeProcess) -> list[str]:
    lines = [line for line in node.log.read_text().splitlines() if line.startswith("{")]
    return [name for line in lines if (name := json.loads(line)["event"]).startswith("catch-up-")]
