"""What an account may not do is refused and changes nothing, and what it may not see is not there."""

import json
from collections.abc import Iterator
from io import StringIO
from typing import cast

import pytest

from kvgossip.api.routes.openapi import document
from kvgossip.api.routes.table import TABLE
from kvgossip.model.permissions import Act
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.authenticator import UnknownClientError
from tests.api.fake_authenticator import TrustingGuard, ask, trusting_node
from tests.api.permission_table import APPLICATIONS, OPERATORS, listed
from tests.api.server import OF_THE_CONNECTION, Answer, Served, memory_node, serving
from tests.docs.markdown import read, rows, section

EVERYTHING = "write,operate"
ALL_BUT = {
    Act.READ: "operate",
    Act.WRITE: "read,operate",
    Act.OBSERVE: "write",
    Act.OPERATE: "write,observe",
}
"""All rights but one, and those that include it."""
Operations = dict[str, dict[str, dict[str, list[dict[str, list[str]]]]]]
PATHS = document(TABLE)["paths"]
OPERATIONS = [
    (method.upper(), path, operation["security"])
    for path, methods in cast(Operations, PATHS).items()
    for method, operation in methods.items()
]


@pytest.fixture(scope="module")
def served(short_or_long: None) -> Iterator[Served]:
    with serving(trusting_node(allow_faults=True)) as served:
        yield served


# -- every path


def request_of(served: Served, method: str, path: str) -> tuple[str, bytes | None]:
    """A target and a body that change something, if the request is allowed."""
    me = served.node.replica.members(served.node.now())[0].member.peer
    name = {"{key}": "held", "{dot}": f"{1:016x}-1"}.get(path.rpartition("/")[2], me)
    target = path.partition("{")[0] + (name if "{" in path else "")
    query = {"/v1/cluster/aggregate": "?metric=keys", "/v1/kv": "?prefix=held", "/v1/mv": "?prefix=held"}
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
        "/v1/cluster/tags": b'{"changed": "yes"}',
        "/v1/faults": json.dumps({"drop_to": [me]}).encode(),
    }
    body = bodies.get(path, b"changed" if method in ("PUT", "POST", "PATCH") else None)
    return target + query.get(path, ""), body if method in ("PUT", "POST", "PATCH") else None


def state_of(served: Served) -> list[object]:
    """All that a request could have changed."""
    node = served.node
    assert node.faults is not None
    return [
        node.replica.status().root,
        node.replica.members(node.now())[0].member.tags,
        node.faults.dropping_to,
        node._asked_to_stop.is_set(),
        node.seeds(),
        node.compactor.is_running,
        node.compactor.last,
    ]


def hold(served: Served) -> list[object]:
    for kind in ("kv", "mv"):
        ask(served, EVERYTHING, "PUT", f"/v1/history/{kind}?prefix=held&keep=1h&versions=10000")
        ask(served, EVERYTHING, "PUT", f"/v1/{kind}/held", b"x")
    return state_of(served)


def check_documented(method: str, path: str, answer: Answer, status: int) -> None:
    """Check the status, and that the document has it with its headers."""
    assert answer.status == status
    paths = cast(dict[str, dict[str, dict[str, dict[str, dict[str, dict[str, str]]]]]], PATHS)
    documented = paths[path][method.lower()]["responses"][str(status)]["headers"]
    assert {*answer.headers} <= {name.lower() for name in documented} | OF_THE_CONNECTION


@pytest.mark.sampled(5)
@pytest.mark.parametrize(("method", "path", "security"), OPERATIONS, ids=lambda part: str(part)[:40])
def test_without_the_right_every_path_is_refused_and_nothing_has_changed(
    served: Served, method: str, path: str, security: list[dict[str, list[str]]]
) -> None:
    target, body = request_of(served, method, path)
    before = hold(served)
    if not security:
        assert path in ("/livez", "/readyz", "/", "/ui", "/ui/lab")
        assert ask(served, None, method, target, body).status in (200, 303)
        return
    check_documented(method, path, ask(served, None, method, target, body), 401)
    check_documented(method, path, ask(served, EVERYTHING, method, target, body, Host="evil"), 421)
    (needed,) = {tuple(rights) for scheme in security for rights in scheme.values()}
    for right in needed:
        answer = ask(served, ALL_BUT[Act(right)], method, target, body)
        check_documented(method, path, answer, 403)
        if method != "HEAD":
            assert answer.problem == "missing-right"
            assert str(answer.json()["detail"]).split()[0] == right
    if path == "/v1/batch":
        line = ask(served, "read,operate", method, target, body).json()
        assert (line["status"], line["key"]) == (403, "held")
    elif path == "/v1/rewinds":
        check_documented(method, path, ask(served, "read,operate", method, target, body), 403)
    else:
        assert needed or path in ("/openapi.json", "/v1/account", "/v1/history")
    assert state_of(served) == before


