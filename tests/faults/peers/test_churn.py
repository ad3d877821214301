"""Replaces real nodes in turn, gracefully and by crashes, without operator intervention."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvgossip.lab.local_cluster import NodeProcess, free_addresses
from tests.faults.calls import call, converged, members, put, status
from tests.faults.forked_nodes import ForkedNode
from tests.forked_process import PROGRAM
from tests.waiting import DEADLINE_S, until

NODE_COUNT = 4
CRASH_EVERY = 10
TUNING = {"frontier_interval_ms": 1_200}
EXPECTED_WARNINGS = {"data-not-kept", "loop-stalled"}
"""The nodes have neither a directory nor a secret, and the machine may be busy."""


class Fleet:
    """The nodes of a cluster whose members keep changing."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.started: list[NodeProcess] = []
        self.running: list[NodeProcess] = []
        self.crashed: list[NodeProcess] = []

    def add(self) -> NodeProcess:
        name, (api, peer) = f"n{len(self.started)}", free_addresses(2)
        seeds = ["--seeds", ",".join(node.peer for node in self.running[-2:])] if self.running else []
        command = [*PROGRAM, "serve", "--node", name, "--listen", api, "--peer-listen", peer, *seeds]
        command += ["--in-memory", "--forget-after", "5s"]
        log = self._directory / f"{name}.log"
        node = ForkedNode(name, api, peer, self._directory, log, command, tuning=TUNING)
        node.start()
        self.started.append(node)
        self.running.append(node)
        node.wait_ready(DEADLINE_S)
        until(lambda: self._all_know(node), f"all know {name}")
        return node

    def remove_oldest(self, *, crashes: bool) -> None:
        node = self.running.pop(0)
        if crashes:
            self.crashed.append(node)
            node.kill()
        else:
            assert node.stop() == 0

    def unforgotten_crashes(self) -> int:
        return len(members(self.running[-1]).keys() & {node.name for node in self.crashed})

    def warnings(self) -> Iterator[dict[str, Any]]:
        """The warnings and errors of all nodes."""
        for log in self._directory.glob("*.log"):
            lines = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
            yield from (line for line in lines if line["level"] != "info")

    def _all_know(self, node: NodeProcess) -> bool:
        return all(node.name in members(other) for other in self.running)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    for node in fleet.started:
        node.kill()


@pytest.mark.parametrize(
    "replacements",
    [
        pytest.param(20, marks=[pytest.mark.slow, pytest.mark.root]),
        pytest.param(100, marks=[pytest.mark.nightly, pytest.mark.root]),
    ],
)
def test_churn_keeps_members_tombstones_and_tokens_bounded_without_false_warnings(
    fleet: Fleet, replacements: int
) -> None:
    for _ in range(NODE_COUNT):
        fleet.add()
    for number in range(replacements):
        new = fleet.add()
        assert put(new, f"key{number}", "value").status == 201
        assert call(new, "DELETE", f"/v1/kv/key{number - 1}").status in (204, 404)
        token = call(new, "GET", "/v1/kv?watch&wait=0").json()["token"]
        assert len(token) < 3_200
        assert call(new, "GET", f"/v1/kv?watch&wait=0&token={token}").status == 200
        crashes = number % CRASH_EVERY == CRASH_EVERY - 1
        if crashes:
            until(lambda: fleet.unforgotten_crashes() + 1 < NODE_COUNT, "a majority would stay")
        fleet.remove_oldest(crashes=crashes)

    nodes = fleet.running
    names = {node.name for node in nodes}
    until(lambda: all(members(node).keys() == names for node in nodes), "the rest is forgotten")
    until(lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "no tombstones")
    until(lambda: converged(nodes), "all hold the same")
    assert status(nodes[0])["entries"] == 1
    assert len(call(nodes[0], "GET", "/v1/kv?watch&wait=0").json()["token"]) < 200

    warnings = [line for line in fleet.warnings() if line["event"] not in EXPECTED_WARNINGS]
    crashed = {node.peer for node in fleet.crashed}
    assert [line for line in warnings if line.get("peer") not in crashed] == []
    assert {line["peer"] for line in warnings if line["event"] == "member-down"} == crashed
