"""A clean-up job removes files of a node, which loses no acknowledged write or says that it has."""

import pytest

from kvgossip.store.directory.files import DATABASE
from tests.faults.calls import ACKNOWLEDGED, WriteLoad, check_writes_survive, converged, put
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.mark.parametrize("pattern", ["journal.0", DATABASE, f"{DATABASE}-wal", "*"])
def test_a_running_node_saves_removed_files_again(make_cluster: MakeCluster, pattern: str) -> None:
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    with WriteLoad(node, "load", value="x" * 100_000, pause_s=0.02) as load:
        until(lambda: (node.data_dir / DATABASE).stat().st_size > 1 << 20, "some rows are folded")
        files = [file for file in node.data_dir.glob(pattern) if file.is_file()]
        for file in files:
            file.unlink(missing_ok=True)
        until(lambda: "data-file-lost" in node.log.read_text(), "the loss is logged")
    assert files
    assert {response.problem for response in load.rejected} == {"disk-failed"}
    until(lambda: put(node, "after", "v").status in ACKNOWLEDGED, "writes resume")
    node.kill()
    start_and_wait(node)
    check_writes_survive(node, {**load.acknowledged, "after": "v"})
    assert "log-lost" not in node.log.read_text()


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stopped"])
def test_a_start_without_the_journal_reports_a_loss_unless_the_node_had_stopped_cleanly(
    make_cluster: MakeCluster, is_killed: bool
) -> None:
    cluster = make_cluster(2)
    node = cluster.nodes[0]
    start_and_wait(cluster)
    assert put(node, "k", "v").status == 201
    until(lambda: converged(cluster.nodes), "the peer has the write")
    if is_killed:
        node.kill()
    else:
        assert node.stop() == 0
    for name in ("journal.0", "journal.1", "journal.synced"):
        (node.data_dir / name).unlink()
    start_and_wait(node)
    assert ("log-lost" in node.log.read_text()) == is_killed
    until(lambda: converged(cluster.nodes), "the peer brings everything back")
    node.wait_ready(DEADLINE_S)  # it may have joined anew, and then serves only once its first sync has ended
    check_writes_survive(node, {"k": "v"})
