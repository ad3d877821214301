"""``/v1/mv/{key}``: concurrent values are kept until a client resolves them."""

from base64 import b64decode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import cast

import pytest

from kvgossip.config import SIBLINGS_MAX, VALUE_BYTES_MAX, Tuning
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import HttpResult, RunningServer, memory_node, serving, stopped_wall_clock
from tests.waiting import until


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    """Some tests rely on a tombstone, which a periodic GC round could remove on a slow host."""
    with serving(memory_node(tuning=Tuning(frontier_interval_ms=3_600_000))) as running:
        yield running


def siblings_of(response: HttpResult) -> list[dict[str, str]]:
    assert response.status == 300
    assert response.headers["content-type"] == "application/json"
    return cast(list[dict[str, str]], response.json())


def test_single_value_is_returned_raw(server: RunningServer) -> None:
    put = server.put("/v1/mv/one", b"\x00\xff", Content_Type="image/png")
    response = server.get("/v1/mv/one")
    assert (put.status, response.status, response.body) == (201, 200, b"\x00\xff")
    assert response.headers["content-type"] == "image/png"
    for header in ("etag", "kv-stamp", "kv-dot", "kv-context"):
        assert response.headers[header] == put.headers[header]


def test_writes_without_a_context_become_siblings(server: RunningServer) -> None:
    first = server.put("/v1/mv/siblings", b"\x001", Content_Type="text/a")
    second = server.put("/v1/mv/siblings", b"\xff2")
    assert (first.status, second.status) == (201, 204)
    siblings = siblings_of(server.get("/v1/mv/siblings"))
    assert [b64decode(s["value"]) for s in siblings] == [b"\x001", b"\xff2"]
    assert [s["type"] for s in siblings] == ["text/a", "application/octet-stream"]
    assert [s["dot"] for s in siblings] == [first.headers["kv-dot"], second.headers["kv-dot"]]


def test_head_of_siblings_is_300_with_the_context(server: RunningServer) -> None:
    for body in (b"1", b"2"):
        server.put("/v1/mv/head", body)
    head, get = server.call("HEAD", "/v1/mv/head"), server.get("/v1/mv/head")
    assert (head.status, head.body, head.headers["kv-context"]) == (300, b"", get.headers["kv-context"])


def test_a_write_with_the_context_of_a_read_resolves(server: RunningServer) -> None:
    for body in (b"1", b"2"):
        server.put("/v1/mv/resolve", body)
    context = server.get("/v1/mv/resolve").headers["kv-context"]
    assert server.put("/v1/mv/resolve", b"3", Kv_Context=context).status == 204
    response = server.get("/v1/mv/resolve")
    assert (response.status, response.body) == (200, b"3")


def test_client_sending_latest_context_creates_no_siblings(server: RunningServer) -> None:
    context = server.put("/v1/mv/self", b"0").headers["kv-context"]
    for body in (b"1", b"2", b"3"):
        context = server.put("/v1/mv/self", body, Kv_Context=context).headers["kv-context"]
    assert server.get("/v1/mv/self").body == b"3"


def test_an_old_context_supersedes_only_what_it_saw(server: RunningServer) -> None:
    old = server.put("/v1/mv/old", b"seen").headers["kv-context"]
    server.put("/v1/mv/old", b"unseen", Kv_Context=old)
    server.put("/v1/mv/old", b"concurrent", Kv_Context=old)
    values = {b64decode(s["value"]) for s in siblings_of(server.get("/v1/mv/old"))}
    assert values == {b"unseen", b"concurrent"}


def test_delete_without_context_removes_all_local_siblings(server: RunningServer) -> None:
    for body in (b"1", b"2"):
        server.put("/v1/mv/delete", body)
    assert server.call("DELETE", "/v1/mv/delete").status == 204
    response = server.get("/v1/mv/delete")
    assert (response.status, response.problem, response.headers["kv-deleted"]) == (404, "not-found", "true")
    again = server.put("/v1/mv/delete", b"3", Kv_Context=response.headers["kv-context"])
    assert again.status == 201
    assert server.get("/v1/mv/delete").body == b"3"


