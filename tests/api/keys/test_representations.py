"""Content negotiation for ``mv`` keys (raw, JSON or multipart), and the ETag of each format."""

import json
from base64 import b64decode
from email.parser import BytesParser
from email.policy import HTTP

import pytest

from tests.api.server import HttpResult, RunningServer

BROWSER = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"


@pytest.fixture(scope="module")
def single_value_path(server: RunningServer) -> str:
    server.put("/v1/mv/one-form", b"\x00one", Content_Type="Image/PNG; a=b")
    return "/v1/mv/one-form"


@pytest.fixture(scope="module")
def siblings_path(server: RunningServer) -> str:
    for number in range(3):
        server.put(
            f"/v1/mv/forms?ttl={100 + number}", b"--\r\n%d\xff\r\n" % number, Content_Type=f"text/x-{number}"
        )
    return "/v1/mv/forms"


def get(server: RunningServer, target: str, accept: str, method: str = "GET") -> HttpResult:
    return server.call(method, target, headers={"Accept": accept})


@pytest.mark.parametrize(
    ("accept", "media_type"),
    [
        ("*/*", "image/png"),
        ("image/png", "image/png"),
        ("image/*", "image/png"),
        ("IMAGE/Png;x=y;q=0.5", "image/png"),
        (BROWSER, "image/png"),
        ("application/json", "application/json"),
        ("application/json, */*", "application/json"),
        ("application/json;q=0.5, image/png", "image/png"),
        ("application/json;q=0.5, image/*;q=0.4", "application/json"),
        ("application/*", "application/json"),
        ("multipart/mixed", "multipart/mixed"),
        ("multipart/mixed, application/json", "application/json"),
        ("multipart/mixed, application/json;q=0.9", "multipart/mixed"),
        ("image/png;q=0, */*", "application/json"),
        ("junk, ;;, application/json", "application/json"),
    ],
)
def test_single_value_format_follows_accept(
    server: RunningServer, single_value_path: str, accept: str, media_type: str
) -> None:
    response = get(server, single_value_path, accept)
    assert response.status == 200
    assert response.headers["content-type"].partition(";")[0].lower() == media_type
    assert response.headers["vary"] == "Accept, Kv-Context"
    assert {"etag", "kv-context", "kv-dot", "kv-stamp"} <= set(response.headers)
    head = get(server, single_value_path, accept, "HEAD")
    assert (head.status, head.body) == (200, b"")
    assert set(head.headers) | {"content-length", "transfer-encoding"} >= set(response.headers)


@pytest.mark.parametrize("accept", ["text/plain", "application/xml", "", "junk", "*/*;q=0", "image/png;q=2"])
def test_unavailable_format_is_406(server: RunningServer, single_value_path: str, accept: str) -> None:
    for method in ("GET", "HEAD"):
        assert get(server, single_value_path, accept, method).status == 406
    response = get(server, single_value_path, accept)
    assert response.problem == "not-acceptable"
    assert "application/json, image/png, multipart/mixed" in str(response.json()["detail"])


def test_one_value_as_json_is_a_list_of_one(server: RunningServer, single_value_path: str) -> None:
    (item,) = json.loads(get(server, single_value_path, "application/json").body)
    assert (b64decode(item["value"]), item["type"]) == (b"\x00one", "Image/PNG; a=b")


@pytest.mark.parametrize(
    ("accept", "media_type"),
    [
        ("*/*", "application/json"),
        (BROWSER, "application/json"),
        ("multipart/mixed, */*", "multipart/mixed"),
        ("multipart/*", "multipart/mixed"),
        ("multipart/mixed;q=0.5, */*;q=0.4", "multipart/mixed"),
    ],
)
def test_several_values_are_json_unless_multipart_is_named(
    server: RunningServer, siblings_path: str, accept: str, media_type: str
) -> None:
    response = get(server, siblings_path, accept)
    assert (response.status, response.headers["content-type"].partition(";")[0]) == (300, media_type)
    assert "server" not in response.headers


