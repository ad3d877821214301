"""Sets and maps over HTTP."""

import json

import pytest

from kvgossip.replica.watches.changes import RecentChanges
from tests.api.collections.requests import delete, members, post
from tests.api.server import RunningServer
from tests.waiting import until


def test_set_members_can_be_added_and_removed(server: RunningServer) -> None:
    assert server.put("/v1/set/a/admins?member=ada", b"").status == 201
    assert server.put("/v1/set/a/admins?member=ada", b"").status == 204
    assert server.get("/v1/set/a/admins?member=ada").status == 204
    assert server.get("/v1/set/a/admins?member=bob").status == 404
    changed = post(server, "/v1/set/a/admins", b'{"add": ["bob", "eve", "ada"], "remove": ["zoe"]}')
    assert json.loads(changed.body) == {"added": 2, "removed": 0}
    assert members(server, "a/admins") == ["ada", "bob", "eve"]
    assert delete(server, "/v1/set/a/admins?member=bob").status == 204
    assert json.loads(server.get("/v1/set/a/admins?count").body) == {"count": 2}
    assert json.loads(delete(server, "/v1/set/a/admins").body) == {"deleted": 2, "kept": 0}
    assert members(server, "a/admins") == []


def test_map_preserves_values_and_content_types(server: RunningServer) -> None:
    assert server.put("/v1/map/site?field=theme", b"dark", Content_Type="text/css").status == 201
    assert post(server, "/v1/map/site?field=hits&add=2").body == b"2\n"
    result = server.get("/v1/map/site?field=theme")
    assert (result.body, result.headers["content-type"]) == (b"dark", "text/css")
    patch = b'{"theme": "light", "old": null, "list": [1, 2], "on": true, "bytes": {"base64": "AAE="}}'
    assert post(server, "/v1/map/site", patch, "PATCH").status == 204
    fields = json.loads(server.get("/v1/map/site").body)["fields"]
    assert fields == {"bytes": {"base64": "AAE="}, "hits": 2, "list": [1, 2], "on": True, "theme": "light"}
    assert post(server, "/v1/map/site", b'{"a": {"b": 1}}', "PATCH").problem == "bad-body"


def test_cursor_resumes_element_listing(server: RunningServer) -> None:
    names = [f"m{i:03}" for i in range(250)]
    post(server, "/v1/set/many", json.dumps({"add": names}).encode())
    result, cursor = [], ""
    while cursor is not None:
        page = json.loads(server.get(f"/v1/set/many?limit=90&cursor={cursor}").body)
        result += page["members"]
        cursor = page["cursor"]
    assert result == names
    assert json.loads(server.get("/v1/set/many?prefix=m01").body)["members"] == names[10:20]
    stream = server.call("GET", "/v1/set/many", b"", headers={"Accept": "application/x-ndjson"})
    assert len(stream.body.splitlines()) == 250
    assert json.loads(stream.body.splitlines()[0]) == {"kind": "set", "key": "many", "member": "m000"}


def test_sum_adds_integer_fields(server: RunningServer) -> None:
    for event, amount in (("a", b"10"), ("b", b"5"), ("a", b"10"), ("note", b"text")):
        server.put(f"/v1/map/invoice?field={event}", amount)
    assert json.loads(server.get("/v1/map/invoice?sum").body) == {"sum": 15, "count": 2}


def test_set_ttl_applies_to_all_members(server: RunningServer) -> None:
    server.put("/v1/set/brief?member=a", b"")
    touched = post(server, "/v1/set/brief?ttl=60")
    assert touched.status == 204
    server.put("/v1/set/brief?member=b", b"")
    assert server.get("/v1/set/brief").headers["kv-expires"] == touched.headers["kv-expires"]
    assert server.get("/v1/set/brief?member=b").headers["kv-expires"] == touched.headers["kv-expires"]
    assert json.loads(delete(server, "/v1/set/brief").body) == {"deleted": 2, "kept": 0}
    assert post(server, "/v1/set/brief?ttl=60").problem == "not-found"


def test_nonempty_sets_are_listed_by_name(server: RunningServer) -> None:
    for name in ("names/a", "names/b", "names/b/c"):
        server.put(f"/v1/set/{name}?member=x", b"")
        server.put(f"/v1/set/{name}?member=y", b"")
    delete(server, "/v1/set/names/a")
    page = json.loads(server.get("/v1/set?prefix=names/&limit=1").body)
    assert page["keys"] == ["names/b"]
    rest = json.loads(server.get(f"/v1/set?prefix=names/&cursor={page['cursor']}").body)
    assert rest == {"keys": ["names/b/c"], "cursor": None}


