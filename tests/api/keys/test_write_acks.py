"""Write acknowledgments (``copies``, ``/v1/writes/``) and bounded staleness (``max-staleness``)."""

import pytest

from kvgossip.config import Tuning
from tests.api.server import serving_cluster
from tests.suites import cases
from tests.waiting import until


@pytest.fixture(scope="module")
def cluster():
    """A cluster of three nodes, the last of which is in another zone."""
    with serving_cluster("abc", zones={"c": "far"}) as nodes:
        yield nodes


@cases("path", ["/v1/kv/k", "/v1/mv/k"], quick=1)
@cases("copies", ["2", "3", "majority", "all", "zone:far", "zone:"], quick=3)
def test_write_waits_for_requested_acks(cluster, path, copies):
    if copies == "zone:":
        rejected = cluster[0].put(f"{path}?copies={copies}", b"1")
        assert (rejected.status, rejected.problem) == (400, "bad-parameter")
        return
    written = cluster[0].put(f"{path}?copies={copies}&max-wait=60", b"1")
    assert written.status in (201, 204)
    ack_count, member_count = map(int, written.headers["kv-copies"].split("/"))
    assert member_count == 3
    assert ack_count >= {"3": 3, "all": 3}.get(copies, 2)
    if copies in ("3", "all"):
        assert all(server.get(path).status == 200 for server in cluster)


def test_write_for_more_copies_than_members_stores_nothing(server, monkeypatch):
    """No wait can help a node that is alone, so it responds without waiting."""
    monkeypatch.setattr("kvgossip.api.http.query.MAX_WAIT_S_MAX", 3_600.0)
    written = server.put("/v1/kv/lonely?copies=2&max-wait=3600", b"1")
    assert (written.status, written.problem) == (503, "too-few-replicas")
    assert server.get("/v1/kv/lonely").status == 404


def test_copies_does_not_affect_rejected_write(server):
    server.put("/v1/kv/there", b"1")
    rejected = server.put("/v1/kv/there?copies=1", b"2", If_None_Match="*")
    assert (rejected.status, rejected.problem) == (412, "precondition-failed")


@pytest.mark.parametrize("copies", ["0", "-1", "two", "", "9999999", "2.5"])
def test_invalid_copies_is_rejected_before_write(server, copies):
    rejected = server.put(f"/v1/kv/never?copies={copies}", b"1")
    assert (rejected.status, rejected.problem) == (400, "bad-parameter")
    assert server.get("/v1/kv/never").status == 404


def test_write_is_traced_by_dot(cluster):
    written = cluster[0].put("/v1/kv/traced?copies=all&max-wait=60", b"1")
    dot = written.headers["kv-dot"]
    result = cluster[1].get(f"/v1/writes/{dot}").json()
    assert (result["dot"], result["copies"]) == (dot, 3)
    assert {member["name"]: member["has_it"] for member in result["members"]} == dict.fromkeys("abc", True)
    replica, counter = dot.split("-")
    later = cluster[1].get(f"/v1/writes/{replica}-{int(counter) + 1000}").json()
    assert [member["has_it"] for member in later["members"]] == [False] * 3


@pytest.mark.parametrize(
    "name", ["x", "0123456789abcdef-0", "0123456789abcdef", "1-1", f"{'a' * 16}-{2**64}"]
)
def test_malformed_dot_is_rejected(server, name):
    rejected = server.get(f"/v1/writes/{name}")
    assert (rejected.status, rejected.problem) == (400, "bad-dot")


def test_a_node_alone_is_never_stale(server):
    server.put("/v1/kv/a", b"1")
    assert server.get("/v1/kv/a?max-staleness=0").status == 200
    assert server.get("/v1/kv?max-staleness=5s").status == 200


@pytest.mark.slow
def test_max_staleness_triggers_anti_entropy(cluster):
    cluster[0].put("/v1/kv/fresh?copies=all&max-wait=60", b"1")
    for server in cluster:
        for _ in range(3):
            assert server.get("/v1/kv/fresh?max-staleness=0.5&max-wait=60").body == b"1"
            assert server.get("/v1/kv/fresh?max-staleness=0&max-wait=60").body == b"1"


@pytest.mark.slow
def test_partitioned_node_rejects_stale_reads():
    with serving_cluster("ab", tuning=Tuning(exchange_interval_ms=200)) as (node_a, node_b):
        for node in (node_a.node, node_b.node):
            until(lambda n=node: n.replica.staleness_ms(n.now()) is not None, "they have compared")
        node_a.put("/v1/kv/a", b"1")
        node_a.block("b")
        until(lambda: node_a.node.replica.staleness_ms(node_a.node.now()) > 200, "it has grown older")
        rejected = node_a.get("/v1/kv/a?max-staleness=0.1&max-wait=0.3")
        assert (rejected.status, rejected.problem) == (503, "stale")
        assert "increase max-staleness" in str(rejected.json()["detail"])
        assert node_a.get("/v1/kv/a?max-staleness=25h").status == 400
        assert node_a.get("/v1/kv/a?max-staleness=1h").body == b"1"
        node_a.heal()  # or b delays its shutdown


def test_siblings_from_several_nodes_are_oldest_first_everywhere(cluster):
    node_a, node_b, _ = cluster
    for server, body in ((node_a, b"1"), (node_b, b"2"), (node_a, b"3")):
        assert server.put("/v1/mv/order?copies=all&max-wait=60", body).status in (201, 204)
    siblings = node_b.get("/v1/mv/order").json()
    (item,) = node_b.get("/v1/mv?prefix=order&values").json()["items"]
    assert [each["text"] for each in siblings] == ["1", "2", "3"]
    assert [each["value"] for each in item["values"]] == ["1", "2", "3"]
    assert [each["node"] for each in node_b.get("/v1/mv/order?clock").json()["clock"]] == ["a", "b"]