def test_a_delete_with_an_old_context_leaves_what_it_did_not_see(server: RunningServer) -> None:
    old = server.put("/v1/mv/partly", b"seen").headers["kv-context"]
    server.put("/v1/mv/partly", b"unseen")
    deleted = server.call("DELETE", "/v1/mv/partly", headers={"Kv-Context": old})
    response = server.get("/v1/mv/partly")
    assert (deleted.status, response.status, response.body) == (204, 200, b"unseen")
    assert "kv-deleted" not in response.headers
    server.put("/v1/mv/partly", b"all", Kv_Context=response.headers["kv-context"])
    assert server.get("/v1/mv/partly").body == b"all"


def flipped(context: str) -> str:
    raw = bytearray(urlsafe_b64decode(context))
    raw[3] ^= 1
    return urlsafe_b64encode(raw).decode()


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_a_forged_or_foreign_context_is_400_and_changes_nothing(server: RunningServer, method: str) -> None:
    target = f"/v1/mv/mine/{method}"
    valid = server.put(target, b"x").headers["kv-context"]
    foreign = server.put("/v1/mv/other", b"x").headers["kv-context"]
    before = server.get(target)
    for context in (
        foreign,
        flipped(valid),
        valid[:-4],
        valid + "AAAA",
        "",
        "!",
        "AAAA",
        "\xff",
        "A" * 65_537,
    ):
        response = server.call(method, target, b"y", {"Kv-Context": context})
        assert (response.status, response.problem) == (400, "bad-context"), context
    after = server.get(target)
    assert (after.status, after.headers["etag"]) == (200, before.headers["etag"])


@pytest.mark.slow
def test_too_many_siblings_are_409_until_a_reader_resolves_them(server: RunningServer) -> None:
    for number in range(SIBLINGS_MAX):
        assert server.put("/v1/mv/many", b"%d" % number).status in (201, 204)
    rejected = server.put("/v1/mv/many", b"one more")
    assert (rejected.status, rejected.problem) == (409, "too-many-siblings")
    assert len(siblings_of(server.get("/v1/mv/many"))) == SIBLINGS_MAX
    assert "kv-context" not in rejected.headers, "it has shown nothing"
    context = server.get("/v1/mv/many").headers["kv-context"]
    assert server.put("/v1/mv/many", b"all", Kv_Context=context).status == 204
    assert server.get("/v1/mv/many").body == b"all"


@pytest.mark.slow
def test_sibling_limit_does_not_block_deletes(server: RunningServer) -> None:
    """Merges may leave more siblings than a write may add, and a delete of other values adds none."""
    seen = server.put("/v1/mv/full", b"seen").headers["kv-context"]
    assert server.call("DELETE", "/v1/mv/full", headers={"Kv-Context": seen}).status == 204
    for number in range(SIBLINGS_MAX):
        assert server.put("/v1/mv/full", b"%d" % number).status in (201, 204)
    for _ in range(3):
        assert server.call("DELETE", "/v1/mv/full", headers={"Kv-Context": seen}).status == 204
    assert len(siblings_of(server.get("/v1/mv/full"))) == SIBLINGS_MAX


@pytest.mark.slow
def test_a_too_large_entry_is_413_until_a_reader_resolves_it(server: RunningServer) -> None:
    for number in range(3):
        assert server.put("/v1/mv/large", bytes([number]) * VALUE_BYTES_MAX).status in (201, 204)
    rejected = server.put("/v1/mv/large", bytes([9]) * VALUE_BYTES_MAX)
    assert (rejected.status, rejected.problem) == (413, "entry-too-large")
    fetched = server.get("/v1/mv/large")
    assert [b64decode(s["value"])[0] for s in siblings_of(fetched)] == [0, 1, 2]
    assert server.put("/v1/mv/large", b"small", Kv_Context=fetched.headers["kv-context"]).status == 204
    assert server.get("/v1/mv/large").body == b"small"


def test_retried_write_is_deduplicated(server: RunningServer) -> None:
    """Proxies and client libraries retry requests automatically."""
    base = server.put("/v1/mv/twice", b"0").headers["kv-context"]
    first, second = (server.put("/v1/mv/twice", b"1", Kv_Context=base) for _ in range(2))
    assert (first.status, second.status) == (204, 204)
    for header in ("etag", "kv-dot", "kv-stamp", "kv-context"):
        assert first.headers[header] == second.headers[header]
    assert server.get("/v1/mv/twice").body == b"1"
    deletes = [
        server.call("DELETE", "/v1/mv/twice", headers={"Kv-Context": first.headers["kv-context"]})
        for _ in range(70)
    ]
    assert len({response.headers["kv-dot"] for response in deletes}) == 1
    assert server.put("/v1/mv/twice", b"2").status == 201


