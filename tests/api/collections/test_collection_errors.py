"""A request for several elements that fails has stored nothing, or says that its outcome is unknown."""

import json

import pytest

from kvgossip.api.collections import bulk
from kvgossip.api.collections.element_limit import names_more_than
from kvgossip.errors import CorruptRowError
from kvgossip.node import write_dispatch as client_changes
from kvgossip.node.read_path import range_delete
from tests.api.collections.test_collections import members, post
from tests.api.server import Served


def fill_disk(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(served.node.replica._staging._store, "why_full", "no room")


def test_a_full_disk_refuses_all_of_a_request_with_a_value(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    post(served, "/v1/set/full", b'{"add": ["ada"]}')
    post(served, "/v1/map/full", b'{"a": 1}', "PATCH")
    fill_disk(served, monkeypatch)
    assert post(served, "/v1/set/full", b'{"add": ["bob"], "remove": ["ada"]}').status == 507
    assert post(served, "/v1/map/full", b'{"a": null, "b": 2}', "PATCH").status == 507
    assert members(served, "full") == ["ada"]
    assert served.get("/v1/map/full").json()["fields"] == {"a": 1}
    assert post(served, "/v1/set/full", b'{"remove": ["ada"]}').json() == {"added": 0, "removed": 1}


@pytest.mark.parametrize("ttl", ["never", "600"])
def test_a_whole_set_can_be_deleted_on_a_full_disk(
    served: Served, monkeypatch: pytest.MonkeyPatch, ttl: str
) -> None:
    post(served, "/v1/set/freed", b'{"add": ["ada", "bob"]}')
    post(served, f"/v1/set/freed?ttl={ttl}")
    fill_disk(served, monkeypatch)
    assert served.call("DELETE", "/v1/set/freed").json() == {"deleted": 2, "kept": 0}


@pytest.mark.parametrize(("method", "body"), [("POST", b'{"remove": ["ada", "bob"]}'), ("DELETE", b"")])
def test_a_request_that_was_stored_in_part_says_so(
    served: Served, monkeypatch: pytest.MonkeyPatch, method: str, body: bytes
) -> None:
    post(served, "/v1/set/part", b'{"add": ["ada", "bob"]}')
    stage_write = client_changes.stage_write

    def fail_for_bob(staging, write, *rest):
        if write.key.endswith(b"bob"):
            raise CorruptRowError("raised by a test")
        return stage_write(staging, write, *rest)

    monkeypatch.setattr(client_changes, "stage_write", fail_for_bob)
    monkeypatch.setattr(range_delete, "ELEMENTS_TOGETHER", 1)
    assert post(served, "/v1/set/part", body, method).problem == "outcome-unknown"
    assert members(served, "part") == ["bob"]
    assert post(served, "/v1/set/part", body, method).problem == "row-unreadable"


def test_too_many_elements_are_refused_before_the_body_is_parsed(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [str(number) for number in range(1_001)]
    repeated = json.dumps({"add": ["ada"] * 3_000 + names}).encode()
    assert post(served, "/v1/set/many", repeated).problem == "too-many-changes"
    assert post(served, "/v1/set/many", json.dumps({"add": ["ada"] * 3_000}).encode()).status == 200
    monkeypatch.delattr(bulk, "read_json")
    for method, kind, body in (("POST", "set", {"add": names}), ("PATCH", "map", dict.fromkeys(names))):
        assert post(served, f"/v1/{kind}/many", json.dumps(body).encode(), method).status == 413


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
    assert names_more_than(text, count - 1, is_set=is_set)
    assert not names_more_than(text, count, is_set=is_set)
