"""Every request gets a response and logs no error, whatever its well-formed headers and parameters say."""

import logging
import socket
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from kvgossip.api.fast_path import FastPath
from kvgossip.api.http_server.request_reader import RequestReader
from kvgossip.api.routes.route import Route
from kvgossip.api.routes.table import ROUTES
from tests.api.server import RunningServer, memory_node, serving
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.waiting import DEADLINE_S

DIGITS = "9" * 5_000
"""Exceeds the digit limit of ``int``."""
EXTREME_VALUES = (
    *("", "0", "-1", "1e999", "nan", "9" * 19, "9" * 20, "9" * 400, DIGITS, f"-{DIGITS}", f"0.{DIGITS}"),
    *("0" * 5_000, "0" * 5_000 + "1", "1d" * 2_000, "9" * 20 + "d", "²", "٣", "é" * 300, "A" * 4_000),
    *("Fri, 31 Dec 99999 23:59:59 GMT", "," * 2_000, "[" * 2_000, '"a",' * 1_500 + '"b"', f'W/"{DIGITS}"'),
)
HEADER_TEMPLATES = {
    "Host": ("localhost:{}", "[{}]", "{}.1.1.1"),
    "Origin": ("http://localhost:{}", "http://[{}]", "http://{}"),
    "Accept": ("application/json;q={}", "{}/{}"),
    "Authorization": ("Basic {}", "Bearer {}"),
    "Content-Type": ("text/plain;charset={}", "multipart/form-data; boundary={}"),
    "Cookie": ("kv-session={}", "{}={}"),
    **dict.fromkeys(("Content-Length", "Content-Encoding", "Content-Range", "Transfer-Encoding"), ()),
    **dict.fromkeys(("Connection", "Expect", "Sec-Fetch-Site", "Access-Control-Request-Method"), ()),
    **dict.fromkeys(
        ("Last-Event-ID", "Upgrade", *sorted({n for r in ROUTES for n in r.headers} - {"Accept"})), ()
    ),
}
"""Every header that a node reads, with templates to try in addition to the bare value."""
DEFAULT_HEADERS = {"Host": "localhost", "Authorization": "Bearer sesame"}
EXCLUDED_PATHS = ("/v1/cluster/leave", "/v1/cluster/join/{node}")
"""Leaving would stop the node, and joining would make it connect to the generated address."""
COMPANIONS = {
    **dict.fromkeys(("wait", "token", "only-new"), "watch&"),
    "add": "field=f&",
}
"""Parameters that are read only together with another one, if the route supports it."""


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once: ``check`` repeats with the router just those requests that the fast path took."""


@pytest.fixture(scope="module", params=[False, True], ids=["open", "accounts"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    accounts = None
    if request.param:
        accounts = write_accounts(
            tmp_path_factory.mktemp("node") / "accounts", ada=[token("sesame"), "write *"]
        )
    with serving(memory_node(accounts=accounts, allow_origin=("http://localhost:1",))) as server:
        yield server


@pytest.fixture(scope="module")
def faults_server() -> Iterator[RunningServer]:
    with serving(memory_node(allow_faults=True)) as server:
        yield server


def status_of(server: RunningServer, method: str, target: str, headers: dict[str, str]) -> int:
    """The status of the response; 0 if the node closes the connection without one."""
    lines = "".join(f"{name}: {text}\r\n" for name, text in (DEFAULT_HEADERS | headers).items())
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as client:
        client.sendall(f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode("utf-8", "surrogateescape"))
        if "Content-Length" in headers:
            client.shutdown(socket.SHUT_WR)  # the body never comes
        return int(client.makefile("rb").read(12)[9:] or 0)


def check(
    server: RunningServer, caplog: pytest.LogCaptureFixture, method: str, target: str, **headers: str
) -> None:
    fast_begin, taken = FastPath.begin, []

    def begin_once(*arguments: object) -> bool:
        if taken:
            return False
        taken.append(True)  # before ``begin``, which may already respond
        if fast_begin(*arguments):
            return True
        taken.clear()
        return False

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FastPath, "begin", begin_once)
        statuses = [status_of(server, method, target, headers)]
        if taken:
            statuses.append(status_of(server, method, target, headers))
    description = f"{method} {target[:80]} { ({name: text[:60] for name, text in headers.items()}) }"
    assert not {0, 500} & set(statuses), description
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR], description


def path_of(route: Route, name: str = "a") -> str:
    return route.prefix + name * (route.prefix != route.path)


@pytest.mark.slow
@pytest.mark.parametrize("name", HEADER_TEMPLATES)
def test_an_absurd_header_gets_a_response(
    node: RunningServer, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    requests = ("GET /v1/mv/a", "PUT /v1/mv/a", "POST /v1/kv/n?add=1", "GET /v1/kv?watch", "POST /v1/batch")
    for template in ("{}", *HEADER_TEMPLATES[name]):
        for text in (*EXTREME_VALUES, "\udcff"):
            for line in (*requests, "OPTIONS /v1/kv/a"):
                check(node, caplog, *line.split(), **{name: template.replace("{}", text)})


@cases(
    "route",
    [
        r
        for r in ROUTES
        if r.method != "HEAD" and r.path not in EXCLUDED_PATHS and (r.query or r.path != r.prefix)
    ],
    ids=lambda route: f"{route.method} {route.path}",
    quick=3,
)
def test_an_absurd_parameter_or_name_gets_a_response(
    faults_server: RunningServer, caplog: pytest.LogCaptureFixture, route: Route
) -> None:
    server = faults_server
    for text in map(quote, EXTREME_VALUES):
        check(server, caplog, route.method, path_of(route, text))
        check(server, caplog, route.method, path_of(route, f"0123456789abcdef-{text}"))
        for name in route.query:
            companion = COMPANIONS.get(name, "")
            if companion.rstrip("&").partition("=")[0] not in route.query:
                companion = ""
            if route.method == "PUT" and route.query[0] in ("member", "field") and name != route.query[0]:
                companion = f"{route.query[0]}=a&"
            if name != "copies":  # a large number is legal, and waits for max-wait
                check(server, caplog, route.method, f"{path_of(route)}?{companion}{name}={text}")
            else:
                check(server, caplog, route.method, f"{path_of(route)}?{companion}max-wait=0&copies={text}")


def test_a_length_with_thousands_of_leading_zeros_is_understood(server: RunningServer) -> None:
    assert server.put("/v1/kv/zeros", b"x", Content_Length="0" * 5_000 + "1").status == 201


@pytest.mark.parametrize(("owner", "name"), [(RequestReader, "next"), (FastPath, "begin")])
def test_a_bug_before_the_router_is_a_500(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, owner: type, name: str
) -> None:
    monkeypatch.setattr(owner, name, lambda *_: 1 / 0)
    assert server.get("/v1/kv/a").problem == "internal-error"
