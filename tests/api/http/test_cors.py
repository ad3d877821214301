"""Cross-origin writes are rejected unless the origin is allowed. Other clients are unaffected."""

import json
import socket
from collections.abc import Iterator

import pytest
from multidict import CIMultiDict

from kvgossip.api.http import cors
from kvgossip.api.http.cors import check_origin, cors_headers, is_valid_host
from kvgossip.api.http.problem import ProblemError
from kvgossip.api.routes.openapi import HEADERS
from kvgossip.api.routes.table import METHODS
from kvgossip.runtime.addresses.origin import WebOrigin
from tests.api.server import RunningServer, memory_node, serving
from tests.suites import cases
from tests.waiting import DEADLINE_S

EVIL = "http://evil.example"
APP = "https://app.example"
ALLOWED = frozenset({WebOrigin.parse(APP)})
SAFELISTED_HEADERS = {"Cache-Control"}
"""Response headers that the Fetch Standard exposes to every origin."""


def rejection_reason(*fields: str, method: str = "POST", target: str = "/v1/batch") -> str:
    """Return why a request with these headers is rejected, or an empty string if it passes."""
    headers = CIMultiDict((name, text) for name, _, text in (field.partition(": ") for field in fields))
    try:
        check_origin(method, target, headers, ALLOWED)
    except ProblemError as error:
        return str(error)
    return ""


LOCAL = "Host: 127.0.0.1:7700"


@pytest.mark.parametrize(
    "fields",
    [
        # non-browser clients
        (LOCAL,),
        ("Host: any.example",),
        (),
        # fetch metadata from the browser
        (LOCAL, "Sec-Fetch-Site: same-origin"),
        (LOCAL, "Sec-Fetch-Site: none"),
        (LOCAL, "sec-fetch-site: Same-Origin"),
        (LOCAL, "Sec-Fetch-Site: same-origin", "Sec-Fetch-Site: same-origin"),
        (LOCAL, "Sec-Fetch-Site: same-origin", "Origin: http://127.0.0.1:7700"),
        (LOCAL, "Sec-Fetch-Site: same-origin", "Origin: https://a-proxy.example"),
        (LOCAL, "Sec-Fetch-Site: same-origin", "Origin: null"),
        # the origin is the host
        (LOCAL, "Origin: http://127.0.0.1:7700"),
        (LOCAL, "ORIGIN: HTTP://127.0.0.1:7700"),
        (LOCAL, "Origin: http://127.0.0.1:7700", "Origin: http://127.0.0.1:7700"),
        ("Host: localhost:80", "Origin: http://localhost"),
        ("Host: localhost", "Origin: http://localhost:80"),
        ("Host: localhost:443", "Origin: https://localhost"),
        ("Host: localhost", "Origin: https://localhost"),
        ("Host: LOCALHOST.:7700", "Origin: http://localhost:7700"),
        ("Host: [::1]:7700", "Origin: http://[::1]:7700"),
        ("Host: [0:0:0:0:0:0:0:1]", "Origin: http://[::1]"),
        # an allowed origin
        (LOCAL, f"Origin: {APP}"),
        (LOCAL, f"Origin: {APP}:443", "Sec-Fetch-Site: cross-site"),
        ("Host: app.example", f"Origin: {APP}"),
        ("Host: kvgossip:7700", f"Origin: {APP}", "Sec-Fetch-Site: same-origin"),
        ("Host: app.example:8080", "Origin: http://app.example:8080"),
        (f"Origin: {APP}",),
    ],
)
def test_non_browser_same_origin_and_allowed_origin_requests_pass(fields: tuple[str, ...]) -> None:
    assert rejection_reason(*fields) == ""


