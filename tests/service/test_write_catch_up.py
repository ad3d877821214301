"""What a request with ``copies`` asks of its node, and what it makes of the reports."""

import json
from types import SimpleNamespace

import pytest

from kvgossip.replica.interface.status import ReadQuorumReport
from kvgossip.service import replica_wait
from tests.node_fixtures import server_per_module

CAUGHT_UP = ReadQuorumReport(True, 3, 2, 2, 2)
FAILED = ReadQuorumReport(False, 3, 2, 1, 1, ("b", "c"))
BEHIND = ReadQuorumReport(False, 3, 2, 3, 1)
IF_ABSENT, IF_PRESENT, IDEMPOTENT = {"If-None-Match": "*"}, {"If-Match": "*"}, {"Idempotency-Key": "once"}


server = server_per_module


@pytest.fixture
def spy(server, monkeypatch):
    """Records the node's waits. Catching up returns ``report``, and uses all of its time on a fake clock."""
    spy = SimpleNamespace(report=CAUGHT_UP, row_counts=[], waits_ms=[], dot_counts=[], now_s=0.0)
    find_copies = server.node.begin_find_copies

    async def catch_up_with(goal, *, wait_ms, keys=()):
        spy.row_counts.append(len(keys))
        spy.waits_ms.append(wait_ms)
        spy.now_s += wait_ms / 1_000
        return spy.report

    def begin_find_copies(dot, goal, wait_ms, reply):
        spy.waits_ms.append(wait_ms)
        spy.dot_counts.append(dot.counter - (goal.first_counter or dot.counter) + 1)
        find_copies(dot, goal, wait_ms, reply)

    monkeypatch.setattr(server.node, "catch_up_with", catch_up_with)
    monkeypatch.setattr(server.node, "begin_find_copies", begin_find_copies)
    monkeypatch.setattr(replica_wait, "monotonic", lambda: spy.now_s)
    return spy


@pytest.mark.parametrize(
    ("method", "target", "headers", "row_counts"),
    [
        ("GET", "kv/k?copies=all", {}, [1]),
        ("HEAD", "mv/k?copies=1", {}, [1]),
        ("DELETE", "kv/k?copies=1", {}, [1]),
        ("PUT", "kv/k?copies=majority", IF_ABSENT, [1]),
        ("PUT", "mv/k?copies=all", IF_PRESENT, [1]),
        ("POST", "kv/k?ttl=60&copies=all", {}, [1]),
        ("POST", "kv/n?add=1&copies=all", IDEMPOTENT, [2]),
        ("GET", "kv?prefix=k&copies=all", {}, [0]),
        ("GET", "kv/k?watch&wait=0&copies=all", {}, [0]),
        ("GET", "history/kv/k?copies=all", {}, [0]),
        ("DELETE", "kv?prefix=k&copies=all", {}, [0]),
        ("DELETE", "set/s?member=m&copies=all", {}, [2]),
        ("POST", "set/s?ttl=60&copies=1", {}, [0]),
        ("POST", "kv/n?add=1&ttl=60&copies=1", {}, [1]),
        ("POST", "map/m?field=n&add=1&copies=1", {}, [2]),
        ("PUT", "map/m?field=g&copies=all", {}, []),
        ("PUT", "kv/k?copies=all", {}, []),
        ("PUT", "kv/k?copies=1", IF_ABSENT, [1]),
        ("POST", "kv/n?add=1&copies=all", {}, []),
        ("PUT", "map/m?field=f&copies=all", IF_ABSENT, [2]),
    ],
)
def test_a_request_catches_up_on_what_it_reads(server, spy, method, target, headers, row_counts):
    server.call(method, f"/v1/{target}", headers=headers)
    assert spy.row_counts == row_counts


@pytest.mark.parametrize("report", [CAUGHT_UP, FAILED, BEHIND])
def test_a_write_that_fails_to_catch_up_stores_nothing(server, spy, report):
    spy.report = report
    server.call("DELETE", "/v1/kv/w")
    for method, query, headers, status in [
        ("POST", "&ttl=60", {}, 404),
        ("PUT", "", IF_PRESENT, 412),
        ("PUT", "", IF_ABSENT, 201),
        ("POST", "&ttl=60", {}, 204),
    ]:
        response = server.call(method, f"/v1/kv/w?copies=majority{query}", headers=headers)
        assert response.status == (status if report is CAUGHT_UP else 503)
    assert server.get("/v1/kv/w").status == (200 if report is CAUGHT_UP else 404)


@pytest.mark.parametrize(
    ("target", "waits_ms"),
    [
        ("kv/t?", [1_000, 500]),
        ("kv/t?max-wait=0.75&", [500, 250]),
        ("kv/t?max-wait=30&", [29_500, 500]),
        ("kv?prefix=t&", [1_000, 1_000]),
    ],
)
def test_catching_up_leaves_time_for_the_acknowledgments(server, spy, target, waits_ms):
    server.put("/v1/kv/t", b"1")
    server.call("DELETE", f"/v1/{target}copies=all")
    assert spy.waits_ms[:2] == waits_ms


def test_a_probe_leaves_the_whole_time_for_the_acknowledgments(server, spy, monkeypatch):
    monkeypatch.setattr(server.node.replica.write_acks, "is_known_reachable", lambda *_: False)
    assert server.call("POST", "/v1/kv/probed?add=1&copies=all&max-wait=0.75").body == b"1\n"
    assert spy.waits_ms == [750, 750]


def test_an_increment_and_its_retry_confirm_the_counter_and_the_record_and_nothing_else(server, spy):
    for _ in range(2):
        spy.dot_counts.clear()
        assert server.call("POST", "/v1/kv/r?add=1&copies=all", headers=IDEMPOTENT).body == b"1\n"
        assert sum(spy.dot_counts) == 2
        server.put("/v1/kv/unrelated", b"1")
        server.call("POST", "/v1/kv/r?add=1")


def test_a_batch_keeps_writing_while_confirmations_are_outstanding(server, monkeypatch):
    find_copies, held, count = server.node.begin_find_copies, [], 600

    def hold_until_all_are_written(*query):
        held.append(query)
        if sum(dot.counter - goal.first_counter + 1 for dot, goal, _, _ in held) >= count:
            monkeypatch.undo()
            for each in held:
                find_copies(*each)

    monkeypatch.setattr(server.node, "begin_find_copies", hold_until_all_are_written)
    lines = "\n".join(json.dumps({"key": f"batch/{number}", "value": "v"}) for number in range(count))
    response = server.call("POST", "/v1/batch?copies=all", lines.encode())
    assert [json.loads(line)["status"] for line in response.body.splitlines()] == [201] * count


@pytest.mark.parametrize(
    ("max_wait", "stopped", "expected"),
    [(0, (), "max-wait left"), (1, (), "from b, c)"), (1, ("c",), "from c (stopped), b)")],
)
def test_only_an_absent_member_is_a_reason_to_suggest_forget(server, spy, max_wait, stopped, expected):
    spy.report = ReadQuorumReport(False, 3, 2, 1, 1, ("b", "c"), stopped=stopped)
    detail = server.get(f"/v1/kv/k?copies=majority&max-wait={max_wait}").json()["detail"]
    assert expected in detail
    assert ("forget" in detail) == bool(stopped)
