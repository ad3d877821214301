"""A history of real nodes with the mechanism ``rumors``, under a kill, a freeze and a partition."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import (
    ACKNOWLEDGED,
    WriteLoad,
    call,
    check_writes_survive,
    converged,
    members,
    status,
    write_and_read,
)
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.timers import DEFAULT_TIMERS
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_gossiping_cluster_keeps_its_guarantees_under_faults(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(
        5, flags=["--allow-faults", "--fanout", "2"], tuning={"frontier_interval_ms": 1_200}
    )
    first, second, third, killed, frozen = nodes = cluster.nodes
    frozen.constants.update(DEFAULT_TIMERS)
    start_and_wait(cluster)
    until(lambda: all(len(members(node)) == 5 for node in nodes), "all know each other")
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(overwrite_everywhere, nodes[:3]))

    with ExitStack() as running:
        loads = [running.enter_context(WriteLoad(node, node.name, 1, pause_s=0.03)) for node in nodes[:2]]
        until(lambda: all(load.acknowledged for load in loads), "the load has begun")
        killed.kill()
        frozen.process.send_signal(signal.SIGSTOP)
        running.callback(frozen.process.send_signal, signal.SIGCONT)
        write_and_read(first, third, "two down")
        assert call(first, "DELETE", "/v1/kv/contended").status == 204
        frozen.process.send_signal(signal.SIGCONT)
        start_and_wait(killed)

        rule = json.dumps({"block": [node.name for node in nodes if node is not second]}).encode()
        assert call(second, "POST", "/v1/faults", rule).status == 200
        latest = write_and_read(third, killed, "one cut off")
        assert call(second, "DELETE", "/v1/faults").status < 300

    until(lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "no tombstones")
    until(lambda: converged(nodes), "all hold the same")
    for node in nodes:
        check_writes_survive(node, loads[0].acknowledged | loads[1].acknowledged)
        assert call(node, "GET", "/v1/kv/k").body == latest
        assert call(node, "GET", "/v1/kv/contended").status == 404
    assert status(third)["received"]["rumors"]["entries"] > 0


def overwrite_everywhere(node: NodeProcess) -> None:
    for _ in range(10):
        assert call(node, "PUT", "/v1/kv/contended?copies=all&max-wait=30", b"x").status in ACKNOWLEDGED
