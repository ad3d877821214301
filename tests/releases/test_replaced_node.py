"""When a node repeatedly loses its disk, its old identities are removed, even in a mixed cluster."""

import re
import shutil

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import WriteLoad, call, check_writes_survive
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT
from tests.waiting import until

pytestmark = pytest.mark.slow


def names(node: NodeProcess) -> list[str]:
    """The names of all members that a node knows, those that are gone among them."""
    members = call(node, "GET", "/v1/cluster/members").json()["members"]
    return sorted(member["name"] for member in members)


def test_old_identities_of_a_wiped_node_are_removed_automatically(
    released: Code, cluster: MixedCluster, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("KVGOSSIP_TUNING_PROBE_INTERVAL_MS", "300")  # a node waits for thirty of them
    old, new, web = (
        cluster.add("old", released),
        cluster.add("new", CURRENT),
        cluster.add("web", CURRENT),
    )
    cluster.wait_converged()
    with WriteLoad(old, "old", 1, pause_s=0.01) as one, WriteLoad(new, "new", 1, pause_s=0.01) as two:
        for _ in range(2):
            web.kill()
            shutil.rmtree(web.data_dir)
            cluster.start(web, CURRENT)
            web.wait_ready()
        until(lambda: names(new).count("web") > 1, "the predecessors are still known")
        until(
            lambda: all(names(node) == ["new", "old", "web"] for node in cluster.nodes),
            "only the node that is there is a member",
        )
    cluster.wait_converged()
    for node in cluster.nodes:
        check_writes_survive(node, one.acknowledged | two.acknowledged)
    assert main(["check", "--url", new.url]) == ExitCode.OK

    web.kill()
    capfd.readouterr()
    until(lambda: "web has been down" in check_summary(new, capfd), "it is given up")
    assert re.fullmatch(r"not converged: .* web .* --wait", check_summary(new, capfd))
    assert main(["forget", "web", "--url", new.url]) == ExitCode.OK
    assert main(["check", "--url", new.url]) == ExitCode.OK


def check_summary(node: NodeProcess, capfd: pytest.CaptureFixture[str]) -> str:
    """The last line of ``check``."""
    main(["check", "--url", node.url])
    return capfd.readouterr().out.splitlines()[-1]