@pytest.mark.parametrize(
    "fields",
    [
        (LOCAL, "Sec-Fetch-Site: cross-site"),
        (LOCAL, "Sec-Fetch-Site: same-site"),
        (LOCAL, "Sec-Fetch-Site: "),
        (LOCAL, "sec-fetch-site: CROSS-SITE"),
        (LOCAL, "Sec-Fetch-Site: same-origin", "Sec-Fetch-Site: cross-site"),
        (LOCAL, "Sec-Fetch-Site: same-origin, cross-site"),
        (LOCAL, "Sec-Fetch-Site: cross-site", "Origin: http://127.0.0.1:7700"),
        (LOCAL, f"Origin: {EVIL}"),
        (LOCAL, "Origin: http://127.0.0.1:3000"),
        (LOCAL, "Origin: http://127.0.0.1"),
        (LOCAL, "Origin: null"),
        (LOCAL, "Origin: "),
        (LOCAL, "Origin: http://127.0.0.1:7700/"),
        (LOCAL, "Origin: http://127.0.0.1:7700", f"Origin: {EVIL}"),
        (LOCAL, f"Origin: {APP}", f"Origin: {EVIL}"),
        (LOCAL, "Origin: http://app.example"),
        (LOCAL, "Origin: https://app.example:8443"),
        (LOCAL, "Origin: https://sub.app.example"),
        ("Host: localhost:80", "Origin: https://localhost"),
        ("Host: [::1]:7700", "Origin: http://[::2]:7700"),
        ("Host: app.example", "Origin: chrome-extension://app.example"),
        # the requested host is ambiguous
        ("Origin: http://127.0.0.1:7700",),
        ("Origin: http://127.0.0.1:7700", "Sec-Fetch-Site: same-origin"),
        (LOCAL, LOCAL, "Origin: http://127.0.0.1:7700"),
        ("Host: 127.0.0.1:77000", "Origin: http://127.0.0.1:7700"),
    ],
)
def test_cross_origin_write_is_rejected(fields: tuple[str, ...]) -> None:
    assert "--allow-origin" in rejection_reason(*fields)


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example.", "evil.example:7700", "127.0.0.1.evil.example"]
)
@pytest.mark.parametrize("extra_headers", [(), ("Sec-Fetch-Site: same-origin",)])
def test_dns_rebinding_is_rejected(host: str, extra_headers: tuple[str, ...]) -> None:
    reason = rejection_reason(f"Host: {host}", f"Origin: http://{host}", *extra_headers)
    assert "DNS rebinding" in reason


def test_absolute_form_target_overrides_host_header() -> None:
    same_origin = "Origin: http://127.0.0.1:7700"
    assert not rejection_reason("Host: other", same_origin, target="http://127.0.0.1:7700/v1/batch")
    assert rejection_reason(LOCAL, same_origin, target="http://other/v1/batch")
    assert not rejection_reason(same_origin, target="http://127.0.0.1:7700")


def test_safe_methods_are_never_rejected() -> None:
    for method in ("GET", "HEAD", "OPTIONS"):
        assert not rejection_reason(LOCAL, f"Origin: {EVIL}", "Sec-Fetch-Site: cross-site", method=method)
    for method in ("PUT", "DELETE", "PATCH", "get"):
        assert rejection_reason(LOCAL, f"Origin: {EVIL}", method=method)


def test_rejection_quotes_headers_and_suggests_allow_origin() -> None:
    reason = rejection_reason(LOCAL, "Sec-Fetch-Site: cross-site", f"Origin: {EVIL}:80")
    assert "Sec-Fetch-Site: cross-site, Origin: http://evil.example:80, Host: 127.0.0.1:7700" in reason
    assert reason.endswith("--allow-origin http://evil.example")
    assert len(rejection_reason(LOCAL, "Origin: " + "x" * 60_000)) < 500


def test_cors_lists_cover_all_api_methods_and_headers() -> None:
    assert set(cors.METHODS) == METHODS
    hidden = {
        "Vary",
        "X-Content-Type-Options",
        "Content-Security-Policy",
        "X-Accel-Buffering",
        "Set-Cookie",
        *("Location", "Referrer-Policy"),
    } | {name for name in HEADERS if name.startswith("Access-")}
    assert {*cors.EXPOSED_HEADERS} == {*HEADERS} - hidden - SAFELISTED_HEADERS


def test_no_cors_headers_without_allowed_origins() -> None:
    assert cors_headers(CIMultiDict(Origin=APP), frozenset()) == {}


# -- against a running node


