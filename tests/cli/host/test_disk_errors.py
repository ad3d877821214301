"""After a transient disk error, a node reports the problem everywhere and then recovers."""

import os
import resource
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.store.directory.files import DATABASE
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import Client, WriteLoad, check_writes_survive, converged, members, status
from tests.faults.conftest import need
from tests.faults.strace import injecting, injecting_into_commits, need_strace
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

VALUE = "x" * 100_000
"""About a hundred of them start a fold."""
FILES_MAX = 8
"""Fewer than a node has open, so that it can open no more."""

Fault = Callable[[NodeProcess], AbstractContextManager[object]]


@contextmanager
def no_permission(node: NodeProcess) -> Iterator[None]:
    node.data_dir.chmod(0o500)
    try:
        yield
    finally:
        node.data_dir.chmod(0o700)


@contextmanager
def no_more_files(node: NodeProcess) -> Iterator[None]:
    pid = node.process.pid
    old = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (FILES_MAX, old[1]))
    try:
        assert len(os.listdir(f"/proc/{pid}/fd")) > FILES_MAX
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, old)


def enforce_permissions(node: NodeProcess) -> None:
    """Start ``node`` so that permissions count for it, even if root runs the tests."""
    if os.geteuid() != 0:
        return
    need("setpriv")
    node.command = ["setpriv", "--bounding-set=-dac_override", *node.command]


@pytest.mark.linux
@pytest.mark.parametrize("fault", [no_permission, no_more_files], ids=["permissions", "open-files"])
def test_commits_and_folds_need_no_new_file(fault: Fault) -> None:
    with LocalCluster(1) as cluster:
        node = cluster.nodes[0]
        enforce_permissions(node)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        with WriteLoad(node, "own", value=VALUE, pause_s=0.01) as load:
            until(
                lambda: len({key.split("-")[1] for key in [*load.acknowledged]}) == load.threads,
                "all connect",
            )
            with fault(node):
                size = (node.data_dir / DATABASE).stat().st_size + (20 << 20)
                until(lambda: (node.data_dir / DATABASE).stat().st_size > size, "two folds have run")
        assert not load.rejected
        check_writes_survive(node, load.acknowledged)


@pytest.mark.linux
@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        (lambda node: injecting(node, "statfs:error=ESTALE"), "Stale file handle"),
        (lambda node: injecting_into_commits(node, "error=EROFS"), "Read-only file system"),
    ],
    ids=["stale-mount", "read-only"],
)
def test_writes_resume_automatically_after_a_transient_error(fault: Fault, cause: str) -> None:
    need_strace()
    with LocalCluster(2) as cluster:
        node, peer = cluster.nodes
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        until(lambda: len(members(node)) == 2, "the nodes know each other")
        client = Client(node)
        assert client.put("before", "v").status == 201
        with (
            WriteLoad(peer, "peer", threads=1, pause_s=0.02) as peer_load,
            WriteLoad(node, "own", value=VALUE, pause_s=0.02) as load,
        ):
            until(lambda: len(load.acknowledged) > 3 * load.threads, "all clients are connected")
            with fault(node):
                until(lambda: load.rejected, "writes are rejected")
                until(lambda: cause in str(status_via(client)["read_only_because"]), "the cause is named")
                assert status_via(client)["troubles"] == ["disk-failed"]
                assert cause.encode() in client.call("GET", "/readyz").body
                metrics = client.call("GET", "/metrics").body
                assert b"kvgossip_read_only 1.0" in metrics
                assert b'kvgossip_trouble{kind="disk-failed"} 1.0' in metrics
                assert client.get("before").body == b"v", "reads go on"
                until(lambda: members(peer)["n1"]["troubles"] == ["disk-failed"], "the peer sees it")
                assert main(["status", "--url", node.url]) == ExitCode.UNHEALTHY
            count = len(load.acknowledged)
            until(lambda: len(load.acknowledged) > count, "writes go on by themselves")
        client.close()
        assert {response.problem for response in load.rejected} == {"disk-failed"}
        until(lambda: main(["status", "--url", node.url]) == ExitCode.OK, "the node is well again")
        assert status(node)["troubles"] == []
        until(lambda: converged(cluster.nodes), "both hold the same")
        for member in cluster.nodes:
            check_writes_survive(member, {"before": "v", **load.acknowledged, **peer_load.acknowledged})


def status_via(client: Client) -> dict[str, object]:
    return dict(client.call("GET", "/v1/status").json())
