"""``/v1/kv/{key}``: raw bytes in, the same bytes and content type out."""

import time

import pytest

from kvgossip.model.ids import Kind, make_key
from tests.api.server import RunningServer


def test_put_is_201_for_a_new_value_and_204_afterwards(server: RunningServer) -> None:
    assert server.put("/v1/kv/created", b"1").status == 201
    assert server.put("/v1/kv/created", b"2").status == 204
    assert server.call("DELETE", "/v1/kv/created").status == 204
    assert server.put("/v1/kv/created", b"3").status == 201


def test_bytes_and_content_type_round_trip(server: RunningServer) -> None:
    body = bytes(range(256))
    server.put("/v1/kv/bytes", body, Content_Type='text/x-a; charset="ütf"'.replace("ü", "u"))
    response = server.get("/v1/kv/bytes")
    assert (response.status, response.body) == (200, body)
    assert response.headers["content-type"] == 'text/x-a; charset="utf"'


def test_default_content_type_is_octet_stream(server: RunningServer) -> None:
    etags = set()
    for headers in ({}, {"Content-Type": "application/octet-stream"}):
        server.call("PUT", "/v1/kv/untyped", b"x", headers)
        response = server.get("/v1/kv/untyped")
        assert response.headers["content-type"] == "application/octet-stream"
        etags.add(response.headers["etag"])


@pytest.mark.parametrize("kind", ["kv", "mv"])
@pytest.mark.parametrize(
    ("body", "expected_type"),
    [
        (b"on", "text/plain; charset=utf-8"),
        ("да".encode(), "text/plain; charset=utf-8"),
        (b"\x89PNG\r\n", "application/x-www-form-urlencoded"),
        (b"PK\x00", "application/x-www-form-urlencoded"),
    ],
)
def test_text_sent_with_curl_default_type_is_served_as_text(
    server: RunningServer, kind: str, body: bytes, expected_type: str
) -> None:
    """A browser would save a form to a file. Other nodes and exports have the type that was sent."""
    sent = "application/x-www-form-urlencoded"
    server.put(f"/v1/{kind}/form", body, Content_Type=sent)
    response = server.get(f"/v1/{kind}/form")
    assert (response.headers["content-type"], response.body) == (expected_type, body)
    same = server.call("GET", f"/v1/{kind}/form", headers={"If-None-Match": '"other"'})
    assert same.headers["content-type"] == expected_type
    (item,) = server.get(f"/v1/{kind}?prefix=form").json()["items"]
    assert item["type"] == sent
    server.call("DELETE", f"/v1/{kind}/form")


def test_responses_require_revalidation(server: RunningServer) -> None:
    """Without ``Cache-Control``, Varnish would cache a value or a 404 for two minutes."""
    etag = server.put("/v1/kv/cached", b"1").headers["etag"]
    not_modified = server.call("GET", "/v1/kv/cached", headers={"If-None-Match": etag})
    assert not_modified.status == 304
    paths = ("kv/cached", "kv/cached-no", "kv?prefix=cached", "kv?count", "mv/cached-no", "status")
    responses = [not_modified, *(server.get(f"/v1/{path}") for path in paths)]
    assert [response.headers["cache-control"].removeprefix("private, ") for response in responses] == [
        "no-cache"
    ] * 7


def test_an_empty_value_is_a_value(server: RunningServer) -> None:
    assert server.put("/v1/kv/empty", b"").status == 201
    response = server.get("/v1/kv/empty")
    assert (response.status, response.body, response.headers["content-length"]) == (200, b"", "0")


