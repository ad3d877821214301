"""SIGKILL at the Nth write system call of a node, from its start, through a load, and in a fold."""

from collections.abc import Sequence

import pytest

from kvgossip.lab.local_cluster import ClusterError, NodeProcess
from kvgossip.store.directory.files import DATABASE
from tests.faults.calls import WriteLoad, check_writes_survive, status
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import ForkedNode, start_and_wait
from tests.faults.strace import injecting, need_strace
from tests.waiting import DEADLINE_S

CALLS_MAX = 200
"""Each thread counts its own calls, so a run ends at the Nth call of whichever thread gets there first."""
SPREAD = (*range(1, 10, 2), *range(12, 40, 8), *range(44, CALLS_MAX + 1, 18))


@pytest.mark.slow
@pytest.mark.root
def test_a_kill_at_a_write_system_call_loses_nothing_acknowledged(make_cluster: MakeCluster) -> None:
    crash_at(make_cluster, SPREAD)


@pytest.mark.nightly
@pytest.mark.root
def test_a_kill_at_each_write_system_call_loses_nothing_acknowledged(make_cluster: MakeCluster) -> None:
    crash_at(make_cluster, range(1, CALLS_MAX + 1))


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.parametrize(
    ("calls", "file", "number"),
    [
        ("pwrite64", f"{DATABASE}-wal", 20),
        ("fsync,fdatasync", f"{DATABASE}-wal", 2),
        ("pwrite64", f"{DATABASE}-sums", 1),
        ("pwrite64", DATABASE, 20),
        ("fsync,fdatasync", DATABASE, 1),
    ],
)
def test_a_kill_in_a_fold_loses_nothing_acknowledged(
    make_cluster: MakeCluster, calls: str, file: str, number: int
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    with (
        injecting(node, f"{calls}:signal=SIGKILL:when={number}", [file]),
        WriteLoad(node, "fold", value="x" * 100_000) as load,
    ):
        assert node.process.wait(DEADLINE_S) == -9
    assert load.acknowledged
    start_and_wait(node)
    check_writes_survive(node, load.acknowledged)
    assert "log-lost" not in node.log.read_text()


def crash_at(make_cluster: MakeCluster, numbers: Sequence[int]) -> None:
    """Crash a node again and again on one directory. After each crash a plain start must find everything."""
    need_strace()
    node = make_cluster(1).nodes[0]
    assert isinstance(node, ForkedNode)
    acknowledged: dict[str, str] = {}
    replicas: set[str] = set()
    under_load = 0
    for number in numbers:
        node.waits_for_tracer = True
        node.start()
        with injecting(node, f"write,pwrite64:signal=SIGKILL:when={number}"):
            fresh = load_until_killed(node, f"crash{number}")
            assert node.process.wait(DEADLINE_S) == -9, f"N={number}: the kill did not take effect"
        under_load += bool(fresh)
        acknowledged |= fresh
        node.waits_for_tracer = False
        node.start()
        node.wait_ready(DEADLINE_S)  # no crash loop
        check_writes_survive(node, acknowledged)
        replicas.add(str(status(node)["replica"]))
        node.kill()
    print(f"{len(numbers)} kills, {under_load} under load, {len(acknowledged):,} acknowledged writes kept")
    assert len(replicas) == 1, "a crash is no reason for a new replica id"
    assert under_load > 5, "the kills hit hardly any load"


def load_until_killed(node: NodeProcess, prefix: str) -> dict[str, str]:
    """Write until the node is killed. Returns what was acknowledged."""
    try:
        node.wait_ready(DEADLINE_S)
    except ClusterError:
        return {}  # killed before it was ready
    load = WriteLoad(node, prefix, threads=2)
    with load:
        load.join()
    return load.acknowledged