@pytest.mark.sampled(4)
@pytest.mark.parametrize(("method", "path", "security"), OPERATIONS, ids=lambda part: str(part)[:40])
def test_with_the_right_every_path_answers(
    short_or_long: None, method: str, path: str, security: list[dict[str, list[str]]]
) -> None:
    """So what was refused above was refused for want of the right."""
    with serving(trusting_node(allow_faults=True)) as served:
        target, body = request_of(served, method, path)
        hold(served)
        needed = ",".join(next(iter(security[0].values()))) if security else ""
        if path == "/v1/rewinds":
            needed = "write any/"
        if path.endswith(("events", "on-join", "on-alive", "on-dead", "on-change")):
            method = "HEAD"  # the other one does not end
        assert ask(served, needed, method, target, body).status not in (400, 401, 403, 421)


# -- single keys


def test_a_key_needs_its_own_right(served: Served) -> None:
    for kind in ("kv", "mv"):
        assert ask(served, "write app/", "PUT", f"/v1/{kind}/app/x", b"x").status in (201, 204)
        assert ask(served, "read app/", "GET", f"/v1/{kind}/app/x").status == 200
        for rights, method, target, lacks in (
            ("read app/", "PUT", "app/x", "write app/x"),
            ("read app/", "DELETE", "app/x", "write app/x"),
            ("write app/", "GET", "app", "read app"),
            ("write app/", "GET", "b", "read b"),
            ("write app/", "PUT", "%20", 'write " "'),
            ("observe", "GET", "app%2Fx", "read app/x"),
        ):
            answer = ask(served, rights, method, f"/v1/{kind}/{target}", b"x" if method == "PUT" else None)
            assert (answer.status, answer.json()["detail"]) == (403, lacks)


def test_a_refusal_does_not_tell_whether_there_is_a_key(served: Served) -> None:
    for kind in ("kv", "mv"):
        ask(served, EVERYTHING, "PUT", f"/v1/{kind}/there", b"x")
        context = ask(served, EVERYTHING, "GET", f"/v1/{kind}/there").headers.get("kv-context", "AAAA")
        etag = ask(served, EVERYTHING, "GET", f"/v1/{kind}/there").headers["etag"]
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
                said = []
                for name in ("there", "never"):
                    body = b"x" if method == "PUT" else None
                    answer = ask(served, "operate,write app/", method, f"/v1/{kind}/{name}", body, **headers)
                    del answer.headers["date"]
                    said.append((answer.status, answer.headers, answer.body.replace(name.encode(), b"")))
                assert said[0] == said[1]
                assert said[0][0] == 403


def test_a_body_that_is_refused_need_not_come(served: Served) -> None:
    head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n"
    for more, status in (
        (b"", b"401"),
        (b"Authorization: Bearer read a\r\n", b"403"),
    ):
        said = served.send_raw(head + more + b"Expect: 100-continue\r\n\r\n")
        assert said.startswith(b"HTTP/1.1 " + status)
        assert b"\r\nConnection: close\r\n" in said


def test_who_is_refused_keeps_its_connection(served: Served) -> None:
    get = b"GET /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1\r\n%b\r\n"
    last = b"GET /livez HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n"
    said = served.send_raw(get % b"" + get % b"Authorization: Bearer write b\r\n" + last)
    assert [part[:3] for part in said.split(b"HTTP/1.1 ")[1:]] == [b"401", b"403", b"200"]


def test_a_stranger_is_told_how_to_name_an_account(served: Served) -> None:
    said = served.send_raw(b"GET /nowhere HTTP/1.0\r\n\r\n")
    assert said.startswith(b"HTTP/1.1 401 ")
    assert b'\r\nWWW-Authenticate: Basic realm="kvgossip", charset="UTF-8"\r\n' in said
    assert b'\r\nWWW-Authenticate: Bearer realm="kvgossip"\r\n' in said


