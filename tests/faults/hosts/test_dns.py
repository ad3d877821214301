"""DNS lookups that hang delay neither other lookups nor a shutdown."""

import pytest

from tests.faults.calls import WriteLoad, check_writes_survive, converged, members
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.name_server import name_server
from tests.faults.namespaces import network
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_hanging_dns_lookups_delay_neither_joining_nor_stopping(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(2, joined=False)
    first, second = cluster.nodes
    with network(cluster.nodes) as net:
        host, port = first.peer.split(":")
        dead = [f"dead{number}.test:7701" for number in range(4)]
        second.command += ["--seeds", ",".join([*dead, f"first.test:{port}"])]
        second.command.insert(
            0, "env"
        )  # not forked, since only a whole interpreter shows what delays its exit
        with name_server(net, {"first.test": host}, is_patient=True):
            start_and_wait(first)
            with WriteLoad(first, "names", 2, pause_s=0.03) as load:
                start_and_wait(second)
                until(lambda: len(members(second)) == 2, "it has joined by the last seed")
                assert second.stop() == 0
                assert "stop-hung" not in second.log.read_text()
                start_and_wait(second)
            until(lambda: len(members(second)) == 2 and converged(cluster.nodes), "both hold the same")
        assert not load.rejected
        for node in cluster.nodes:
            check_writes_survive(node, load.acknowledged)
