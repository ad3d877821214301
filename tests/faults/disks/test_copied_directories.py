"""Restoring, cloning or wiping a data directory neither reuses a dot nor loses a write."""

import shutil
from functools import partial

import pytest

from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.faults.calls import (
    ACKNOWLEDGED,
    check_writes_survive,
    converged,
    put,
    put_mv,
    siblings,
    status,
)
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def write(node: NodeProcess, prefix: str, count: int = 20) -> dict[str, str]:
    written = {f"{prefix}{number}": f"{prefix} {number}" for number in range(count)}
    for key, value in written.items():
        assert put(node, key, value).status == 201
    return written


def settle(cluster: LocalCluster, written: dict[str, str]) -> None:
    """Wait until all nodes agree, then check that they hold every write and have different ids."""
    until(partial(converged, cluster.nodes), "all nodes agree")
    for node in cluster.nodes:
        check_writes_survive(node, written)
    assert len({status(node)["replica"] for node in cluster.nodes}) == len(cluster.nodes)


@pytest.mark.parametrize("is_isolated", [False, True], ids=["among-others", "cut-off"])
def test_a_restored_backup_loses_nothing(make_cluster: MakeCluster, is_isolated: bool) -> None:
    """Writes that the restored node makes before it reaches a peer must not cover unseen values."""
    cluster = make_cluster(2)
    first, second = cluster.nodes
    start_and_wait(cluster)
    written = write(first, "before")
    assert first.stop() == 0
    backup = cluster.directory / "backup"
    shutil.copytree(first.data_dir, backup)
    start_and_wait(first)
    written |= write(first, "since")
    assert put_mv(first, "cart", "since").status in ACKNOWLEDGED
    settle(cluster, written)
    first.kill()
    if is_isolated:
        second.kill()  # so that no peer can tell the first node that it is a copy
    shutil.rmtree(first.data_dir)
    shutil.copytree(backup, first.data_dir)
    start_and_wait(first)
    written |= write(first, "restored", 30)
    assert put_mv(first, "cart", "restored").status in ACKNOWLEDGED
    if is_isolated:
        start_and_wait(second)
    settle(cluster, written)
    for node in cluster.nodes:
        assert siblings(node, "cart") == {"since", "restored"}


def test_cloned_directory_becomes_a_second_member_and_nothing_is_lost(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    first, second, copy = cluster.nodes
    for node in (first, second):
        node.command += ["--wait-for-seeds", "0"]  # the third seed is the future copy
        start_and_wait(node)
    written = write(first, "before")
    assert first.stop() == 0
    shutil.copytree(first.data_dir, copy.data_dir)
    first.start()
    copy.start()
    cluster.wait_ready(DEADLINE_S)
    written |= write(first, "first") | write(copy, "copy")
    until(lambda: status(first)["replica"] != status(copy)["replica"], "they are two members")
    settle(cluster, written)
    assert "copy-found" in first.log.read_text() + copy.log.read_text()


def test_a_wiped_directory_is_a_new_replica_and_gets_everything_back(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    first, second = cluster.nodes
    start_and_wait(cluster)
    written = write(first, "first") | write(second, "second")
    settle(cluster, written)
    old = status(first)["replica"]
    first.kill()
    shutil.rmtree(first.data_dir)
    start_and_wait(first)
    assert status(first)["replica"] != old
    written |= write(first, "again")
    settle(cluster, written)


def test_nodes_that_start_simultaneously_get_distinct_replica_ids(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(4)
    start_and_wait(cluster)
    written: dict[str, str] = {}
    for node in cluster.nodes:
        written |= write(node, node.name)
    settle(cluster, written)
    assert len({status(node)["start_number"] for node in cluster.nodes}) == len(cluster.nodes)
    assert "copy-found" not in "".join(node.log.read_text() for node in cluster.nodes)