@pytest.fixture(scope="module")
def strict(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server


@pytest.fixture(scope="module")
def open_to_app(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node(allow_faults=True, allow_origin=(APP,))) as server:
        yield server


LINE = b'{"op": "put", "key": "planted", "value": "x"}\n'
FOREIGN = {"Origin": EVIL, "Sec-Fetch-Site": "cross-site", "Content-Type": "text/plain"}


@pytest.mark.parametrize("headers", [FOREIGN, {"Origin": EVIL}, {"Sec-Fetch-Site": "cross-site"}])
def test_cross_origin_request_has_no_side_effects(strict: RunningServer, headers: dict[str, str]) -> None:
    for method, target, body in (
        ("POST", "/v1/batch", LINE),
        ("PUT", "/v1/kv/planted", b"x"),
        ("PUT", "/v1/mv/planted", b"x"),
        ("DELETE", "/v1/kv/kept", None),
        ("DELETE", "/v1/mv/kept", None),
        ("POST", "/v1/cluster/leave", b""),
        ("POST", "/v1/cluster/forget/n2", b""),
        ("PUT", "/v1/cluster/tags", b"{}"),
        ("POST", "/v1/faults", b"{}"),
        ("DELETE", "/v1/faults", None),
        ("POST", "/nowhere", b""),
    ):
        strict.put("/v1/kv/kept", b"x")
        response = strict.call(method, target, body, headers)
        assert (response.status, response.problem) == (403, "foreign-page"), target
        assert response.headers["connection"] == "close"
    assert strict.get("/v1/kv/planted").status == 404
    assert strict.get("/v1/mv/planted").status == 404
    assert strict.get("/v1/kv/kept").body == b"x"
    assert not strict.node._stop_requested.is_set()


def test_dns_rebinding_write_stores_nothing(strict: RunningServer) -> None:
    response = strict.put("/v1/kv/rebound", b"x", Host="evil.example", Origin=EVIL)
    assert (response.status, response.problem) == (403, "foreign-page")
    assert strict.get("/v1/kv/rebound").status == 404


def test_a_page_of_the_same_origin_writes(strict: RunningServer) -> None:
    same_origin = {"Origin": f"http://127.0.0.1:{strict.port}"}
    assert strict.call("PUT", "/v1/kv/own", b"x", same_origin).status == 201
    assert (
        strict.call("PUT", "/v1/kv/own", b"x", {**same_origin, "Sec-Fetch-Site": "same-origin"}).status == 204
    )


def test_rejection_does_not_wait_for_body(strict: RunningServer) -> None:
    head = f"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nOrigin: {EVIL}\r\nContent-Length: 9\r\n"
    response = strict.send_raw(f"{head}Expect: 100-continue\r\n\r\n".encode())
    assert response.startswith(b"HTTP/1.1 403 ")


def test_origin_is_checked_after_fast_path_request_on_same_connection(strict: RunningServer) -> None:
    with socket.create_connection(("127.0.0.1", strict.port), timeout=DEADLINE_S) as raw:
        for field, status in (("Accept: */*", b"20"), (f"Origin: {EVIL}", b"403")):
            head = f"PUT /v1/kv/plain HTTP/1.1\r\nHost: n\r\n{field}\r\nContent-Length: 1\r\n\r\nx"
            raw.sendall(head.encode())
            assert raw.recv(4_096).startswith(b"HTTP/1.1 " + status)


def test_unlisted_origin_gets_no_cors_headers(strict: RunningServer) -> None:
    for response in (
        strict.call("GET", "/v1/kv/a", headers={"Origin": APP}),
        strict.call("OPTIONS", "/v1/kv/a", headers={"Origin": APP, "Access-Control-Request-Method": "PUT"}),
    ):
        assert response.status in (404, 405)
        assert not [name for name in response.headers if name.startswith("access-control") or name == "vary"]


def test_preflight_succeeds_only_for_allowed_origin(open_to_app: RunningServer) -> None:
    preflight_headers = {
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "kv-context",
    }
    response = open_to_app.call("OPTIONS", "/v1/kv/a", headers={"Origin": APP, **preflight_headers})
    assert (response.status, response.body) == (204, b"")
    assert response.headers["access-control-allow-origin"] == APP
    assert response.headers["access-control-allow-methods"] == "GET, HEAD, PUT, POST, PATCH, DELETE"
    assert "Kv-Context" in response.headers["access-control-allow-headers"]
    assert int(response.headers["access-control-max-age"]) > 0
    other = open_to_app.call("OPTIONS", "/v1/kv/a", headers={"Origin": EVIL, **preflight_headers})
    assert other.status == 405
    assert "access-control-allow-origin" not in other.headers


def test_every_response_to_allowed_origin_has_cors_headers(
    open_to_app: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def status_of(method: str, target: str, body: bytes | None = None, field: str = "Accept: */*") -> int:
        name, _, text = field.partition(": ")
        response = open_to_app.call(method, target, body, {"Origin": APP, name: text})
        assert response.headers["access-control-allow-origin"] == APP
        assert "Kv-Context" in response.headers["access-control-expose-headers"]
        assert response.headers["vary"] == "Origin"
        return response.status

    assert status_of("PUT", "/v1/kv/a", b"x") == 201
    assert status_of("PUT", "/v1/kv/a", b"x") == 204
    assert status_of("GET", "/v1/kv/a") == 200
    assert status_of("GET", "/v1/kv/a", None, "If-None-Match: *") == 304
    assert status_of("GET", "/v1/kv/none") == 404
    assert status_of("PUT", "/v1/kv/a", b"x", "Content-Type: x") == 415
    assert status_of("POST", "/v1/batch", LINE) == 200
    assert status_of("HEAD", "/v1/cluster/events") == 200
    assert status_of("PUT", "/v1/mv/a", b"x") == 201
    assert status_of("PUT", "/v1/mv/a", b"y") == 204
    assert status_of("GET", "/v1/mv/a") == 300
    monkeypatch.setattr(open_to_app.node, "replica", None)
    assert status_of("GET", "/v1/kv/a") == 500


def test_responses_vary_by_origin(open_to_app: RunningServer) -> None:
    open_to_app.put("/v1/kv/cached", b"x")
    response = open_to_app.get("/v1/kv/cached")
    assert response.headers["vary"] == "Origin"
    assert "access-control-allow-origin" not in response.headers


def test_allowed_origin_can_write_through_proxy(open_to_app: RunningServer) -> None:
    for host in ("app.example", "127.0.0.1", "kvgossip:7700"):
        assert open_to_app.put("/v1/kv/proxied", b"x", Host=host, Origin=APP).status in (201, 204)
    response = open_to_app.put("/v1/kv/proxied", b"x", Origin=EVIL)
    assert (response.status, response.problem) == (403, "foreign-page")
    assert json.loads(response.body)["detail"].endswith(f"--allow-origin {EVIL}")


# -- the syntax of Host, on both the fast path and the router

VALID = [
    *("", "n1", "n1:7700", "localhost:", "127.0.0.1:7700", "[::1]", "[::1]:7700", "[fe80::1%25eth0]:7700"),
    *("a_b.example.", "xn--mller-kva.example", "a~b", "%41", "a,b"),
]
INVALID = [
    *(
        "a b",
        "n/",
        "http://n",
        "user@n",
        "n:x",
        "n:1:2",
        "[::1",
        "::1",
        "[n]",
        "%4",
        "m\xfcller",
        "n?",
        "<n>",
    ),
]


def test_names_and_addresses_are_hosts() -> None:
    assert [text for text in VALID if not is_valid_host(text)] == []
    assert [text for text in INVALID if is_valid_host(text)] == []


@cases("request_line", [b"GET /v1/kv/a", b"PUT /v1/kv/host", b"GET /livez"], quick=1)
@cases("host", INVALID, quick=3)
def test_an_invalid_host_is_400(server: RunningServer, request_line: bytes, host: str) -> None:
    head = b"%b HTTP/1.1\r\nHost: %b\r\nContent-Length: 0\r\n\r\n" % (request_line, host.encode())
    if request_line.startswith(b"GET"):
        head = head.replace(b"Content-Length: 0\r\n", b"")
    response = server.send_raw(head)
    assert response.startswith(b"HTTP/1.1 400 ")
    assert b"the Host header '" in response
    assert server.get("/v1/kv/host").status == 404
