"""A batch that is repeated with the same ``Idempotency-Key`` counts each of its increments once."""

import json
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from kvgossip.service import idempotency
from tests.api.batches.test_handler import Line, answers, problem
from tests.api.server import Served


@pytest.fixture
def key() -> str:
    return f"idempotent/{uuid4()}"


def add(key: str, amount: int = 1) -> Line:
    return {"op": "add", "key": key, "add": amount}


def send(served: Served, name: str, *lines: Line) -> list[Line]:
    body = "\n".join(map(json.dumps, lines)).encode()
    return answers(served.call("POST", "/v1/batch", body, {"Idempotency-Key": name}))


def total(served: Served, key: str) -> int:
    return int(served.call("GET", f"/v1/kv/{key}").body)


def test_a_repeat_counts_nothing_and_reports_the_same_results(served: Served, key: str) -> None:
    field = {"op": "add", "kind": "map", "key": key, "field": "hits", "add": 3}
    lines = (add(key, 2) | {"ttl": 3600}, add(key, 2), add(f"{key}/other"), add(key, -1), field, field)
    first = send(served, "order-7", *lines)
    assert [line["number"] for line in first] == [2, 4, 1, 3, 3, 6]
    served.call("POST", f"/v1/kv/{key}?add=10")
    assert send(served, "order-7", *lines) == first
    assert total(served, key) == 13
    assert served.call("GET", f"/v1/map/{key}?field=hits").body == b"6"


@pytest.mark.long
def test_concurrent_repeats_of_a_long_batch_count_once(served: Served, key: str) -> None:
    lines = [add(f"{key}/{number % 3}") for number in range(900)]
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda _: send(served, "long", *lines), range(3)))
    assert results[0] == results[1] == results[2]
    assert [total(served, f"{key}/{number}") for number in range(3)] == [300] * 3


def test_a_repeat_completes_a_batch_that_broke_off(served: Served, key: str) -> None:
    lines = [add(key, amount) for amount in (1, 10, 100)]
    send(served, "broken", *lines[:2])
    assert [line["number"] for line in send(served, "broken", *lines)] == [1, 11, 111]


def test_a_refused_increment_is_tried_again(served: Served, key: str) -> None:
    served.call("PUT", f"/v1/kv/{key}", b"text")
    assert problem(send(served, "refused", add(key))[0]) == (409, "not-a-number")
    served.call("PUT", f"/v1/kv/{key}", b"5")
    assert send(served, "refused", add(key))[0]["number"] == 6


@pytest.mark.parametrize("reset", [{"op": "put", "value": "0"}, {"op": "delete"}], ids=["put", "delete"])
def test_a_repeat_does_not_lose_an_increment_that_follows_a_reset(
    served: Served, key: str, reset: Line
) -> None:
    for _ in range(3):
        before, _, *after = send(served, "reset", add(key), reset | {"key": key}, add(key, 5), add(key, 5))
        assert [line["number"] for line in (before, *after)] == [1, 5, 10]
        assert total(served, key) == 10


def test_a_name_is_judged_for_each_counter_when_the_batch_differs(served: Served, key: str) -> None:
    send(served, "reused", add(f"{key}/same"), add(f"{key}/changed", 2))
    new, changed, same = send(
        served, "reused", add(f"{key}/new"), add(f"{key}/changed", 3), add(f"{key}/same")
    )
    assert (new["status"], problem(changed), same["status"]) == (200, (422, "key-reused"), 200)
    assert [total(served, f"{key}/{name}") for name in ("new", "changed", "same")] == [1, 2, 1]


def test_a_single_increment_and_a_batch_share_their_names(served: Served, key: str) -> None:
    served.call("POST", f"/v1/kv/{key}?add=1", None, {"Idempotency-Key": "shared"})
    assert [line["number"] for line in send(served, "shared", add(key), add(key))] == [1, 2]


def test_any_header_names_a_batch_unless_it_is_empty(served: Served, key: str) -> None:
    names = ("a", "a 2", "x" * 64, "x" * 500, "x" * 501, "grüße")
    for name in names * 2:
        send(served, name, add(key), add(key))
    assert total(served, key) == 2 * len(names)
    for _ in range(2):
        send(served, "", add(f"{key}/unnamed"))
    assert total(served, f"{key}/unnamed") == 2


def test_increments_beyond_the_tracked_keys_are_refused_and_other_lines_go_on(
    served: Served, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "KEYS_MAX", 2)
    put = {"op": "put", "key": f"{key}/put", "value": "1"}
    for _ in range(2):
        *_, refused, stored, last = send(
            served, "many", add(key), add(f"{key}/2"), add(f"{key}/3"), put, add(key)
        )
        assert problem(refused) == (413, "too-many-changes")
        assert stored["status"] in (201, 204)
        assert last["number"] == total(served, key) == 2
    assert served.call("GET", f"/v1/kv/{key}/3").status == 404


@pytest.mark.long
def test_the_openapi_document_names_the_header(served: Served) -> None:
    document = json.loads(served.call("GET", "/openapi.json").body)
    assert "Idempotency-Key" in json.dumps(document["paths"]["/v1/batch"]["post"]["parameters"])
