"""Backs up a running cluster of real processes, and restores one node or the entire cluster."""

import shutil
from functools import partial
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import ACKNOWLEDGED, call, converged, get, put, put_mv, siblings, status
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import ForkedNode, start_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def kvgossip(*argv: object) -> None:
    """Run a command that must succeed."""
    assert main([str(word) for word in argv]) == ExitCode.OK


def write(node: NodeProcess, key: str, value: str) -> None:
    assert put(node, key, value).status in ACKNOWLEDGED


def write_mv(node: NodeProcess, key: str, value: str) -> None:
    assert put_mv(node, key, value).status in ACKNOWLEDGED


def delete(node: NodeProcess, path: str) -> None:
    assert call(node, "DELETE", f"/v1/{path}").status == 204


def wait_converged(nodes: list[NodeProcess]) -> None:
    until(partial(converged, nodes), "all nodes agree")


def restore(backup: Path, node: NodeProcess) -> None:
    """Restore a stopped node from a backup, and wait until it has synced with a peer."""
    start_from(backup, node)
    node.wait_ready(DEADLINE_S)


def restore_alone(backup: Path, node: NodeProcess) -> None:
    """Restore a node that will find no peer, and declare it complete once it accepts that."""
    start_from(backup, node)
    until(lambda: main(["declare-complete", "--url", node.url]) == ExitCode.OK, "it is declared complete")
    node.wait_ready(DEADLINE_S)


def start_from(backup: Path, node: NodeProcess) -> None:
    shutil.rmtree(node.data_dir, ignore_errors=True)
    kvgossip("restore", backup, "--into", node.data_dir)
    node.start()


def write_and_back_up(cluster: LocalCluster) -> Path:
    """Write on the first node once it knows the others, and take a backup of it."""
    first = cluster.nodes[0]
    until(lambda: len(members(first)) == len(cluster.nodes), "the first node knows all members")
    for key in ("kept", "changed", "deleted"):
        write(first, key, "old")
        write_mv(first, key, "old")
    backup = cluster.directory / "backup"
    kvgossip("backup", backup, "--url", first.url)
    return backup


def has_value(node: NodeProcess, key: str, value: str | None) -> bool:
    """True if the ``kv`` and the ``mv`` key have this one value; with None, if neither has any."""
    if value is None:
        return get(node, key).status == 404 and siblings(node, key) == set()
    return get(node, key).body == value.encode() and siblings(node, key) == {value}


def check_later_state(nodes: list[NodeProcess]) -> None:
    for node in nodes:
        assert has_value(node, "kept", "old")
        assert get(node, "changed").body == b"new"
        assert siblings(node, "changed") == {"old", "new"}
        assert has_value(node, "deleted", None)
        assert has_value(node, "created", "new")


def change(node: NodeProcess) -> None:
    write(node, "changed", "new")
    write_mv(node, "changed", "new")
    delete(node, "kv/deleted")
    delete(node, "mv/deleted")
    write(node, "created", "new")
    write_mv(node, "created", "new")


@pytest.mark.parametrize("has_seeds", [True, False], ids=["with-seeds", "knows-the-members"])
def test_restored_node_loses_nothing_and_resurrects_nothing(
    make_cluster: MakeCluster, has_seeds: bool
) -> None:
    cluster = make_cluster(3)
    first, second, third = cluster.nodes
    start_and_wait(cluster)
    backup = write_and_back_up(cluster)
    wait_converged(cluster.nodes)
    old, version = status(third), get(first, "kept").headers["etag"]
    assert third.stop() == 0
    change(second)
    wait_converged([first, second])
    if not has_seeds:
        at = third.command.index("--seeds")
        del third.command[at : at + 2]
    restore(backup, third)
    assert has_value(third, "deleted", None), "it is not ready before it has the deletes"
    wait_converged(cluster.nodes)
    check_later_state(cluster.nodes)
    new = status(third)
    assert new["replica"] not in (old["replica"], status(first)["replica"])
    assert new["cluster_id"] == old["cluster_id"]
    assert get(first, "kept").headers["etag"] == version, "the others need not recompute their digests"
    write(third, "after", "x")
    wait_converged(cluster.nodes)
    assert get(first, "after").body == b"x"
    assert "copy-found" not in "".join(node.log.read_text() for node in cluster.nodes)


