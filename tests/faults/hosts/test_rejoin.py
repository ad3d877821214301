"""Nodes recover from process pauses, partitions, CPU starvation and a cluster-wide crash."""

import signal
import time
from functools import partial

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import (
    WriteLoad,
    check_writes_survive,
    converged,
    members,
    probes_sent,
    put,
    start_and_join,
    status,
    wait_for_probes,
    wait_for_state,
)
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.namespaces import network
from tests.timers import DEFAULT_TIMERS
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

STARVED_PROBES = 6
"""A node stays starved until a peer has sent this many probes, half of them to it."""


def test_frozen_node_is_detected_recovers_and_suspects_no_peer(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    first, second, frozen = cluster.nodes
    frozen.constants.update(DEFAULT_TIMERS)
    start_and_join(cluster)
    acknowledged = {"k": "v"}
    assert put(frozen, "k", "v").status == 201
    frozen.process.send_signal(signal.SIGSTOP)
    try:
        with (
            WriteLoad(first, "first", 2, pause_s=0.01) as load_a,
            WriteLoad(second, "second", 2, pause_s=0.01) as load_b,
        ):
            until(lambda: are_down([frozen], seen_by=[first, second]), "the others declare it down")
            until(lambda: all_acknowledged([load_a, load_b], 100), "they take writes")
            wait_for_probes([first, second], 2)
            wait_for_state("n2", "alive", seen_by=first)
    finally:
        frozen.process.send_signal(signal.SIGCONT)
    acknowledged |= load_a.acknowledged | load_b.acknowledged
    assert not load_a.rejected + load_b.rejected
    assert not load_a.unanswered + load_b.unanswered
    states = {name: member["state"] for name, member in members(frozen).items()}
    assert set(states.values()) == {"alive"}, f"after its sleep it blames others: {states}"
    until(lambda: converged(cluster.nodes), "all agree after the thaw")
    wait_for_state("n3", "alive", seen_by=first)
    for node in cluster.nodes:
        check_writes_survive(node, acknowledged)


def test_both_sides_of_a_packet_filter_write_and_converge_after_the_heal(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(5)
    with network(cluster.nodes) as net:
        start_and_join(cluster)
        left, right = cluster.nodes[0], cluster.nodes[4]
        net.partition([1, 2])
        with (
            WriteLoad(left, "near", 2, pause_s=0.05) as load_a,
            WriteLoad(right, "far", 2, pause_s=0.05) as load_b,
        ):
            near, far = cluster.nodes[:2], cluster.nodes[2:]
            until(
                lambda: are_down(near, seen_by=far) and are_down(far, seen_by=near),
                "each side declares the other down",
            )
            until(lambda: all_acknowledged([load_a, load_b], 100), "both sides take writes")
        assert status(left)["root"] != status(right)["root"]
        assert not load_a.rejected + load_b.rejected
        assert not load_a.unanswered + load_b.unanswered
        assert net.dropped_packets() > 0, "the packet filter dropped nothing"
        net.heal()
        until(lambda: converged(cluster.nodes), "all agree after the heal")
        for node in cluster.nodes:
            check_writes_survive(node, load_a.acknowledged | load_b.acknowledged)


def test_all_nodes_killed_at_once_come_back_with_everything(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    start_and_wait(cluster)
    acknowledged: dict[str, str] = {}
    for attempt in range(2):
        loads = [WriteLoad(node, f"{attempt}{node.name}", threads=2, pause_s=0.005) for node in cluster.nodes]
        with loads[0], loads[1], loads[2]:
            until(partial(all_acknowledged, loads, 100), "a load")
            for node in cluster.nodes:
                node.process.kill()
        for node in cluster.nodes:
            node.process.wait(DEADLINE_S)
        for load in loads:
            acknowledged |= load.acknowledged
        start_and_wait(cluster)
        until(lambda: converged(cluster.nodes), "all agree after the restart")
        for node in cluster.nodes:
            check_writes_survive(node, acknowledged)


def are_down(nodes: list[NodeProcess], *, seen_by: list[NodeProcess]) -> bool:
    return all(table[node.name]["state"] == "down" for table in map(members, seen_by) for node in nodes)


def all_acknowledged(loads: list[WriteLoad], count: int) -> bool:
    return all(len(load.acknowledged) > count for load in loads)


def test_cpu_starved_node_serves_suspects_no_peer_and_converges(
    make_cluster: MakeCluster,
) -> None:
    """The starved node runs for 20 of every 200 ms."""
    cluster = make_cluster(3)
    first, second, starved = cluster.nodes
    starved.constants.update(DEFAULT_TIMERS)
    start_and_join(cluster)
    last_probe = probes_sent(first) + STARVED_PROBES

    def starve_once() -> bool:
        starved.process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(0.18)
            return probes_sent(first) >= last_probe and bool(load_b.acknowledged)
        finally:
            starved.process.send_signal(signal.SIGCONT)
            time.sleep(0.02)

    started_s, used_s = time.monotonic(), starved.cpu_seconds
    with WriteLoad(first, "first", 2, pause_s=0.01) as load_a, WriteLoad(starved, "starved", 2) as load_b:
        until(starve_once, "it has been probed, and takes writes", pause_s=0.0)
        cpu_share = (starved.cpu_seconds - used_s) / (time.monotonic() - started_s)
        wait_for_state("n2", "alive", seen_by=first)
    assert cpu_share < 0.25, f"it was not starved: it had {cpu_share:.0%} of a processor"
    assert not load_a.rejected + load_b.rejected
    assert not load_a.unanswered + load_b.unanswered
    states = {name: member["state"] for name, member in members(starved).items()}
    assert set(states.values()) == {"alive"}, f"it blames others: {states}"
    until(lambda: converged(cluster.nodes), "all agree")
    wait_for_state("n3", "alive", seen_by=second)
    for node in cluster.nodes:
        check_writes_survive(node, load_a.acknowledged | load_b.acknowledged)
