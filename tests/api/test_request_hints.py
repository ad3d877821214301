"""A misplaced parameter or an incomplete path is rejected with the request that was probably meant."""

from urllib.parse import urlencode

import pytest

from tests.api.server import RunningServer


@pytest.fixture(autouse=True)
def flags(server: RunningServer) -> None:
    for name in ("a", "b+c"):
        server.put(f"/v1/kv/flags/{name}", b"on", Content_Type="text/plain")


@pytest.mark.parametrize("query", ["raw", "raw=true", "stale&raw"])
def test_parameters_matching_default_behavior_are_accepted(server: RunningServer, query: str) -> None:
    assert server.get(f"/v1/kv/flags/a?{query}").body == b"on"


@pytest.mark.parametrize(
    ("method", "target", "hint"),
    [
        ("GET", "/v1/kv/flags/?values", "GET /v1/kv?prefix=flags/&values"),
        ("GET", "/v1/kv/flags/?keys", "GET /v1/kv?prefix=flags/&keys"),
        ("GET", "/v1/mv/flags/?keys&separator=/", "GET /v1/mv?prefix=flags/&keys"),
        ("GET", "/v1/kv/flags/b+c?values", "GET /v1/kv?prefix=flags/b%2Bc&values"),
        ("DELETE", "/v1/kv/flags/?values", "DELETE /v1/kv?prefix=flags/"),
        ("PUT", "/v1/kv/flags/a?cas=0", "cas"),
    ],
)
def test_unsupported_parameter_gets_hint(server: RunningServer, method: str, target: str, hint: str) -> None:
    response = server.call(method, target, b"x")
    assert (response.status, response.problem) == (400, "unknown-parameter")
    assert hint in str(response.json()["detail"])
    assert server.get("/v1/kv/flags/a").body == b"on"


@pytest.mark.parametrize(
    ("key", "expected"), [("flags/", ["flags/a", "flags/b+c"]), ("flags/b+", ["flags/b+c"])]
)
def test_suggested_request_works_verbatim(server: RunningServer, key: str, expected: list[str]) -> None:
    detail = str(server.get(f"/v1/kv/{key}?keys").json()["detail"])
    suggested = detail.partition("GET ")[2].partition(" ")[0]
    assert server.get(suggested).json()["keys"] == expected


@pytest.mark.parametrize(
    ("method", "query", "hint"),
    [
        ("GET", "", "GET /v1/kv?keys"),
        ("GET", "?keys", "GET /v1/kv?keys"),
        ("GET", "?values", "GET /v1/kv?prefix=app/&values"),
        ("PUT", "", "PUT /v1/kv/KEY"),
        ("DELETE", "", "nothing was deleted"),
        ("DELETE", "?values", "nothing was deleted"),
    ],
)
def test_missing_key_gets_hint(server: RunningServer, method: str, query: str, hint: str) -> None:
    response = server.call(method, f"/v1/kv/{query}", b"x")
    assert (response.status, response.problem) == (400, "bad-key")
    assert hint in str(response.json()["detail"])
    assert server.get("/v1/kv/flags/a").status == 200


@pytest.mark.parametrize("flag", [True, 1, "TRUE", "true", ""])
def test_flag_accepts_common_boolean_spellings(server: RunningServer, flag: object) -> None:
    query = urlencode({"prefix": "flags/a", "keys": flag})
    assert server.get(f"/v1/kv?{query}").json() == {"keys": ["flags/a"], "cursor": None}
    assert "items" in server.get("/v1/kv?keys=False").json()
    assert "items" in server.get("/v1/kv?keys=0").json()


def test_empty_cursor_starts_listing(server: RunningServer) -> None:
    assert server.get("/v1/kv?cursor=&keys").json() == server.get("/v1/kv?keys").json()


@pytest.mark.parametrize(
    ("target", "hint"),
    [
        ("/kv/flags/a", "/v1/kv/flags/a"),
        ("/mv/cart", "/v1/mv/cart"),
        ("/v1/kv/cart", "GET /v1/mv/KEY"),
    ],
)
def test_guessed_path_names_the_right_one(server: RunningServer, target: str, hint: str) -> None:
    response = server.get(target)
    assert response.status == 404
    assert hint in str(response.json()["detail"])


@pytest.mark.parametrize("name", ["copies", "replicas"])
def test_bad_replica_count_names_the_parameter_that_was_sent(server: RunningServer, name: str) -> None:
    assert str(server.put(f"/v1/kv/replicas?{name}=x", b"x").json()["detail"]).startswith(f"{name} must be")


def test_replicas_means_copies(server: RunningServer) -> None:
    response = server.put("/v1/kv/replicas?replicas=1&max-wait=0", b"x")
    assert response.headers["kv-copies"] == "1/1"
    assert server.put("/v1/kv/replicas?replicas=1&copies=1", b"x").problem == "bad-parameter"


@pytest.mark.parametrize(("header", "hint"), [("Kv-TTL", "?ttl="), ("Kv-Copies", "?copies=")])
def test_parameter_sent_as_a_header_is_rejected(server: RunningServer, header: str, hint: str) -> None:
    response = server.call("PUT", f"/v1/kv/{header}", b"x", headers={header: "2"})
    assert (response.status, server.get(f"/v1/kv/{header}").status) == (400, 404)
    assert hint in response.json()["detail"]


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/v1/kv/flags/?recurse", 400),
        ("GET", "/v1/kv?recurse", 400),
        ("DELETE", "/v1/kv/?recurse", 400),
        ("DELETE", "/v1/kv/flags/?recurse", 400),
        ("DELETE", "/v1/kv/flags/a?cas=7", 400),
        ("PUT", "/v1/kv/flags/a?acquire=x", 400),
        ("PUT", "/v1/kv/flags/a?ex=60", 400),
        ("PUT", "/v1/mv/flags/a?vclock=x", 400),
        ("GET", "/v1/kv/flags/a?index=7&wait=1m", 400),
        ("POST", "/v3/kv/deleterange", 404),
        ("PUT", "/v2/keys/flags/a", 404),
        ("PUT", "/v1/txn", 404),
    ],
)
def test_a_request_for_another_store_is_refused_and_changes_nothing(
    server: RunningServer, method: str, target: str, status: int
) -> None:
    assert server.call(method, target, b"x").status == status
    assert (server.get("/v1/kv/flags/a").body, server.get("/v1/mv/flags/a").status) == (b"on", 404)
