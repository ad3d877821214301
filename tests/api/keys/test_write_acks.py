"""``copies`` and ``/v1/writes/``: who has a write; ``max-staleness``: how old the data of a node may be."""

import time

import pytest

from kvgossip.config import Tuning
from tests.api.server import memory_node, serving
from tests.faults.calls import until


@pytest.fixture(scope="module")
def trio():
    """Three nodes that know each other; the last one is of another zone."""
    with serving(memory_node("a")) as one:
        peer = one.node.replica.members(one.node.now())[0].member.peer
        with (
            serving(memory_node("b", seeds=(peer,))) as two,
            serving(memory_node("c", seeds=(peer,), zone="far")) as three,
        ):
            nodes = one, two, three
            until(lambda: all(knows_all(served) for served in nodes), "they know each other")
            yield nodes


def knows_all(served):
    return len([m for m in served.node.replica.members(served.node.now()) if m.state == "alive"]) == 3


@pytest.mark.sampled(5)
@pytest.mark.parametrize("path", ["/v1/kv/k", "/v1/mv/k"])
@pytest.mark.parametrize("copies", ["2", "3", "majority", "all", "zone:far", "zone:"])
def test_a_write_is_answered_when_enough_nodes_have_it(trio, path, copies):
    if copies == "zone:":
        refused = trio[0].put(f"{path}?copies={copies}", b"1")
        assert (refused.status, refused.problem) == (400, "bad-parameter")
        return
    written = trio[0].put(f"{path}?copies={copies}&max-wait=10", b"1")
    assert written.status in (201, 204)
    have, of = map(int, written.headers["kv-copies"].split("/"))
    assert of == 3
    assert have >= {"3": 3, "all": 3}.get(copies, 2)
    if copies in ("3", "all"):
        assert all(served.get(path).status == 200 for served in trio)


def test_a_delete_waits_too(trio):
    trio[0].put("/v1/kv/gone", b"1")
    deleted = trio[0].call("DELETE", "/v1/kv/gone?copies=all&max-wait=10")
    assert (deleted.status, deleted.headers["kv-copies"]) == (204, "3/3")
    assert [served.get("/v1/kv/gone").status for served in trio] == [404] * 3


def test_a_write_that_does_not_come_so_far_is_accepted_and_stored(served):
    began_s = time.monotonic()
    written = served.put("/v1/kv/lonely?copies=2&max-wait=30", b"1")
    assert (written.status, written.headers["kv-copies"], written.body) == (202, "1/1", b"")
    assert "kv-dot" in written.headers
    assert time.monotonic() - began_s < 10, "no wait can help a node that is alone"
    assert served.get("/v1/kv/lonely").body == b"1"


def test_a_refused_write_is_refused_as_without_copies(served):
    served.put("/v1/kv/there", b"1")
    refused = served.put("/v1/kv/there?copies=2", b"2", If_None_Match="*")
    assert (refused.status, refused.problem) == (412, "precondition-failed")


@pytest.mark.parametrize("copies", ["0", "-1", "two", "", "9999999", "2.5"])
def test_what_is_no_number_of_copies_is_refused_before_the_write(served, copies):
    refused = served.put(f"/v1/kv/never?copies={copies}", b"1")
    assert (refused.status, refused.problem) == (400, "bad-parameter")
    assert served.get("/v1/kv/never").status == 404


def test_a_write_is_traced_by_its_name(trio):
    written = trio[0].put("/v1/kv/traced?copies=all&max-wait=10", b"1")
    dot = written.headers["kv-dot"]
    found = trio[1].get(f"/v1/writes/{dot}").json()
    assert (found["dot"], found["copies"]) == (dot, 3)
    assert {member["name"]: member["has_it"] for member in found["members"]} == dict.fromkeys("abc", True)
    replica, counter = dot.split("-")
    later = trio[1].get(f"/v1/writes/{replica}-{int(counter) + 1000}").json()
    assert [member["has_it"] for member in later["members"]] == [False] * 3


@pytest.mark.parametrize(
    "name", ["x", "0123456789abcdef-0", "0123456789abcdef", "1-1", f"{'a' * 16}-{2**64}"]
)
def test_what_is_no_name_of_a_write_is_refused(served, name):
    refused = served.get(f"/v1/writes/{name}")
    assert (refused.status, refused.problem) == (400, "bad-dot")


def test_a_node_alone_is_never_stale(served):
    served.put("/v1/kv/a", b"1")
    assert served.get("/v1/kv/a?max-staleness=0").status == 200
    assert served.get("/v1/kv?max-staleness=5s").status == 200


@pytest.mark.long
def test_a_node_compares_its_data_before_it_shows_what_may_be_old(trio):
    trio[0].put("/v1/kv/fresh?copies=all&max-wait=10", b"1")
    for served in trio:
        for _ in range(3):
            assert served.get("/v1/kv/fresh?max-staleness=0.5&max-wait=10").body == b"1"
            assert served.get("/v1/kv/fresh?max-staleness=0&max-wait=10").body == b"1"


def test_a_node_that_is_cut_off_refuses_what_may_be_old():
    tuning = Tuning(exchange_interval_ms=200)
    with serving(memory_node("a", allow_faults=True, tuning=tuning)) as one:
        peer = one.node.replica.members(one.node.now())[0].member.peer
        with serving(memory_node("b", seeds=(peer,), tuning=tuning)) as other:
            until(lambda: other.node.has_joined and other.node.is_ready, "it has joined")
            for node in (one.node, other.node):
                until(lambda n=node: n.replica.staleness_ms(n.now()) is not None, "they have compared")
            one.put("/v1/kv/a", b"1")
            assert one.call("POST", "/v1/faults", b'{"drop_to": ["b"], "drop_from": ["b"]}').status == 200
            until(lambda: one.node.replica.staleness_ms(one.node.now()) > 200, "it has grown older")
            refused = one.get("/v1/kv/a?max-staleness=0.1&max-wait=0.3")
            assert (refused.status, refused.problem) == (503, "stale")
            assert "increase max-staleness" in str(refused.json()["detail"])
            assert one.get("/v1/kv/a?max-staleness=25h").status == 400
            assert one.get("/v1/kv/a?max-staleness=1h").body == b"1"
            one.call("POST", "/v1/faults", b'{"drop_to": [], "drop_from": []}')  # or b waits to hand over
