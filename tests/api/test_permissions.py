"""Unauthorized requests are rejected without side effects, and reveal nothing about the data."""

import json
from collections.abc import Iterator
from io import StringIO
from typing import cast

import pytest

from kvgossip.api.routes.openapi import document
from kvgossip.api.routes.table import ROUTES
from kvgossip.model.permissions import Action
from kvgossip.security.auth.accounts_file import Account
from kvgossip.security.auth.authenticator import AuthenticationError
from tests.api.fake_authenticator import TrustingAuthenticator, request_as, trusting_node
from tests.api.permission_table import APPLICATIONS, OPERATORS, endpoint_rows
from tests.api.server import TRANSPORT_HEADERS, HttpResult, RunningServer, memory_node, resolved, serving
from tests.docs.markdown import read, rows, section
from tests.runtime.nodes import peer_of
from tests.suites import cases

EVERYTHING = "write,operate"
ALL_BUT = {
    Action.READ: "operate,backup",
    Action.WRITE: "read,operate,backup",
    Action.OBSERVE: "write,backup",
    Action.BACKUP: "write,observe",
    Action.OPERATE: "write,observe,backup",
}
"""For each action, all permissions that do not imply it."""
Operations = dict[str, dict[str, dict[str, list[dict[str, list[str]]]]]]
DOCUMENT = document(ROUTES)
PATHS = DOCUMENT["paths"]
OPERATIONS = [
    (method.upper(), path, operation["security"])
    for path, methods in cast(Operations, PATHS).items()
    for method, operation in methods.items()
]


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(trusting_node(allow_faults=True)) as server:
        yield server


# -- every path


def request_of(server: RunningServer, method: str, path: str) -> tuple[str, bytes | None]:
    """A target and a body that change something, if the request is allowed."""
    own_address = peer_of(server.node)
    name = {"{key}": "held", "{account}": "held", "{dot}": f"{1:016x}-1"}.get(
        path.rpartition("/")[2], own_address
    )
    target = path.partition("{")[0] + (name if "{" in path else "")
    query = {"/v1/cluster/aggregate": "?metric=keys", "/v1/kv": "?prefix=held", "/v1/mv": "?prefix=held"}
    if path == "/v1/mirrors":
        marker = b'{"link": {"prefix": "held", "source": "a", "id": "b"}}' if method == "PUT" else None
        return f"{path}?prefix=held{'&source=a' if method in ('PUT', 'DELETE') else ''}", marker
    if path.startswith("/v1/revert/"):
        query[path] = "?to=0" if "{" in path else "?prefix=held&to=0"
    if path in ("/v1/history/kv", "/v1/history/mv"):
        query[path] = "?prefix=held&keep=2h" if method == "PUT" else "?prefix=held"
    if path.startswith(("/v1/set/", "/v1/map/")) and method == "PUT":
        query[path] = "?member=held" if path.startswith("/v1/set") else "?field=held"
    if method == "POST":
        added = {"/v1/kv/{key}": "?add=1", "/v1/map/{name}": "?field=held&add=1"}
        if path in added:
            return target + added[path], b""
    bodies = {
        "/v1/set/{name}": b"" if method == "PUT" else b'{"add": ["held"]}',
        "/v1/map/{name}": b"changed" if method == "PUT" else b'{"held": "changed"}',
        "/v1/batch": b'{"key": "held", "value": "changed"}',
        "/v1/accounts/{account}": b'{"token": true}',
        "/v1/cluster/tags": b'{"changed": "yes"}',
        "/v1/faults": json.dumps({"drop_to": [own_address]}).encode(),
    }
    body = bodies.get(path, b"changed" if path in ("/v1/kv/{key}", "/v1/mv/{key}") else None)
    return target + query.get(path, ""), body if method in ("PUT", "POST", "PATCH") else None


def state_of(server: RunningServer) -> list[object]:
    """All that a request could have changed."""
    node = server.node
    assert node.faults is not None
    return [
        node.replica.status().root,
        node.replica.members(node.now())[0].member.tags,
        node.faults.dropping_to,
        node._stop_requested.is_set(),
        node.seeds(),
        node.compactor.is_running,
        node.compactor.last,
    ]


def populate(server: RunningServer) -> list[object]:
    for kind in ("kv", "mv"):
        request_as(server, EVERYTHING, "PUT", f"/v1/history/{kind}?prefix=held&keep=1h&versions=10000")
        request_as(server, EVERYTHING, "PUT", f"/v1/{kind}/held", b"x")
    return state_of(server)


