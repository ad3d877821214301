"""An application under load loses the node that it uses: no read fails, and no write whose outcome is known.

``python -m bench failover`` measures the pause.
"""

import signal
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from kvgossip import Client, TooFewReplicasError, Unavailable, UnreachableError
from tests.api.server import memory_node, serving
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

THREADS = 4


def kill_with_unreplicated_writes(node, others, kv):
    for other in others:
        other.process.send_signal(signal.SIGSTOP)
    try:
        with Client(node.url) as direct:
            for number in range(50):  # more than a node sends ahead without an acknowledgement
                direct.set(f"last/{number}", 1)
        kv.get("last/49")
        node.kill()
    finally:
        for other in others:
            other.process.send_signal(signal.SIGCONT)


def restart(node, others, kv):
    node.stop()
    node.start()


def freeze(node, others, kv):
    node.process.send_signal(signal.SIGSTOP)


@pytest.mark.parametrize("fault", [kill_with_unreplicated_writes, restart, freeze])
def test_the_application_survives_the_loss_of_its_node(make_cluster, fault):
    cluster = make_cluster(3)
    start_and_wait(cluster)
    kv = Client([node.url for node in cluster.nodes])
    until(lambda: _is_fully_replicated(kv), "all nodes have the value")
    stop, rounds, unknown = Event(), [0] * THREADS, []

    def work(thread):
        while not stop.is_set():
            assert kv.get("config") == "fixed"
            assert list(kv.list("conf")) == ["config"]
            kv.set(f"repeatable/{thread}", rounds[thread], retry=True)
            try:
                kv.counter("hits").add()
            except UnreachableError as error:
                unknown.append((thread, error.maybe_applied))
            rounds[thread] += 1

    def wait_for_progress():
        goal = [count + 20 for count in rounds]
        until(
            lambda: any(w.done() for w in working) or all(map(int.__ge__, rounds, goal, strict=False)),
            "all go on",
        )

    with kv.follow("flags/") as flags, ThreadPoolExecutor(THREADS) as pool:
        working = [pool.submit(work, thread) for thread in range(THREADS)]
        try:
            wait_for_progress()
            (node,) = [member for member in cluster.nodes if member.url == kv._pool.node_order.first.redacted]
            fault(node, [member for member in cluster.nodes if member is not node], kv)
            wait_for_progress()
        finally:
            stop.set()
        for worker in working:
            worker.result()
        kv.set("flags/a", True, retry=True)
        until(lambda: flags.get("a"), "the follower has moved to another node")
    node.kill()
    assert all(maybe_applied for _, maybe_applied in unknown)
    assert len(unknown) == len(set(unknown)), "only a write that was under way fails"


def _is_fully_replicated(kv):
    try:
        return kv.set("config", "fixed", replicas=3).replicas == 3
    except TooFewReplicasError, Unavailable:
        return False


def test_a_client_outlasts_the_restart_of_a_single_node_without_a_disk():
    with serving(memory_node()) as server:
        kv = Client(f"http://127.0.0.1:{server.port}")
        kv.set("a", 1)
    with serving(memory_node(), port=server.port):
        assert kv.get("a") is None
        kv.set("a", 2)