def test_equal_siblings_are_returned_once(server: RunningServer) -> None:
    for _ in range(2):
        server.put("/v1/mv/equal?ttl=100", b"milk", Content_Type="text/plain")
    response = server.get("/v1/mv/equal")
    assert (response.status, response.body) == (200, b"milk")


def test_concurrent_clients_with_contexts_lose_no_updates(server: RunningServer) -> None:
    target = "/v1/mv/basket"
    server.put(target, b"base")
    alice = bob = server.get(target).headers["kv-context"]
    server.put(target, b"milk", Kv_Context=alice)
    bob = server.put(target, b"eggs", Kv_Context=bob).headers["kv-context"]
    bob = server.put(target, b"eggs, bread", Kv_Context=bob).headers["kv-context"]
    assert {b64decode(s["value"]) for s in siblings_of(server.get(target))} == {b"milk", b"eggs, bread"}
    server.call("DELETE", target, headers={"Kv-Context": bob})
    assert server.get(target).body == b"milk"


def test_read_merges_client_context(server: RunningServer) -> None:
    """This keeps a client's own write in its context when it moves to a lagging node."""
    target = "/v1/mv/joined"
    first = server.put(target, b"1").headers["kv-context"]
    server.put(target, b"2")
    own = server.put(target, b"3", Kv_Context=first).headers["kv-context"]
    for method, tags in (("GET", {}), ("HEAD", {}), ("GET", {"If-None-Match": "*"})):
        response = server.call(method, target, headers={"Kv-Context": own, **tags})
        without_context = server.call(method, target, headers=tags)
        assert response.headers["kv-context"] == without_context.headers["kv-context"], (
            "here it had seen nothing more"
        )
        assert response.headers["vary"] == "Accept, Kv-Context"
        assert response.headers["cache-control"] == "private, no-cache"
    missing = server.call("GET", "/v1/mv/joined/missing")
    assert (missing.status, "kv-context" in missing.headers) == (404, False)


@pytest.mark.parametrize("target", ["/v1/mv/stale", "/v1/kv/stale"])
def test_failed_precondition_says_which_one_failed(server: RunningServer, target: str) -> None:
    stale = server.put(target, b"1").headers["etag"]
    current = server.put(target, b"2", If_Match=stale).headers["etag"]
    for headers, reason in (
        ({"If-Match": stale}, "If-Match does not match"),
        ({"If-None-Match": "*"}, "the key already has a value"),
        ({"If-Match": current, "If-None-Match": "*"}, "the key already has a value"),
    ):
        assert str(server.call("PUT", target, b"3", headers).json()["detail"]).startswith(reason)


def test_failed_precondition_echoes_client_context(server: RunningServer) -> None:
    target = "/v1/mv/unshown"
    old = server.put(target, b"1").headers["kv-context"]
    server.put(target, b"2")
    for method in ("GET", "PUT", "DELETE"):
        headers = {"If-Match": '"other"'}
        assert "kv-context" not in server.call(method, target, b"3", headers).headers
        response = server.call(method, target, b"3", {**headers, "Kv-Context": old})
        assert (response.status, response.headers["kv-context"]) == (412, old)


def test_a_read_is_not_304_when_one_of_two_values_has_expired(server: RunningServer) -> None:
    target = "/v1/mv/expiring"
    server.put(target, b"stays")
    with stopped_wall_clock():
        server.put(f"{target}?ttl=0.05", b"goes")
        before = server.get(target)
    assert before.status == 300
    until(lambda: server.get(target).status != 300, "one value has expired")
    response = server.get(target)
    etag = before.headers["etag"]
    assert response.headers["etag"] != etag
    assert server.call("GET", target, headers={"If-None-Match": etag}).status == 200
    assert server.call("GET", target, headers={"If-None-Match": response.headers["etag"]}).status == 304
    assert server.put(target, b"new", If_Match=response.headers["etag"]).status == 204


