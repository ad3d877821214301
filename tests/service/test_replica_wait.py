"""Reads and deletes with ``copies``, over HTTP."""

import json

import pytest

from kvgossip.node.interface.status import ReadQuorumReport
from tests.node_fixtures import server_per_module, three_nodes_per_module
from tests.service.three_nodes import MAJORITY, with_query

NO_WAIT = "copies=majority&max-wait=0.05"
JSON_LINES = {"Accept": "application/x-ndjson"}
READS = [
    *("/v1/kv/r", "/v1/mv/r", "/v1/kv/r-count", "/v1/set/r", "/v1/set/r?count", "/v1/map/r?field=f"),
    *("/v1/map/r", "/v1/kv?prefix=r&values", "/v1/mv?prefix=r&keys", "/v1/set?prefix=r", "/v1/keys?prefix=r"),
]


nodes = three_nodes_per_module


alone = server_per_module


def batch(server, query, *operations):
    response = server.call("POST", f"/v1/batch?{query}", "\n".join(map(json.dumps, operations)).encode())
    assert response.status == 200
    assert "kv-copies" in response.headers
    return [json.loads(line) for line in response.body.splitlines()]


def test_a_majority_read_sees_majority_writes_that_the_node_has_missed(nodes):
    nodes.write_without_c(
        ("PUT", "/v1/kv/r", b"1"),
        ("PUT", "/v1/mv/r", b"2"),
        ("POST", "/v1/kv/r-count?add=3", b""),
        ("POST", "/v1/set/r", b'{"add": ["m"]}'),
        ("PATCH", "/v1/map/r", b'{"f": 4}'),
    )
    for target in READS:
        read = nodes.c.get(with_query(target, MAJORITY))
        assert (read.status, read.body) == (200, nodes.a.get(target).body), target
        assert read.headers["kv-copies"] in ("2/3", "3/3")


def test_every_result_of_a_read_has_the_replica_count(alone):
    etag = alone.put("/v1/kv/k", b"1").headers["etag"]
    for method, target, headers, status in [
        ("HEAD", "/v1/kv/k", {}, 200),
        ("GET", "/v1/kv/k", {"If-None-Match": etag}, 304),
        ("GET", "/v1/kv/k", {"If-Match": '"other"'}, 412),
        ("GET", "/v1/kv/missing", {}, 404),
        ("GET", "/v1/mv/missing", {}, 404),
        ("GET", "/v1/set/s?member=missing", {}, 404),
        ("GET", "/v1/kv", JSON_LINES, 200),
        ("GET", "/v1/kv/k?watch&wait=0", {}, 200),
        ("HEAD", "/v1/kv?watch", {}, 200),
        ("GET", "/v1/history", {}, 200),
        ("GET", "/v1/history/kv/k", {}, 200),
    ]:
        read = alone.call(method, with_query(target, "replicas=all"), headers=headers)
        assert (read.status, read.headers["kv-copies"]) == (status, "1/1"), target


def test_a_node_that_is_cut_off_refuses_even_reads_that_it_has_cached(nodes):
    nodes.c.put("/v1/kv/r", b"1")
    with nodes.cutting_off_c():
        for target in (*READS, "/v1/history/kv/r", "/v1/kv/r?watch&wait=0"):
            for _ in range(4):
                assert "kv-copies" not in nodes.c.get(target).headers
                assert nodes.c.get(with_query(target, "copies=1")).status in (200, 404)
            refused = nodes.c.get(with_query(target, NO_WAIT))
            assert (refused.status, refused.problem) == (503, "too-few-replicas"), target
            assert refused.headers["retry-after"] == "1"
            assert "kv-copies" not in refused.headers
            assert "no response from a, b" in refused.json()["detail"]


@pytest.mark.parametrize(("copies", "detail"), [("2", "has only 1"), ("zone:far", "zone 'far'")])
def test_an_impossible_goal_is_explained(alone, copies, detail):
    refused = alone.get(f"/v1/kv/k?copies={copies}")
    assert (refused.status, refused.problem) == (503, "too-few-replicas")
    assert detail in refused.json()["detail"]


def test_a_node_that_stays_behind_refuses_reads_and_accepts_deletes(alone, monkeypatch):
    async def catch_up_with(goal, **options):
        return ReadQuorumReport(False, 3, 2, 2, 1, ("c",))

    monkeypatch.setattr(alone.node, "catch_up_with", catch_up_with)
    alone.put("/v1/kv/behind", b"1")
    refused = alone.get("/v1/kv/behind?copies=majority")
    assert (refused.status, refused.problem, refused.headers["retry-after"]) == (503, "behind-replicas", "1")
    deleted = alone.call("DELETE", "/v1/kv/behind?copies=majority")
    assert deleted.status == 202
    assert "may have missed writes" in deleted.headers["kv-missing"]
    assert alone.get("/v1/kv/behind").status == 404


DELETES = {
    "member": ("PUT", "/v1/set/N?member=m", "DELETE", "/v1/set/N?member=m", b""),
    "members": ("PUT", "/v1/set/N?member=m", "POST", "/v1/set/N", b'{"remove": ["m"]}'),
    "set": ("PUT", "/v1/set/N?member=m", "DELETE", "/v1/set/N", b""),
    "field": ("PUT", "/v1/map/N?field=f", "DELETE", "/v1/map/N?field=f", b""),
    "fields": ("PUT", "/v1/map/N?field=f", "PATCH", "/v1/map/N", b'{"f": null}'),
    "map": ("PUT", "/v1/map/N?field=f", "DELETE", "/v1/map/N", b""),
    "counter": ("POST", "/v1/kv/N?add=1", "DELETE", "/v1/kv/N", b""),
    "mv": ("PUT", "/v1/mv/N", "DELETE", "/v1/mv/N", b""),
    "prefix": ("PUT", "/v1/kv/N", "DELETE", "/v1/kv?prefix=N", b""),
}