def test_write_that_only_the_backup_has_is_recovered(make_cluster: MakeCluster) -> None:
    """The node made the write in isolation, and was lost before it could replicate it."""
    cluster = make_cluster(2)
    first, second = cluster.nodes
    start_and_wait(cluster)
    write(second, "shared", "x")
    wait_converged(cluster.nodes)
    second.kill()
    write(first, "only", "here")
    kvgossip("backup", cluster.directory / "backup", "--url", first.url)
    first.kill()
    start_and_wait(second)
    assert get(second, "only").status == 404
    write(second, "shared", "later")
    restore(cluster.directory / "backup", first)
    wait_converged(cluster.nodes)
    for node in cluster.nodes:
        assert get(node, "only").body == b"here"
        assert get(node, "shared").body == b"later"


def test_a_cluster_that_lost_all_nodes_starts_from_a_backup(make_cluster: MakeCluster) -> None:
    """The documented procedure for the loss of all nodes. The third node never comes back."""
    cluster = make_cluster(3)
    first, second, third = cluster.nodes
    start_and_wait(cluster)
    backup = write_and_back_up(cluster)
    wait_converged(cluster.nodes)
    cluster_id = status(first)["cluster_id"]
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.data_dir)
    for node in (first, second):
        assert isinstance(node, ForkedNode)
        node.constants["kvgossip.replica.membership.swim.membership.FORGET_AFTER_PROBES"] = 3  # default: 30
    restore_alone(backup, second)  # it need not be the node that made the backup
    assert get(second, "kept").body == b"old"
    start_and_wait(first)
    wait_converged([first, second])
    until(lambda: ("n3", "down") in members(second), "the third node is taken for down")
    kvgossip("forget", third.name, "--url", second.url)
    remaining = {("n1", "alive"), ("n2", "alive")}
    until(lambda: members(first) == members(second) == remaining, "the old members are forgotten")
    for node in (first, second):
        for key in ("kept", "changed", "deleted"):
            assert has_value(node, key, "old")
    write(first, "after", "x")
    wait_converged([first, second])
    assert status(first)["cluster_id"] == status(second)["cluster_id"] == cluster_id


@pytest.mark.parametrize("has_new_secret", [False, True], ids=["old-secret", "new-secret"])
def test_old_node_returning_after_a_full_restore_contributes_its_newer_state(
    make_cluster: MakeCluster, has_new_secret: bool
) -> None:
    cluster = make_cluster(3)
    first, second, third = cluster.nodes
    start_and_wait(cluster)
    backup = write_and_back_up(cluster)
    wait_converged(cluster.nodes)
    change(third)
    wait_converged(cluster.nodes)
    for node in cluster.nodes:
        node.kill()
    for node in (first, second):
        shutil.rmtree(node.data_dir)
    if has_new_secret:
        (cluster.directory / "secret").write_text("the next secret of this cluster")
    restore_alone(backup, second)
    start_and_wait(first)
    wait_converged([first, second])
    assert has_value(first, "deleted", "old")
    start_and_wait(third)
    wait_converged(cluster.nodes)
    check_later_state(cluster.nodes)


def members(node: NodeProcess) -> set[tuple[str, str]]:
    """Return the name and state of each member."""
    listed = call(node, "GET", "/v1/cluster/members").json()["members"]
    return {(member["name"], member["state"]) for member in listed}


def test_a_rewind_reaches_all_nodes(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    second = cluster.nodes[1]
    start_and_wait(cluster)
    backup = write_and_back_up(cluster)
    wait_converged(cluster.nodes)
    change(second)
    wait_converged(cluster.nodes)
    kvgossip("restore", backup, "--rollback", "--yes", "--url", second.url)
    wait_converged(cluster.nodes)
    for node in cluster.nodes:
        for key in ("kept", "changed", "deleted"):
            assert has_value(node, key, "old")
        assert has_value(node, "created", None)
