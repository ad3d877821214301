"""Listings: keys in order of their bytes, page by page, by a cursor that survives writes."""

import asyncio
import json
from collections.abc import Iterator
from typing import cast
from urllib.parse import quote, urlencode

import pytest

from kvgossip.replica.reads import scan
from kvgossip.service import ranges
from tests.api.server import RunningServer, memory_node, serving
from tests.suites import cases
from tests.waiting import until

NAMES = ["a", "a/1", "a/2", "a/b/1", "a/b/2", "a0", "b", "b/", "c//d", "ä/1", "\x00", "\U0001f600"]
KINDS = ["kv", "mv"]


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        for kind in KINDS:
            for name in NAMES:
                server.put(f"/v1/{kind}/{quote(name)}", name.encode() * 2, Content_Type="text/plain")
            for dead in ("a/1x", "dead", "zz/deleted"):
                server.put(f"/v1/{kind}/{dead}", b"x")
                server.call("DELETE", f"/v1/{kind}/{dead}")
            server.put(f"/v1/{kind}/expired?ttl=0.001", b"x")
        until(lambda: server.get("/v1/mv/expired").status != 200)
        yield server


def page(server: RunningServer, kind: str = "kv", **parameters: str) -> dict[str, object]:
    response = server.get(f"/v1/{kind}?{urlencode(parameters)}")
    assert (response.status, response.headers["content-type"]) == (200, "application/json"), response.body
    return response.json()


def list_all(server: RunningServer, kind: str = "kv", **parameters: str) -> list[object]:
    """Follow the cursors, and return the items of all pages."""
    items: list[object] = []
    while True:
        document = page(server, kind, **parameters)
        items += cast(list[object], document["keys" if "keys" in parameters else "items"])
        if document["cursor"] is None:
            return items
        parameters["cursor"] = str(document["cursor"])


def keys(server: RunningServer, kind: str = "kv", **parameters: str) -> list[str]:
    return cast(list[str], list_all(server, kind, keys="", **parameters))


def in_order(names: list[str]) -> list[str]:
    return sorted(names, key=str.encode)


@pytest.mark.parametrize("kind", KINDS)
def test_live_keys_are_listed_in_order_of_their_bytes(server: RunningServer, kind: str) -> None:
    assert keys(server, kind) == in_order(NAMES)
    assert keys(server, kind, reverse="true") == in_order(NAMES)[::-1]


@cases("kind", KINDS, quick=1)
@cases("reverse", ["true", "false"], quick=1)
@cases("limit", ["1", "2", "5", "11", "12", "1000"], quick=3)
def test_pages_of_any_size_concatenate_to_full_listing(
    server: RunningServer, kind: str, reverse: str, limit: str
) -> None:
    expected = in_order(NAMES) if reverse == "false" else in_order(NAMES)[::-1]
    assert keys(server, kind, reverse=reverse, limit=limit) == expected
    first = page(server, kind, reverse=reverse, limit=limit, keys="")
    assert first["keys"] == expected[: int(limit)]
    assert (first["cursor"] is None) == (int(limit) >= len(expected))


@pytest.mark.parametrize("reverse", ["true", "false"])
@pytest.mark.parametrize(
    "bounds",
    [
        {"prefix": "a"},
        {"prefix": "a/"},
        {"prefix": "nothing"},
        {"prefix": "\U0001f600"},
        {"start": "a/2"},
        {"end": "a/2"},
        {"end": ""},
        {"start": "a/1", "end": "b"},
        {"prefix": "a/", "start": "a/2", "end": "a/b/2"},
        {"prefix": "a/", "start": "", "end": "z"},
        {"start": "b", "end": "a"},
    ],
)
def test_prefix_start_and_end_bound_what_is_listed(
    server: RunningServer, bounds: dict[str, str], reverse: str
) -> None:
    low, high = (
        bounds.get(name, default).encode() for name, default in (("start", ""), ("end", "\U0010ffff"))
    )
    expected = [
        name
        for name in in_order(NAMES)
        if name.startswith(bounds.get("prefix", "")) and low <= name.encode() < high
    ]
    result = keys(server, limit="2", reverse=reverse, **bounds)
    assert result == (expected if reverse == "false" else expected[::-1])


def test_item_has_version_size_and_type(server: RunningServer) -> None:
    (item,) = list_all(server, prefix="a/1")
    etag = server.get("/v1/kv/a/1").headers["etag"]
    assert item == {"key": "a/1", "etag": etag, "size": 6, "type": "text/plain"}


def test_an_item_of_mv_counts_its_siblings(server: RunningServer) -> None:
    server.put("/v1/mv/siblings/1", b"123", Content_Type="text/a")
    server.put("/v1/mv/siblings/1", b"45", Content_Type="text/b")
    (item,) = list_all(server, "mv", prefix="siblings/")
    etag = server.get("/v1/mv/siblings/1").headers["etag"]
    assert item == {"key": "siblings/1", "etag": etag, "size": 5, "type": "text/b", "siblings": 2}
    server.call("DELETE", "/v1/mv/siblings/1")