def test_responses_carry_etag_stamp_and_dot(server: RunningServer) -> None:
    put = server.put("/v1/kv/version", b"x")
    for response in (put, server.get("/v1/kv/version"), server.call("HEAD", "/v1/kv/version")):
        etag = response.headers["etag"]
        assert etag.startswith('"')
        assert etag.endswith('"')
        assert len(etag) > 2
        milliseconds, _, logical = response.headers["kv-stamp"].partition(".")
        assert abs(int(milliseconds) - time.time() * 1_000) < 60_000
        assert logical.isdigit()
        replica, _, counter = response.headers["kv-dot"].partition("-")
        assert len(replica) == 16
        assert int(counter) > 0
        assert [response.headers[h] for h in ("etag", "kv-stamp", "kv-dot")] == [
            put.headers[h] for h in ("etag", "kv-stamp", "kv-dot")
        ]


def test_a_later_write_has_a_later_stamp_and_another_etag(server: RunningServer) -> None:
    first, second = (server.put("/v1/kv/later", body).headers for body in (b"1", b"2"))
    assert stamp_of(second) > stamp_of(first)
    assert first["etag"] != second["etag"]


def stamp_of(headers: dict[str, str]) -> tuple[int, ...]:
    return tuple(int(part) for part in headers["kv-stamp"].split("."))


def test_head_is_get_without_the_body(server: RunningServer) -> None:
    server.put("/v1/kv/head", b"12345", Content_Type="text/plain")
    head, get = server.call("HEAD", "/v1/kv/head"), server.get("/v1/kv/head")
    assert head.body == b""
    assert head.headers | {"date": ""} == get.headers | {"date": ""}
    assert head.headers["content-length"] == "5"


def test_an_unknown_key_is_404(server: RunningServer) -> None:
    response = server.get("/v1/kv/unknown")
    assert (response.status, response.problem) == (404, "not-found")
    assert "kv-deleted" not in response.headers
    assert server.call("HEAD", "/v1/kv/unknown").status == 404


def test_deleted_key_is_404_with_kv_deleted(server: RunningServer) -> None:
    server.put("/v1/kv/deleted", b"x")
    deleted = server.call("DELETE", "/v1/kv/deleted")
    response = server.get("/v1/kv/deleted")
    assert (response.status, response.problem, response.headers["kv-deleted"]) == (404, "not-found", "true")
    assert response.headers["kv-dot"] == deleted.headers["kv-dot"]


def test_deleting_an_unknown_key_is_204_and_writes_a_tombstone(server: RunningServer) -> None:
    response = server.call("DELETE", "/v1/kv/never")
    assert response.status == 204
    assert "kv-dot" in response.headers
    assert server.get("/v1/kv/never").headers["kv-deleted"] == "true"


def test_kv_and_mv_have_separate_namespaces(server: RunningServer) -> None:
    server.put("/v1/kv/kind", b"kv")
    assert server.get("/v1/mv/kind").status == 404


def test_causal_context_is_rejected(server: RunningServer) -> None:
    context = server.put("/v1/mv/context", b"x").headers["kv-context"]
    for method in ("PUT", "DELETE"):
        response = server.call(method, "/v1/kv/context", b"x", {"Kv-Context": context})
        assert (response.status, response.problem) == (400, "bad-context")
    assert server.get("/v1/kv/context").status == 404


def test_responses_disable_sniffing_and_scripts(server: RunningServer) -> None:
    server.put("/v1/kv/page", b"<script>", Content_Type="text/html")
    server.put("/v1/mv/page", b"<script>", Content_Type="text/html")
    targets = (
        "/v1/kv/page",
        "/v1/mv/page",
        "/v1/kv?values",
        "/v1/kv/absent",
        "/nowhere",
        "/livez",
        "/v1/kv/%zz",
    )
    head_cache = [server.get(target).headers for target in targets]
    raw = server.send_raw(b"nonsense\r\n\r\n").lower()
    assert all(head["x-content-type-options"] == "nosniff" for head in head_cache)
    assert all(head["content-security-policy"] == "sandbox" for head in head_cache)
    assert b"nosniff" in raw
    assert b"content-security-policy: sandbox" in raw


def test_url_path_maps_to_storage_key(server: RunningServer) -> None:
    server.put("/v1/kv/a/b", b"x")
    assert server.node.replica.rows.get(make_key(Kind.KV, b"a/b")) is not None
