"""A PATCH is one commit, unless it replaces more stored data than a commit should read at once."""

import json

import pytest

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.errors import CorruptRowError
from kvgossip.node import write_dispatch as client_changes
from kvgossip.service.operations import REPLACED_BYTES_MAX
from tests.api.collections.test_collection_errors import fill_disk
from tests.api.collections.test_collections import post
from tests.api.server import Served

LARGE = [f"{number:02}" for number in range(REPLACED_BYTES_MAX // VALUE_BYTES_MAX + 4)]


def store_large_fields(served: Served, name: str) -> str:
    for field in LARGE:
        assert post(served, f"/v1/map/{name}?field={field}", b"v" * VALUE_BYTES_MAX, "PUT").status == 201
    return f"/v1/map/{name}"


def record_commits(served: Served, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    sizes, change = [], served.node.begin_writes

    def recorded(changes, reply):
        sizes.append(len(changes))
        change(changes, reply)

    monkeypatch.setattr(served.node, "begin_writes", recorded)
    return sizes


@pytest.mark.long
def test_a_thousand_small_fields_are_one_commit(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    body = json.dumps(dict.fromkeys(map(str, range(1_000)), "v" * 500)).encode()
    sizes = record_commits(served, monkeypatch)
    for _ in ("create", "replace"):
        assert post(served, "/v1/map/small", body, "PATCH").status == 204
    assert sizes == [1_000, 1_000]


@pytest.mark.long
def test_large_fields_are_replaced_in_bounded_commits(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store_large_fields(served, "bounded")
    sizes = record_commits(served, monkeypatch)
    body = {**dict.fromkeys(LARGE), LARGE[0]: 1, "new": 2}
    assert post(served, path, json.dumps(body).encode(), "PATCH").status == 204
    assert served.get(path).json()["fields"] == {LARGE[0]: 1, "new": 2}
    assert max(sizes) * VALUE_BYTES_MAX <= REPLACED_BYTES_MAX


def test_a_full_disk_rejects_all_commits_of_a_patch(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    path = store_large_fields(served, "no-room")
    fill_disk(served, monkeypatch)
    assert post(served, path, json.dumps({**dict.fromkeys(LARGE), "new": 2}).encode(), "PATCH").status == 507
    assert served.get(f"{path}?count").json() == {"count": len(LARGE)}


@pytest.mark.long
def test_an_error_after_the_first_commit_is_an_unknown_outcome(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store_large_fields(served, "interrupted")
    sizes, stage_write = record_commits(served, monkeypatch), client_changes.stage_write

    def fail_later(*arguments):
        if len(sizes) > 1:
            raise CorruptRowError("raised by a test")
        return stage_write(*arguments)

    monkeypatch.setattr(client_changes, "stage_write", fail_later)
    assert post(served, path, json.dumps(dict.fromkeys(LARGE)).encode(), "PATCH").problem == "outcome-unknown"
    assert served.get(f"{path}?count").json() == {"count": len(LARGE) - sizes[0]}
