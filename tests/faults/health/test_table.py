"""Every cell of the health table holds during its condition, and all observers recover afterward."""

import subprocess
from contextlib import closing

import pytest

from tests.faults.calls import converged, has_key
from tests.faults.conftest import MakeCluster
from tests.faults.health.cluster import host, problems, three_nodes, write_bulk
from tests.faults.health.conditions import CONDITIONS
from tests.faults.health.observers import Observers
from tests.faults.health.table import HEALTHY, TABLE
from tests.releases.nodes import check_no_errors
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


@pytest.mark.parametrize("condition", TABLE, ids=lambda name: name.replace(" ", "-"))
def test_every_observer_reacts_as_the_table_says_and_recovers(
    make_cluster: MakeCluster, condition: str
) -> None:
    with three_nodes(make_cluster(3)) as cluster, closing(CONDITIONS[condition](cluster)) as steps:
        next(steps)  # configures the nodes
        cluster.start()
        with Observers(cluster) as observers:
            observers.connect()

            next(steps)  # begins the condition
            assert observers.observe(TABLE[condition])._asdict() == TABLE[condition]._asdict()

            next(steps, None)  # ends it
            cluster.wait_healthy()
            until(lambda: converged(cluster.nodes), "the nodes converge", pause_s=0.5)
            observers.check_clients_work()
        with Observers(cluster) as observers:
            observers.connect()
            assert observers.observe(HEALTHY)._asdict() == HEALTHY._asdict()
        check_no_errors(cluster.nodes)


def test_a_node_whose_handshakes_are_lost_is_isolated_until_large_packets_pass(
    make_cluster: MakeCluster,
) -> None:
    """The limit is below a TLS handshake's packets, with or without a post-quantum key exchange."""
    with three_nodes(make_cluster(3)) as cluster:
        cluster.start()
        iptables = ["ip", "netns", "exec", cluster.subject.namespace, "iptables", "-w"]
        for node in cluster.others:
            rule = ["INPUT", "-s", host(node), "-m", "length", "--length", "701:65535", "-j", "DROP"]
            subprocess.run([*iptables, "-A", *rule], check=True)
            key = write_bulk(node, f"lost-{node.name}", 3_000)
        until(lambda: {"isolated", "no-majority"} <= problems(cluster.subject), "it is isolated", pause_s=0.5)
        assert not has_key(cluster.subject, key)
        subprocess.run([*iptables, "-F"], check=True)
        cluster.wait_healthy()
        until(lambda: has_key(cluster.subject, key), "the write arrives", pause_s=0.5)
