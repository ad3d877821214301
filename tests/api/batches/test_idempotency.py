"""A batch that is repeated with the same ``Idempotency-Key`` counts each of its increments once."""

import json
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from kvgossip.service import validation
from tests.api.batches.lines import Line, problem, result_lines
from tests.api.server import RunningServer


@pytest.fixture
def key() -> str:
    return f"idempotent/{uuid4()}"


def add(key: str, amount: int = 1) -> Line:
    return {"op": "add", "key": key, "add": amount}


def send(server: RunningServer, idempotency_key: str, *lines: Line) -> list[Line]:
    body = "\n".join(map(json.dumps, lines)).encode()
    return result_lines(server.call("POST", "/v1/batch", body, {"Idempotency-Key": idempotency_key}))


def total(server: RunningServer, key: str) -> int:
    return int(server.call("GET", f"/v1/kv/{key}").body)


def test_retry_applies_nothing_and_returns_same_results(server: RunningServer, key: str) -> None:
    field = {"op": "add", "kind": "map", "key": key, "field": "hits", "add": 3}
    lines = (add(key, 2) | {"ttl": 3600}, add(key, 2), add(f"{key}/other"), add(key, -1), field, field)
    first = send(server, "order-7", *lines)
    assert [line["number"] for line in first] == [2, 4, 1, 3, 3, 6]
    server.call("POST", f"/v1/kv/{key}?add=10")
    assert send(server, "order-7", *lines) == first
    assert total(server, key) == 13
    assert server.call("GET", f"/v1/map/{key}?field=hits").body == b"6"


@pytest.mark.slow
def test_concurrent_repeats_of_a_long_batch_count_once(server: RunningServer, key: str) -> None:
    lines = [add(f"{key}/{number % 3}") for number in range(900)]
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda _: send(server, "long", *lines), range(3)))
    assert results[0] == results[1] == results[2]
    assert [total(server, f"{key}/{number}") for number in range(3)] == [300] * 3


def test_retry_completes_interrupted_batch(server: RunningServer, key: str) -> None:
    lines = [add(key, amount) for amount in (1, 10, 100)]
    send(server, "broken", *lines[:2])
    assert [line["number"] for line in send(server, "broken", *lines)] == [1, 11, 111]


def test_rejected_increment_is_applied_on_retry(server: RunningServer, key: str) -> None:
    server.call("PUT", f"/v1/kv/{key}", b"text")
    assert problem(send(server, "refused", add(key))[0]) == (409, "not-a-number")
    server.call("PUT", f"/v1/kv/{key}", b"5")
    assert send(server, "refused", add(key))[0]["number"] == 6


@pytest.mark.parametrize("reset", [{"op": "put", "value": "0"}, {"op": "delete"}], ids=["put", "delete"])
def test_a_repeat_does_not_lose_an_increment_that_follows_a_reset(
    server: RunningServer, key: str, reset: Line
) -> None:
    for _ in range(3):
        before, _, *after = send(server, "reset", add(key), reset | {"key": key}, add(key, 5), add(key, 5))
        assert [line["number"] for line in (before, *after)] == [1, 5, 10]
        assert total(server, key) == 10


def test_key_reuse_is_detected_per_counter(server: RunningServer, key: str) -> None:
    send(server, "reused", add(f"{key}/same"), add(f"{key}/changed", 2))
    new, changed, same = send(
        server, "reused", add(f"{key}/new"), add(f"{key}/changed", 3), add(f"{key}/same")
    )
    assert (new["status"], problem(changed), same["status"]) == (200, (422, "key-reused"), 200)
    assert [total(server, f"{key}/{name}") for name in ("new", "changed", "same")] == [1, 2, 1]


def test_single_increment_and_batch_share_idempotency_keys(server: RunningServer, key: str) -> None:
    server.call("POST", f"/v1/kv/{key}?add=1", None, {"Idempotency-Key": "shared"})
    assert [line["number"] for line in send(server, "shared", add(key), add(key))] == [1, 2]


def test_any_nonempty_header_is_an_idempotency_key(server: RunningServer, key: str) -> None:
    names = ("a", "a 2", "x" * 64, "x" * 500, "x" * 501, "grüße")
    for name in names * 2:
        send(server, name, add(key), add(key))
    assert total(server, key) == 2 * len(names)


def test_increments_beyond_key_limit_are_rejected_individually(
    server: RunningServer, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(validation, "KEYS_MAX", 2)
    put = {"op": "put", "key": f"{key}/put", "value": "1"}
    for _ in range(2):
        *_, rejected, stored, last = send(
            server, "many", add(key), add(f"{key}/2"), add(f"{key}/3"), put, add(key)
        )
        assert problem(rejected) == (413, "too-many-changes")
        assert stored["status"] in (201, 204)
        assert last["number"] == total(server, key) == 2
    assert server.call("GET", f"/v1/kv/{key}/3").status == 404


@pytest.mark.slow
def test_the_openapi_document_names_the_header(server: RunningServer) -> None:
    document = json.loads(server.call("GET", "/openapi.json").body)
    assert "Idempotency-Key" in json.dumps(document["paths"]["/v1/batch"]["post"]["parameters"])