@pytest.mark.parametrize("limit", ["1", "3", "100"])
def test_separator_lists_one_level(server: RunningServer, limit: str) -> None:
    top = in_order(["a", "a/", "a0", "b", "b/", "c/", "ä/", "\x00", "\U0001f600"])
    for reverse, expected in (("false", top), ("true", top[::-1])):
        assert keys(server, separator="/", limit=limit, reverse=reverse) == expected
    assert keys(server, separator="/", prefix="a/", limit=limit) == ["a/1", "a/2", "a/b/"]
    assert keys(server, separator="/", prefix="c/", limit=limit) == ["c//"]
    assert keys(server, separator="/", start="a/2", end="b", limit=limit) == ["a/", "a0"]


def test_a_separator_may_have_several_characters(server: RunningServer) -> None:
    assert keys(server, separator="//", prefix="c") == ["c//"]
    assert keys(server, separator="/b/", prefix="a") == ["a", "a/1", "a/2", "a/b/", "a0"]


def test_cursor_survives_writes_before_at_and_after_it(server: RunningServer) -> None:
    for name in "135":
        server.put(f"/v1/kv/moving/{name}", b"x")
    first = page(server, prefix="moving/", limit="1", keys="")
    assert first["keys"] == ["moving/1"]
    for name in "024":
        server.put(f"/v1/kv/moving/{name}", b"x")
    server.call("DELETE", "/v1/kv/moving/3")
    server.call("DELETE", "/v1/kv/moving/1")
    rest = keys(server, prefix="moving/", cursor=str(first["cursor"]))
    assert set(rest) >= {"moving/4", "moving/5"}
    assert "moving/0" not in rest
    assert "moving/1" not in rest
    for name in "0245":
        server.call("DELETE", f"/v1/kv/moving/{name}")


def test_page_over_scan_budget_is_short_and_resumable(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "PAGE_ROWS_MAX", 2)
    monkeypatch.setattr(scan, "STEP_ROWS", 2)
    assert len(cast(list[object], page(server)["items"])) <= 2
    assert keys(server) == in_order(NAMES)
    assert keys(server, reverse="true", separator="/")[::-1] == keys(server, separator="/")
    monkeypatch.setattr(ranges, "PAGE_BYTES_MAX", 1)
    assert keys(server) == in_order(NAMES)


def test_long_scan_yields_to_event_loop(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses, sleep = [], asyncio.sleep

    async def pause(delay_s: float) -> None:
        pauses.append(delay_s)
        await sleep(delay_s)  # the node's periodic tasks call this too, and would otherwise spin

    monkeypatch.setattr(scan, "STEP_ROWS", 3)
    monkeypatch.setattr("asyncio.sleep", pause)
    page(server)
    assert len([delay_s for delay_s in pauses if delay_s == 0]) >= len(NAMES) // 3


def test_head_is_get_without_the_body(server: RunningServer) -> None:
    head, get = server.call("HEAD", "/v1/kv"), server.get("/v1/kv")
    assert (head.status, head.body) == (200, b"")
    assert head.headers | {"date": ""} == get.headers | {"date": ""}


@pytest.mark.parametrize(
    "query",
    [
        "limit=0",
        "limit=-1",
        "limit=x",
        "limit=",
        "limit=1001",
        "limit=1.0",
        "limit=%D9%A3",
        "limit=" + "9" * 5_000,
        "reverse=yes",
        "keys=2",
        "separator=/",
        "keys&separator=",
        "keys=false&separator=/",
        "prefix=%ff",
        "prefix=a&prefix=b",
    ],
)
def test_a_malformed_parameter_is_400(server: RunningServer, query: str) -> None:
    response = server.get(f"/v1/kv?{query}")
    assert (response.status, response.problem) == (400, "bad-parameter")


def test_unknown_parameter_error_suggests_close_match(server: RunningServer) -> None:
    response = server.get("/v1/kv?seperator=/")
    assert (response.status, response.problem) == (400, "unknown-parameter")
    assert "mean 'separator'" in str(response.json()["detail"])


def test_malformed_or_foreign_cursor_is_400(server: RunningServer) -> None:
    good = str(page(server, prefix="a/", limit="1")["cursor"])
    backwards = str(page(server, prefix="a/", limit="1", reverse="true")["cursor"])
    bad = ["null", "!", "AA", good + "=", good[:-1] + "!", "Z" + good[1:], "A" * 5_000, "\xff", backwards]
    for cursor in bad:
        response = server.get("/v1/kv?" + urlencode({"prefix": "a/", "cursor": cursor}))
        assert (response.status, response.problem) == (400, "bad-cursor"), cursor
    for other in ("/v1/mv?prefix=a/", "/v1/kv?prefix=b", "/v1/kv?prefix=a/&reverse"):
        assert server.get(f"{other}&cursor={good}").problem == "bad-cursor"


def test_the_listing_is_json_whatever_the_keys_are(server: RunningServer) -> None:
    assert set(json.loads(server.get("/v1/kv?keys").body)["keys"]) == set(NAMES)


def test_keys_with_several_values_can_be_found(server: RunningServer) -> None:
    for name, count in (("conflicts/one", 1), ("conflicts/two", 2)):
        for number in range(count):
            server.put(f"/v1/mv/{name}", b"%d" % number)
    result = server.get("/v1/mv?conflicts&keys&prefix=conflicts/").json()
    assert result["keys"] == ["conflicts/two"]
    assert server.get("/v1/mv?conflicts&count&prefix=conflicts/").json() == {"count": 1}
    assert server.get("/v1/kv?conflicts").problem == "unknown-parameter"
    for name in ("conflicts/one", "conflicts/two"):  # other tests list all keys
        server.call("DELETE", f"/v1/mv/{name}")
