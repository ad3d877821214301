"""If-Match and If-None-Match, evaluated against the node's local state."""

from http.client import HTTPConnection

import pytest

from tests.api.server import HttpResult, RunningServer
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

KINDS = ("kv", "mv")
UNKNOWN_ETAG = '"0123456789abcdef0123456789abcdef"'


@pytest.mark.parametrize("kind", KINDS)
def test_create_only_creates_once(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/create-only"
    assert server.put(target, b"1", If_None_Match="*").status == 201
    again = server.put(target, b"2", If_None_Match="*")
    assert (again.status, again.problem) == (412, "precondition-failed")
    assert server.get(target).body == b"1"
    server.call("DELETE", target)
    assert server.put(target, b"3", If_None_Match="*").status == 201


@pytest.mark.parametrize("kind", KINDS)
def test_a_write_replaces_only_the_version_that_it_names(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/compare"
    first = server.put(target, b"1").headers["etag"]
    second = server.put(target, b"2", If_Match=f"{UNKNOWN_ETAG}, {first}").headers["etag"]
    rejected = server.put(target, b"3", If_Match=first)
    assert (rejected.status, rejected.problem) == (412, "precondition-failed")
    assert server.call("DELETE", target, headers={"If-Match": first}).status == 412
    assert server.get(target).headers["etag"] == second
    assert server.call("DELETE", target, headers={"If-Match": second}).status == 204


@pytest.mark.parametrize("kind", KINDS)
def test_asterisk_matches_any_existing_value(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/any"
    for method in ("PUT", "DELETE"):
        assert server.call(method, target, b"x", {"If-Match": "*"}).status == 412
    server.put(target, b"x")
    assert server.put(target, b"y", If_Match="*").status == 204
    assert server.call("DELETE", target, headers={"If-None-Match": "*"}).status == 412
    assert server.call("DELETE", target, headers={"If-Match": "*"}).status == 204


def test_expired_value_counts_as_absent(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    server.put("/v1/kv/expired?ttl=0.001", b"x")
    until(lambda: server.get("/v1/kv/expired").status != 200)
    assert server.put("/v1/kv/expired", b"y", If_None_Match="*").status == 201


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_read_of_a_known_version_is_304(server: RunningServer, kind: str, method: str) -> None:
    target = f"/v1/{kind}/known/{method}"
    server.put(f"{target}?ttl=100", b"x", Content_Type="text/plain")
    full_response = server.call(method, target)
    etag = full_response.headers["etag"]
    for tags in (etag, f"W/{etag}", f"{UNKNOWN_ETAG},{etag}", "*", f' , W/{UNKNOWN_ETAG} ,, W/{etag} ,"a,b"'):
        response = server.call(method, target, headers={"If-None-Match": tags})
        assert (response.status, response.body) == (304, b"")
        left_out = {"content-type", "content-length", "date"}
        for header in set(full_response.headers) - left_out:
            assert response.headers[header] == full_response.headers[header]
    for tags in (UNKNOWN_ETAG, '"*"', '""'):
        assert server.call(method, target, headers={"If-None-Match": tags}).status == 200


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_read_with_mismatched_if_match_is_412(server: RunningServer, method: str) -> None:
    target = f"/v1/mv/demanded/{method}"
    etag = server.put(target, b"x").headers["etag"]
    for tags, status in ((etag, 200), ("*", 200), (UNKNOWN_ETAG, 412), (f"W/{etag}", 412), ('"*"', 412)):
        response = server.call(method, target, headers={"If-Match": tags})
        assert response.status == status, tags
        assert ("kv-context" in response.headers) == (status == 200)
    both = {"If-Match": UNKNOWN_ETAG, "If-None-Match": etag}
    assert server.call(method, target, headers=both).status == 412


def test_siblings_are_conditional_too(server: RunningServer) -> None:
    for body in (b"1", b"2"):
        etag = server.put("/v1/mv/siblings-if", body).headers["etag"]
    assert server.call("GET", "/v1/mv/siblings-if", headers={"If-None-Match": etag}).status == 304
    assert server.call("GET", "/v1/mv/siblings-if", headers={"If-None-Match": UNKNOWN_ETAG}).status == 300


@pytest.mark.parametrize("kind", KINDS)
def test_missing_key_is_404_regardless_of_condition(server: RunningServer, kind: str) -> None:
    target = f"/v1/{kind}/no-value"
    for _ in range(2):
        for header in ("If-Match", "If-None-Match"):
            assert server.call("GET", target, headers={header: "*"}).status == 404
        server.call("DELETE", target)


@cases("header", ["If-Match", "If-None-Match"], quick=1)
@cases("tags", ["", "a", '"a', 'a"', '"a" "b"', '*, "a"', '"a", *', 'w/"a"', 'W/ "a"', ",", "W/*"], quick=3)
def test_a_malformed_list_is_400_and_changes_nothing(server: RunningServer, header: str, tags: str) -> None:
    before = server.put("/v1/kv/malformed", b"x").headers["etag"]
    for method in ("GET", "PUT", "DELETE"):
        response = server.call(method, "/v1/kv/malformed", b"y", {header: tags})
        assert (response.status, response.problem) == (400, "bad-precondition")
    assert server.get("/v1/kv/malformed").headers["etag"] == before


def test_repeated_headers_form_one_etag_list(server: RunningServer) -> None:
    etag = server.put("/v1/kv/lines", b"x").headers["etag"]
    connection = HTTPConnection("127.0.0.1", server.port, timeout=DEADLINE_S)
    connection.putrequest("GET", "/v1/kv/lines")
    connection.putheader("If-None-Match", UNKNOWN_ETAG)
    connection.putheader("If-None-Match", etag)
    connection.endheaders()
    assert HttpResult(connection.getresponse().status, {}, b"").status == 304
    connection.close()
