"""A rolling restart under load needs no intervention, despite common configuration flaws."""

from functools import partial

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import WriteLoad, check_writes_survive, converged, members
from tests.faults.conftest import MakeCluster, need
from tests.faults.forked_nodes import start_and_wait
from tests.faults.name_server import UNKNOWN, name_server
from tests.faults.namespaces import network, on_machine
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_rolling_restart_loses_nothing_despite_a_dead_seed_an_unknown_host_and_a_stray_file(
    make_cluster: MakeCluster,
) -> None:
    need("unshare")
    cluster = make_cluster(5, joined=False)
    nodes = cluster.nodes
    with network(nodes) as net:
        on_machine(nodes[2], "vm3")
        for node in nodes:
            node.command += ["--seeds", f"gone.test:7701,{nodes[0].peer},{nodes[1].peer}"]
            node.command += ["--wait-for-seeds", "0"]  # a new cluster would wait for the dead seed
        with name_server(net, {"vm3": UNKNOWN}):  # queries for gone.test time out
            start_and_wait(cluster)
            until(lambda: all(len(members(node)) == 5 for node in nodes), "all know each other")
            (nodes[1].data_dir / "core.4711").write_bytes(b"a stray file")
            acknowledged: dict[str, str] = {}
            for number, node in enumerate(nodes):
                with WriteLoad(nodes[number - 1], f"beside-{node.name}", 2, pause_s=0.03) as load:
                    until(lambda: load.acknowledged, "the load has begun")
                    assert node.stop() == 0
                    start_and_wait(node)
                    others = [other for other in nodes if other is not node]
                    until(partial(is_alive_at, node.name, others), f"{node.name} is back")
                assert not load.rejected
                acknowledged |= load.acknowledged
            until(lambda: converged(nodes), "all hold the same")
            for node in nodes:
                check_writes_survive(node, acknowledged)
                until(partial(sees_all_alive, node), f"{node.name} sees all members as alive")


def sees_all_alive(node: NodeProcess) -> bool:
    return all(member["state"] == "alive" for member in members(node).values())


def is_alive_at(name: str, nodes: list[NodeProcess]) -> bool:
    return all(members(node)[name]["state"] == "alive" for node in nodes)