def check_documented(method: str, path: str, response: HttpResult, status: int) -> None:
    """Check the status, and that the document has it with its headers."""
    assert response.status == status
    paths = cast(dict[str, dict[str, dict[str, dict[str, dict[str, dict[str, str]]]]]], PATHS)
    documented = resolved(DOCUMENT, paths[path][method.lower()]["responses"][str(status)])["headers"]
    assert {*response.headers} <= {name.lower() for name in documented} | TRANSPORT_HEADERS


@cases(("method", "path", "security"), OPERATIONS, ids=lambda part: str(part)[:40], quick=3)
def test_every_endpoint_rejects_missing_permission_without_side_effects(
    server: RunningServer, method: str, path: str, security: list[dict[str, list[str]]]
) -> None:
    target, body = request_of(server, method, path)
    before = populate(server)
    if not security:
        assert path in ("/livez", "/readyz", "/", "/ui", "/ui/lab")
        assert request_as(server, None, method, target, body).status in (200, 303)
        return
    check_documented(method, path, request_as(server, None, method, target, body), 401)
    check_documented(method, path, request_as(server, EVERYTHING, method, target, body, Host="evil"), 421)
    (needed,) = {tuple(permissions) for scheme in security for permissions in scheme.values()}
    for permission in needed:
        response = request_as(server, ALL_BUT[Action(permission)], method, target, body)
        check_documented(method, path, response, 403)
        if method != "HEAD":
            assert response.problem == "missing-right"
            assert str(response.json()["detail"]).split()[0] == permission
    if path == "/v1/batch":
        line = request_as(server, "read,operate", method, target, body).json()
        assert (line["status"], line["key"]) == (403, "held")
    elif path == "/v1/rewinds":
        check_documented(method, path, request_as(server, "read,operate", method, target, body), 403)
    else:
        assert needed or path in ("/openapi.json", "/v1/account", "/v1/history", "/v1/mirrors")
    assert state_of(server) == before


@pytest.mark.parametrize("request_path_mode", ["short"], indirect=True)  # new credentials go to the router
@cases(("method", "path", "security"), OPERATIONS, ids=lambda part: str(part)[:40], quick=3)
def test_every_endpoint_accepts_its_documented_permission(
    request_path_mode: None, method: str, path: str, security: list[dict[str, list[str]]]
) -> None:
    """This proves that the rejections above were caused by the missing permission."""
    with serving(trusting_node(allow_faults=True)) as server:
        target, body = request_of(server, method, path)
        populate(server)
        needed = ",".join(next(iter(security[0].values()))) if security else ""
        if path == "/v1/rewinds":
            needed = "write any/"
        if path.endswith(("events", "on-join", "on-alive", "on-dead", "on-change")):
            method = "HEAD"  # a GET would stream forever
        assert request_as(server, needed, method, target, body).status not in (400, 401, 403, 421)


# -- single keys


def test_permission_is_checked_per_key(server: RunningServer) -> None:
    for kind in ("kv", "mv"):
        assert request_as(server, "write app/", "PUT", f"/v1/{kind}/app/x", b"x").status in (201, 204)
        assert request_as(server, "read app/", "GET", f"/v1/{kind}/app/x").status == 200
        for permissions, method, target, missing_permission in (
            ("read app/", "PUT", "app/x", "write app/x"),
            ("read app/", "DELETE", "app/x", "write app/x"),
            ("write app/", "GET", "app", "read app"),
            ("write app/", "GET", "b", "read b"),
            ("write app/", "PUT", "%20", 'write " "'),
            ("observe", "GET", "app%2Fx", "read app/x"),
        ):
            response = request_as(
                server, permissions, method, f"/v1/{kind}/{target}", b"x" if method == "PUT" else None
            )
            assert (response.status, response.json()["detail"]) == (403, missing_permission)


