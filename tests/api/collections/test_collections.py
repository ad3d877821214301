"""Sets and maps over HTTP."""

import json

import pytest

from kvgossip.node.watches.recent_changes import Recent
from tests.api.server import Served


def delete(served: Served, target: str):
    return served.call("DELETE", target)


def post(served: Served, target: str, body: bytes = b"", method: str = "POST", **headers: str):
    return served.call(method, target, body, headers={n.replace("_", "-"): v for n, v in headers.items()})


def members(served: Served, name: str) -> list[str]:
    return json.loads(served.get(f"/v1/set/{name}").body)["members"]


def test_a_set_has_what_was_added_and_not_removed(served: Served) -> None:
    assert served.put("/v1/set/a/admins?member=ada", b"").status == 201
    assert served.put("/v1/set/a/admins?member=ada", b"").status == 204
    assert served.get("/v1/set/a/admins?member=ada").status == 204
    assert served.get("/v1/set/a/admins?member=bob").status == 404
    changed = post(served, "/v1/set/a/admins", b'{"add": ["bob", "eve", "ada"], "remove": ["zoe"]}')
    assert json.loads(changed.body) == {"added": 2, "removed": 0}
    assert members(served, "a/admins") == ["ada", "bob", "eve"]
    assert delete(served, "/v1/set/a/admins?member=bob").status == 204
    assert json.loads(served.get("/v1/set/a/admins?count").body) == {"count": 2}
    assert json.loads(delete(served, "/v1/set/a/admins").body) == {"deleted": 2, "kept": 0}
    assert members(served, "a/admins") == []


def test_a_map_keeps_values_as_they_are(served: Served) -> None:
    assert served.put("/v1/map/site?field=theme", b"dark", Content_Type="text/css").status == 201
    assert post(served, "/v1/map/site?field=hits&add=2").body == b"2\n"
    shown = served.get("/v1/map/site?field=theme")
    assert (shown.body, shown.headers["content-type"]) == (b"dark", "text/css")
    patch = b'{"theme": "light", "old": null, "list": [1, 2], "on": true, "bytes": {"base64": "AAE="}}'
    assert post(served, "/v1/map/site", patch, "PATCH").status == 204
    fields = json.loads(served.get("/v1/map/site").body)["fields"]
    assert fields == {"bytes": {"base64": "AAE="}, "hits": 2, "list": [1, 2], "on": True, "theme": "light"}
    assert post(served, "/v1/map/site", b'{"a": {"b": 1}}', "PATCH").problem == "bad-body"


def test_pages_go_on_where_they_ended(served: Served) -> None:
    names = [f"m{i:03}" for i in range(250)]
    post(served, "/v1/set/many", json.dumps({"add": names}).encode())
    found, cursor = [], ""
    while cursor is not None:
        page = json.loads(served.get(f"/v1/set/many?limit=90&cursor={cursor}").body)
        found += page["members"]
        cursor = page["cursor"]
    assert found == names
    assert json.loads(served.get("/v1/set/many?prefix=m01").body)["members"] == names[10:20]
    stream = served.call("GET", "/v1/set/many", b"", headers={"Accept": "application/x-ndjson"})
    assert len(stream.body.splitlines()) == 250
    assert json.loads(stream.body.splitlines()[0]) == {"kind": "set", "key": "many", "member": "m000"}


def test_named_amounts_add_up(served: Served) -> None:
    for event, amount in (("a", b"10"), ("b", b"5"), ("a", b"10"), ("note", b"text")):
        served.put(f"/v1/map/invoice?field={event}", amount)
    assert json.loads(served.get("/v1/map/invoice?sum").body) == {"sum": 15, "count": 2}


def test_a_set_ends_as_a_whole(served: Served) -> None:
    served.put("/v1/set/brief?member=a", b"")
    touched = post(served, "/v1/set/brief?ttl=60")
    assert touched.status == 204
    served.put("/v1/set/brief?member=b", b"")
    assert served.get("/v1/set/brief").headers["kv-expires"] == touched.headers["kv-expires"]
    assert served.get("/v1/set/brief?member=b").headers["kv-expires"] == touched.headers["kv-expires"]
    assert json.loads(delete(served, "/v1/set/brief").body) == {"deleted": 2, "kept": 0}
    assert post(served, "/v1/set/brief?ttl=60").problem == "not-found"


