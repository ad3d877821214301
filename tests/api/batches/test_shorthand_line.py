"""What a node answered can be sent back as lines of a batch, and is then stored again."""

import json
from typing import Any, cast

import pytest

from tests.api.server import Answer, Served


def lines(answer: Answer) -> list[dict[str, Any]]:
    return [cast(dict[str, Any], json.loads(line)) for line in answer.body.splitlines()]


def send(served: Served, *documents: object) -> list[dict[str, Any]]:
    return lines(
        served.call("POST", "/v1/batch", b"\n".join(json.dumps(line).encode() for line in documents))
    )


def shown(served: Served, kind: str, name: str) -> tuple[bytes, str, str | None]:
    answer = served.get(f"/v1/{kind}/{name}")
    assert answer.status == 200
    return answer.body, answer.headers["content-type"], answer.headers.get("kv-expires")


@pytest.mark.parametrize("kind", ["kv", "mv"])
@pytest.mark.parametrize("source", ["get", "page", "stream"])
def test_what_was_read_is_stored_again(served: Served, kind: str, source: str) -> None:
    names = ["back/text", "back/bytes"]
    served.put(f"/v1/{kind}/back/text", "grün".encode(), Content_Type="text/plain")
    served.put(f"/v1/{kind}/back/bytes?ttl=600", b"\xff\0")
    before = [shown(served, kind, name) for name in names]
    listed = f"/v1/{kind}?prefix=back/&values"
    match source:
        case "get":
            read = send(served, *({"op": "get", "kind": kind, "key": name} for name in names))
        case "page":
            read = cast(list[dict[str, Any]], served.get(listed).json()["items"])
        case _:
            read = lines(served.call("GET", listed, headers={"Accept": "application/x-ndjson"}))
    for name in names:
        served.call("DELETE", f"/v1/{kind}/{name}")
    assert [line["status"] for line in send(served, *read)] == [201, 201]
    assert [shown(served, kind, name) for name in names] == before


def test_a_line_without_op_that_has_a_value_is_a_put(served: Served) -> None:
    assert send(served, {"key": "back/short", "value": "x", "ttl": 60})[0]["status"] == 201
    assert shown(served, "kv", "back/short")[0] == b"x"


def test_several_values_in_one_line_are_told_what_to_do(served: Served) -> None:
    for value in (b"eggs", b"milk"):
        served.put("/v1/mv/back/both", value)
    (got,) = send(served, {"op": "get", "kind": "mv", "key": "back/both"})
    (item,) = cast(list[dict[str, Any]], served.get("/v1/mv?prefix=back/both&values").json()["items"])
    for line in (got, item):
        (answer,) = send(served, line)
        assert (answer["status"], answer["key"]) == (400, "back/both")
        assert "the key has 2 values, but a put stores only one" in answer["problem"]["detail"]
    assert send(served, {"key": "back/both", "kind": "mv", "value": "both", "context": item["context"]})
    assert shown(served, "mv", "back/both")[0] == b"both"


def test_a_line_of_another_cluster_is_told_to_leave_its_context_out(served: Served) -> None:
    foreign = served.put("/v1/mv/back/elsewhere", b"x").headers["kv-context"]
    line = {"key": "back/here", "values": [{"value": "x"}], "context": foreign}
    (answer,) = send(served, line)
    assert answer["problem"]["type"] == "/problems/bad-context"
    assert answer["problem"]["detail"].endswith("omit the context")
    del line["context"]
    assert send(served, line)[0]["status"] == 201


@pytest.mark.parametrize(
    ("line", "detail"),
    [
        ({"key": "x"}, "op is missing"),
        ({"key": "x", "line": 1, "status": 404, "problem": {}}, "op is missing"),
        ({"key": "x", "valeu": "1"}, "op is missing"),
        ({"key": "x", "value": "1", "tll": 1}, "did you mean 'ttl'?"),
        (
            {"key": "x", "flags": 0, "value": "MQ=="},
            "rename Consul's base64-encoded value to value_base64",
        ),
        ({"key": "x", "value": 1}, "value must be a string"),
        ({"key": "x", "siblings": [{"value": "?"}]}, "the format that a get or a listing returns"),
        ({"key": "x", "kind": "mv", "values": []}, "op is missing"),
    ],
)
def test_a_line_without_op_that_is_no_put_is_told_why(served: Served, line: object, detail: str) -> None:
    (answer,) = send(served, line)
    assert answer["problem"]["type"] == "/problems/bad-line"
    assert detail in answer["problem"]["detail"]
