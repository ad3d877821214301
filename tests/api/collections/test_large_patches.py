"""A PATCH is one commit, unless it replaces more stored data than a commit should read at once."""

import json

import pytest

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.errors import CorruptRowError
from kvgossip.replica import write_dispatch
from kvgossip.service.operations import REPLACED_BYTES_MAX
from tests.api.collections.requests import fill_disk, post
from tests.api.server import RunningServer

LARGE = [f"{number:02}" for number in range(REPLACED_BYTES_MAX // VALUE_BYTES_MAX + 4)]


def store_large_fields(server: RunningServer, name: str) -> str:
    for field in LARGE:
        assert post(server, f"/v1/map/{name}?field={field}", b"v" * VALUE_BYTES_MAX, "PUT").status == 201
    return f"/v1/map/{name}"


def record_commits(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    sizes, change = [], server.node.begin_writes

    def recorded(changes, reply, _origin):
        sizes.append(len(changes))
        change(changes, reply)

    monkeypatch.setattr(server.node, "begin_writes", recorded)
    return sizes


@pytest.mark.slow
def test_a_thousand_small_fields_are_one_commit(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    body = json.dumps(dict.fromkeys(map(str, range(1_000)), "v" * 500)).encode()
    sizes = record_commits(server, monkeypatch)
    for _ in ("create", "replace"):
        assert post(server, "/v1/map/small", body, "PATCH").status == 204
    assert sizes == [1_000, 1_000]


@pytest.mark.slow
def test_large_fields_are_replaced_in_bounded_commits(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store_large_fields(server, "bounded")
    sizes = record_commits(server, monkeypatch)
    body = {**dict.fromkeys(LARGE), LARGE[0]: 1, "new": 2}
    assert post(server, path, json.dumps(body).encode(), "PATCH").status == 204
    assert server.get(path).json()["fields"] == {LARGE[0]: 1, "new": 2}
    assert max(sizes) * VALUE_BYTES_MAX <= REPLACED_BYTES_MAX


def test_a_full_disk_rejects_all_commits_of_a_patch(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store_large_fields(server, "no-room")
    fill_disk(server, monkeypatch)
    assert post(server, path, json.dumps({**dict.fromkeys(LARGE), "new": 2}).encode(), "PATCH").status == 507
    assert server.get(f"{path}?count").json() == {"count": len(LARGE)}


@pytest.mark.slow
def test_an_error_after_the_first_commit_is_an_unknown_outcome(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = store_large_fields(server, "interrupted")
    sizes, stage_write = record_commits(server, monkeypatch), write_dispatch.stage_write

    def fail_later(*arguments):
        if len(sizes) > 1:
            raise CorruptRowError("raised by a test")
        return stage_write(*arguments)

    monkeypatch.setattr(write_dispatch, "stage_write", fail_later)
    assert post(server, path, json.dumps(dict.fromkeys(LARGE)).encode(), "PATCH").problem == "outcome-unknown"
    assert server.get(f"{path}?count").json() == {"count": len(LARGE) - sizes[0]}