def test_the_names_of_all_are_listed(served: Served) -> None:
    for name in ("names/a", "names/b", "names/b/c"):
        served.put(f"/v1/set/{name}?member=x", b"")
        served.put(f"/v1/set/{name}?member=y", b"")
    delete(served, "/v1/set/names/a")
    page = json.loads(served.get("/v1/set?prefix=names/&limit=1").body)
    assert page["keys"] == ["names/b"]
    rest = json.loads(served.get(f"/v1/set?prefix=names/&cursor={page['cursor']}").body)
    assert rest == {"keys": ["names/b/c"], "cursor": None}


def test_a_client_can_follow_a_set(served: Served) -> None:
    served.put("/v1/set/followed?member=a", b"")
    first = json.loads(served.get("/v1/set/followed?watch&wait=0").body)
    assert [(event["event"], event["member"]) for event in first["events"]] == [("put", "a")]
    delete(served, "/v1/set/followed?member=a")
    served.put("/v1/set/followed?member=b", b"")
    token = first["token"]
    later = json.loads(served.get(f"/v1/set/followed?watch&wait=5&token={token}").body)
    found = {(event["event"], event["member"]) for event in later["events"]}
    assert found == {("delete", "a"), ("put", "b")}


def test_elements_go_through_a_batch_and_come_back(served: Served) -> None:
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
    answers = [json.loads(line) for line in post(served, "/v1/batch", body).body.splitlines()]
    assert [answer["status"] for answer in answers] == [201, 201, 200, 204, 200, 204, 400]
    stream = served.call("GET", "/v1/map/batch", b"", headers={"Accept": "application/x-ndjson"}).body
    delete(served, "/v1/map/batch")
    again = [json.loads(line)["status"] for line in post(served, "/v1/batch", stream).body.splitlines()]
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
def test_what_makes_no_sense_is_refused(
    served: Served, method: str, target: str, body: bytes, problem: str
) -> None:
    assert post(served, target, body, method).problem == problem


def lines(served: Served, *operations: object) -> list[dict]:
    body = b"".join(json.dumps(line).encode() + b"\n" for line in operations)
    return [json.loads(line) for line in post(served, "/v1/batch", body).body.splitlines()]


def until_over(served: Served, target: str) -> None:
    while served.get(target).status != 404:
        pass


def test_a_touch_of_one_element_is_refused_and_harms_no_other_line(served: Served) -> None:
    wrong = {"op": "touch", "kind": "map", "key": "touched", "field": "a", "ttl": 60}
    answers = lines(served, {"key": "before", "value": "1"}, wrong, {"key": "after", "value": "1"})
    assert [answer["status"] for answer in answers] == [201, 400, 201]
    assert answers[1]["problem"]["type"] == "/problems/bad-line"


def test_what_begins_anew_after_an_end_has_none(served: Served) -> None:
    post(served, "/v1/kv/again?add=5&ttl=0.05")
    until_over(served, "/v1/kv/again")
    assert "kv-expires" not in post(served, "/v1/kv/again?add=1").headers
    assert "kv-expires" not in served.get("/v1/kv/again").headers
    served.put("/v1/map/again?field=a", b"x")
    post(served, "/v1/map/again?ttl=0.05")
    until_over(served, "/v1/map/again?field=a")
    served.put("/v1/map/again?field=b", b"x")
    served.put("/v1/map/again?field=c&ttl=50", b"x")
    assert "kv-expires" not in served.get("/v1/map/again?field=b").headers
    assert "kv-expires" in served.get("/v1/map/again?field=c").headers
    assert "kv-expires" not in served.get("/v1/map/again").headers


def test_nothing_that_was_sent_is_ignored(served: Served) -> None:
    served.put("/v1/map/all?field=a", b"1")
    post(served, "/v1/set/all", b'{"add": ["a"]}')
    for target, body, headers in (
        ("/v1/set/all?ttl=60", b'{"add": ["b"]}', {}),
        ("/v1/kv/all?add=1", b"7", {}),
        ("/v1/map/all?ttl=60", b"", {"If_Match": "*"}),
        ("/v1/set/all?copies=2", b'{"add": ["b"]}', {}),
    ):
        assert post(served, target, body, **headers).status == 400
    assert delete(served, "/v1/set/all?copies=2").status == 400
    assert served.get("/v1/map/all?keys").status == 400
    assert members(served, "all") == ["a"]


