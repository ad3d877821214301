"""Rotates the cluster secret in three rolling steps, without affecting clients."""

from functools import partial

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import converged, get, put, status
from tests.faults.conftest import MakeCluster
from tests.faults.failover_clients import FailoverLoad
from tests.faults.forked_nodes import start_and_wait
from tests.faults.peers.restarts import REJECTION_EVENTS, events, know_each_other, restart
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

OLD, NEW = "the old secret of this cluster", "the new secret of this cluster"
STEPS = (f"kvgossip-secrets\n{OLD}\n{NEW}\n", f"kvgossip-secrets\n{NEW}\n{OLD}\n", f"{NEW}\n")


def set_secret(cluster: LocalCluster, text: str) -> None:
    """Change the file of all nodes. They read it when they start."""
    (cluster.directory / "secret").write_text(text)


def test_secret_rotation_under_load_causes_no_failed_request_or_split(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    nodes = cluster.nodes
    set_secret(cluster, f"{OLD}\n")
    start_and_wait(cluster)
    until(lambda: know_each_other(nodes), "all know each other")
    assert put(nodes[0], "before", "v").status == 201
    until(lambda: all(get(node, "before").status == 200 for node in nodes), "all have it")
    etag, identity = get(nodes[0], "before").headers["etag"], status(nodes[0])["cluster_id"]
    with FailoverLoad(nodes) as load:
        load.wait_for_writes(50)
        for step, text in enumerate(STEPS, start=1):
            set_secret(cluster, text)
            for node in nodes:
                restart(node)
                until(lambda: know_each_other(nodes), f"step {step}: {node.name} is back")
                name = f"{node.name} after step {step}"
                assert put(node, name, "v").status == 201
                until(partial(all_have, nodes, name), f"what {node.name} writes reaches all")
            load.wait_for_writes(50)
    assert not load.failed, f"{len(load.failed)} requests failed: {load.failed[:5]}"
    assert load.failover_count, "a restart was noticed by no client: then this test shows nothing"
    until(lambda: converged(nodes), "all hold the same")
    for node in nodes:
        assert not events(node, *REJECTION_EVENTS)
        assert (get(node, "before").headers["etag"], status(node)["cluster_id"]) == (etag, identity)
        assert not load.lost_at(node)
    # The root is made of the data alone: a node with the old secret computes the same.
    root = status(nodes[0])["root"]
    set_secret(cluster, f"{OLD}\n")
    restart(nodes[-1])
    assert status(nodes[-1])["root"] == root


def all_have(nodes: list[NodeProcess], key: str) -> bool:
    return all(get(node, key).status == 200 for node in nodes)


def test_node_that_missed_the_rotation_logs_the_remedy_once(
    make_cluster: MakeCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster = make_cluster(4)
    *nodes, stale = cluster.nodes
    set_secret(cluster, f"{OLD}\n")
    start_and_wait(cluster)
    until(lambda: know_each_other(cluster.nodes), "all know each other")
    assert put(stale, "before", "v").status == 201  # nodes that never had data wait for their stopped seed
    until(lambda: all_have(cluster.nodes, "before"), "all have data")
    for node in cluster.nodes:
        assert node.stop() == 0
    set_secret(cluster, STEPS[-1])
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready(DEADLINE_S)
    assert put(nodes[0], "meanwhile", "v").status == 201
    set_secret(cluster, f"{OLD}\n")
    start_and_wait(stale)
    until(lambda: events(stale, "secret-differs"), "it says what is wrong")
    (event,) = events(stale, *REJECTION_EVENTS)
    assert "different secret" in str(event["reason"])
    for command in ("status", "check"):
        capfd.readouterr()
        assert main([command, "--url", stale.url]) == ExitCode.UNHEALTHY
        assert str(event["reason"]) in "".join(capfd.readouterr())
    set_secret(cluster, STEPS[-1])
    restart(stale)
    until(lambda: converged(cluster.nodes), "it has what it missed")
    assert get(stale, "meanwhile").body == b"v"
    assert len(events(stale, *REJECTION_EVENTS)) == 1, "one line for all members"
