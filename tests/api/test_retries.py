"""Nothing is counted twice or lost, although answers are lost, links are cut and nodes are killed.

docs/TYPES.md says where a repeat may go: a named ``add`` to the node that was asked first, and a named amount
anywhere. One test shows the case in which a repeat counts again. The last one has a judge who knows which
adds of a set each remove had seen.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection, HTTPException
from itertools import count
from random import Random

import pytest

from kvgossip.cli.local_cluster import LocalCluster, NodeProcess
from tests.faults.calls import until

pytestmark = pytest.mark.long

EACH = 1_000
LOST_SHARE = 0.1
"""Requests whose answer is not waited for."""
Target = Callable[[int, int], str]


@pytest.fixture(scope="module", autouse=True)
def short_or_long() -> None:
    """Run once only: these nodes are processes of their own."""


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, flags=("--allow-faults",)) as cluster:
        cluster.start()
        cluster.wait_ready()
        until(lambda: all(map(knows_all, cluster.nodes)), "all members know each other")
        yield cluster


def knows_all(node: NodeProcess) -> bool:
    return len(ask(node, "GET", "/v1/cluster/members")[1]["members"]) == 3


def wait_for(cluster: LocalCluster, target: str, expected: object) -> None:
    """Until every node answers the same."""
    until(
        lambda: [ask(node, "GET", target)[1] for node in cluster.nodes] == [expected] * 3,
        f"{target}: {expected}",
    )


def ask(node: NodeProcess, method: str, target: str, body: bytes | None = None, **headers: str):
    host, _, port = node.api.partition(":")
    connection = HTTPConnection(host, int(port), timeout=5)
    try:
        connection.request(method, target, body, headers)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read() or b"0")
    finally:
        connection.close()


def send_until_done(nodes: list[NodeProcess], rng: Random, method: str, target: str, **headers: str) -> None:
    """Ask a random one of ``nodes`` until an answer comes. Some answers are lost, and so are some nodes."""
    while True:
        host, _, port = rng.choice(nodes).api.partition(":")
        connection = HTTPConnection(host, int(port), timeout=5)
        try:
            connection.request(method, target, b"1" if "field=" in target else None, headers)
            if rng.random() >= LOST_SHARE and connection.getresponse().status in (200, 201, 204):
                return
        except (OSError, HTTPException):
            time.sleep(0.02)  # the node is dead or starts
        finally:
            connection.close()


def trouble(cluster: LocalCluster, is_over: threading.Event) -> None:
    """Cut one node off, kill another one, and begin again with the next."""
    for turn in count():
        alone, killed = cluster.nodes[turn % 3], cluster.nodes[(turn + 1) % 3]
        others = [node.peer for node in cluster.nodes if node is not alone]
        cut = json.dumps({"drop_to": others, "drop_from": others}).encode()
        ask(alone, "POST", "/v1/faults", cut)
        is_over.wait(0.5)
        killed.kill()
        killed.start()
        killed.wait_ready()
        ask(alone, "POST", "/v1/faults", b"{}")
        if is_over.wait(0.5):
            return


def write_in_trouble(cluster: LocalCluster, write: Callable[[int, int, Random], None]) -> None:
    """``EACH`` writes of three clients, each with its number and that of the client."""

    def work(client: int) -> None:
        rng = Random(client)
        for number in range(EACH):
            write(client, number, rng)

    is_over = threading.Event()
    clients = [threading.Thread(target=work, args=(client,)) for client in range(3)]
    troublemaker = threading.Thread(target=trouble, args=(cluster, is_over))
    for thread in (*clients, troublemaker):
        thread.start()
    for thread in clients:
        thread.join()
    is_over.set()
    troublemaker.join()


def test_three_thousand_named_adds_are_three_thousand(cluster) -> None:
    def add(client: int, number: int, rng: Random) -> None:
        named = {"Idempotency-Key": f"{client}-{number}"}
        send_until_done([cluster.nodes[client]], rng, "POST", "/v1/kv/visits?add=1", **named)

    write_in_trouble(cluster, add)
    wait_for(cluster, "/v1/kv/visits", 3 * EACH)


def test_three_thousand_named_amounts_are_exact_wherever_the_repeats_go(cluster) -> None:
    def pay(client: int, number: int, rng: Random) -> None:
        send_until_done(cluster.nodes, rng, "PUT", f"/v1/map/invoice?field={client}-{number}")

    write_in_trouble(cluster, pay)
    expected = {"sum": 3 * EACH, "count": 3 * EACH}
    wait_for(cluster, "/v1/map/invoice?sum", expected)


def test_a_repeat_at_a_node_that_has_not_heard_of_the_first_try_counts_again(cluster) -> None:
    first, other, _ = cluster.nodes
    others = [node.peer for node in cluster.nodes if node is not first]
    ask(first, "POST", "/v1/faults", json.dumps({"drop_to": others, "drop_from": others}).encode())
    for node in (first, other):
        assert ask(node, "POST", "/v1/kv/sold?add=1", **{"Idempotency-Key": "order-7"}) == (200, 1)
    ask(first, "POST", "/v1/faults", b"{}")
    wait_for(cluster, "/v1/kv/sold", 2)


ROUNDS = 10
PEOPLE = 12
Adds = dict[str, set[tuple[int, int, int]]]
"""The adds of each member that no remove had seen, by round, client and number."""


def cut_off(cluster: LocalCluster, node: NodeProcess) -> None:
    others = [other.peer for other in cluster.nodes if other is not node]
    ask(node, "POST", "/v1/faults", json.dumps({"drop_to": others, "drop_from": others}).encode())


def change_alone(cluster: LocalCluster, client: int, turn: int, seen: Adds, removed: Adds) -> None:
    """Add and remove members at a node that hears of nobody, as random as can be. It is killed once."""
    node, rng = cluster.nodes[client], Random(f"{client} {turn}")
    for number in range(EACH // ROUNDS):
        if number == 50 and client == turn % 3:
            node.kill()
            node.start()
            node.wait_ready()
            cut_off(cluster, node)  # the others have not heard it meanwhile
        member = f"p{rng.randrange(PEOPLE)}"
        is_add = rng.random() < 0.5
        send_until_done([node], rng, "PUT" if is_add else "DELETE", f"/v1/set/people?member={member}")
        if is_add:
            seen.setdefault(member, set()).add((turn, client, number))
        else:
            removed.setdefault(member, set()).update(seen.pop(member, ()))


def test_a_set_has_the_members_of_which_no_remove_had_seen_an_add(cluster) -> None:
    adds: Adds = {}
    for turn in range(ROUNDS):
        for node in cluster.nodes:
            cut_off(cluster, node)
        seen: list[Adds] = [{member: set(those) for member, those in adds.items()} for _ in range(3)]
        removed: list[Adds] = [{}, {}, {}]
        clients = [
            threading.Thread(target=change_alone, args=(cluster, client, turn, seen[client], removed[client]))
            for client in range(3)
        ]
        for thread in clients:
            thread.start()
        for thread in clients:
            thread.join()
        for node in cluster.nodes:
            ask(node, "POST", "/v1/faults", b"{}")
        members = {member for own in seen for member in own}
        every = {member: set().union(*(own.get(member, ()) for own in seen)) for member in members}
        gone = {member: set().union(*(own.get(member, ()) for own in removed)) for member in members}
        adds = {member: every[member] - gone[member] for member in members if every[member] - gone[member]}
        wait_for(cluster, "/v1/set/people", {"members": sorted(adds), "cursor": None})