def test_the_answer_to_a_get_of_an_element_can_be_sent_back(served: Served) -> None:
    post(served, "/v1/map/back", b'{"a": 1}', "PATCH")
    post(served, "/v1/set/back", b'{"add": ["m"]}')
    got = lines(
        served,
        {"op": "get", "kind": "map", "key": "back", "field": "a"},
        {"op": "get", "kind": "set", "key": "back", "member": "m"},
    )
    delete(served, "/v1/map/back")
    delete(served, "/v1/set/back")
    assert [answer["status"] for answer in lines(served, *got)] == [201, 201]
    assert served.get("/v1/map/back").json()["fields"] == {"a": 1}
    assert members(served, "back") == ["m"]
    assert served.get("/v1/kv/back").status == 404


@pytest.mark.parametrize("number", ["NaN", "1e999", "-Infinity"])
def test_a_map_is_json_whatever_its_fields_hold(served: Served, number: str) -> None:
    assert post(served, "/v1/map/json", f'{{"a": {number}}}'.encode(), "PATCH").problem == "bad-body"
    served.put("/v1/map/json?field=a", number.encode(), Content_Type="application/json")
    (shown,) = served.get("/v1/map/json").json()["fields"].values()
    assert shown.keys() == {"base64"}


def test_json_lines_end_with_the_session(served: Served) -> None:
    post(served, "/v1/set/lines", b'{"add": ["a"]}')
    asked = {"Accept": "application/x-ndjson", "Kv-Session": "new"}
    last = served.call("GET", "/v1/set/lines", headers=asked).body.splitlines()[-1]
    assert json.loads(last).keys() == {"session"}


@pytest.mark.parametrize("remembers", [True, False])
def test_a_delete_of_a_whole_is_told_once_and_says_what_it_is_about(
    served: Served, monkeypatch: pytest.MonkeyPatch, remembers: bool
) -> None:
    if not remembers:  # so a watch that goes on walks over all that there is
        monkeypatch.setattr(Recent, "since", lambda recent, clock: None)
    delete(served, "/v1/set/told")
    post(served, "/v1/set/told", b'{"add": ["old"]}')
    post(served, "/v1/set/told?ttl=600")
    token = served.get("/v1/set/told?watch&wait=1").json()["token"]
    delete(served, "/v1/set/told")
    served.put("/v1/set/told?member=new", b"")
    events = []
    while len(events) < 2 or events[-1]["event"] != "put":
        page = served.get(f"/v1/set/told?watch&wait=1&token={token}").json()
        events, token = events + page["events"], page["token"]
    later = served.get(f"/v1/set/told?watch&wait=1&token={token}").json()["events"]
    wholes = [event for event in events + later if "member" not in event]
    assert [event["event"] for event in wholes] == ["delete"]
    ended, written = ([int(part) for part in event["stamp"].split(".")] for event in (wholes[0], events[-1]))
    assert ended < written


def test_a_count_looks_at_what_is_live(served: Served) -> None:
    post(served, "/v1/map/counted", b'{"a": 1, "b": 2, "gone": 3, "over": 4}', "PATCH")
    post(served, "/v1/map/counted?field=sum&add=1")
    delete(served, "/v1/map/counted?field=gone")
    served.put("/v1/map/counted?field=over&ttl=0.05", b"x")
    served.put("/v1/map/counted?field=later&ttl=60", b"x")
    until_over(served, "/v1/map/counted?field=over")
    assert served.get("/v1/map/counted?count").json() == {"count": 4}
    assert served.get("/v1/map/counted?count&prefix=b").json() == {"count": 1}
    in_session = served.call("GET", "/v1/map/counted?count", headers={"Kv-Session": "new"})
    assert in_session.json() == {"count": 4}
    post(served, "/v1/map/counted?ttl=0.05")
    until_over(served, "/v1/map/counted?field=a")
    served.put("/v1/map/counted?field=new", b"x")
    assert served.get("/v1/map/counted?count").json() == {"count": 1}
