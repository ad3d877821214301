"""Expensive requests run in bounded steps. ``python -m bench endpoints`` measures their duration."""

import json
from collections.abc import Sequence

import pytest

from kvgossip.api.batches import line_parser
from kvgossip.api.http_server.request_reader import _split_offsets
from kvgossip.config import Tuning
from kvgossip.model.ids import Key
from kvgossip.replica.writes.group_commit import GroupCommit
from tests.api.server import RunningServer, memory_node, serving

LARGE = b"x" * (1 << 20)


@pytest.fixture
def prefetch_sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of rows in each prefetch of the group commit."""
    counts: list[int] = []
    read_ahead = GroupCommit.prefetch

    def counting(group_commit: GroupCommit, keys: Sequence[Key]) -> object:
        counts.append(len(keys))
        return read_ahead(group_commit, keys)

    monkeypatch.setattr(GroupCommit, "prefetch", counting)
    return counts


def batch(server: RunningServer, lines: list[dict[str, object]]) -> list[dict[str, object]]:
    body = "\n".join(map(json.dumps, lines)).encode()
    return [json.loads(line) for line in server.call("POST", "/v1/batch", body).body.splitlines()]


def test_a_batch_stages_few_writes_at_a_time(server: RunningServer, prefetch_sizes: list[int]) -> None:
    batch(server, [{"op": "delete", "key": f"k{number}"} for number in range(500)])
    assert (sum(prefetch_sizes), max(prefetch_sizes) < 64) == (500, True)


def test_a_prefix_delete_reads_few_large_values_at_a_time(
    server: RunningServer, prefetch_sizes: list[int]
) -> None:
    for number in range(12):
        server.put(f"/v1/kv/large/{number}", LARGE)
    assert server.call("DELETE", "/v1/kv?prefix=large/").json()["deleted"] == 12
    assert max(prefetch_sizes) <= 5


@pytest.mark.slow
def test_touches_of_large_values_wait_for_disk_instead_of_failing() -> None:
    with serving(memory_node(tuning=Tuning(staged_bytes_max=1 << 20))) as server:
        for number in range(100):
            server.put(f"/v1/kv/{number}", LARGE[:50_000])
        responses = batch(server, [{"op": "touch", "key": str(number), "ttl": 60} for number in range(100)])
        assert {response["status"] for response in responses} == {204}


def test_a_malformed_line_with_very_many_elements_is_explained_without_parsing_them(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(line_parser, "json", None)
    (response,) = batch(server, [{"op": "put", "key": "a", "value": [[]] * 100_000}])
    assert (response["key"], response["status"]) == ("a", 400)
    assert "value" in str(response["problem"])


def test_consecutive_empty_lines_cause_few_splits() -> None:
    assert len(list(_split_offsets(b"x" + b"\r\n" * 1_000))) < 10
