"""``GET /v1/keys`` lists every data type in one order, searches by substring, and bounds each page."""

import json
from random import Random
from typing import Any
from urllib.parse import urlencode

import pytest

from kvgossip.service import key_browser
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import RunningServer, serving
from tests.node_fixtures import server_per_test
from tests.suites import cases

KINDS = ("kv", "mv", "set", "map")
Page = dict[str, Any]


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once, because listings never take the fast path."""


node = server_per_test


def line(kind: str, name: str, element: str = "e", op: str = "put", **more: object) -> dict[str, object]:
    element_field = {"set": {"member": element}, "map": {"field": element}}.get(kind, {})
    value = {"value": "v"} if op == "put" and kind != "set" else {}
    return {"op": op, "kind": kind, "key": name, **element_field, **value, **more}


def store(server: RunningServer, *lines: dict[str, object]) -> None:
    response = request_as(server, "write", "POST", "/v1/batch", "\n".join(map(json.dumps, lines)).encode())
    assert [json.loads(result)["status"] < 300 for result in response.body.splitlines()] == [True] * len(
        lines
    )


def pages(server: RunningServer, permissions: str = "read", **query: object) -> list[Page]:
    all_pages: list[Page] = []
    while not all_pages or all_pages[-1]["cursor"]:
        cursor = {"cursor": all_pages[-1]["cursor"]} if all_pages else {}
        response = request_as(server, permissions, "GET", f"/v1/keys?{urlencode(query | cursor)}")
        assert response.status == 200, response.body
        all_pages.append(response.json())
        assert len(all_pages) < 1_000, "the listing makes no progress"
    return all_pages


def names(server: RunningServer, permissions: str = "read", **query: object) -> list[tuple[str, str]]:
    return [
        (item["key"], item["kind"]) for page in pages(server, permissions, **query) for item in page["items"]
    ]


def test_every_type_is_listed_with_its_size_and_expiry_and_without_its_value(node: RunningServer) -> None:
    node.put("/v1/kv/e?ttl=600", b"secret")
    node.call("POST", "/v1/kv/d?add=42")
    node.put("/v1/mv/c?ttl=600", b"one")
    node.put("/v1/mv/c", b"other")
    store(node, line("set", "b", "x"), line("set", "b", "y"), line("map", "a"))
    node.call("POST", "/v1/set/b?ttl=900")
    key_expiry, set_expiry = (int(node.get(path).headers["kv-expires"]) for path in ("/v1/kv/e", "/v1/set/b"))
    assert node.get("/v1/keys").json() == {
        "items": [
            {"key": "a", "kind": "map", "count": 1, "is_count_exact": True},
            {"key": "b", "kind": "set", "count": 2, "is_count_exact": True, "expires_ms": set_expiry},
            {"key": "c", "kind": "mv", "size": 8, "siblings": 2},
            {"key": "d", "kind": "counter", "size": 2},
            {"key": "e", "kind": "kv", "size": 6, "expires_ms": key_expiry},
        ],
        "scanned": 5,
        "next_key": None,
        "cursor": None,
    }


def test_filters_select_by_type_and_by_conflict(node: RunningServer) -> None:
    node.call("POST", "/v1/kv/hits?add=1")
    store(node, line("kv", "number", value="7"), line("mv", "calm"), line("set", "s"))
    for body in (b"one", b"other"):
        node.put("/v1/mv/torn", body)
    assert names(node, kind="kv") == [("hits", "counter"), ("number", "kv")]
    assert names(node, kind="counter") == [("hits", "counter")]
    assert names(node, kind="set") == [("s", "set")]
    assert names(node, conflicts="") == [("torn", "mv")]


def test_a_search_matches_any_part_of_a_name_in_any_case_but_no_element(node: RunningServer) -> None:
    store(node, line("kv", "flags/dark-mode"), line("set", "DARKROOM"), line("map", "site", "dark"))
    store(node, line("mv", "ÄRGER"), line("kv", "light", value="dark"))
    assert names(node, search="Dark") == [("DARKROOM", "set"), ("flags/dark-mode", "kv")]
    assert names(node, search="dark", prefix="flags/") == [("flags/dark-mode", "kv")]
    assert names(node, search="är") == [("ÄRGER", "mv")]


def test_deleted_keys_and_emptied_collections_are_not_listed(node: RunningServer) -> None:
    store(node, *(line(kind, f"gone/{kind}") for kind in KINDS), line("set", "cleared"), line("kv", "kept"))
    store(node, *(line(kind, f"gone/{kind}", op="delete") for kind in KINDS))
    node.call("DELETE", "/v1/set/cleared")
    assert names(node) == names(node, separator="/") == [("kept", "kv")]


@cases("seed", range(4), quick=1, ci=2)
def test_pages_of_any_size_add_up_to_the_sorted_listing(
    node: RunningServer, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Names come from a tiny alphabet, so that types share names, and zero bytes meet set members."""
    rng = Random(seed)
    monkeypatch.setattr(key_browser, "STEP_ROWS", 2)
    monkeypatch.setattr(key_browser, "PAGE_ROWS_MAX", 9)
    drawn = {("".join(rng.choices("a/\0\1", k=rng.randint(1, 3))), rng.choice(KINDS)) for _ in range(120)}
    keys = sorted((name, kind) for name, kind in drawn if kind in ("kv", "mv") or "\0" not in name)
    rows = [
        (kind, name, element) for name, kind in keys for element in ("axz" if kind in ("set", "map") else "a")
    ]
    deleted = rng.sample(rows, len(rows) // 2)
    store(node, *(line(*row) for row in rows))
    store(node, *(line(*row, op="delete") for row in deleted))
    live = {(name, kind) for kind, name, _ in set(rows) - set(deleted)}
    ordered = sorted(live, key=lambda key: (key[0], KINDS.index(key[1])))
    for prefix in ("", "a", "a\0"):
        flat = [key for key in ordered if key[0].startswith(prefix)]
        cuts = [name.find("/", len(prefix)) + 1 for name, _ in flat]
        level = [(key[0][:cut], "folder") if cut else key for key, cut in zip(flat, cuts, strict=True)]
        for limit in (1, 100):
            assert names(node, prefix=prefix, limit=limit) == flat
            assert names(node, prefix=prefix, limit=limit, separator="/") == list(dict.fromkeys(level))


@pytest.mark.parametrize(("bound", "maximum"), [("PAGE_ROWS_MAX", 128), ("PAGE_BYTES_MAX", 20_000)])
def test_search_stops_at_budget_and_reports_progress(
    node: RunningServer, monkeypatch: pytest.MonkeyPatch, bound: str, maximum: int
) -> None:
    monkeypatch.setattr(key_browser, bound, maximum)
    store(node, *(line("kv", f"hay/{n:03}", value="v" * 100) for n in range(400)), line("kv", "needle"))
    first, *_, last = all_pages = pages(node, search="needle")
    assert (first["items"], first["next_key"]) == ([], f"hay/{first['scanned']:03}")
    assert [item["key"] for item in last["items"]] == ["needle"]
    assert sum(page["scanned"] for page in all_pages) == 401


def test_a_page_can_end_among_the_tombstones_of_a_set(
    node: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_browser, "PAGE_ROWS_MAX", 128)
    store(node, *(line("set", "s", f"{n:03}") for n in range(400)))
    store(node, *(line("set", "s", f"{n:03}", op="delete") for n in range(397)))
    first, *_, last = pages(node)
    assert first["items"] == []
    assert last["items"] == [{"key": "s", "kind": "set", "count": 3, "is_count_exact": True}]


@pytest.mark.slow
def test_the_count_of_a_large_collection_is_a_lower_bound(node: RunningServer) -> None:
    maximum = key_browser.COUNTED_ROWS_MAX
    store(node, *(line("set", "full", str(n)) for n in range(maximum)))
    store(node, *(line("set", "over", str(n)) for n in range(maximum + 1)))
    for field in range(6):
        node.put(f"/v1/map/wide?field={field}", bytes(1 << 20))
    (page,) = pages(node)
    counts = [(item["count"], item["is_count_exact"]) for item in page["items"]]
    assert counts == [(maximum, True), (maximum, False), (4, False)]


def test_an_account_learns_nothing_about_keys_that_it_may_not_read() -> None:
    with serving(trusting_node()) as server:
        store(server, *(line(kind, f"{top}/x") for kind in KINDS for top in ("a", "b", "c", "d")))
        permissions = "read a/,read c/x"
        assert names(server, permissions) == [(name, kind) for name in ("a/x", "c/x") for kind in KINDS]
        assert names(server, permissions, separator="/") == [("a/", "folder"), ("c/", "folder")]
        assert {page["next_key"] for page in pages(server, permissions, limit=1)} == {"a/x", "c/x", None}
        assert [page["scanned"] for page in pages(server, permissions, search="b")] == [8]
        assert request_as(server, permissions, "GET", "/v1/keys?prefix=b/").problem == "missing-right"
        foreign = pages(server, limit=5)[0]
        assert foreign["next_key"] == "b/x"
        assert names(server, permissions, cursor=foreign["cursor"]) == [("c/x", kind) for kind in KINDS]
        assert names(server, 'read "a/x\\u0000"') == []


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("kind=list", "bad-parameter"),
        ("limit=0", "bad-parameter"),
        ("values", "unknown-parameter"),
        ("cursor=nonsense", "bad-cursor"),
        ("cursor=AQ", "bad-cursor"),
        ("prefix=z&cursor=AQFh", "bad-cursor"),
        ("kind=set&cursor=AQFh", "bad-cursor"),
    ],
)
def test_a_malformed_request_is_rejected(node: RunningServer, query: str, problem: str) -> None:
    assert node.get(f"/v1/keys?{query}").problem == problem


def test_a_folder_ends_at_the_first_of_several_separators(node: RunningServer) -> None:
    store(node, *(line("kv", name) for name in ("a/b:c", "a:b/c", "a:d", "e/:f")))
    assert names(node, separators="/:", limit=1) == [("a/", "folder"), ("a:", "folder"), ("e/", "folder")]
    assert names(node, separators="/:", prefix="a:") == [("a:b/", "folder"), ("a:d", "kv")]
    assert names(node, separator="/:", prefix="e") == [("e/:", "folder")]
    assert node.get("/v1/keys?separators=123456789").problem == "bad-parameter"
