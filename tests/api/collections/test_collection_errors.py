"""A failed bulk update either stores nothing or reports an unknown outcome."""

import json

import pytest

from kvgossip.api.collections import bulk
from kvgossip.api.collections.bulk import exceeds_element_limit
from kvgossip.errors import CorruptRowError
from kvgossip.replica import write_dispatch
from kvgossip.replica.reads import range_delete
from tests.api.collections.requests import fill_disk, members, post
from tests.api.server import RunningServer


def test_full_disk_rejects_entire_request_that_stores_a_value(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    post(server, "/v1/set/full", b'{"add": ["ada"]}')
    post(server, "/v1/map/full", b'{"a": 1}', "PATCH")
    fill_disk(server, monkeypatch)
    assert post(server, "/v1/set/full", b'{"add": ["bob"], "remove": ["ada"]}').status == 507
    assert post(server, "/v1/map/full", b'{"a": null, "b": 2}', "PATCH").status == 507
    assert members(server, "full") == ["ada"]
    assert server.get("/v1/map/full").json()["fields"] == {"a": 1}
    assert post(server, "/v1/set/full", b'{"remove": ["ada"]}').json() == {"added": 0, "removed": 1}


@pytest.mark.parametrize("ttl", ["never", "600"])
def test_a_whole_set_can_be_deleted_on_a_full_disk(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, ttl: str
) -> None:
    post(server, "/v1/set/freed", b'{"add": ["ada", "bob"]}')
    post(server, f"/v1/set/freed?ttl={ttl}")
    fill_disk(server, monkeypatch)
    assert server.call("DELETE", "/v1/set/freed").json() == {"deleted": 2, "kept": 0}


@pytest.mark.parametrize(("method", "body"), [("POST", b'{"remove": ["ada", "bob"]}'), ("DELETE", b"")])
def test_partly_applied_request_reports_unknown_outcome(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, method: str, body: bytes
) -> None:
    post(server, "/v1/set/part", b'{"add": ["ada", "bob"]}')
    stage_write = write_dispatch.stage_write

    def fail_for_bob(group_commit, write, *rest):
        if write.key.endswith(b"bob"):
            raise CorruptRowError("raised by a test")
        return stage_write(group_commit, write, *rest)

    monkeypatch.setattr(write_dispatch, "stage_write", fail_for_bob)
    monkeypatch.setattr(range_delete, "ELEMENTS_PER_COMMIT", 1)
    assert post(server, "/v1/set/part", body, method).problem == "outcome-unknown"
    assert members(server, "part") == ["bob"]
    assert post(server, "/v1/set/part", body, method).problem == "row-unreadable"


def test_too_many_elements_are_rejected_before_parsing(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [str(number) for number in range(1_001)]
    repeated = json.dumps({"add": ["ada"] * 3_000 + names}).encode()
    assert post(server, "/v1/set/many", repeated).problem == "too-many-changes"
    assert post(server, "/v1/set/many", json.dumps({"add": ["ada"] * 3_000}).encode()).status == 200
    monkeypatch.delattr(bulk, "read_json")
    for method, kind, body in (("POST", "set", {"add": names}), ("PATCH", "map", dict.fromkeys(names))):
        assert post(server, f"/v1/{kind}/many", json.dumps(body).encode(), method).status == 413


@pytest.mark.parametrize("indent", [None, 1])
@pytest.mark.parametrize(
    ("body", "is_set", "count"),
    [
        ({"add": ["a", "b,c]", 'd"'], "remove": ["e", "f"]}, True, 5),
        ({"add": [], "remove": ["a", "b", "b", "c"]}, True, 3),
        ({"a": [1, 2, ["x", "y"]], "b": {"base64": "AAE="}, "c": None}, False, 3),
    ],
)
def test_elements_are_counted_whatever_they_contain(
    body: object, is_set: bool, count: int, indent: int | None
) -> None:
    text = json.dumps(body, indent=indent)
    assert exceeds_element_limit(text, count - 1, is_set=is_set)
    assert not exceeds_element_limit(text, count, is_set=is_set)


@pytest.mark.parametrize(("kind", "noun"), [("set", "member"), ("map", "field")])
@pytest.mark.parametrize(
    ("headers", "is_deleted"),
    [
        ({"Accept": "*/*"}, False),
        ({"Accept-Encoding": "gzip"}, False),
        ({"Kv-Delete": "none"}, False),
        ({"Accept": "*/*", "Kv-Delete": "all"}, True),
        ({"Accept-Encoding": "identity"}, False),  # all that urllib sends
    ],
)
def test_deleting_a_whole_collection_needs_a_header(
    server: RunningServer, kind: str, noun: str, headers: dict[str, str], is_deleted: bool
) -> None:
    element = f"/v1/{kind}/guarded?{noun}=a"
    server.put(element, b"")
    response = server.call("DELETE", f"/v1/{kind}/guarded", headers=headers)
    assert response.status == (200 if is_deleted else 400)
    assert (server.get(element).status == 404) == is_deleted
    assert is_deleted or "Kv-Delete: all" in response.json()["detail"]