def test_accepting_only_type_of_one_sibling_is_406(server: RunningServer, siblings_path: str) -> None:
    assert get(server, siblings_path, "text/x-1").status == 406


def test_multipart_carries_every_value_as_it_is(server: RunningServer, siblings_path: str) -> None:
    siblings = json.loads(get(server, siblings_path, "application/json").body)
    response = get(server, siblings_path, "multipart/mixed")
    head = f"Content-Type: {response.headers['content-type']}\r\n\r\n".encode()
    message = BytesParser(policy=HTTP).parsebytes(head + response.body)
    assert not message.defects
    parts = list(message.iter_parts())
    assert [part["Content-Type"] for part in parts] == ["text/x-0", "text/x-1", "text/x-2"]
    assert [part["Kv-Dot"] for part in parts] == [sibling["dot"] for sibling in siblings]
    assert [int(part["Kv-Expires"]) for part in parts] == [sibling["expires_ms"] for sibling in siblings]
    assert all(part["Kv-Stamp"] for part in parts)
    for number in range(3):
        assert b"\r\n\r\n--\r\n%d\xff\r\n\r\n--" % number in response.body
    assert "kv-expires" not in response.headers


ACCEPT_VALUES = ("*/*", "application/json", "multipart/mixed")


def test_each_format_has_distinct_etag_and_raw_matches_write(server: RunningServer) -> None:
    written = server.put("/v1/mv/tags", b"x", Content_Type="text/plain").headers["etag"]
    tags = [get(server, "/v1/mv/tags", accept).headers["etag"] for accept in ACCEPT_VALUES]
    assert tags[0] == written
    assert len(set(tags)) == 3


def test_if_none_match_applies_only_to_requested_format(server: RunningServer) -> None:
    server.put("/v1/mv/cached", b"x", Content_Type="text/plain")
    tags = {accept: get(server, "/v1/mv/cached", accept).headers["etag"] for accept in ACCEPT_VALUES}
    for accept in ACCEPT_VALUES:
        for cached, tag in tags.items():
            for name in (tag, f"W/{tag}"):
                headers = {"Accept": accept, "If-None-Match": name}
                response = server.call("GET", "/v1/mv/cached", headers=headers)
                assert response.status == (304 if cached == accept else 200)
                assert response.headers["etag"] == tags[accept]


def test_several_values_as_json_have_the_etag_of_the_last_write(server: RunningServer) -> None:
    for body in (b"1", b"2"):
        written = server.put("/v1/mv/several-tags", body).headers["etag"]
    *lists, mixed = (
        get(server, "/v1/mv/several-tags", media_type).headers["etag"] for media_type in ACCEPT_VALUES
    )
    assert (lists, mixed == written) == ([written, written], False)
    for cached_etag, status in ((written, 304), (mixed, 300)):
        headers = {"If-None-Match": cached_etag}
        assert server.call("GET", "/v1/mv/several-tags", headers=headers).status == status


@pytest.mark.parametrize("accept", ACCEPT_VALUES)
def test_write_precondition_accepts_etag_of_any_format(server: RunningServer, accept: str) -> None:
    target = f"/v1/mv/written/{accept}"
    old = server.put(target, b"1").headers["etag"]
    tag = get(server, target, accept).headers["etag"]
    assert server.put(target, b"2", If_None_Match=tag).status == 412
    assert server.call("GET", target, headers={"If-Match": tag}).status == 200
    context = server.get(target).headers["kv-context"]
    assert server.put(target, b"2", If_Match=tag, Kv_Context=context).status == 204
    for stale in (tag, old):
        assert server.put(target, b"3", If_Match=stale).status == 412
        assert server.call("DELETE", target, headers={"If-Match": stale}).status == 412
    tag = get(server, target, accept).headers["etag"]
    assert server.call("DELETE", target, headers={"If-Match": tag}).status == 204


def test_kv_key_ignores_accept(server: RunningServer) -> None:
    server.put("/v1/kv/one-form", b"x", Content_Type="text/plain")
    assert get(server, "/v1/kv/one-form", "image/png").headers["content-type"] == "text/plain"
