"""History records are never presented as keys."""

import re
from collections.abc import Iterator

import pytest

from kvgossip.cli.cluster import status
from kvgossip.cli.main import main
from kvgossip.config import Tuning
from tests.api.admin.second_node import members_of
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.waiting import until


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    """A node with one key in five versions, whose first background scan has not finished."""
    monkeypatch.setattr("kvgossip.replica.health.scrubber.EntryCensus.step", lambda _: None)
    with serving(memory_node(tuning=Tuning(vitals_interval_ms=100))) as server:
        monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
        server.put("/v1/history/kv?prefix=a&keep=1d", b"")
        for version in range(5):
            server.put("/v1/kv/a", b"%d" % version)
        yield server


def test_status_of_a_large_node_counts_keys_or_says_that_it_shows_entries(
    node: RunningServer, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    monkeypatch.setattr(status, "SCAN_ENTRIES_MAX", 2)
    monkeypatch.setattr(status, "COUNT_TIMEOUT_S", 60)
    for flags, expected in (([], ("keys", "1")), (["--local"], ("entries", "7"))):
        assert main(["status", *flags]) == 0
        assert re.findall(r"^(keys|entries): +(\d+)", capsys.readouterr().out, re.M) == [expected]


def test_the_load_of_a_member_excludes_history_before_the_first_scan(node: RunningServer) -> None:
    until(lambda: members_of(node)["n1"]["entries"] == 7)
    assert members_of(node)["n1"]["load"]["keys"] <= 1


def test_a_node_with_only_plain_keys_knows_their_number_without_a_scan() -> None:
    with serving(memory_node()) as node:
        for path in ("kv/a", "kv/b", "mv/c"):
            node.put(f"/v1/{path}", b"1")
        node.call("DELETE", "/v1/kv/a")
        assert node.get("/v1/status").json()["keys"] == 2
