"""``max-staleness`` fails in a group that is cut off, and holds in a cluster whose links are sparse."""

import pytest

from tests.api.server import serving_cluster
from tests.waiting import until

READ = "/v1/kv/flag?max-staleness=0&max-wait="


@pytest.fixture
def nodes():
    with serving_cluster("abcde") as started:
        servers = dict(zip("abcde", started, strict=True))
        assert servers["a"].put("/v1/kv/flag?copies=all&max-wait=30", b"on").status == 201
        yield servers


def test_two_nodes_that_are_cut_off_together_do_not_vouch_for_each_other(nodes):
    for name in "de":
        nodes[name].block(*"abc")
    assert nodes["a"].put("/v1/kv/flag?copies=majority&max-wait=30", b"off").status == 204

    def is_refused_despite_its_partner():
        read = nodes["d"].get(f"{READ}0.5")
        assert read.problem == "stale"
        return "majority" in read.json()["detail"]

    until(is_refused_despite_its_partner, "the node has synchronized with its partner")
    until(lambda: nodes["b"].get(f"{READ}1").body == b"off", "the larger side serves the read")
    for name in "de":
        nodes[name].heal()
    assert until(lambda: (read := nodes["d"].get(f"{READ}1")).status == 200 and read.body) == b"off"


@pytest.mark.slow
def test_a_node_that_reaches_only_a_hub_serves_the_read(nodes):
    nodes["e"].block(*"bcd")
    until(lambda: nodes["e"].get(f"{READ}1").body == b"on", "its probes have passed through the hub")