def test_set_can_be_watched(server: RunningServer) -> None:
    server.put("/v1/set/followed?member=a", b"")
    first = json.loads(server.get("/v1/set/followed?watch&wait=0").body)
    assert [(event["event"], event["member"]) for event in first["events"]] == [("put", "a")]
    delete(server, "/v1/set/followed?member=a")
    server.put("/v1/set/followed?member=b", b"")
    token = first["token"]
    later = json.loads(server.get(f"/v1/set/followed?watch&wait=5&token={token}").body)
    result = {(event["event"], event["member"]) for event in later["events"]}
    assert result == {("delete", "a"), ("put", "b")}


def test_elements_round_trip_through_batch(server: RunningServer) -> None:
    lines = [
        {"op": "put", "kind": "set", "key": "batch", "member": "ada"},
        {"op": "put", "kind": "map", "key": "batch", "field": "theme", "value": "dark"},
        {"op": "add", "kind": "map", "key": "batch", "field": "hits", "add": 3},
        {"op": "touch", "kind": "map", "key": "batch", "ttl": 60},
        {"op": "get", "kind": "map", "key": "batch", "field": "hits"},
        {"op": "delete", "kind": "set", "key": "batch", "member": "ada"},
        {"op": "put", "kind": "set", "key": "batch"},
    ]
    body = b"".join(json.dumps(line).encode() + b"\n" for line in lines)
    responses = [json.loads(line) for line in post(server, "/v1/batch", body).body.splitlines()]
    assert [response["status"] for response in responses] == [201, 201, 200, 204, 200, 204, 400]
    stream = server.call("GET", "/v1/map/batch", b"", headers={"Accept": "application/x-ndjson"}).body
    delete(server, "/v1/map/batch")
    again = [json.loads(line)["status"] for line in post(server, "/v1/batch", stream).body.splitlines()]
    assert again == [201, 201]


@pytest.mark.parametrize(
    ("method", "target", "body", "problem"),
    [
        ("PUT", "/v1/set/a?member=b", b"value", "bad-body"),
        ("PUT", "/v1/set/a", b"", "bad-parameter"),
        ("PUT", "/v1/set/a%00b?member=c", b"", "bad-key"),
        ("PUT", "/v1/set/a?member=" + "x" * 1023, b"", "bad-key"),
        ("POST", "/v1/set/a", b"[]", "bad-body"),
        ("POST", "/v1/set/a", b'{"add": [1]}', "bad-body"),
        ("POST", "/v1/set/a", b'{"add": ["x"], "remove": ["x"]}', "bad-body"),
        (
            "POST",
            "/v1/set/a",
            json.dumps({"add": [str(i) for i in range(1001)]}).encode(),
            "too-many-changes",
        ),
        ("POST", "/v1/map/a?add=1", b"", "bad-parameter"),
        ("GET", "/v1/set/a?cursor=x", b"", "bad-cursor"),
    ],
)
def test_invalid_collection_request_is_rejected(
    server: RunningServer, method: str, target: str, body: bytes, problem: str
) -> None:
    assert post(server, target, body, method).problem == problem


def lines(server: RunningServer, *operations: object) -> list[dict]:
    body = b"".join(json.dumps(line).encode() + b"\n" for line in operations)
    return [json.loads(line) for line in post(server, "/v1/batch", body).body.splitlines()]


def wait_until_expired(server: RunningServer, target: str) -> None:
    until(lambda: server.get(target).status == 404)


def test_touch_of_element_is_rejected_without_affecting_other_lines(server: RunningServer) -> None:
    wrong = {"op": "touch", "kind": "map", "key": "touched", "field": "a", "ttl": 60}
    responses = lines(server, {"key": "before", "value": "1"}, wrong, {"key": "after", "value": "1"})
    assert [response["status"] for response in responses] == [201, 400, 201]
    assert responses[1]["problem"]["type"] == "/problems/bad-line"


def test_counter_or_map_recreated_after_expiry_has_no_ttl(server: RunningServer) -> None:
    post(server, "/v1/kv/again?add=5&ttl=0.05")
    wait_until_expired(server, "/v1/kv/again")
    assert "kv-expires" not in post(server, "/v1/kv/again?add=1").headers
    assert "kv-expires" not in server.get("/v1/kv/again").headers
    server.put("/v1/map/again?field=a", b"x")
    post(server, "/v1/map/again?ttl=0.05")
    wait_until_expired(server, "/v1/map/again?field=a")
    server.put("/v1/map/again?field=b", b"x")
    server.put("/v1/map/again?field=c&ttl=50", b"x")
    assert "kv-expires" not in server.get("/v1/map/again?field=b").headers
    assert "kv-expires" in server.get("/v1/map/again?field=c").headers
    assert "kv-expires" not in server.get("/v1/map/again").headers