def test_rejection_does_not_reveal_whether_key_exists(server: RunningServer) -> None:
    for kind in ("kv", "mv"):
        request_as(server, EVERYTHING, "PUT", f"/v1/{kind}/there", b"x")
        context = request_as(server, EVERYTHING, "GET", f"/v1/{kind}/there").headers.get("kv-context", "AAAA")
        etag = request_as(server, EVERYTHING, "GET", f"/v1/{kind}/there").headers["etag"]
        for method in ("GET", "HEAD", "PUT", "DELETE"):
            for headers in (
                {},
                {"If_None_Match": "*"},
                {"If_Match": "*"},
                {"If_Match": etag},
                {"If_Match": "broken"},
                {"Kv_Context": context},
                {"Accept": "text/none"},
            ):
                responses = []
                for name in ("there", "never"):
                    body = b"x" if method == "PUT" else None
                    response = request_as(
                        server, "operate,write app/", method, f"/v1/{kind}/{name}", body, **headers
                    )
                    del response.headers["date"]
                    responses.append(
                        (response.status, response.headers, response.body.replace(name.encode(), b""))
                    )
                assert responses[0] == responses[1]
                assert responses[0][0] == 403


def test_rejection_does_not_wait_for_body(server: RunningServer) -> None:
    head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n"
    for more, status in (
        (b"", b"401"),
        (b"Authorization: Bearer read a\r\n", b"403"),
    ):
        output = server.send_raw(head + more + b"Expect: 100-continue\r\n\r\n")
        assert output.startswith(b"HTTP/1.1 " + status)
        assert b"\r\nConnection: close\r\n" in output


def test_connection_stays_open_after_rejection(server: RunningServer) -> None:
    get = b"GET /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1\r\n%b\r\n"
    last = b"GET /livez HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n"
    output = server.send_raw(get % b"" + get % b"Authorization: Bearer write b\r\n" + last)
    assert [part[:3] for part in output.split(b"HTTP/1.1 ")[1:]] == [b"401", b"403", b"200"]


def test_unauthenticated_request_gets_challenges(server: RunningServer) -> None:
    output = server.send_raw(b"GET /nowhere HTTP/1.0\r\n\r\n")
    assert output.startswith(b"HTTP/1.1 401 ")
    assert b'\r\nWWW-Authenticate: Basic realm="kvgossip", charset="UTF-8"\r\n' in output
    assert b'\r\nWWW-Authenticate: Bearer realm="kvgossip"\r\n' in output


