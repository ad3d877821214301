"""The output of reads and listings can be resubmitted as batch lines."""

from typing import Any, cast

import pytest

from tests.api.batches.lines import result_lines, send
from tests.api.server import RunningServer


def stored_value(server: RunningServer, kind: str, name: str) -> tuple[bytes, str, str | None]:
    response = server.get(f"/v1/{kind}/{name}")
    assert response.status == 200
    return response.body, response.headers["content-type"], response.headers.get("kv-expires")


@pytest.mark.parametrize("kind", ["kv", "mv"])
@pytest.mark.parametrize("source", ["get", "page", "stream"])
def test_read_output_round_trips_through_batch(server: RunningServer, kind: str, source: str) -> None:
    names = ["back/text", "back/bytes"]
    server.put(f"/v1/{kind}/back/text", "grün".encode(), Content_Type="text/plain")
    server.put(f"/v1/{kind}/back/bytes?ttl=600", b"\xff\0")
    before = [stored_value(server, kind, name) for name in names]
    listed = f"/v1/{kind}?prefix=back/&values"
    match source:
        case "get":
            read = send(server, *({"op": "get", "kind": kind, "key": name} for name in names))
        case "page":
            read = cast(list[dict[str, Any]], server.get(listed).json()["items"])
        case _:
            read = result_lines(server.call("GET", listed, headers={"Accept": "application/x-ndjson"}))
    for name in names:
        server.call("DELETE", f"/v1/{kind}/{name}")
    assert [line["status"] for line in send(server, *read)] == [201, 201]
    assert [stored_value(server, kind, name) for name in names] == before


def test_a_line_without_op_that_has_a_value_is_a_put(server: RunningServer) -> None:
    assert send(server, {"key": "short", "value": "x", "ttl": 60})[0]["status"] == 201
    assert stored_value(server, "kv", "short")[0] == b"x"


def test_line_with_several_siblings_is_rejected_with_hint(server: RunningServer) -> None:
    for value in (b"eggs", b"milk"):
        server.put("/v1/mv/other/both", value)
    (got,) = send(server, {"op": "get", "kind": "mv", "key": "other/both"})
    (item,) = cast(list[dict[str, Any]], server.get("/v1/mv?prefix=other/both&values").json()["items"])
    for line in (got, item):
        (response,) = send(server, line)
        assert (response["status"], response["key"]) == (400, "other/both")
        assert "2 values" in response["problem"]["detail"]
    assert send(server, {"key": "other/both", "kind": "mv", "value": "both", "context": item["context"]})
    assert stored_value(server, "mv", "other/both")[0] == b"both"


def test_foreign_context_error_suggests_omitting_it(server: RunningServer) -> None:
    foreign = server.put("/v1/mv/other/elsewhere", b"x").headers["kv-context"]
    line = {"key": "other/here", "values": [{"value": "x"}], "context": foreign}
    (response,) = send(server, line)
    assert response["problem"]["type"] == "/problems/bad-context"
    assert response["problem"]["detail"].endswith("omit the context")
    del line["context"]
    assert send(server, line)[0]["status"] == 201


@pytest.mark.parametrize(
    ("line", "detail"),
    [
        ({"key": "x"}, "op is missing"),
        ({"key": "x", "line": 1, "status": 404, "problem": {}}, "op is missing"),
        ({"key": "x", "valeu": "1"}, "op is missing"),
        ({"key": "x", "value": "1", "tll": 1}, "mean 'ttl'"),
        (
            {"key": "x", "flags": 0, "value": "MQ=="},
            "to value_base64",
        ),
        ({"key": "x", "value": 1}, "value must be a string"),
        ({"key": "x", "siblings": [{"value": "?"}]}, "the format that a get or a listing returns"),
        ({"key": "x", "kind": "mv", "values": []}, "op is missing"),
    ],
)
def test_invalid_shorthand_line_error_gives_reason(server: RunningServer, line: object, detail: str) -> None:
    (response,) = send(server, line)
    assert response["problem"]["type"] == "/problems/bad-line"
    assert detail in response["problem"]["detail"]
