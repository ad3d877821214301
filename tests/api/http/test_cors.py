"""A foreign web page changes nothing, an allowed one may use the whole API, and programs notice nothing."""

import json
import socket
from collections.abc import Iterator

import pytest
from multidict import CIMultiDict

from kvgossip.api.http import cors as web_pages
from kvgossip.api.http.cors import check_page, page_headers
from kvgossip.api.http.problem import ProblemError
from kvgossip.api.routes.openapi_components import HEADERS
from kvgossip.api.routes.table import METHODS
from kvgossip.runtime.addresses.origin import Origin
from tests.api.server import TIMEOUT_S, Served, memory_node, serving

EVIL = "http://evil.example"
APP = "https://app.example"
ALLOWED = frozenset({Origin.parse(APP)})
SEEN_BY_EVERY_PAGE = {"Cache-Control"}
"""Headers of ours that every page may see, by the Fetch Standard."""


def refusal(*fields: str, method: str = "POST", target: str = "/v1/batch") -> str:
    """Why a request with these fields is refused; empty if it is not."""
    headers = CIMultiDict((name, text) for name, _, text in (field.partition(": ") for field in fields))
    try:
        check_page(method, target, headers, ALLOWED)
    except ProblemError as error:
        return str(error)
    return ""


LOCAL = "Host: 127.0.0.1:7700"


@pytest.mark.parametrize(
    "fields",
    [
        # programs
        (LOCAL,),
        ("Host: any.example",),
        (),
        # what the browser says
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
        # an allowed page
        (LOCAL, f"Origin: {APP}"),
        (LOCAL, f"Origin: {APP}:443", "Sec-Fetch-Site: cross-site"),
        ("Host: app.example", f"Origin: {APP}"),
        ("Host: kvgossip:7700", f"Origin: {APP}", "Sec-Fetch-Site: same-origin"),
        ("Host: app.example:8080", "Origin: http://app.example:8080"),
        (f"Origin: {APP}",),
    ],
)
def test_programs_own_pages_and_allowed_ones_pass(fields: tuple[str, ...]) -> None:
    assert refusal(*fields) == ""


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
        # it is unclear which host was asked
        ("Origin: http://127.0.0.1:7700",),
        ("Origin: http://127.0.0.1:7700", "Sec-Fetch-Site: same-origin"),
        (LOCAL, LOCAL, "Origin: http://127.0.0.1:7700"),
        ("Host: 127.0.0.1:77000", "Origin: http://127.0.0.1:7700"),
    ],
)
def test_a_foreign_page_is_refused(fields: tuple[str, ...]) -> None:
    assert "--allow-origin" in refusal(*fields)


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example.", "evil.example:7700", "127.0.0.1.evil.example"]
)
@pytest.mark.parametrize("more", [(), ("Sec-Fetch-Site: same-origin",)])
def test_a_page_that_lets_its_name_point_here_is_refused(host: str, more: tuple[str, ...]) -> None:
    said = refusal(f"Host: {host}", f"Origin: http://{host}", *more)
    assert "DNS rebinding" in said


def test_the_host_of_a_whole_url_counts_and_the_header_does_not() -> None:
    own = "Origin: http://127.0.0.1:7700"
    assert not refusal("Host: other", own, target="http://127.0.0.1:7700/v1/batch")
    assert refusal(LOCAL, own, target="http://other/v1/batch")
    assert not refusal(own, target="http://127.0.0.1:7700")


def test_a_request_that_reads_is_never_refused() -> None:
    for method in ("GET", "HEAD", "OPTIONS"):
        assert not refusal(LOCAL, f"Origin: {EVIL}", "Sec-Fetch-Site: cross-site", method=method)
    for method in ("PUT", "DELETE", "PATCH", "get"):
        assert refusal(LOCAL, f"Origin: {EVIL}", method=method)


def test_the_refusal_says_what_was_seen_and_how_to_allow_it() -> None:
    said = refusal(LOCAL, "Sec-Fetch-Site: cross-site", f"Origin: {EVIL}:80")
    assert said == (
        "the request comes from a web page of another origin"
        " (Sec-Fetch-Site: cross-site, Origin: http://evil.example:80, Host: 127.0.0.1:7700);"
        " to allow it, start the node with --allow-origin http://evil.example"
    )
    assert len(refusal(LOCAL, "Origin: " + "x" * 60_000)) < 500


def test_pages_may_do_what_the_api_can_and_see_what_it_says() -> None:
    assert set(web_pages.METHODS) == METHODS
    hidden = {
        "Vary",
        "X-Content-Type-Options",
        "Content-Security-Policy",
        "X-Accel-Buffering",
        "Set-Cookie",
        *("Location", "Referrer-Policy"),
    } | {name for name in HEADERS if name.startswith("Access-")}
    assert {*web_pages.ANSWER_HEADERS} == {*HEADERS} - hidden - SEEN_BY_EVERY_PAGE


def test_without_allowed_pages_no_answer_has_a_header_more() -> None:
    assert page_headers(CIMultiDict(Origin=APP), frozenset()) == {}


# -- a node


@pytest.fixture(scope="module")
def strict(short_or_long: None) -> Iterator[Served]:
    with serving(memory_node()) as served:
        yield served


@pytest.fixture(scope="module")
def open_to_app(short_or_long: None) -> Iterator[Served]:
    with serving(memory_node(allow_faults=True, allow_origin=(APP,))) as served:
        yield served


LINE = b'{"op": "put", "key": "planted", "value": "x"}\n'
FOREIGN = {"Origin": EVIL, "Sec-Fetch-Site": "cross-site", "Content-Type": "text/plain"}