def test_throttled_client_gets_retry_after(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    async def reject(self: TrustingAuthenticator, authorization: str | None, client: str) -> Account:
        assert client == "127.0.0.1"
        raise AuthenticationError("too many: try again in 9 seconds", retry_after_s=9)

    monkeypatch.setattr(TrustingAuthenticator, "authenticate", reject)
    response = request_as(server, "new", "GET", "/v1/kv/a")
    assert (response.status, response.problem) == (429, "too-many-guesses")
    assert response.headers["retry-after"] == "9"
    assert "wrong" not in str(response.json()["title"]), (
        "only others may have guessed, so the detail says why"
    )
    assert "www-authenticate" not in response.headers


# -- batches


def test_permission_is_checked_per_batch_line(server: RunningServer) -> None:
    request_as(server, EVERYTHING, "PUT", "/v1/kv/lines/b", b"kept")
    lines = [
        {"op": "put", "key": "lines/a/1", "value": "x"},
        {"op": "put", "key": "lines/b", "value": "x"},
        {"op": "get", "key": "lines/b"},
        {"op": "delete", "key": "lines/b"},
        {"op": "get", "key": "lines/c"},
        {"op": "get", "key": "lines/a/1"},
        {"key": "lines/b", "kind": "mv", "value": "x", "context": "AAAA"},
    ]
    body = "\n".join(json.dumps(line) for line in lines).encode()
    response = request_as(server, "write lines/a/,read lines/c", "POST", "/v1/batch", body)
    responses = [json.loads(line) for line in response.body.splitlines()]
    assert [line["status"] for line in responses] == [201, 403, 403, 403, 404, 200, 403]
    assert [line["problem"]["detail"] for line in responses if line["status"] == 403] == [
        "write lines/b",
        "read lines/b",
        "write lines/b",
        "write lines/b",
    ]
    assert request_as(server, EVERYTHING, "GET", "/v1/kv/lines/b").body == b"kept"


# -- deletes by prefix


def test_prefix_delete_needs_permission_for_entire_prefix(server: RunningServer) -> None:
    for name in ("wide/a/1", "wide/b"):
        request_as(server, EVERYTHING, "PUT", f"/v1/kv/{name}", b"x")
    for prefix in ("wide/", "w", "wide/a"):
        response = request_as(server, "read,write wide/a/", "DELETE", f"/v1/kv?prefix={prefix}")
        assert (response.status, response.json()["detail"]) == (403, f"write {prefix}")
    response = request_as(server, "write wide/a/", "DELETE", "/v1/kv?prefix=")
    assert (response.status, response.problem) == (400, "bad-parameter")  # as for any account
    response = request_as(server, "write wide/a/", "DELETE", "/v1/kv?prefix=wide/a/")
    assert (response.status, response.json()["deleted"]) == (200, 1)
    assert request_as(server, EVERYTHING, "GET", "/v1/kv?prefix=wide/&count").json() == {"count": 1}


# -- operators


def test_admin_changes_are_logged_with_account() -> None:
    log = StringIO()
    node = trusting_node(log_to=log)
    with serving(node) as server:
        for permissions, method, target, body in (
            ("operate", "PUT", "/v1/cluster/tags", b'{"a": "b"}'),
            ("operate", "PUT", "/v1/cluster/tags", b"broken"),
            ("write", "PUT", "/v1/cluster/tags", b'{"a": "c"}'),
            ("operate", "GET", "/v1/cluster/members", None),
            ("operate,read", "GET", "/v1/backup", None),
            ("write", "DELETE", "/v1/kv?prefix=a", None),
            ("operate", "POST", "/v1/compact", None),
            ("operate", "POST", "/v1/cluster/leave", None),
        ):
            request_as(server, permissions, method, target, body)
    events = [json.loads(line) for line in log.getvalue().splitlines()]
    acts = [(event["act"], event["account"]) for event in events if event["event"] == "operator-acted"]
    assert acts == [
        ("PUT /v1/cluster/tags", "ada"),
        ("POST /v1/compact", "ada"),
        ("POST /v1/cluster/leave", "ada"),
    ]


@pytest.mark.parametrize(
    ("permissions", "status"),
    [
        ("backup", 200),
        ("operate,read", 200),
        ("operate,write", 200),
        ("operate,read app/", 403),
        ("operate", 403),
    ],
)
def test_backup_needs_its_permission_or_an_operator_who_reads_all_keys(
    server: RunningServer, permissions: str, status: int
) -> None:
    assert request_as(server, permissions, "GET", "/v1/backup").status == status


def test_metrics_can_be_left_open() -> None:
    for is_open, expected in ((False, 401), (True, 200)):
        with serving(trusting_node(open_metrics=is_open)) as server:
            assert request_as(server, None, "GET", "/metrics").status == expected
            assert request_as(server, None, "HEAD", "/metrics").status == expected
            assert request_as(server, None, "GET", "/v1/status").status == 401


def test_a_node_without_accounts_ignores_the_header() -> None:
    with serving(memory_node()) as server:
        assert request_as(server, "read", "PUT", "/v1/kv/a", b"x").status == 201
        assert request_as(server, "", "GET", "/v1/kv?keys").json() == {"keys": ["a"], "cursor": None}


@pytest.mark.parametrize(("page", "heading"), [("http.md", APPLICATIONS), ("admin-api.md", OPERATORS)])
def test_docs_list_every_endpoint_with_methods_and_permission(page: str, heading: str) -> None:
    documented = [
        [path, methods, permission]
        for paths, methods, permission, _ in rows(section(read(f"docs/reference/{page}"), heading))
        for path in paths.split(", ")
    ]
    assert sorted(documented) == sorted(endpoint_rows(heading)), (
        "python -m tests.api.permission_table prints the rows"
    )


def test_account_endpoint_reports_name_and_permissions(server: RunningServer) -> None:
    assert request_as(server, "read a,observe", "GET", "/v1/account").json()["rights"] == [
        "observe",
        "read a",
    ]
    with serving(memory_node()) as without_accounts:
        assert without_accounts.get("/v1/account").json() == {
            "name": None,
            "rights": ["operate", "write"],
            "redis_databases": 16,
        }


def test_fault_arrivals_include_only_readable_keys() -> None:
    with serving(trusting_node(allow_faults=True)) as server:
        for name in ("open/a", "secret/b"):
            assert request_as(server, "write", "PUT", f"/v1/kv/{name}", b"x").status == 201
        arrivals = request_as(server, "read open/,observe", "GET", "/v1/faults?after=0").json()["arrivals"]
        assert [arrival["key"] for arrival in arrivals] == ["open/a"]