def delete_case(case, name):
    create_method, element, method, target, body = DELETES[case]
    element, target = (text.replace("N", f"{name}-{case}.") for text in (element, target))
    return (create_method, element, b""), element.removesuffix("?add=1"), method, target, body


@pytest.mark.parametrize("case", DELETES)
def test_a_delete_removes_what_only_other_nodes_had(nodes, case):
    create, element, method, target, body = delete_case(case, "unseen")
    nodes.write_without_c(create)
    deleted = nodes.c.call(method, with_query(target, MAJORITY), body)
    assert deleted.status in (200, 204)
    assert deleted.headers["kv-copies"] in ("2/3", "3/3")
    assert nodes.a.get(with_query(element, MAJORITY)).status == 404


@pytest.mark.parametrize("case", DELETES)
def test_a_repeated_delete_waits_for_the_first(nodes, monkeypatch, case):
    """Catching up succeeds, so only the missing acknowledgments of the first delete can cause the 202."""

    async def catch_up_with(goal, **options):
        return ReadQuorumReport(True, 3, 2, 2, 2, ())

    (create_method, create_target, _), element, method, target, body = delete_case(case, "again")
    assert nodes.c.call(create_method, with_query(create_target, "copies=all&max-wait=30")).status < 202
    with nodes.cutting_off_c():
        assert nodes.c.call(method, with_query(target, NO_WAIT), body).status == 202
        assert nodes.c.get(element).status == 404
        with monkeypatch.context() as patch:
            patch.setattr(nodes.c.node, "catch_up_with", catch_up_with)
            repeated = nodes.c.call(method, with_query(target, NO_WAIT), body)
        assert (repeated.status, repeated.headers["kv-copies"]) == (202, "1/3")
    assert nodes.c.call(method, with_query(target, "copies=all&max-wait=30"), body).status in (200, 204)
    assert [server.get(element).status for server in (nodes.a, nodes.b)] == [404, 404]


def test_a_delete_of_what_never_existed_depends_only_on_catching_up(nodes):
    assert nodes.c.call("DELETE", f"/v1/set/never?member=m&{MAJORITY}").status == 204
    with nodes.cutting_off_c():
        deleted = nodes.c.call("DELETE", f"/v1/set/never?member=m&{NO_WAIT}")
    assert (deleted.status, deleted.headers["kv-copies"]) == (202, "1/3")


@pytest.mark.parametrize("case", DELETES)
def test_a_delete_that_could_not_catch_up_says_that_it_must_be_repeated(nodes, case):
    (create_method, create_target, _), _, method, target, body = delete_case(case, "partly")
    with nodes.cutting_off_c():
        nodes.c.call(create_method, create_target)
        deleted = nodes.c.call(method, with_query(target, NO_WAIT), body)
    assert deleted.status == 202
    assert "so repeat it" in deleted.headers["kv-missing"]


def test_a_delete_that_could_not_catch_up_does_not_report_a_failed_precondition(nodes):
    target, condition = "/v1/map/unknown?field=f", {"If-Match": "*"}
    assert nodes.c.call("DELETE", with_query(target, MAJORITY), headers=condition).status == 412
    with nodes.cutting_off_c():
        assert nodes.c.call("DELETE", with_query(target, NO_WAIT), headers=condition).status == 503


@pytest.mark.parametrize("copies", ["4", "zone:nowhere"])
def test_a_write_with_an_impossible_goal_says_so(nodes, copies):
    written = nodes.a.call("PUT", f"/v1/kv/impossible?copies={copies}", b"1")
    assert (written.status, "too few members" in written.headers["kv-missing"]) == (202, True)


def test_each_line_of_a_batch_has_the_status_of_a_single_request(nodes):
    nodes.write_without_c(("PUT", "/v1/kv/line", b"1"), ("PUT", "/v1/set/line?member=m", b""))
    lines = (
        {"op": "get", "key": "line"},
        {"op": "delete", "kind": "set", "key": "line", "member": "m"},
        {"op": "put", "key": "line", "value": "2"},
        {"op": "get", "key": "line"},
    )
    assert [result["status"] for result in batch(nodes.c, MAJORITY, *lines)] == [200, 204, 204, 200]
    assert nodes.a.get(f"/v1/set/line?member=m&{MAJORITY}").status == 404
    with nodes.cutting_off_c():
        results = batch(nodes.c, NO_WAIT, *lines)
    assert [result["status"] for result in results] == [503, 202, 202, 503]
    assert results[0]["problem"]["type"] == "/problems/too-few-replicas"
    assert results[2]["copies"] == "1/3"
    assert "so repeat it" in results[1]["missing"]
    assert results[2]["missing"].startswith("missing on ")


def test_a_batch_does_not_advise_repeating_an_increment(nodes):
    with nodes.cutting_off_c():
        (result,) = batch(nodes.c, NO_WAIT, {"op": "add", "key": "visits", "add": 1})
    assert (result["status"], result["copies"]) == (202, "1/3")
    assert "repeat" not in result["missing"]