def texts_of(server: RunningServer, target: str) -> list[str]:
    siblings = cast(
        list[dict[str, str]], server.call("GET", target, headers={"Accept": "application/json"}).json()
    )
    return [sibling["text"] for sibling in siblings]


def test_siblings_in_utf8_are_also_text(server: RunningServer) -> None:
    for body in ("Käse".encode(), b"\xff"):
        server.put("/v1/mv/text", body)
    response = server.get("/v1/mv/text")
    assert '{"text": "Käse", "value": "S8Okc2U=", '.encode() in response.body
    assert "text" not in siblings_of(response)[1]


def test_a_write_says_how_many_values_remain(server: RunningServer) -> None:
    puts = [server.put("/v1/mv/count", body) for body in (b"1", b"2", b"2", b"3")]
    assert [put.headers["kv-siblings"] for put in puts] == ["1", "2", "2", "3"]
    line = b'{"op": "put", "kind": "mv", "key": "count", "value": "4"}'
    assert server.call("POST", "/v1/batch", line).json()["siblings"] == 4
    assert server.call("DELETE", "/v1/mv/count").headers["kv-siblings"] == "0"
    assert "kv-siblings" not in server.put("/v1/kv/count", b"1").headers


def test_matching_etag_replaces_the_only_value(server: RunningServer) -> None:
    stale = server.put("/v1/mv/cas", b"0").headers["etag"]
    for accept in ("*/*", "application/json"):
        etag = server.call("GET", "/v1/mv/cas", headers={"Accept": accept}).headers["etag"]
        put = server.put("/v1/mv/cas", accept.encode(), If_Match=etag)
        assert (put.status, put.headers["kv-siblings"]) == (204, "1")
        assert texts_of(server, "/v1/mv/cas") == [accept]
    refused = server.put("/v1/mv/cas", b"late", If_Match=stale)
    assert (refused.status, refused.headers.get("kv-context")) == (412, None)


def test_one_of_several_racing_writes_replaces_the_value(server: RunningServer) -> None:
    etag = server.put("/v1/mv/race", b"first").headers["etag"]
    with ThreadPoolExecutor(4) as pool:
        statuses = list(
            pool.map(lambda n: server.put("/v1/mv/race", b"%d" % n, If_Match=etag).status, range(4))
        )
    assert sorted(statuses) == [204, 412, 412, 412]
    assert texts_of(server, "/v1/mv/race") == [str(statuses.index(204))]


@pytest.mark.parametrize("source", ["asterisk", "put", "delete", "expired-put"])
def test_if_match_never_replaces_a_value_that_was_not_shown(server: RunningServer, source: str) -> None:
    target = f"/v1/mv/unseen-{source}"
    context = server.put(target, b"seen").headers["kv-context"]
    server.put(target, b"unseen", Kv_Context=context)
    etag = "*"
    if source == "put":
        etag = server.put(target, b"mine").headers["etag"]
    elif source == "delete":
        etag = server.call("DELETE", target, headers={"Kv-Context": context}).headers["etag"]
    elif source == "expired-put":
        line = b'{"kind": "mv", "key": "unseen-expired-put", "value": "x", "expires_ms": 1000000000000}'
        etag = str(server.call("POST", "/v1/batch", line).json()["etag"])
    put = server.put(target, b"new", If_Match=etag)
    assert put.status == 204
    assert int(put.headers["kv-siblings"]) > 1
    assert {"unseen", "new"} <= set(texts_of(server, target))


def test_vector_clock_names_nodes_only_for_observers() -> None:
    with serving(trusting_node()) as server:
        writer, counter = request_as(server, "write", "PUT", "/v1/mv/a", b"1").headers["kv-dot"].split("-")
        for permissions, node in (("read,observe", "n1"), ("read", None)):
            response = request_as(server, permissions, "GET", "/v1/mv/a?clock")
            item = {"node": node, "writer": writer, "counter": counter, "ranges": []}
            assert response.json() == {"clock": [item]}
            assert "kv-context" not in response.headers  # it would cover values that were not shown
        assert request_as(server, "read", "GET", "/v1/mv/b?clock").status == 404
