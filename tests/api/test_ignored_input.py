"""Every route rejects input that it would ignore, and accepts the placeholders of ordinary clients."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace

import pytest

from kvgossip.api.http.cors import SAFE_METHODS
from kvgossip.api.http.response import BufferedResponse
from kvgossip.api.routes.route import Route
from kvgossip.api.routes.table import ROUTES, find_resource
from tests.api.server import RunningServer, memory_node, serving


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node(allow_faults=True)) as server:
        yield server


def path_of(route: Route) -> str:
    return re.sub(r"{\w+}", "walk", route.path)


@pytest.mark.slow
def test_every_route_rejects_what_it_would_ignore(server, monkeypatch) -> None:
    async def succeed(*_: object) -> BufferedResponse:
        return BufferedResponse(204, {})

    for route in ROUTES:
        method, path = route.method, path_of(route)
        stub = replace(route, adapter=replace(route.adapter, handler=succeed))
        monkeypatch.setitem(find_resource(path).routes, method, stub)
        assert server.call(method, path, b"{}").status < 300, route
        conditions = (
            ()
            if method in SAFE_METHODS
            else ("If-Match", "If-None-Match", "If-Unmodified-Since", "Kv-Context")
        )
        for name in {"Kv-TTL", "Kv-Expires", "Kv-Copies", *conditions}.difference(route.headers):
            assert server.call(method, path, headers={name: "*"}).status == 400, (route, name)
        if route.body is None and not route.checks_body:
            assert server.call(method, path, b"copies=2").status == 400, route


@pytest.mark.slow
def test_every_route_rejects_a_repeated_parameter_and_explains_a_stray_slash(server) -> None:
    for route in ROUTES:
        method, path = route.method, path_of(route)
        if method == "HEAD" or path == "/":
            continue
        for name in route.query:
            assert b"more than once" in server.call(method, f"{path}?{name}=1&{name}=1").body, route
        assert b"slash" in server.call(method, f"/{path}").body, route
        if not find_resource(f"{path}/").routes:
            assert b"slash" in server.call(method, f"{path}/").body, route
    assert b"slash" not in server.get("/nothing/").body


@pytest.mark.parametrize("is_chunked", [False, True])
def test_delete_that_its_body_limits_changes_nothing(server, is_chunked: bool) -> None:
    keys = ("/v1/set/s?member=bob", "/v1/map/m?field=bob", "/v1/kv/p/bob")
    for key in keys:
        server.put(key, b"")
    for target, body in (
        ("/v1/set/s", b"member=ada"),
        ("/v1/set/s", b"member="),
        ("/v1/set/s", b'["ada"]'),
        ("/v1/set/s", json.dumps({"remove": ["ada"] * 3_000}).encode()),
        ("/v1/set/s", b"[42]"),
        ("/v1/set/s", b" " * 100 + b"member=ada"),
        ("/v1/kv/p/bob", b"copies=3"),
        ("/v1/map/m", b'{"reason": "old", "field": "ada"}'),
        ("/v1/kv?prefix=p/", b"prefix=p/ada"),
        ("/v1/kv?prefix=p/", b'{"keys": ["p/ada"]}'),
    ):
        assert server.call("DELETE", target, iter([body]) if is_chunked else body).problem == "bad-body"
    assert [server.get(key).status for key in keys] == [204, 200, 200]


@pytest.mark.parametrize("body", [b"", b"{}\n", b"[ ]", b'""', b"null", b"\xef\xbb\xbf{}"])
def test_a_placeholder_body_is_accepted(server, body: bytes) -> None:
    for sent in (body, iter([body])):
        server.put("/v1/kv/h", b"")
        assert server.call("GET", "/v1/kv/h", body).status == 200
        assert server.call("DELETE", "/v1/kv/h", sent).status == 204
        assert server.get("/v1/kv/h").status == 404


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("POST", "/v1/revert/kv?to=0s&prefix="),
        ("PUT", "/v1/history/kv?keep=off&prefix="),
        ("PUT", "/v1/history/kv?keep=1m&prefix="),
        ("PUT", "/v1/history/kv?keep=1h&versions=1&prefix="),
    ],
)
def test_an_empty_prefix_must_be_confirmed(server, method: str, target: str) -> None:
    policy = server.put("/v1/history/kv?keep=1h&versions=100&prefix=", b"").json()["policy"]
    for headers in ({"Accept": "*/*"}, {"Accept-Encoding": "identity"}):  # curl and urllib
        assert "Kv-Delete: all" in server.call(method, target, headers=headers).json()["detail"]
    assert policy in server.get("/v1/history").json()["policies"]
    assert server.call(method, f"{target}a").status == 200
    assert server.call(method, target, headers={"Kv-Delete": "all"}).status == 200


def test_a_policy_for_all_keys_needs_no_confirmation_unless_it_keeps_less() -> None:
    with serving(memory_node()) as server:
        target = "/v1/history/kv?prefix=&keep="
        for query in ("1h&versions=5", "1h&versions=5", "2h", "2h&versions=6"):
            assert server.put(target + query, b"").status == 200, query
        server.put("/v1/kv/k", b"1")
        assert server.call("PUT", f"{target}off", headers={"Kv-Delete": "all"}).status == 200
        assert server.put(f"{target}1h&versions=5", b"").status == 400, "the records have outlived the policy"
        assert server.put(f"{target}1h&versions=6", b"").status == 200


def test_an_element_may_have_an_empty_name(server) -> None:
    assert server.put("/v1/set/e?member=", b"").status == 201
    assert server.call("POST", "/v1/map/e?add=1&field=").body == b"1\n"
    assert server.get("/v1/set/e").json()["members"] == [""]
    assert server.get("/v1/map/e?field=").body == b"1"


def test_a_batch_or_increment_that_cannot_be_honored_changes_nothing(server) -> None:
    server.put("/v1/kv/count", b"1")
    line = b'{"op": "add", "key": "count", "add": 1}'
    for target, body, name, text in (
        ("/v1/batch", line, "If-None-Match", "*"),
        ("/v1/batch", line, "Idempotency-Key", ""),
        ("/v1/kv/count?add=1", None, "Kv-Context", "x"),
    ):
        assert name in server.call("POST", target, body, {name: text}).json()["detail"]
    in_seconds = b'{"key": "count", "value": "2", "expires_ms": 1700000000}'
    assert server.call("POST", "/v1/batch", in_seconds).json()["status"] == 400
    assert server.get("/v1/kv/count").body == b"1"


def test_errors_name_their_cause(server) -> None:
    for word in ("null", "None", "undefined"):
        assert b"variable" in server.get(f"/v1/kv?watch&wait=1&token={word}").body
        assert b"variable" in server.get(f"/v1/kv?cursor={word}").body
        assert b"variable" in server.call("GET", "/v1/kv/a", headers={"Kv-Session": word}).body
    for prefix in ("städte", "a b"):
        request = f"GET /v1/kv?prefix={prefix} HTTP/1.1\r\nHost: localhost\r\n\r\n"
        assert b"percent-encode" in server.send_raw(request.encode())


def test_missing_key_recommends_only_requests_that_exist(server) -> None:
    for route in ROUTES:
        if route.path.endswith("{key}") and route.method != "HEAD":
            detail = server.call(route.method, route.prefix).json()["detail"]
            for method, path, query in re.findall(r"([A-Z]+) (/[^\s?]+)(\S*)", detail):
                assert set(re.findall(r"[?&](\w+)", query)) <= set(find_resource(path).routes[method].query)
