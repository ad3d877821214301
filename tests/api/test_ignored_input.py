"""Every route rejects or points out input that it would ignore, and ordinary requests get no hint."""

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


def test_every_write_route_points_out_what_it_ignores(server, monkeypatch) -> None:
    async def succeed(*_: object) -> BufferedResponse:
        return BufferedResponse(204, {})

    for route in ROUTES:
        if route.method in SAFE_METHODS:
            continue
        method, path = route.method, path_of(route)
        stub = replace(route, adapter=replace(route.adapter, handler=succeed))
        monkeypatch.setitem(find_resource(path).routes, method, stub)
        for body in (b"{}",) if route.body else (None, b"{}"):
            assert "kv-hint" not in server.call(method, path, body).headers, route
        for name in {"If-Match", "If-None-Match", "Kv-Context"}.difference(route.headers):
            assert name in server.call(method, path, headers={name: "*"}).headers["kv-hint"], route
        if route.body is None and not route.checks_body:
            assert "body was ignored" in server.call(method, path, b"copies=2").headers["kv-hint"], route
        for name in {"member", "field"}.intersection(route.query):
            assert "is empty" in server.call(method, f"{path}?{name}=").headers["kv-hint"], route
        for name in route.limiting_fields:
            assert server.call(method, path, f"{name}=1".encode()).problem == "bad-body", route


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
        ("/v1/set/s", b'--b\r\nContent-Disposition: form-data; name="member"\r\n\r\nada\r\n--b--'),
        ("/v1/map/m", b'{"reason": "old", "field": "ada"}'),
        ("/v1/kv?prefix=p/", b"prefix=p/ada"),
        ("/v1/kv?prefix=p/", b'{"keys": ["p/ada"]}'),
    ):
        assert server.call("DELETE", target, iter([body]) if is_chunked else body).problem == "bad-body"
    assert [server.get(key).status for key in keys] == [204, 200, 200]


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("/v1/set/t", b"[42]"),
        ("/v1/set/t", b'[{"member": "ada"}]'),
        ("/v1/set/t", b'{"@type": "Removal", "member": "ada"}'),
        ("/v1/set/t", b'{"Member": "ada"}'),
        ("/v1/kv?prefix=t/", b'{"dryRun": true}'),
        ("/v1/kv?prefix=t/", b"dry_run=1"),
    ],
)
def test_a_limit_is_recognized_however_a_language_serializes_it(server, target: str, body: bytes) -> None:
    keys = ("/v1/set/t?member=bob", "/v1/kv/t/bob")
    for key in keys:
        server.put(key, b"")
    assert server.call("DELETE", target, body).problem == "bad-body"
    assert [server.get(key).status for key in keys] == [204, 200]


def test_harmless_body_keeps_its_result(server) -> None:
    for key, target, body, has_hint in (
        ("/v1/set/h?member=a", "/v1/set/h", b"{}\n", False),
        ("/v1/set/h?member=a", "/v1/set/h", b'{"audit": {"member": "a"}}', True),
        ("/v1/set/h?member=a", "/v1/set/h", b'{"member": null, "dry-run": false}', True),
        ("/v1/set/h?member=a", "/v1/set/h", b'{"Member": null, "dryRun": false}', True),
        ("/v1/set/h?member=a", "/v1/set/h", b"[ ]", True),
        ("/v1/set/h?member=a", "/v1/set/h", b"[cron] nightly cleanup", True),
        ("/v1/set/h?member=a", "/v1/set/h?member=a", b"member=a", True),
        ("/v1/kv/h/a", "/v1/kv?prefix=h/", b"prefix=h%2F", True),
    ):
        server.put(key, b"")
        assert ("kv-hint" in server.call("DELETE", target, body).headers) == has_hint
        assert server.get(key).status == 404


@pytest.mark.parametrize(
    ("method", "target", "body", "mistake", "correction"),
    [
        ("POST", "/v1/map/e?add=1&field=@", "", "", "a"),
        ("POST", "/v1/set/e", '{"add": ["@"]}', "", "a"),
        ("PATCH", "/v1/map/f", '{"@": 1}', "", "a"),
        ("GET", "/v1/kv", "@", "prefix=a", ""),
        ("PUT", "/v1/history/kv?keep=off&prefix=@", "", "", "a"),
        ("POST", "/v1/batch", '{"kind": "set", "key": "e", "member": "@"}', "", "a"),
        ("POST", "/v1/batch", '{"key": "e", "value": "", "expires_ms": 1700000000@}', "", "000"),
        ("POST", "/v1/faults", '{"block": ["@"]}', "localhost:1", "n1"),
    ],
)
def test_only_the_mistake_gets_a_hint(server, method, target, body, mistake, correction) -> None:
    for text in (mistake, correction):
        response = server.call(method, target.replace("@", text), body.replace("@", text).encode())
        assert response.status < 300
        assert ("kv-hint" in response.headers or b'"hint"' in response.body) == (text == mistake)


def test_batch_and_increment_point_out_ignored_headers(server) -> None:
    for target, name, text in (
        ("/v1/batch", "If-None-Match", "*"),
        ("/v1/batch", "Idempotency-Key", ""),
        ("/v1/kv/count?add=1", "Kv-Context", "x"),
    ):
        assert name in server.call("POST", target, headers={name: text}).headers["kv-hint"]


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
