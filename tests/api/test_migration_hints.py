"""Habits from Consul and etcd: what is harmless is accepted, and everything else is told our way."""

from urllib.parse import urlencode

import pytest

from tests.api.server import Served


@pytest.fixture(autouse=True)
def flags(served: Served) -> None:
    for name in ("a", "b+c"):
        served.put(f"/v1/kv/flags/{name}", b"on", Content_Type="text/plain")


@pytest.mark.parametrize("query", ["raw", "raw=true", "stale&raw"])
def test_what_asks_for_what_happens_anyway_is_accepted(served: Served, query: str) -> None:
    assert served.get(f"/v1/kv/flags/a?{query}").body == b"on"


@pytest.mark.parametrize(
    ("method", "target", "advice"),
    [
        ("GET", "/v1/kv/flags/?recurse", "GET /v1/kv?prefix=flags/&values"),
        ("GET", "/v1/kv/flags/?recurse=true", "GET /v1/kv?prefix=flags/&values"),
        ("GET", "/v1/kv/flags/?keys", "GET /v1/kv?prefix=flags/&keys"),
        ("GET", "/v1/mv/flags/?keys&separator=/", "GET /v1/mv?prefix=flags/&keys"),
        ("GET", "/v1/kv/flags/b+c?recurse", "GET /v1/kv?prefix=flags/b%2Bc&values"),
        ("GET", "/v1/kv?recurse", "GET /v1/kv?prefix=app/&values"),
        ("DELETE", "/v1/kv/flags/?recurse", "DELETE /v1/kv?prefix=flags/"),
        ("PUT", "/v1/kv/flags/a?cas=0", "If-None-Match: *"),
        ("DELETE", "/v1/kv/flags/a?cas=7", "If-Match"),
        ("PUT", "/v1/kv/flags/a?acquire=x", "has no locks"),
        ("GET", "/v1/kv/flags/a?index=7&wait=1m", "watch&prefix"),
        ("PUT", "/v1/kv/flags/a?ex=60", "ttl=60"),
    ],
)
def test_a_parameter_of_consul_is_told_our_way(served: Served, method: str, target: str, advice: str) -> None:
    answer = served.call(method, target, b"x")
    assert (answer.status, answer.problem) == (400, "unknown-parameter")
    assert advice in str(answer.json()["detail"])
    assert served.get("/v1/kv/flags/a").body == b"on"


@pytest.mark.parametrize(
    ("key", "found"), [("flags/", ["flags/a", "flags/b+c"]), ("flags/b+", ["flags/b+c"])]
)
def test_the_advice_for_a_key_works_as_it_stands(served: Served, key: str, found: list[str]) -> None:
    detail = str(served.get(f"/v1/kv/{key}?keys").json()["detail"])
    advised = detail.partition("GET ")[2].partition(" ")[0]
    assert served.get(advised).json()["keys"] == found


@pytest.mark.parametrize(
    ("method", "target", "advice"),
    [
        ("POST", "/v3/kv/range", "GET /v1/kv/KEY"),
        ("POST", "/v3beta/kv/put", "PUT /v1/kv/KEY"),
        ("POST", "/v3/kv/deleterange", "DELETE /v1/kv?prefix=app/"),
        ("POST", "/v3/kv/txn", "POST /v1/batch"),
        ("POST", "/v3/lease/grant", "?ttl=60"),
        ("PUT", "/v2/keys/message", "PUT /v1/kv/KEY"),
        ("GET", "/v2/keys/", "GET /v1/kv/KEY"),
        ("PUT", "/v1/txn", "POST /v1/batch"),
        ("PUT", "/v1/session/create", "has no locks"),
        ("GET", "/health", "/readyz"),
        ("GET", "/nowhere", "see /openapi.json"),
    ],
)
def test_a_path_of_another_store_is_told_our_way(
    served: Served, method: str, target: str, advice: str
) -> None:
    answer = served.call(method, target, b"{}")
    assert (answer.status, answer.problem) == (404, "unknown-path")
    assert advice in str(answer.json()["detail"])


@pytest.mark.parametrize(
    ("method", "query", "advice"),
    [
        ("GET", "", "GET /v1/kv?keys"),
        ("GET", "?keys", "GET /v1/kv?keys"),
        ("GET", "?recurse", "GET /v1/kv?prefix=app/&values"),
        ("PUT", "", "PUT /v1/kv/KEY"),
        ("DELETE", "", "nothing was deleted"),
        ("DELETE", "?recurse", "nothing was deleted"),
    ],
)
def test_a_slash_without_a_key_is_told_what_is_missing(
    served: Served, method: str, query: str, advice: str
) -> None:
    answer = served.call(method, f"/v1/kv/{query}", b"x")
    assert (answer.status, answer.problem) == (400, "bad-key")
    assert advice in str(answer.json()["detail"])
    assert served.get("/v1/kv/flags/a").status == 200


@pytest.mark.parametrize("flag", [True, 1, "TRUE", "true", ""])
def test_a_flag_may_be_written_as_programs_write_it(served: Served, flag: object) -> None:
    query = urlencode({"prefix": "flags/a", "keys": flag})
    assert served.get(f"/v1/kv?{query}").json() == {"keys": ["flags/a"], "cursor": None}
    assert "items" in served.get("/v1/kv?keys=False").json()
    assert "items" in served.get("/v1/kv?keys=0").json()


def test_an_empty_cursor_is_where_a_listing_begins(served: Served) -> None:
    assert served.get("/v1/kv?cursor=&keys").json() == served.get("/v1/kv?keys").json()
