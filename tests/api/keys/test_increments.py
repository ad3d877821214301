"""Counter increments and TTL resets over HTTP."""

import json

import pytest

from tests.api.collections.requests import delete, post
from tests.api.server import RunningServer


def test_increment_returns_new_value(server: RunningServer) -> None:
    first = post(server, "/v1/kv/add/visits?add=1")
    assert (first.status, first.body) == (200, b"1\n")
    assert first.headers["content-type"] == "text/plain"
    assert post(server, "/v1/kv/add/visits?add=-3").body == b"-2\n"
    fetched = server.get("/v1/kv/add/visits")
    assert (fetched.body, fetched.headers["content-type"]) == (b"-2", "text/plain")
    server.put("/v1/kv/add/visits", b"10")
    assert post(server, "/v1/kv/add/visits?add=5").body == b"15\n"
    assert delete(server, "/v1/kv/add/visits").status == 204
    assert server.get("/v1/kv/add/visits").status == 404


def test_counter_keeps_ttl_of_first_increment(server: RunningServer) -> None:
    first = post(server, "/v1/kv/add/rate?add=1&ttl=60")
    expires = first.headers["kv-expires"]
    assert post(server, "/v1/kv/add/rate?add=1&ttl=600").headers["kv-expires"] == expires
    assert server.get("/v1/kv/add/rate").headers["kv-expires"] == expires


def test_a_touch_needs_no_value_and_changes_no_version(server: RunningServer) -> None:
    etag = server.put("/v1/kv/add/session?ttl=60", b"ada").headers["etag"]
    touched = post(server, "/v1/kv/add/session?ttl=600", If_Match=etag)
    assert touched.status == 204
    fetched = server.get("/v1/kv/add/session")
    assert (fetched.body, fetched.headers["etag"]) == (b"ada", etag)
    assert fetched.headers["kv-expires"] == touched.headers["kv-expires"]
    assert post(server, "/v1/kv/add/session?ttl=never").status == 204
    assert "kv-expires" not in server.get("/v1/kv/add/session").headers
    assert post(server, "/v1/kv/add/nobody?ttl=60").problem == "not-found"


def test_retry_with_idempotency_key_counts_once(server: RunningServer) -> None:
    responses = [post(server, "/v1/kv/add/orders?add=2", Idempotency_Key="order-7") for _ in range(3)]
    assert {response.body for response in responses} == {b"2\n"}
    assert len({response.headers["kv-dot"] for response in responses}) == 1
    assert post(server, "/v1/kv/add/orders?add=3", Idempotency_Key="order-7").problem == "key-reused"
    assert server.get("/v1/kv/add/orders").body == b"2"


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
def test_invalid_increment_is_rejected(server: RunningServer, target: str, status: int, problem: str) -> None:
    server.put("/v1/kv/add/text", b"text")
    server.put("/v1/kv/add/big", b"%d" % (2**59 - 1))
    response = post(server, target)
    assert (response.status, response.problem) == (status, problem)


def test_counter_works_in_listings_watches_and_batches(server: RunningServer) -> None:
    post(server, "/v1/kv/listed/n?add=7")
    (item,) = json.loads(server.get("/v1/kv?prefix=listed/&values").body)["items"]
    assert (item["value"], item["type"], item["size"]) == ("7", "text/plain", 1)
    lines = b'{"op":"add","key":"listed/n","add":5}\n{"op":"touch","key":"listed/n","ttl":60}\n'
    lines += b'{"op":"get","key":"listed/n"}\n{"op":"touch","key":"listed/none","ttl":60}\n'
    responses = [json.loads(line) for line in post(server, "/v1/batch", lines).body.splitlines()]
    assert [response["status"] for response in responses] == [200, 204, 200, 404]
    assert responses[0]["number"] == 12
    assert responses[1]["expires_ms"] == responses[2]["expires_ms"]
    events = json.loads(server.get("/v1/kv/listed/n?watch&wait=0").body)["events"]
    assert [event["value"] for event in events] == ["12"]
