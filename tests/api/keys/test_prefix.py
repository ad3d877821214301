"""Many keys at once, by prefix: read with values, streamed and counted."""

import json
from http.client import IncompleteRead
from typing import Any, cast

import pytest

from kvgossip.errors import CorruptRowError
from kvgossip.replica.reads import scan
from kvgossip.service import ranges
from tests.api.batches.lines import result_lines
from tests.api.keys.prefixes import fill
from tests.api.server import RunningServer
from tests.suites import cases

KINDS = ["kv", "mv"]
LINES = {"Accept": "application/x-ndjson"}


def items(server: RunningServer, target: str) -> list[dict[str, Any]]:
    return cast(list[dict[str, Any]], server.get(target).json()["items"])


def test_an_item_of_kv_has_its_value_as_text_or_base64(server: RunningServer) -> None:
    server.put("/v1/kv/values/a", "grün\0".encode(), Content_Type="text/plain")
    server.put("/v1/kv/values/b?ttl=600", b"\xff\0")
    text, binary = items(server, "/v1/kv?prefix=values/&values")
    without_values = items(server, "/v1/kv?prefix=values/")
    assert text == without_values[0] | {"value": "grün\0"}
    expires_ms = int(server.get("/v1/kv/values/b").headers["kv-expires"])
    assert binary == without_values[1] | {"value_base64": "/wA=", "expires_ms": expires_ms}


def test_an_item_of_mv_has_all_its_values_and_their_context(server: RunningServer) -> None:
    server.put("/v1/mv/values/a", b"eggs", Content_Type="text/plain")
    server.put("/v1/mv/values/a?ttl=600", b"\xff")
    (item,) = items(server, "/v1/mv?prefix=values/&values")
    response = server.get("/v1/mv/values/a")
    first, second = cast(list[dict[str, object]], json.loads(response.body))
    assert item["values"] == [
        {"type": "text/plain", "dot": first["dot"], "value": "eggs"},
        {
            "type": "application/octet-stream",
            "dot": second["dot"],
            "value_base64": "/w==",
            "expires_ms": second["expires_ms"],
        },
    ]
    assert item["context"] == response.headers["kv-context"]


def test_page_with_values_is_limited_in_bytes(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(server, "kv", "bytes/", 5)
    monkeypatch.setattr(ranges, "PAGE_VALUES_BYTES_MAX", 10)
    page = server.get("/v1/kv?prefix=bytes/&values").json()
    assert [item["key"] for item in cast(list[dict[str, str]], page["items"])] == ["bytes/000", "bytes/001"]
    assert len(items(server, f"/v1/kv?prefix=bytes/&values&cursor={page['cursor']}")) == 2
    assert len(items(server, "/v1/kv?prefix=bytes/")) == 5


@cases("kind", KINDS, quick=1)
@cases("options", ["", "&values", "&keys", "&keys&separator=1", "&reverse"], quick=3)
def test_a_stream_has_all_items_of_all_pages(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, kind: str, options: str
) -> None:
    fill(server, kind, "stream/", 12)
    monkeypatch.setattr(scan, "STEP_ROWS", 5)
    target = f"/v1/{kind}?prefix=stream/{options}"
    page = server.get(target).json()
    assert page["cursor"] is None
    assert result_lines(server.call("GET", target, headers=LINES)) == page.get("items", page.get("keys"))
    assert server.call("HEAD", target, headers=LINES).headers["content-type"] == "application/x-ndjson"


def test_stream_resumes_from_page_cursor(server: RunningServer) -> None:
    fill(server, "kv", "goes-on/", 5)
    target = "/v1/kv?prefix=goes-on/&keys&cursor="
    page = server.get(f"{target}&limit=3").json()
    assert result_lines(server.call("GET", f"{target}{page['cursor']}", headers=LINES)) == [
        "goes-on/003",
        "goes-on/004",
    ]
    assert len(result_lines(server.call("GET", target, headers=LINES))) == 5


def test_aborted_stream_ends_with_problem_and_no_final_chunk(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(server, "kv", "torn/", 3)
    monkeypatch.setattr(scan, "STEP_ROWS", 2)
    read = server.node.replica.rows.scan

    def corrupt_scan(start: Any, *args: Any, **kwargs: Any) -> Any:
        if start.endswith(b"001\0"):
            raise CorruptRowError("a row is torn")
        return read(start, *args, **kwargs)

    monkeypatch.setattr(server.node.replica.rows, "scan", corrupt_scan)
    with pytest.raises(IncompleteRead) as broken:
        server.call("GET", "/v1/kv?prefix=torn/", headers=LINES)
    *_, last = broken.value.partial.splitlines()
    assert json.loads(last)["problem"]["type"] == "/problems/row-unreadable"


@pytest.mark.parametrize("kind", KINDS)
def test_keys_that_have_a_value_are_counted(server: RunningServer, kind: str) -> None:
    fill(server, kind, "count/", 7)
    server.call("DELETE", f"/v1/{kind}/count/003")
    assert server.get(f"/v1/{kind}?prefix=count/&count").json() == {"count": 6}
    assert server.get(f"/v1/{kind}?prefix=count/&count&start=count/005").json() == {"count": 2}
    assert server.get(f"/v1/{kind}?prefix=none/&count=true").json() == {"count": 0}
    assert server.get(f"/v1/{kind}?prefix=count/&keys&count").json() == {"count": 6}


@pytest.mark.parametrize(("query", "headers"), [("count&limit=5", {}), ("limit=5", LINES)])
def test_limit_is_rejected_for_counts_and_streams(
    server: RunningServer, query: str, headers: dict[str, str]
) -> None:
    response = server.call("GET", f"/v1/kv?{query}", headers=headers)
    assert (response.status, response.problem) == (400, "bad-parameter")
    assert "paginated" in str(response.json()["detail"])