def test_who_has_guessed_too_often_is_told_when_to_try_again(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(self: TrustingGuard, authorization: str | None, client: str) -> Account:
        assert client == "127.0.0.1"
        raise UnknownClientError("too many: try again in 9 seconds", wait_s=9)

    monkeypatch.setattr(TrustingGuard, "identify", refuse)
    answer = ask(served, "new", "GET", "/v1/kv/a")
    assert (answer.status, answer.problem) == (429, "too-many-guesses")
    assert answer.headers["retry-after"] == "9"
    assert "wrong" not in str(answer.json()["title"]), "only others may have guessed, so the detail says why"
    assert "www-authenticate" not in answer.headers


# -- batches


def test_each_line_of_a_batch_needs_its_own_right(served: Served) -> None:
    ask(served, EVERYTHING, "PUT", "/v1/kv/lines/b", b"kept")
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
    answer = ask(served, "write lines/a/,read lines/c", "POST", "/v1/batch", body)
    answers = [json.loads(line) for line in answer.body.splitlines()]
    assert [line["status"] for line in answers] == [201, 403, 403, 403, 404, 200, 403]
    assert [line["problem"]["detail"] for line in answers if line["status"] == 403] == [
        "write lines/b",
        "read lines/b",
        "write lines/b",
        "write lines/b",
    ]
    assert ask(served, EVERYTHING, "GET", "/v1/kv/lines/b").body == b"kept"


# -- deletes by prefix


def test_a_delete_by_prefix_needs_all_of_the_prefix(served: Served) -> None:
    for name in ("wide/a/1", "wide/b"):
        ask(served, EVERYTHING, "PUT", f"/v1/kv/{name}", b"x")
    for prefix in ("wide/", "w", "wide/a"):
        answer = ask(served, "read,write wide/a/", "DELETE", f"/v1/kv?prefix={prefix}")
        assert (answer.status, answer.json()["detail"]) == (403, f"write {prefix}")
    answer = ask(served, "write wide/a/", "DELETE", "/v1/kv?prefix=")
    assert (answer.status, answer.problem) == (400, "bad-parameter")  # as for everybody
    answer = ask(served, "write wide/a/", "DELETE", "/v1/kv?prefix=wide/a/")
    assert (answer.status, answer.json()["deleted"]) == (200, 1)
    assert ask(served, EVERYTHING, "GET", "/v1/kv?prefix=wide/&count").json() == {"count": 1}


# -- operators


def test_what_an_operator_has_changed_is_logged_with_the_account() -> None:
    log = StringIO()
    node = trusting_node(log_to=log)
    with serving(node) as served:
        for rights, method, target, body in (
            ("operate", "PUT", "/v1/cluster/tags", b'{"a": "b"}'),
            ("operate", "PUT", "/v1/cluster/tags", b"broken"),
            ("write", "PUT", "/v1/cluster/tags", b'{"a": "c"}'),
            ("operate", "GET", "/v1/cluster/members", None),
            ("operate,read", "GET", "/v1/backup", None),
            ("write", "DELETE", "/v1/kv?prefix=a", None),
            ("operate", "POST", "/v1/compact", None),
            ("operate", "POST", "/v1/cluster/leave", None),
        ):
            ask(served, rights, method, target, body)
    events = [json.loads(line) for line in log.getvalue().splitlines()]
    acts = [(event["act"], event["account"]) for event in events if event["event"] == "operator-acted"]
    assert acts == [
        ("PUT /v1/cluster/tags", "ada"),
        ("POST /v1/compact", "ada"),
        ("POST /v1/cluster/leave", "ada"),
    ]


def test_metrics_can_be_left_open() -> None:
    for is_open, expected in ((False, 401), (True, 200)):
        with serving(trusting_node(open_metrics=is_open)) as served:
            assert ask(served, None, "GET", "/metrics").status == expected
            assert ask(served, None, "HEAD", "/metrics").status == expected
            assert ask(served, None, "GET", "/v1/status").status == 401


def test_a_node_without_accounts_ignores_the_header() -> None:
    with serving(memory_node()) as served:
        assert ask(served, "read", "PUT", "/v1/kv/a", b"x").status == 201
        assert ask(served, "", "GET", "/v1/kv?keys").json() == {"keys": ["a"], "cursor": None}


@pytest.mark.parametrize("page", [APPLICATIONS, OPERATORS])
def test_the_pages_list_every_path_with_its_methods_and_right(page: str) -> None:
    shown = [row[:3] for row in rows(section(read(page), "Endpoints"))]
    assert sorted(shown) == sorted(listed(page)), "python -m tests.api.permission_table prints the rows"


def test_an_account_is_told_who_it_is_and_what_it_may_do(served: Served) -> None:
    assert ask(served, "read a,observe", "GET", "/v1/account").json()["rights"] == ["observe", "read a"]
    with serving(memory_node()) as free:
        assert free.get("/v1/account").json() == {"name": None, "rights": ["operate", "write"]}


def test_the_laboratory_names_only_keys_that_the_account_may_read() -> None:
    with serving(trusting_node(allow_faults=True)) as served:
        for name in ("open/a", "secret/b"):
            assert ask(served, "write", "PUT", f"/v1/kv/{name}", b"x").status == 201
        told = ask(served, "read open/,observe", "GET", "/v1/faults?after=0").json()["arrivals"]
        assert [arrival["key"] for arrival in told] == ["open/a"]
