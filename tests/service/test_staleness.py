"""``max-staleness`` fails in a group that is cut off, and holds in a cluster whose links are sparse."""

import json
from contextlib import ExitStack

import pytest

from tests.api.server import memory_node, serving
from tests.service.three_nodes import peer_address
from tests.waiting import until

READ = "/v1/kv/flag?max-staleness=0&max-wait="


@pytest.fixture
def nodes():
    with ExitStack() as stack:
        servers = {"a": stack.enter_context(serving(memory_node("a", allow_faults=True)))}
        for name in "bcde":
            node = memory_node(name, seeds=(peer_address(servers["a"]),), allow_faults=True)
            servers[name] = stack.enter_context(serving(node))
        for server in servers.values():
            until(lambda: server.get("/v1/kv?copies=all").headers.get("kv-copies") == "5/5", "all know all")  # noqa: B023
        assert servers["a"].put("/v1/kv/flag?copies=all&max-wait=30", b"on").status == 201
        yield servers


def block(server, names):
    assert server.call("POST", "/v1/faults", json.dumps({"block": list(names)}).encode()).status < 300


def test_two_nodes_that_are_cut_off_together_do_not_vouch_for_each_other(nodes):
    for name in "de":
        block(nodes[name], "abc")
    assert nodes["a"].put("/v1/kv/flag?copies=majority&max-wait=30", b"off").status == 204

    def is_refused_despite_its_partner():
        read = nodes["d"].get(f"{READ}0.5")
        assert read.problem == "stale"
        return "majority" in read.json()["detail"]

    until(is_refused_despite_its_partner, "the node has synchronized with its partner")
    until(lambda: nodes["b"].get(f"{READ}1").body == b"off", "the larger side serves the read")
    for name in "de":
        nodes[name].call("DELETE", "/v1/faults")
    assert until(lambda: (read := nodes["d"].get(f"{READ}1")).status == 200 and read.body) == b"off"


@pytest.mark.slow
def test_a_node_that_reaches_only_a_hub_serves_the_read(nodes):
    block(nodes["e"], "bcd")
    until(lambda: nodes["e"].get(f"{READ}1").body == b"on", "its probes have passed through the hub")
