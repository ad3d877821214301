"""Expensive requests are worked off in bounded steps. ``python -m bench endpoints`` measures their time."""

import json
from collections.abc import Sequence

import pytest

from kvgossip.api.batches import line_parser as batch_line
from kvgossip.api.http_server.chunked_body import _ends
from kvgossip.config import Tuning
from kvgossip.model.ids import Key
from kvgossip.node.write_path.group_commit import GroupCommit
from tests.api.server import Served, memory_node, serving

LARGE = b"x" * (1 << 20)


@pytest.fixture
def read_together(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many rows each call for staging has read."""
    counts: list[int] = []
    read_ahead = GroupCommit.read_ahead

    def counting(staging: GroupCommit, keys: Sequence[Key]) -> object:
        counts.append(len(keys))
        return read_ahead(staging, keys)

    monkeypatch.setattr(GroupCommit, "read_ahead", counting)
    return counts


def batch(served: Served, lines: list[dict[str, object]]) -> list[dict[str, object]]:
    body = "\n".join(map(json.dumps, lines)).encode()
    return [json.loads(line) for line in served.call("POST", "/v1/batch", body).body.splitlines()]


def test_a_batch_stages_few_writes_at_a_time(served: Served, read_together: list[int]) -> None:
    batch(served, [{"op": "delete", "key": f"k{number}"} for number in range(500)])
    assert (sum(read_together), max(read_together) < 64) == (500, True)


def test_a_prefix_delete_reads_few_large_values_at_a_time(served: Served, read_together: list[int]) -> None:
    for number in range(12):
        served.put(f"/v1/kv/large/{number}", LARGE)
    assert served.call("DELETE", "/v1/kv?prefix=large/").json()["deleted"] == 12
    assert max(read_together) <= 5


@pytest.mark.long
def test_renewals_of_large_values_wait_for_the_disk_and_are_not_refused() -> None:
    with serving(memory_node(tuning=Tuning(staged_bytes_max=1 << 20))) as served:
        for number in range(100):
            served.put(f"/v1/kv/{number}", LARGE[:50_000])
        answers = batch(served, [{"op": "touch", "key": str(number), "ttl": 60} for number in range(100)])
        assert {answer["status"] for answer in answers} == {204}


def test_a_malformed_line_with_very_many_elements_is_explained_without_parsing_them(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_line, "json", None)
    (answer,) = batch(served, [{"op": "put", "key": "a", "value": [[]] * 100_000}])
    assert (answer["key"], answer["status"]) == ("a", 400)
    assert "value" in str(answer["problem"])


def test_a_chunk_of_empty_lines_is_not_cut_at_each_of_them() -> None:
    assert len(list(_ends(b"x" + b"\r\n" * 1_000))) < 10