@pytest.mark.parametrize("headers", [FOREIGN, {"Origin": EVIL}, {"Sec-Fetch-Site": "cross-site"}])
def test_a_foreign_page_stores_nothing_and_stops_no_node(strict: Served, headers: dict[str, str]) -> None:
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
        answer = strict.call(method, target, body, headers)
        assert (answer.status, answer.problem) == (403, "foreign-page"), target
        assert answer.headers["connection"] == "close"
    assert strict.get("/v1/kv/planted").status == 404
    assert strict.get("/v1/mv/planted").status == 404
    assert strict.get("/v1/kv/kept").body == b"x"
    assert not strict.node._asked_to_stop.is_set()


def test_a_page_that_rebinds_its_name_stores_nothing(strict: Served) -> None:
    answer = strict.put("/v1/kv/rebound", b"x", Host="evil.example", Origin=EVIL)
    assert (answer.status, answer.problem) == (403, "foreign-page")
    assert strict.get("/v1/kv/rebound").status == 404


def test_a_page_of_the_same_origin_writes(strict: Served) -> None:
    own = {"Origin": f"http://127.0.0.1:{strict.port}"}
    assert strict.call("PUT", "/v1/kv/own", b"x", own).status == 201
    assert strict.call("PUT", "/v1/kv/own", b"x", {**own, "Sec-Fetch-Site": "same-origin"}).status == 204


def test_the_body_of_a_refused_request_need_not_come(strict: Served) -> None:
    head = f"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nOrigin: {EVIL}\r\nContent-Length: 9\r\n"
    answer = strict.send_raw(f"{head}Expect: 100-continue\r\n\r\n".encode())
    assert answer.startswith(b"HTTP/1.1 403 ")


def test_a_connection_that_was_plain_so_far_does_not_let_a_page_through(strict: Served) -> None:
    with socket.create_connection(("127.0.0.1", strict.port), timeout=TIMEOUT_S) as raw:
        for field, status in (("Accept: */*", b"20"), (f"Origin: {EVIL}", b"403")):
            head = f"PUT /v1/kv/plain HTTP/1.1\r\nHost: n\r\n{field}\r\nContent-Length: 1\r\n\r\nx"
            raw.sendall(head.encode())
            assert raw.recv(4_096).startswith(b"HTTP/1.1 " + status)


def test_nothing_is_said_to_pages_that_nobody_allowed(strict: Served) -> None:
    for answer in (
        strict.call("GET", "/v1/kv/a", headers={"Origin": APP}),
        strict.call("OPTIONS", "/v1/kv/a", headers={"Origin": APP, "Access-Control-Request-Method": "PUT"}),
    ):
        assert answer.status in (404, 405)
        assert not [name for name in answer.headers if name.startswith("access-control") or name == "vary"]


def test_an_allowed_page_is_told_what_it_may_send(open_to_app: Served) -> None:
    asked = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "kv-context"}
    answer = open_to_app.call("OPTIONS", "/v1/kv/a", headers={"Origin": APP, **asked})
    assert (answer.status, answer.body) == (204, b"")
    assert answer.headers["access-control-allow-origin"] == APP
    assert answer.headers["access-control-allow-methods"] == "GET, HEAD, PUT, POST, PATCH, DELETE"
    assert "Kv-Context" in answer.headers["access-control-allow-headers"]
    assert int(answer.headers["access-control-max-age"]) > 0
    other = open_to_app.call("OPTIONS", "/v1/kv/a", headers={"Origin": EVIL, **asked})
    assert other.status == 405
    assert "access-control-allow-origin" not in other.headers


def test_an_allowed_page_may_read_every_answer(open_to_app: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    def ask(method: str, target: str, body: bytes | None = None, field: str = "Accept: */*") -> int:
        name, _, text = field.partition(": ")
        answer = open_to_app.call(method, target, body, {"Origin": APP, name: text})
        assert answer.headers["access-control-allow-origin"] == APP
        assert "Kv-Context" in answer.headers["access-control-expose-headers"]
        assert answer.headers["vary"] == "Origin"
        return answer.status

    assert ask("PUT", "/v1/kv/a", b"x") == 201
    assert ask("PUT", "/v1/kv/a", b"x") == 204
    assert ask("GET", "/v1/kv/a") == 200
    assert ask("GET", "/v1/kv/a", None, "If-None-Match: *") == 304
    assert ask("GET", "/v1/kv/none") == 404
    assert ask("PUT", "/v1/kv/a", b"x", "Content-Type: x") == 415
    assert ask("POST", "/v1/batch", LINE) == 200
    assert ask("HEAD", "/v1/cluster/events") == 200
    assert ask("PUT", "/v1/mv/a", b"x") == 201
    assert ask("PUT", "/v1/mv/a", b"y") == 204
    assert ask("GET", "/v1/mv/a") == 300
    monkeypatch.setattr(open_to_app.node, "replica", None)
    assert ask("GET", "/v1/kv/a") == 500


def test_a_cache_is_told_that_answers_differ_by_page(open_to_app: Served) -> None:
    open_to_app.put("/v1/kv/cached", b"x")
    answer = open_to_app.get("/v1/kv/cached")
    assert answer.headers["vary"] == "Origin"
    assert "access-control-allow-origin" not in answer.headers


def test_an_allowed_page_behind_a_proxy_writes_by_its_own_name(open_to_app: Served) -> None:
    for host in ("app.example", "127.0.0.1", "kvgossip:7700"):
        assert open_to_app.put("/v1/kv/proxied", b"x", Host=host, Origin=APP).status in (201, 204)
    answer = open_to_app.put("/v1/kv/proxied", b"x", Origin=EVIL)
    assert (answer.status, answer.problem) == (403, "foreign-page")
    assert json.loads(answer.body)["detail"].endswith(f"--allow-origin {EVIL}")
