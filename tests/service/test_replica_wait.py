"""Reads and deletes with ``copies``, over HTTP."""

import json

import pytest

from kvgossip.replica.interface.status import ReadQuorumReport
from tests.node_fixtures import server_per_module, three_nodes_per_module
from tests.service.three_nodes import MAJORITY, lose_acknowledgments, three_nodes, with_query
from tests.suites import cases
from tests.waiting import until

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


@pytest.mark.slow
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
            assert "from a, b" in refused.json()["detail"]


@pytest.mark.parametrize(("copies", "detail"), [("2", "has only 1"), ("zone:far", "zone 'far'")])
def test_an_impossible_goal_is_explained(alone, copies, detail):
    refused = alone.get(f"/v1/kv/k?copies={copies}")
    assert (refused.status, refused.problem) == (503, "too-few-replicas")
    assert detail in refused.json()["detail"]


def test_a_node_that_stays_behind_refuses_reads_and_deletes(alone, monkeypatch):
    async def catch_up_with(goal, **options):
        return ReadQuorumReport(False, 3, 2, 2, 1, ("c",))

    monkeypatch.setattr(alone.node, "catch_up_with", catch_up_with)
    alone.put("/v1/kv/behind", b"1")
    refused = alone.get("/v1/kv/behind?copies=majority")
    assert (refused.status, refused.problem, refused.headers["retry-after"]) == (503, "behind-replicas", "1")
    deleted = alone.call("DELETE", "/v1/kv/behind?copies=majority")
    assert (deleted.status, deleted.problem) == (503, "behind-replicas")
    assert alone.get("/v1/kv/behind").status == 200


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


@cases("case", DELETES, quick=2)
def test_a_delete_removes_what_only_other_nodes_had(nodes, case):
    create, element, method, target, body = delete_case(case, "unseen")
    nodes.write_without_c(create)
    deleted = nodes.c.call(method, with_query(target, MAJORITY), body)
    assert deleted.status in (200, 204)
    assert deleted.headers["kv-copies"] in ("2/3", "3/3")
    assert nodes.a.get(with_query(element, MAJORITY)).status == 404


@cases("case", DELETES, quick=2)
def test_a_repeated_delete_waits_for_the_first(nodes, monkeypatch, case):
    """Catching up succeeds, so only the missing acknowledgments of the first delete can cause the error."""

    async def catch_up_with(goal, **options):
        return ReadQuorumReport(True, 3, 2, 2, 2, ())

    (create_method, create_target, _), element, method, target, body = delete_case(case, "again")
    assert nodes.c.call(create_method, with_query(create_target, "copies=all&max-wait=30")).status < 202
    with nodes.cutting_off_c():
        assert nodes.c.call(method, target, body).status in (200, 204)
        assert nodes.c.get(element).status == 404
        with monkeypatch.context() as patch:
            patch.setattr(nodes.c.node, "catch_up_with", catch_up_with)
            repeated = nodes.c.call(method, with_query(target, NO_WAIT), body)
        assert (repeated.problem, repeated.headers["kv-copies"]) == ("outcome-unknown", "1/3")
    assert nodes.c.call(method, with_query(target, "copies=all&max-wait=30"), body).status in (200, 204)
    assert [server.get(element).status for server in (nodes.a, nodes.b)] == [404, 404]


def test_a_delete_of_what_never_existed_depends_only_on_catching_up(nodes):
    assert nodes.c.call("DELETE", f"/v1/set/never?member=m&{MAJORITY}").status == 204
    with nodes.cutting_off_c():
        deleted = nodes.c.call("DELETE", f"/v1/set/never?member=m&{NO_WAIT}")
    assert (deleted.status, deleted.problem) == (503, "too-few-replicas")


@pytest.mark.parametrize("case", DELETES)
def test_a_delete_that_could_not_catch_up_deletes_nothing(nodes, case):
    (create_method, create_target, _), element, method, target, body = delete_case(case, "partly")
    with nodes.cutting_off_c():
        nodes.c.call(create_method, create_target)
        deleted = nodes.c.call(method, with_query(target, NO_WAIT), body)
    assert (deleted.status, deleted.problem) == (503, "too-few-replicas")
    assert "nothing was stored" in deleted.json()["detail"]
    assert nodes.c.get(element).status in (200, 204)


def test_a_delete_that_could_not_catch_up_does_not_report_a_failed_precondition(nodes):
    target, condition = "/v1/map/unknown?field=f", {"If-Match": "*"}
    assert nodes.c.call("DELETE", with_query(target, MAJORITY), headers=condition).status == 412
    with nodes.cutting_off_c():
        assert nodes.c.call("DELETE", with_query(target, NO_WAIT), headers=condition).status == 503


@pytest.mark.parametrize("copies", ["4", "zone:nowhere"])
@pytest.mark.parametrize(("method", "target"), [("PUT", "kv/no"), ("PUT", "mv/no"), ("POST", "kv/no?add=1")])
def test_a_write_with_an_impossible_goal_stores_nothing(nodes, copies, method, target):
    refused = nodes.a.call(method, with_query(f"/v1/{target}", f"copies={copies}"))
    assert (refused.status, refused.problem) == (503, "too-few-replicas")
    assert nodes.a.get(f"/v1/{target.partition('?')[0]}").status == 404


