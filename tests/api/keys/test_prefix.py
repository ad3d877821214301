"""Many keys at once, by prefix: read with values, streamed and counted."""

import json
from http.client import IncompleteRead
from typing import Any, cast

import pytest

from kvgossip.errors import CorruptRowError
from kvgossip.node.read_path import scan
from kvgossip.service import ranges
from tests.api.server import Answer, Served

KINDS = ["kv", "mv"]
LINES = {"Accept": "application/x-ndjson"}


def items(served: Served, target: str) -> list[dict[str, Any]]:
    return cast(list[dict[str, Any]], served.get(target).json()["items"])


def lines(answer: Answer) -> list[Any]:
    assert (answer.status, answer.headers["content-type"]) == (200, "application/x-ndjson")
    return [json.loads(line) for line in answer.body.splitlines()]


def count(served: Served, kind: str, prefix: str) -> object:
    return served.get(f"/v1/{kind}?prefix={prefix}&count").json()["count"]


def fill(served: Served, kind: str, prefix: str, number: int) -> None:
    for index in range(number):
        served.put(f"/v1/{kind}/{prefix}{index:03}", f"value {index}".encode())


def test_an_item_of_kv_has_its_value_as_text_or_base64(served: Served) -> None:
    served.put("/v1/kv/values/a", "grün\0".encode(), Content_Type="text/plain")
    served.put("/v1/kv/values/b?ttl=600", b"\xff\0")
    text, binary = items(served, "/v1/kv?prefix=values/&values")
    plain = items(served, "/v1/kv?prefix=values/")
    assert text == plain[0] | {"value": "grün\0"}
    expires_ms = int(served.get("/v1/kv/values/b").headers["kv-expires"])
    assert binary == plain[1] | {"value_base64": "/wA=", "expires_ms": expires_ms}


def test_an_item_of_mv_has_all_its_values_and_their_context(served: Served) -> None:
    served.put("/v1/mv/values/a", b"eggs", Content_Type="text/plain")
    served.put("/v1/mv/values/a?ttl=600", b"\xff")
    (item,) = items(served, "/v1/mv?prefix=values/&values")
    whole = served.get("/v1/mv/values/a")
    one, two = cast(list[dict[str, object]], json.loads(whole.body))
    assert item["values"] == [
        {"type": "text/plain", "dot": one["dot"], "value": "eggs"},
        {
            "type": "application/octet-stream",
            "dot": two["dot"],
            "value_base64": "/w==",
            "expires_ms": two["expires_ms"],
        },
    ]
    assert item["context"] == whole.headers["kv-context"]


def test_a_page_with_values_ends_after_some_bytes_of_them(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(served, "kv", "bytes/", 5)
    monkeypatch.setattr(ranges, "PAGE_VALUES_BYTES_MAX", 10)
    page = served.get("/v1/kv?prefix=bytes/&values").json()
    assert [item["key"] for item in cast(list[dict[str, str]], page["items"])] == ["bytes/000", "bytes/001"]
    assert len(items(served, f"/v1/kv?prefix=bytes/&values&cursor={page['cursor']}")) == 2
    assert len(items(served, "/v1/kv?prefix=bytes/")) == 5


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("shown", ["", "&values", "&keys", "&keys&separator=1", "&reverse"])
def test_a_stream_has_all_items_of_all_pages(
    served: Served, monkeypatch: pytest.MonkeyPatch, kind: str, shown: str
) -> None:
    fill(served, kind, "stream/", 12)
    monkeypatch.setattr(scan, "STEP_ROWS", 5)
    target = f"/v1/{kind}?prefix=stream/{shown}"
    page = served.get(target).json()
    assert page["cursor"] is None
    assert lines(served.call("GET", target, headers=LINES)) == page.get("items", page.get("keys"))
    assert served.call("HEAD", target, headers=LINES).headers["content-type"] == "application/x-ndjson"


def test_a_stream_may_go_on_where_a_page_ended(served: Served) -> None:
    fill(served, "kv", "goes-on/", 5)
    target = "/v1/kv?prefix=goes-on/&keys&cursor="
    page = served.get(f"{target}&limit=3").json()
    assert lines(served.call("GET", f"{target}{page['cursor']}", headers=LINES)) == [
        "goes-on/003",
        "goes-on/004",
    ]
    assert len(lines(served.call("GET", target, headers=LINES))) == 5


def test_a_stream_that_breaks_off_says_why_and_does_not_end_as_if_it_were_whole(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(served, "kv", "torn/", 3)
    monkeypatch.setattr(scan, "STEP_ROWS", 2)
    read = served.node.replica.scan

    def tear(start: Any, *more: Any, **named: Any) -> Any:
        if start.endswith(b"001\0"):
            raise CorruptRowError("a row is torn")
        return read(start, *more, **named)

    monkeypatch.setattr(served.node.replica, "scan", tear)
    with pytest.raises(IncompleteRead) as broken:
        served.call("GET", "/v1/kv?prefix=torn/", headers=LINES)
    *_, last = broken.value.partial.splitlines()
    assert json.loads(last)["problem"]["type"] == "/problems/row-unreadable"


@pytest.mark.parametrize("kind", KINDS)
def test_keys_that_have_a_value_are_counted(served: Served, kind: str) -> None:
    fill(served, kind, "count/", 7)
    served.call("DELETE", f"/v1/{kind}/count/003")
    assert served.get(f"/v1/{kind}?prefix=count/&count").json() == {"count": 6}
    assert served.get(f"/v1/{kind}?prefix=count/&count&start=count/005").json() == {"count": 2}
    assert served.get(f"/v1/{kind}?prefix=none/&count=true").json() == {"count": 0}
    assert served.get(f"/v1/{kind}?prefix=count/&keys&count").json() == {"count": 6}


@pytest.mark.parametrize(("query", "headers"), [("count&limit=5", {}), ("limit=5", LINES)])
def test_what_belongs_to_pages_is_refused_where_there_are_none(
    served: Served, query: str, headers: dict[str, str]
) -> None:
    answer = served.call("GET", f"/v1/kv?{query}", headers=headers)
    assert (answer.status, answer.problem) == (400, "bad-parameter")
    assert "only to paginated listings" in str(answer.json()["detail"])