def test_inapplicable_input_is_rejected_rather_than_ignored(server: RunningServer) -> None:
    server.put("/v1/map/all?field=a", b"1")
    post(server, "/v1/set/all", b'{"add": ["a"]}')
    for target, body, headers in (
        ("/v1/set/all?ttl=60", b'{"add": ["b"]}', {}),
        ("/v1/kv/all?add=1", b"7", {}),
        ("/v1/map/all?ttl=60", b"", {"If_Match": "*"}),
    ):
        assert post(server, target, body, **headers).status == 400
    assert server.get("/v1/map/all?keys").status == 400
    assert members(server, "all") == ["a"]


def test_element_get_result_can_be_resubmitted(server: RunningServer) -> None:
    post(server, "/v1/map/back", b'{"a": 1}', "PATCH")
    post(server, "/v1/set/back", b'{"add": ["m"]}')
    got = lines(
        server,
        {"op": "get", "kind": "map", "key": "back", "field": "a"},
        {"op": "get", "kind": "set", "key": "back", "member": "m"},
    )
    delete(server, "/v1/map/back")
    delete(server, "/v1/set/back")
    assert [response["status"] for response in lines(server, *got)] == [201, 201]
    assert server.get("/v1/map/back").json()["fields"] == {"a": 1}
    assert members(server, "back") == ["m"]
    assert server.get("/v1/kv/back").status == 404


@pytest.mark.parametrize("number", ["NaN", "1e999", "-Infinity"])
def test_map_listing_is_valid_json_despite_nonfinite_numbers(server: RunningServer, number: str) -> None:
    assert post(server, "/v1/map/json", f'{{"a": {number}}}'.encode(), "PATCH").problem == "bad-body"
    server.put("/v1/map/json?field=a", number.encode(), Content_Type="application/json")
    (result,) = server.get("/v1/map/json").json()["fields"].values()
    assert result.keys() == {"base64"}


def test_json_lines_end_with_the_session(server: RunningServer) -> None:
    post(server, "/v1/set/lines", b'{"add": ["a"]}')
    headers = {"Accept": "application/x-ndjson", "Kv-Session": "new"}
    last = server.call("GET", "/v1/set/lines", headers=headers).body.splitlines()[-1]
    assert json.loads(last).keys() == {"session"}


@pytest.mark.parametrize("has_recent_changes", [True, False])
def test_collection_delete_is_reported_once_with_its_cutoff_stamp(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, has_recent_changes: bool
) -> None:
    if not has_recent_changes:  # forces a resumed watch to do a full scan
        monkeypatch.setattr(RecentChanges, "since", lambda recent, clock: None)
    delete(server, "/v1/set/told")
    post(server, "/v1/set/told", b'{"add": ["old"]}')
    post(server, "/v1/set/told?ttl=600")
    token = server.get("/v1/set/told?watch&wait=300").json()["token"]
    delete(server, "/v1/set/told")
    server.put("/v1/set/told?member=new", b"")
    events = []
    while len(events) < 2 or events[-1]["event"] != "put":
        page = server.get(f"/v1/set/told?watch&wait=300&token={token}").json()
        events, token = events + page["events"], page["token"]
    later = server.get(f"/v1/set/told?watch&wait=0.1&token={token}").json()["events"]
    collection_events = [event for event in events + later if "member" not in event]
    assert [event["event"] for event in collection_events] == ["delete"]
    delete_stamp, put_stamp = (
        [int(part) for part in event["stamp"].split(".")] for event in (collection_events[0], events[-1])
    )
    assert delete_stamp < put_stamp


def test_count_includes_only_live_elements(server: RunningServer) -> None:
    post(server, "/v1/map/counted", b'{"a": 1, "b": 2, "gone": 3, "over": 4}', "PATCH")
    post(server, "/v1/map/counted?field=sum&add=1")
    delete(server, "/v1/map/counted?field=gone")
    server.put("/v1/map/counted?field=over&ttl=0.05", b"x")
    server.put("/v1/map/counted?field=later&ttl=60", b"x")
    wait_until_expired(server, "/v1/map/counted?field=over")
    assert server.get("/v1/map/counted?count").json() == {"count": 4}
    assert server.get("/v1/map/counted?count&prefix=b").json() == {"count": 1}
    in_session = server.call("GET", "/v1/map/counted?count", headers={"Kv-Session": "new"})
    assert in_session.json() == {"count": 4}
    post(server, "/v1/map/counted?ttl=0.05")
    wait_until_expired(server, "/v1/map/counted?field=a")
    server.put("/v1/map/counted?field=new", b"x")
    assert server.get("/v1/map/counted?count").json() == {"count": 1}