@pytest.mark.parametrize(
    ("method", "target", "body", "result"),
    [
        ("PUT", "/v1/kv/lone", b"1", None),
        ("PUT", "/v1/mv/lone", b"1", None),
        ("PUT", "/v1/set/lone?member=m", b"", None),
        ("POST", "/v1/set/lone", b'{"add": ["n"]}', {"added": 1, "removed": 0}),
    ],
)
def test_a_stored_write_that_lacks_its_copies_is_an_error_that_says_so(nodes, method, target, body, result):
    with nodes.cutting_off_c():
        failed = nodes.c.call(method, with_query(target, NO_WAIT), body, {"Kv-Session": "new"})
    assert (failed.status, failed.problem, failed.headers["kv-copies"]) == (503, "outcome-unknown", "1/3")
    assert (failed.json()["stored"], failed.json().get("result")) == (True, result)
    assert "kv-session" in failed.headers
    assert ("kv-dot" in failed.headers) == (not body.startswith(b"{"))
    assert "retry-after" not in failed.headers


def test_a_retried_increment_counts_once(nodes):
    target = "/v1/kv/retried?add=1"
    with nodes.cutting_off_c():
        assert nodes.c.call("PUT", f"/v1/kv/retried?{NO_WAIT}", b"0").problem == "outcome-unknown"
        for _ in range(3):
            refused = nodes.c.call("POST", f"{target}&{NO_WAIT}")
            assert (refused.status, refused.problem) == (503, "too-few-replicas")
            assert "nothing was stored" in refused.json()["detail"]
    assert nodes.c.call("POST", f"{target}&{MAJORITY}").body == b"1\n"


@pytest.mark.slow
def test_an_increment_stores_nothing_while_a_needed_disk_is_full():
    def is_known_to_be_full():
        members = nodes.a.in_loop(lambda: nodes.a.node.replica.members(nodes.a.node.now()))
        return not all(status.member.can_store for status in members)

    with three_nodes() as nodes:
        nodes.c.node.replica._components.store.full_reason = "no space left"
        until(is_known_to_be_full)
        for key, query in (("kv/n", "add=1"), ("kv/n", "add=1&ttl=1h"), ("map/m", "field=n&add=1")):
            target = f"/v1/{key}?{query}&copies=all&max-wait=0.1"
            until(lambda: "(c cannot)" in nodes.a.call("POST", target).json()["detail"])  # noqa: B023
        assert nodes.a.get("/v1/kv/n").status == nodes.a.get("/v1/map/m?field=n").status == 404
        assert nodes.a.call("POST", f"/v1/kv/n?add=1&{MAJORITY}").body == b"1\n"


def test_an_increment_whose_acknowledgments_are_lost_says_that_it_is_stored(alone, monkeypatch):
    lose_acknowledgments(alone, monkeypatch)
    failed = alone.call("POST", "/v1/kv/lone-count?add=5&copies=all")
    assert (failed.problem, failed.json()["stored"], failed.json()["result"]) == ("outcome-unknown", True, 5)


def test_an_increment_of_a_field_is_not_hidden_by_a_delete_that_its_node_had_missed(nodes):
    target = "/v1/map/dropped?field=n"
    for write in (f"{target}&add=5", "/v1/map/dropped?ttl=3600"):
        assert nodes.a.call("POST", f"{write}&copies=all&max-wait=30").status < 300
    nodes.write_without_c(("DELETE", "/v1/map/dropped", b""))
    assert nodes.c.call("POST", f"{target}&add=1&{MAJORITY}").body == b"1\n"


def test_removing_a_member_keeps_the_ttl_of_members_that_the_node_had_missed(nodes):
    assert nodes.a.call("PUT", "/v1/set/timed?member=a&copies=all&max-wait=30").status == 201
    nodes.write_without_c(("POST", "/v1/set/timed?ttl=3600", b""), ("PUT", "/v1/set/timed?member=b", b""))
    assert nodes.c.call("DELETE", f"/v1/set/timed?member=a&{MAJORITY}").status == 204
    assert "kv-expires" in nodes.c.get(f"/v1/set/timed?member=b&{MAJORITY}").headers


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


def test_a_line_that_lacks_its_copies_is_an_error_that_says_that_it_is_stored(nodes, monkeypatch):
    async def catch_up_with(goal, **options):
        return ReadQuorumReport(True, 3, 2, 2, 2, ())

    monkeypatch.setattr(nodes.c.node, "catch_up_with", catch_up_with)
    with nodes.cutting_off_c():
        (result,) = batch(nodes.c, NO_WAIT, {"op": "add", "key": "visits", "add": 1})
    assert (result["status"], result["copies"], result["number"]) == (503, "1/3", 1)
    assert (result["problem"]["type"], result["problem"]["stored"]) == ("/problems/outcome-unknown", True)
    assert "repeat" not in result["missing"]
