"""Retried updates count exactly once despite lost responses, partitions and crashes.

The manual says where a retry may go: an increment with an idempotency key to the same node, and an amount
stored in its own map field to any node. One test shows when a retry does count twice.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection, HTTPException
from operator import ge
from random import Random

import pytest

from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

CRASH_COUNT = 6
"""Each node is isolated twice and crashes twice."""
WRITES_BETWEEN_FAULTS = 20
RESPONSE_LOSS_RATE = 0.1
"""The fraction of requests whose response is discarded."""
Target = Callable[[int, int], str]


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run once only: these nodes are processes of their own."""


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, flags=("--allow-faults",)) as cluster:
        cluster.start()
        cluster.wait_ready()
        until(lambda: all(map(knows_all, cluster.nodes)), "all members know each other")
        yield cluster


def knows_all(node: NodeProcess) -> bool:
    return len(request(node, "GET", "/v1/cluster/members")[1]["members"]) == 3


def wait_for(cluster: LocalCluster, target: str, expected: object) -> None:
    """Wait until every node returns ``expected``."""
    until(
        lambda: [request(node, "GET", target)[1] for node in cluster.nodes] == [expected] * 3,
        f"{target}: {expected}",
    )


def request(node: NodeProcess, method: str, target: str, body: bytes | None = None, **headers: str):
    host, _, port = node.api.partition(":")
    connection = HTTPConnection(host, int(port), timeout=DEADLINE_S)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read() or b"0")
    finally:
        connection.close()


def send_until_done(nodes: list[NodeProcess], rng: Random, method: str, target: str, **headers: str) -> None:
    """Retry on a random one of ``nodes`` until a successful response arrives."""
    while True:
        host, _, port = rng.choice(nodes).api.partition(":")
        connection = HTTPConnection(host, int(port), timeout=DEADLINE_S)
        try:
            connection.request(method, target, b"1" if "field=" in target else None, headers)
            if rng.random() >= RESPONSE_LOSS_RATE and connection.getresponse().status in (200, 201, 204):
                return
        except OSError, HTTPException:
            time.sleep(0.02)  # the node is down or restarting
        finally:
            connection.close()


def inject_faults(cluster: LocalCluster, wait_for_writes: Callable[[], None]) -> None:
    """Repeatedly isolate one node and crash another, rotating through the cluster."""
    for round_number in range(CRASH_COUNT):
        isolated, killed = cluster.nodes[round_number % 3], cluster.nodes[(round_number + 1) % 3]
        isolate(cluster, isolated)
        wait_for_writes()
        killed.kill()
        killed.start()
        killed.wait_ready(DEADLINE_S)
        request(isolated, "POST", "/v1/faults", b"{}")
        wait_for_writes()


def write_under_faults(cluster: LocalCluster, write: Callable[[int, int, Random], None]) -> int:
    """Let three clients call ``write(client, number, rng)`` during the faults. Return the number of calls."""
    counts, finished = [0, 0, 0], threading.Event()

    def work(client: int) -> None:
        rng = Random(client)
        while not finished.is_set():
            write(client, counts[client], rng)
            counts[client] += 1

    def wait_for_writes() -> None:
        targets = [count + WRITES_BETWEEN_FAULTS for count in counts]
        until(lambda: all(map(ge, counts, targets, strict=False)), "every client makes progress")

    clients = [threading.Thread(target=work, args=(client,), daemon=True) for client in range(3)]
    for thread in clients:
        thread.start()
    try:
        inject_faults(cluster, wait_for_writes)
    finally:
        finished.set()
        for thread in clients:
            thread.join(DEADLINE_S)
    return sum(counts)


def test_idempotent_increments_count_exactly_once(cluster) -> None:
    def add(client: int, number: int, rng: Random) -> None:
        headers = {"Idempotency-Key": f"{client}-{number}"}
        send_until_done([cluster.nodes[client]], rng, "POST", "/v1/kv/visits?add=1", **headers)

    total = write_under_faults(cluster, add)
    wait_for(cluster, "/v1/kv/visits", total)


@pytest.mark.nightly
def test_amounts_in_map_fields_sum_exactly_with_retries_on_any_node(cluster) -> None:
    def pay(client: int, number: int, rng: Random) -> None:
        send_until_done(cluster.nodes, rng, "PUT", f"/v1/map/invoice?field={client}-{number}")

    total = write_under_faults(cluster, pay)
    wait_for(cluster, "/v1/map/invoice?sum", {"sum": total, "count": total})


def test_retry_on_partitioned_node_counts_twice(cluster) -> None:
    first, other, _ = cluster.nodes
    isolate(cluster, first)
    for node in (first, other):
        assert request(node, "POST", "/v1/kv/sold?add=1", **{"Idempotency-Key": "order-7"}) == (200, 1)
    request(first, "POST", "/v1/faults", b"{}")
    wait_for(cluster, "/v1/kv/sold", 2)


def isolate(cluster: LocalCluster, node: NodeProcess) -> None:
    others = [other.peer for other in cluster.nodes if other is not node]
    request(node, "POST", "/v1/faults", json.dumps({"drop_to": others, "drop_from": others}).encode())
