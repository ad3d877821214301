"""Nodes that listen on all interfaces are reachable, whether or not their host names resolve."""

from functools import partial

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import (
    WriteLoad,
    check_writes_survive,
    converged,
    has_key,
    members,
    put,
    wait_for_state,
)
from tests.faults.conftest import MakeCluster, need
from tests.faults.forked_nodes import start_and_wait
from tests.faults.name_server import UNKNOWN, name_server
from tests.faults.namespaces import network, on_machine
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.mark.parametrize(
    ("host_names", "is_known"),
    [
        (("vm1", "vm2", "vm3"), True),
        (("vm1", "vm2", "vm3"), False),
        (("debian", "debian", "debian"), False),
    ],
    ids=["known", "unknown", "equal"],
)
def test_cluster_stays_connected_without_its_seed(
    make_cluster: MakeCluster, host_names: tuple[str, ...], is_known: bool
) -> None:
    need("unshare")
    cluster = make_cluster(3, joined=False)
    seed, second, third = nodes = cluster.nodes
    with network(nodes) as net:
        addresses = [on_machine(node, name) for node, name in zip(nodes, host_names, strict=True)]
        for node in (second, third):
            node.command += ["--seeds", seed.peer]
        hosts = (
            dict(zip(host_names, addresses, strict=True)) if is_known else dict.fromkeys(host_names, UNKNOWN)
        )
        with name_server(net, hosts):
            start_and_wait(cluster)
            until(lambda: all(len(members(node)) == 3 for node in nodes), "all know each other")
            with WriteLoad(second, "second", 2, pause_s=0.05) as load:
                until(lambda: is_linked(second, "n3") and is_linked(third, "n2"), "they have met")
                seed.kill()
                wait_for_state("n1", "down", seen_by=third)
                assert put(second, "after", "v").status == 201
                until(partial(has_key, third, "after"), "a rumor arrives without the seed")
                wait_for_state("n2", "alive", seen_by=third)
            start_and_wait(seed)
            until(lambda: converged(nodes), "all hold the same")
            expected = host_names if is_known else addresses
            for node in nodes:
                check_writes_survive(node, load.acknowledged)
                advertised = [members(node)[name]["peer"] for name in ("n2", "n3")]
                assert advertised == [f"{host}:7701" for host in expected[1:]]
                assert members(node)["n2"]["api"] == f"{expected[1]}:7700"


def is_linked(node: NodeProcess, other: str) -> bool:
    return members(node)[other]["link_round_trip_ms"] is not None
