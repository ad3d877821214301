"""Tests the Maelstrom adapter as real processes, including partitions."""

import json
import subprocess
import sys

import pytest

from tests.maelstrom.router import Router
from tests.suites import long

FAST = (
    "probe_interval_ms=200",
    "probe_timeout_ms=100",
    "exchange_interval_ms=1000",
    "exchange_timeout_ms=300",
)
INIT = '{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}\n'


def read(router: Router, node_id: str, field: str) -> object:
    return router.request(node_id, {"type": "read"})[field]


def has_messages(router: Router, node_id: str, expected: set[int]) -> bool:
    found = read(router, node_id, "messages")
    assert isinstance(found, list)
    return set(found) == expected and len(found) == len(expected)


@pytest.mark.long
@pytest.mark.parametrize("targets", ["informed", long("mail")])
def test_broadcasts_on_both_sides_of_a_partition_are_on_every_node_after_the_heal(targets: str) -> None:
    with Router(5, "broadcast", (*FAST, f"rumor_targets={targets}")) as router:
        nodes = router.node_ids
        topology = dict.fromkeys(nodes, nodes)
        assert router.request("n1", {"type": "topology", "topology": topology})["type"] == "topology_ok"
        response = router.request("n1", {"type": "broadcast", "message": 0})
        assert response.keys() == {"type", "msg_id", "in_reply_to"}, "Maelstrom refuses any field more"
        assert response["type"] == "broadcast_ok"
        for node_id in nodes:
            router.route_until(lambda node_id=node_id: has_messages(router, node_id, {0}), "the broadcast")  # type: ignore[misc]
        router.partition(nodes[:2], nodes[2:])
        for number in range(1, 41):
            router.request(nodes[number % 5], {"type": "broadcast", "message": number})
        left, right = ({n for n in range(1, 41) if (n % 5 < 2) is is_left} for is_left in (True, False))
        router.route_until(lambda: has_messages(router, "n1", {0} | left), "the left side")
        router.route_until(lambda: has_messages(router, "n5", {0} | right), "the right side")
        assert router.dropped_count > 0
        router.heal()
        for node_id in nodes:
            router.route_until(
                lambda node_id=node_id: has_messages(router, node_id, set(range(41))), "all messages"
            )  # type: ignore[misc]


@pytest.mark.long
def test_a_set_is_the_union_of_what_was_added() -> None:
    with Router(3, "g-set", FAST) as router:
        elements: list[object] = [1, "two", [3], {"four": 4}]
        for number, element in enumerate(elements):
            assert (
                router.request(f"n{number % 3 + 1}", {"type": "add", "element": element})["type"] == "add_ok"
            )

        def has_union() -> bool:
            found = read(router, "n2", "value")
            assert isinstance(found, list)
            return sorted(map(json.dumps, found)) == sorted(map(json.dumps, elements))

        router.route_until(has_union, "the union")


@pytest.mark.long
def test_a_counter_is_the_sum_of_what_was_added_at_any_node() -> None:
    with Router(3, "pn-counter", FAST) as router:
        router.partition(["n1"], ["n2", "n3"])
        for number in range(30):
            router.request(f"n{number % 3 + 1}", {"type": "add", "delta": number - 10})
        assert read(router, "n1", "value") == sum(range(-10, 20, 3)), "its own alone"
        router.heal()
        for node_id in router.node_ids:
            router.route_until(lambda node_id=node_id: read(router, node_id, "value") == 135, "the sum")  # type: ignore[misc]


@pytest.mark.long
def test_ids_are_unique() -> None:
    with Router(3, "unique-ids") as router:
        router.partition(["n1"], ["n2", "n3"])
        responses = [router.request(f"n{number % 3 + 1}", {"type": "generate"}) for number in range(60)]
        assert {response["type"] for response in responses} == {"generate_ok"}
        assert len({response["id"] for response in responses}) == 60


def test_unsupported_request_is_rejected() -> None:
    with Router(1, "echo") as router:
        assert router.request("n1", {"type": "echo", "echo": [1]})["echo"] == [1]
        rejected = router.request("n1", {"type": "cas", "key": 1, "from": 1, "to": 2})
        assert (rejected["type"], rejected["code"]) == ("error", 10)


@pytest.mark.long
def test_a_node_that_is_started_imports_neither_asyncio_nor_aiohttp() -> None:
    seen = "import sys; print(sorted({'asyncio', 'aiohttp', 'uvloop', 'sqlite3'} & sys.modules.keys()))"
    code = f"from tests.simulation.maelstrom.__main__ import main; main([]); {seen}"
    out = subprocess.run([sys.executable, "-c", code], input=INIT, capture_output=True, text=True, check=True)
    response, modules = out.stdout.splitlines()
    assert json.loads(response)["body"]["type"] == "init_ok"
    assert modules == "[]"
