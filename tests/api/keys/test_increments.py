"""Numbers that clients add to, and touches, over HTTP."""

import json

import pytest

from tests.api.server import Served


def delete(served: Served, target: str):
    return served.call("DELETE", target)


def post(served: Served, target: str, body: bytes = b"", **headers: str):
    return served.call("POST", target, body, headers={n.replace("_", "-"): v for n, v in headers.items()})


def test_an_add_answers_the_number(served: Served) -> None:
    first = post(served, "/v1/kv/add/visits?add=1")
    assert (first.status, first.body) == (200, b"1\n")
    assert first.headers["content-type"] == "text/plain"
    assert post(served, "/v1/kv/add/visits?add=-3").body == b"-2\n"
    shown = served.get("/v1/kv/add/visits")
    assert (shown.body, shown.headers["content-type"]) == (b"-2", "text/plain")
    served.put("/v1/kv/add/visits", b"10")
    assert post(served, "/v1/kv/add/visits?add=5").body == b"15\n"
    assert delete(served, "/v1/kv/add/visits").status == 204
    assert served.get("/v1/kv/add/visits").status == 404


def test_a_number_ends_as_it_began(served: Served) -> None:
    began = post(served, "/v1/kv/add/rate?add=1&ttl=60")
    ends = began.headers["kv-expires"]
    assert post(served, "/v1/kv/add/rate?add=1&ttl=600").headers["kv-expires"] == ends
    assert served.get("/v1/kv/add/rate").headers["kv-expires"] == ends


def test_a_touch_needs_no_value_and_changes_no_version(served: Served) -> None:
    etag = served.put("/v1/kv/add/session?ttl=60", b"ada").headers["etag"]
    touched = post(served, "/v1/kv/add/session?ttl=600", If_Match=etag)
    assert touched.status == 204
    shown = served.get("/v1/kv/add/session")
    assert (shown.body, shown.headers["etag"]) == (b"ada", etag)
    assert shown.headers["kv-expires"] == touched.headers["kv-expires"]
    assert post(served, "/v1/kv/add/session?ttl=never").status == 204
    assert "kv-expires" not in served.get("/v1/kv/add/session").headers
    assert post(served, "/v1/kv/add/nobody?ttl=60").problem == "not-found"


def test_a_repeat_counts_once(served: Served) -> None:
    answers = [post(served, "/v1/kv/add/orders?add=2", Idempotency_Key="order-7") for _ in range(3)]
    assert {answer.body for answer in answers} == {b"2\n"}
    assert len({answer.headers["kv-dot"] for answer in answers}) == 1
    assert post(served, "/v1/kv/add/orders?add=3", Idempotency_Key="order-7").problem == "key-reused"
    assert served.get("/v1/kv/add/orders").body == b"2"


@pytest.mark.parametrize(
    ("target", "status", "problem"),
    [
        ("/v1/kv/add/text?add=1", 409, "not-a-number"),
        ("/v1/kv/add/big?add=1", 409, "out-of-range"),
        ("/v1/kv/a?add=1.5", 400, "bad-parameter"),
        ("/v1/kv/a?add=", 400, "bad-parameter"),
        ("/v1/kv/a", 405, "method-not-allowed"),
        ("/v1/mv/a?add=1", 405, "method-not-allowed"),
        ("/v1/kv/a?ttl=0", 400, "bad-ttl"),
    ],
)
def test_what_cannot_be_added_is_refused(served: Served, target: str, status: int, problem: str) -> None:
    served.put("/v1/kv/add/text", b"text")
    served.put("/v1/kv/add/big", b"%d" % (2**59 - 1))
    answer = post(served, target)
    assert (answer.status, answer.problem) == (status, problem)


def test_a_number_is_listed_watched_and_in_a_batch(served: Served) -> None:
    post(served, "/v1/kv/listed/n?add=7")
    (item,) = json.loads(served.get("/v1/kv?prefix=listed/&values").body)["items"]
    assert (item["value"], item["type"], item["size"]) == ("7", "text/plain", 1)
    lines = b'{"op":"add","key":"listed/n","add":5}\n{"op":"touch","key":"listed/n","ttl":60}\n'
    lines += b'{"op":"get","key":"listed/n"}\n{"op":"touch","key":"listed/none","ttl":60}\n'
    answers = [json.loads(line) for line in post(served, "/v1/batch", lines).body.splitlines()]
    assert [answer["status"] for answer in answers] == [200, 204, 200, 404]
    assert answers[0]["number"] == 12
    assert answers[1]["expires_ms"] == answers[2]["expires_ms"]
    events = json.loads(served.get("/v1/kv/listed/n?watch&wait=0").body)["events"]
    assert [event["value"] for event in events] == ["12"]
